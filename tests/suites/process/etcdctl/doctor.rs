//! `etcdctl doctor`: its bundles, and what it asks of the endpoints. `tests/lab` checks the findings.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Instant;

use serde_json::Value;
use testkit::member::{Member, MemberSpec};
use testkit::ports::free_port;
use testkit::requests::http_post;
use testkit::wait::WAIT_TIMEOUT;

use super::{begin, binary, forward, json, run};

#[test]
fn a_bundle_gives_the_same_verdict_and_has_no_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).with(&["--discovery-password=planted-flag"]).start();
    let bundle = &dir.path().join("bundle").display().to_string();
    run(member, &["put", "key", "planted-value"]);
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

#[test]
fn the_doctor_reports_a_watch_from_before_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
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
pub(crate) fn severity<'d>(diagnosis: &'d Value, id: &str) -> Option<&'d str> {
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
    std::thread::spawn(move || {
        for (client, backend) in listener.incoming().flatten().zip(backends.iter().cycle()) {
            let Ok(server) = TcpStream::connect(backend) else { continue };
            forward(&client, &server);
        }
    });
    address
}

#[test]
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
    let saved = std::process::Command::new("/bin/sh")
        .args(["-c", &command])
        .current_dir(&dir)
        .env("PATH", binary().parent().unwrap())
        .env("ETCDCTL_ENDPOINTS", format!("{},{}", a.endpoint, c.endpoint))
        .output()
        .unwrap();
    assert!(saved.status.success(), "{command}: {saved:?}");
    let snapshot = std::fs::read(dir.path().join("b.db")).unwrap();
    assert!(snapshot.windows(9).any(|bytes| bytes == b"only-at-b"));
}

#[test]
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

#[test]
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

#[test]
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

/// A gRPC proxy lists itself as the only member.
#[test]
fn a_grpc_proxy_is_not_taken_for_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let mut spec = MemberSpec::new(dir.path());
    spec.arguments = Some(vec![
        "grpc-proxy".to_owned(),
        "start".to_owned(),
        format!("--endpoints={}", member.endpoint),
        format!("--listen-addr=127.0.0.1:{}", spec.client_port),
        format!("--advertise-client-url=127.0.0.1:{}", spec.client_port),
    ]);
    let diagnosis = json(&spec.start(), &["doctor", "--command-timeout=20s"]);
    assert_eq!(diagnosis["members"][0]["name"], "default", "{diagnosis}");
    for id in ["quorum-lost", "member-down"] {
        assert_eq!(severity(&diagnosis, id), None, "{diagnosis}");
    }
}
