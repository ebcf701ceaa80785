//! `etcdctl doctor` and `top --once`, and `etcdutl snapshot usage`. `tests/suites/doctor` checks the findings.

use std::io::{self, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use serde_json::Value;

use super::begin;
use testkit::certificates::TestCa;
use testkit::member::{Member, MemberSpec, Signal};
use testkit::ports::free_port;
use testkit::requests::http_post;
use testkit::wait::WAIT_TIMEOUT;

/// Runs `etcdctl`. Returns its exit status and stdout, or stderr if stdout is empty.
pub fn run(member: &Member, arguments: &[&str]) -> (Option<i32>, String) {
    let output = begin(member, arguments).wait_with_output().unwrap();
    (
        output.status.code(),
        String::from_utf8(if output.stdout.is_empty() { output.stderr } else { output.stdout }).unwrap(),
    )
}

pub fn json(member: &Member, arguments: &[&str]) -> Value {
    let (_, text) = run(member, &[arguments, &["-w", "json"]].concat());
    serde_json::from_str(&text).expect(&text)
}

pub fn check() {
    // These mostly wait for the doctor.
    std::thread::scope(|scope| {
        scope.spawn(separate_servers_with_one_id_are_critical);
        scope.spawn(separate_servers_that_advertise_one_url_are_critical);
        scope.spawn(separate_servers_behind_a_load_balancer_are_critical);
        scope.spawn(several_urls_of_one_server_are_no_finding);
        scope.spawn(a_peer_port_that_accepts_a_client_is_reported);
        scope.spawn(a_peer_port_that_needs_no_certificate_is_reported);
        scope.spawn(a_peer_port_with_its_own_ca_sees_no_rejection);
        scope.spawn(the_doctor_does_not_report_its_own_rejections);
        scope.spawn(a_member_may_stop_only_while_the_others_work);
        scope.spawn(ok_to_stop_waits_for_a_stalled_member_but_not_for_a_dead_one);
    });
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).with(&["--discovery-password=planted-flag"]).start();
    let file = |name: &str| dir.path().join(name).display().to_string();
    run(&member, &["put", "/\x1b[2J/key", "planted-value"]);
    a_bundle_gives_the_same_verdict_and_has_no_secrets(&member, &file("bundle"));
    a_bundle_of_format_1_opens(&member, &file("old"));
    top_and_a_snapshot_agree(&member, &file("snapshot"));
    top_counts_errors_watchers_and_lease_grants(&member);
    the_doctor_reports_a_watch_from_before_a_restore(&member);
    for (arguments, status) in [
        (&["doctor", "--from", &file("snapshot")][..], 3),
        (&["doctor", "--from", "a", "--save", "b"], 128),
        (&["top"], 128),
        (&["top", "--once", "--by=users"], 128),
    ] {
        assert_eq!(run(&member, arguments).0, Some(status), "{arguments:?}");
    }
}

fn a_member_may_stop_only_while_the_others_work() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = testkit::cluster::Cluster::start(dir.path(), None);
    let first = cluster.members[0].take().unwrap();
    let ask = |arguments: &[&str]| run(&first, &[&["member", "ok-to-stop"], arguments].concat());
    let expected = "OK to stop m0: a quorum needs 2 of 3 voters, and m1, m2 work.\n".to_owned();
    assert_eq!(ask(&["m0", "--wait"]), (Some(0), expected.clone()));
    assert_eq!(ask(&["--self", "--wait"]), (Some(0), expected));
    assert_eq!([ask(&["m1", "m2", "--wait"]).0, ask(&["m3"]).0], [Some(1), Some(128)]);
    cluster.kill(2);
    assert_eq!(ask(&["m1", "--wait", "--wait-timeout=1ms"]).0, Some(1));
    let mut waiting = begin(&first, &["member", "ok-to-stop", "m1", "--wait"]);
    waiting.stderr.as_mut().unwrap().read_exact(&mut [0; "Waiting".len()]).unwrap();
    cluster.restart(2);
    assert!(waiting.wait().unwrap().success());
}

fn ok_to_stop_waits_for_a_stalled_member_but_not_for_a_dead_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = testkit::cluster::Cluster::start(dir.path(), None);
    let own = cluster.members[0].take().unwrap();
    // This returns once the cluster has formed.
    assert_eq!(run(&own, &["member", "ok-to-stop", "m0", "--wait"]).0, Some(0));
    let command = ["member", "ok-to-stop", "--self", "--wait", "--wait-timeout=2m"];
    own.signal(Signal::STOP);
    let mut waiting = begin(&own, &command);
    let mut first_word = [0; "Waiting".len()];
    waiting.stderr.as_mut().unwrap().read_exact(&mut first_word).unwrap();
    own.signal(Signal::CONT);
    let output = waiting.wait_with_output().unwrap();
    assert_eq!(&first_word, b"Waiting", "{output:?}");
    assert!(output.stdout.starts_with(b"OK to stop "), "{output:?}");

    own.signal(Signal::KILL);
    let refusal = "Error: --self: no running member responds at the endpoint\n";
    let (status, printed) = run(&own, &command);
    assert!(status == Some(1) && printed.ends_with(refusal), "{printed}");
}

fn a_bundle_gives_the_same_verdict_and_has_no_secrets(member: &Member, bundle: &str) {
    let index = || json(member, &["endpoint", "status"])[0]["Status"]["raftIndex"].as_u64().unwrap();
    let before = index();
    let verdict = run(member, &["doctor", "--save", bundle]);
    assert!(
        verdict.1.contains("survives no further failure (1 of 1 voter working)"),
        "{verdict:?}"
    );
    assert_eq!(run(member, &["doctor", "--from", bundle]), verdict);
    assert_eq!(index(), before);
    assert!(!std::fs::read_to_string(bundle).unwrap().contains("planted"));
}

fn a_bundle_of_format_1_opens(member: &Member, path: &str) {
    let mut compressed = flate2::read::GzDecoder::new(&include_bytes!("../../data/doctor-bundle-1.json.gz")[..]);
    std::io::copy(&mut compressed, &mut std::fs::File::create(path).unwrap()).unwrap();
    let finding = &json(member, &["doctor", "--from", path])["findings"][0];
    assert_eq!([&finding["id"], &finding["member"]], ["process-stall", "etcd-2"]);
}

fn top_and_a_snapshot_agree(member: &Member, snapshot: &str) {
    let is_done = AtomicBool::new(false);
    let busiest = |by: &str| json(member, &["top", "--once", "--by", by])["rows"][0]["name"].clone();
    let names = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                // The key is /registry/pods/prod/web.
                http_post(&member.endpoint, "/v3/kv/put", r#"{"key":"L3JlZ2lzdHJ5L3BvZHMvcHJvZC93ZWI="}"#);
            }
        });
        let names = std::panic::catch_unwind(|| ["prefix", "key", "address"].map(busiest));
        is_done.store(true, Ordering::Relaxed);
        names.unwrap()
    });
    assert_eq!(names, ["/registry/pods/", "/registry/pods/prod/web", "127.0.0.1"]);
    let (_, table) = run(member, &["top", "--once", "--interval=100ms"]);
    assert!(table.contains(r"/\x1b[2J/") && !table.contains('\x1b'), "{table}");

    assert_eq!(run(member, &["snapshot", "save", snapshot]).0, Some(0));
    let arguments = ["snapshot", "usage", snapshot, "--prefix=/registry/pods/", "-w", "json"].map(Into::into);
    let call = etcdutl::commands::ETCDUTL.call(&arguments).unwrap();
    let offline: Value = serde_json::from_str(&(call.run)(&call.arguments, &call.flags).unwrap()).unwrap();
    let online = json(member, &["top", "--once", "--interval=100ms", "--prefix=/registry/pods/"]);
    assert_eq!(offline["rows"][0]["name"], "/registry/pods/prod/");
    for field in ["name", "keys", "liveBytes", "historyBytes"] {
        assert_eq!(offline["rows"][0][field], online["rows"][0][field], "{field}");
    }
}

fn top_counts_errors_watchers_and_lease_grants(member: &Member) {
    let mut watch = begin(member, &["watch", "/watched/key", "--rev=1"]);
    run(member, &["put", "/watched/key", "value"]);
    // The first event shows that the watcher exists.
    watch.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let is_done = AtomicBool::new(false);
    let rows = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                // The key is /failing/key, and the revision is in the future.
                http_post(
                    &member.endpoint,
                    "/v3/kv/range",
                    r#"{"key":"L2ZhaWxpbmcva2V5","revision":1000000000}"#,
                );
                http_post(&member.endpoint, "/v3/lease/grant", r#"{"TTL":60}"#);
            }
        });
        let rows = |by| json(member, &["top", "--once", "--by", by])["rows"].clone();
        let rows = std::panic::catch_unwind(|| ["prefix", "address"].map(rows));
        is_done.store(true, Ordering::Relaxed);
        rows
    });
    watch.kill().unwrap();
    watch.wait().unwrap();
    let [prefixes, addresses] = rows.unwrap();
    let nonzero = |rows: &Value, field: &str| -> Vec<Value> {
        let rows = rows.as_array().unwrap().iter().filter(|row| row[field].as_f64().unwrap() > 0.0);
        rows.map(|row| row["name"].clone()).collect()
    };
    assert_eq!(nonzero(&prefixes, "errorsPerSecond"), ["/failing/"]);
    assert_eq!(nonzero(&prefixes, "watchers"), ["/watched/"]);
    assert!(nonzero(&prefixes, "leaseGrantsPerSecond").is_empty());
    assert_eq!(nonzero(&addresses, "leaseGrantsPerSecond"), ["127.0.0.1"]);
    for (flag, is_wide) in [("--wide=false", false), ("--wide", true)] {
        let (_, table) = run(member, &["top", "--once", "--interval=100ms", flag]);
        assert_eq!(table.contains("WATCHERS"), is_wide, "{table}");
    }
}

fn the_doctor_reports_a_watch_from_before_a_restore(member: &Member) {
    let mut watch = begin(member, &["watch", "key", "--rev=1000000000"]);
    let is_reported = || run(member, &["doctor"]).1.contains("watch-ahead");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let was_reported = std::iter::repeat_with(is_reported)
        .take_while(|_| Instant::now() < deadline)
        .any(|is| is);
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert!(was_reported);
}

/// The severity of a finding. Others are ignored, because a busy host causes some.
fn severity<'d>(diagnosis: &'d Value, id: &str) -> Option<&'d str> {
    let findings = diagnosis["findings"].as_array().unwrap();
    findings.iter().find(|finding| finding["id"] == id)?["severity"].as_str()
}

/// Runs the doctor on `first` and further endpoints.
fn examine(first: &Member, others: &[&str]) -> Value {
    json(first, &["doctor", "--command-timeout=20s", "--endpoints", &others.join(",")])
}

/// Starts an empty single-member cluster. Its IDs derive from `peer_port`, as they do from the default peer URL.
fn twin(dir: &Path, name: &str, peer_port: u16, flags: &[&str]) -> Member {
    let dir = dir.join(name);
    std::fs::create_dir(&dir).unwrap();
    let advertised = format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer_port}");
    let cluster = format!("--initial-cluster=default=http://127.0.0.1:{peer_port}");
    MemberSpec::new(&dir).with(&[&advertised, &cluster]).with(flags).start()
}

/// Starts a TCP load balancer that takes the members in turn, and returns its address.
fn load_balancer(members: &[&Member]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let backends: Vec<String> = members.iter().map(|member| member.endpoint.clone()).collect();
    let forward = |from: &TcpStream, to: &TcpStream| {
        let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
        std::thread::spawn(move || {
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    std::thread::spawn(move || {
        for (client, backend) in listener.incoming().flatten().zip(backends.iter().cycle()) {
            let Ok(server) = TcpStream::connect(backend) else { continue };
            forward(&client, &server);
            forward(&server, &client);
        }
    });
    address
}

fn separate_servers_with_one_id_are_critical() {
    let (dir, peer_port) = (tempfile::tempdir().unwrap(), free_port());
    let [a, b, c] = ["a", "b", "c"].map(|name| twin(dir.path(), name, peer_port, &[]));
    let diagnosis = examine(&a, &[&b.endpoint, &c.endpoint]);
    assert_eq!(severity(&diagnosis, "servers-share-id"), Some("critical"), "{diagnosis}");
    let evidence = diagnosis["findings"][0]["evidence"].as_str().unwrap();
    assert!([&a, &b, &c].iter().all(|member| evidence.contains(&member.endpoint)), "{evidence}");
    assert!(diagnosis["failuresTolerated"].is_null(), "{diagnosis}");

    // The operator's shell names all endpoints, and the advice must still save one server's data.
    assert_eq!(run(&b, &["put", "only-at-b", "value"]).0, Some(0));
    let advice = diagnosis["findings"][0]["advice"].as_str().unwrap();
    let command = advice
        .split('`')
        .nth(1)
        .unwrap()
        .replace("URL", &b.endpoint)
        .replace("FILE", "b.db");
    std::os::unix::fs::symlink(std::env::current_exe().unwrap(), dir.path().join("etcdctl")).unwrap();
    let saved = std::process::Command::new("/bin/sh")
        .args(["-c", &command])
        .current_dir(&dir)
        .env("PATH", dir.path())
        .env(super::AS_ETCDCTL, "1")
        .env("ETCDCTL_ENDPOINTS", format!("{},{}", a.endpoint, c.endpoint))
        .output()
        .unwrap();
    assert!(saved.status.success(), "{command}: {saved:?}");
    let snapshot = std::fs::read(dir.path().join("b.db")).unwrap();
    assert!(snapshot.windows(9).any(|bytes| bytes == b"only-at-b"));
}

fn separate_servers_that_advertise_one_url_are_critical() {
    let (dir, peer_port) = (tempfile::tempdir().unwrap(), free_port());
    let a = twin(dir.path(), "a", peer_port, &[]);
    // Start times have a resolution of 10 ms, and this takes longer.
    examine(&a, &[&a.endpoint]);
    let b = twin(
        dir.path(),
        "b",
        peer_port,
        &[&format!("--advertise-client-urls=http://{}", a.endpoint)],
    );
    let diagnosis = examine(&a, &[&b.endpoint]);
    assert_eq!(severity(&diagnosis, "servers-share-id"), Some("critical"), "{diagnosis}");
}

fn separate_servers_behind_a_load_balancer_are_critical() {
    let (dir, peer_port) = (tempfile::tempdir().unwrap(), free_port());
    // The advertised URLs lead nowhere, so only the load balancer reaches the servers.
    let start = |name| {
        let advertised = format!("--advertise-client-urls=http://127.0.0.1:{}", free_port());
        twin(dir.path(), name, peer_port, &[&advertised])
    };
    let [mut a, b] = ["a", "b"].map(start);
    a.endpoint = load_balancer(&[&a, &b]);
    let diagnosis = json(&a, &["doctor", "--command-timeout=20s"]);
    assert_eq!(severity(&diagnosis, "servers-share-id"), Some("critical"), "{diagnosis}");
}

fn several_urls_of_one_server_are_no_finding() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let others = [member.endpoint.replace("127.0.0.1", "localhost"), load_balancer(&[&member])];
    let diagnosis = std::thread::scope(|scope| {
        let doctor = scope.spawn(|| examine(&member, &[&others[0], &others[1]]));
        while !doctor.is_finished() {
            http_post(&member.endpoint, "/v3/kv/put", r#"{"key":"a2V5"}"#);
        }
        doctor.join().unwrap()
    });
    for id in ["servers-share-id", "not-verified"] {
        assert_eq!(severity(&diagnosis, id), None, "{diagnosis}");
    }
}

/// A member with an `https` peer port. Its client port has no TLS, on which no finding about the peer port depends.
struct PeerPort {
    /// Has issued the certificates `member` and `client`.
    ca: TestCa,
    member: Member,
    _dir: tempfile::TempDir,
}

impl PeerPort {
    fn start(flags: impl Fn(&TestCa) -> Vec<String>) -> PeerPort {
        let (ca, dir) = (TestCa::new(), tempfile::tempdir().unwrap());
        ca.issue_with_usages("member", &["127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
        ca.issue("client", &[], ClientAuth, 2);
        let mut spec = MemberSpec::new(dir.path());
        let url = format!("https://127.0.0.1:{}", spec.peer_port);
        spec.extra = flags(&ca);
        spec.extra.extend([
            format!("--listen-peer-urls={url}"),
            format!("--initial-advertise-peer-urls={url}"),
            format!("--initial-cluster=default={url}"),
        ]);
        PeerPort {
            ca,
            member: spec.start(),
            _dir: dir,
        }
    }

    /// Runs the doctor with the certificate `name` of `ca`.
    fn examine(&self, ca: &TestCa, name: &str) -> Value {
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .env(super::AS_ETCDCTL, "1")
            .args(["doctor", "-w", "json", "--command-timeout=20s"])
            .arg(format!("--endpoints=http://{}", self.member.endpoint))
            .arg(format!("--cacert={}", ca.path("ca.pem")))
            .arg(format!("--cert={}", ca.path(&format!("{name}.pem"))))
            .arg(format!("--key={}", ca.path(&format!("{name}.key"))))
            .output()
            .unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }
}

fn peer_mtls(ca: &TestCa) -> Vec<String> {
    let flags = ca.mtls_flags("member").into_iter().filter(|(name, _)| name.starts_with("peer-"));
    flags.map(|(name, value)| format!("--{name}={value}")).collect()
}

fn a_peer_port_that_accepts_a_client_is_reported() {
    const ID: &str = "peer-port-accepts-clients";
    let port = PeerPort::start(peer_mtls);
    let diagnosis = port.examine(&port.ca, "client");
    assert_eq!(severity(&diagnosis, ID), Some("healthy"), "{diagnosis}");
    assert_eq!(run(&port.member, &["user", "add", "root", "--no-password"]).0, Some(0));
    let diagnosis = port.examine(&port.ca, "client");
    assert_eq!(severity(&diagnosis, ID), Some("warning"), "{diagnosis}");
    let diagnosis = port.examine(&port.ca, "member");
    assert_eq!(severity(&diagnosis, ID), None, "{diagnosis}");
    assert!(diagnosis["unchecked"].to_string().contains("a member's own"), "{diagnosis}");
}

fn a_peer_port_that_needs_no_certificate_is_reported() {
    // The doctor does not trust this port's certificate.
    let port = PeerPort::start(|_| vec!["--peer-auto-tls".to_owned()]);
    let diagnosis = port.examine(&port.ca, "client");
    assert_eq!(severity(&diagnosis, "peer-port-open"), Some("warning"), "{diagnosis}");
}

fn assert_peer_port_is_closed(diagnosis: &Value) {
    assert!(!diagnosis["findings"].to_string().contains(r#""id":"peer-"#), "{diagnosis}");
    assert!(!diagnosis["unchecked"].to_string().contains("peer port"), "{diagnosis}");
}

fn a_peer_port_with_its_own_ca_sees_no_rejection() {
    let port = PeerPort::start(peer_mtls);
    // Every `TestCa` has the same name, so this one is self-signed.
    let (other, key) = (TestCa::new(), rcgen::generate_simple_self_signed([]).unwrap());
    std::fs::write(other.path("client.pem"), key.cert.pem()).unwrap();
    std::fs::write(other.path("client.key"), key.signing_key.serialize_pem()).unwrap();
    assert_peer_port_is_closed(&port.examine(&other, "client"));
    let log = port.member.log_text();
    assert!(!log.contains("rejected connection"), "{log}");
}

fn the_doctor_does_not_report_its_own_rejections() {
    let port = PeerPort::start(|ca| [peer_mtls(ca), vec!["--peer-cert-allowed-cn=member".to_owned()]].concat());
    // Enough for rejections that recur.
    for _ in 0..5 {
        assert_peer_port_is_closed(&port.examine(&port.ca, "client"));
    }
    assert!(port.member.log_text().contains("rejected connection"));
}
