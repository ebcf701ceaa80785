//! Runs `etcdctl` against a member, and compares its output with golden files recorded from etcd's binaries.
//!
//! Cargo gives a binary's path only to its own package, so this test binary acts as `etcdctl` when [`AS_ETCDCTL`] is
//! set. The golden file is a subset of the one that `.ci/run` replays: it omits steps that are slow or need other
//! processes.

#[path = "etcdctl_diagnose.rs"]
mod diagnose;
#[path = "etcdctl_jobs.rs"]
mod jobs;
#[path = "etcdctl_members.rs"]
mod members;
#[path = "etcdctl_quota.rs"]
mod quota;

use std::ffi::OsString;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::process::{Child, Command, Stdio};

use compat::protojson::base64_decode;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use serde_json::Value;
use testkit::certificates::TestCa;
use testkit::cluster::Cluster;
use testkit::member::{Member, MemberSpec, Signal};

const AS_ETCDCTL: &str = "QUORATE_TEST_AS_ETCDCTL";
/// Steps with a truncated transaction. etcd reports only "EOF"; Quorate also says which line is missing.
const TRUNCATED_TXN_STEPS: &[&str] = &["basic.13", "basic.14", "basic.15", "basic.16", "interactive.11"];

macro_rules! named {
    ($($test:path),* $(,)?) => { &[$((stringify!($test), $test)),*] };
}

const TESTS: &[(&str, fn())] = named![
    matches_the_golden_file,
    imports_missing_keys_and_overwrites_only_when_asked,
    replaces_a_member,
    members::prune_and_replace_rely_on_no_voter_that_is_down,
    members::replace_promotes_no_learner_that_is_down,
    members::a_member_that_alone_was_restored_returns_by_the_printed_command,
    members::ok_to_stop_takes_the_list_of_a_current_member,
    a_promotion_with_only_a_certificate_finds_the_leader,
    warns_of_a_snapshot_without_a_quorum_only_with_early_commits,
    diagnose::check,
    quota::check,
    jobs::a_job_reads_its_predecessors_writes_at_the_revision_of_its_lock,
    jobs::a_holder_that_cannot_renew_its_lease_exits,
    jobs::a_job_that_ends_in_an_outage_releases_its_lock_afterwards,
    jobs::a_mirror_from_the_first_revision_copies_a_compacted_source,
    jobs::a_connection_without_a_preface_is_dialed_again,
    renews_while_stdout_is_blocked,
    renews_at_the_next_endpoint_when_a_member_is_paused
];

fn main() {
    if std::env::var_os(AS_ETCDCTL).is_some() {
        etcdctl::main();
    }
    // Without a harness, this has to respect the test filter itself.
    let filter = std::env::args().nth(1).unwrap_or_default();
    match filter.as_str() {
        "--list" => return TESTS.iter().for_each(|(name, _)| println!("tools::{name}: test")),
        "--ignored" => return println!("tools: filtered out"),
        _ => {}
    }
    let mut passed = 0;
    for (name, test) in TESTS {
        if filter.starts_with('-') || format!("tools::{name}").contains(&filter) {
            test();
            println!("test tools::{name} ... ok");
            passed += 1;
        }
    }
    println!("test result: ok. {passed} passed; 0 failed");
}

fn matches_the_golden_file() {
    let compressed = include_bytes!("../../data/golden/etcdctl.jsonl.gz");
    let mut text = String::new();
    flate2::read::GzDecoder::new(&compressed[..]).read_to_string(&mut text).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut running: Option<(Member, String, String)> = None;
    let (mut replayed, mut mismatches) = (0, Vec::new());
    for (number, line) in text.lines().enumerate() {
        let step: Value = serde_json::from_str(line).unwrap();
        if let Some(port) = step["port"].as_u64() {
            let step_dir = dir.path().join(number.to_string());
            std::fs::create_dir(&step_dir).unwrap();
            let member = start(&step_dir, port, &step["flags"]);
            let ours = member.endpoint.clone();
            running = Some((member, format!("127.0.0.1:{port}"), ours));
            continue;
        }
        let (_, recorded, ours) = running.as_ref().expect("the golden file begins with a member");
        let wanted = serde_json::from_str(&line.replace(recorded, ours)).unwrap();
        replayed += 1;
        mismatches.extend(differences(&wanted, dir.path()));
    }
    assert!(replayed > 100, "the golden file has only {replayed} steps");
    let (member, ..) = running.as_ref().expect("the golden file begins with a member");
    reads_a_password_from_a_pipe_that_stays_open(member);
    an_interrupt_fails_a_lock_waiter_but_not_the_holder(member);
    reports_a_lost_lock_and_runs_no_command_without_one(member);
    explains_a_mistyped_operator(member);
    prints_a_permission_range_as_typed(member);
    keys_only_ranges_include_the_lease(member);
    an_unfinished_snapshot_leaves_the_earlier_file_and_no_other(member);
    println!("{replayed} steps played, {} differences", mismatches.len());
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// Spawns `etcdctl` against `member`, with piped stdin, stdout and stderr.
fn begin(member: &Member, arguments: &[&str]) -> Child {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .env(AS_ETCDCTL, "1")
        .arg("--endpoints")
        .arg(&member.endpoint)
        .args(arguments);
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    pipes.spawn().unwrap()
}

fn reports_a_lost_lock_and_runs_no_command_without_one(member: &Member) {
    let run =
        |arguments: &[&str]| String::from_utf8(begin(member, arguments).wait_with_output().unwrap().stdout).unwrap();
    let script = format!("echo held; while kill -0 $PPID && kill -0 {}; do sleep 0.1; done", member.pid());
    let mut holder = begin(member, &["lock", "job", "--", "sh", "-c", &script]);
    holder.stdout.as_mut().unwrap().read_exact(&mut [0; 5]).unwrap();
    let waiter = begin(member, &["lock", "job", "echo", "ran"]);
    while run(&["get", "job/", "--prefix"]).matches("job/").count() < 2 {}
    run(&["del", "job/", "--prefix"]);
    let waiter = waiter.wait_with_output().unwrap();
    assert!(waiter.status.code() == Some(1) && waiter.stdout.is_empty(), "{waiter:?}");
    let warning = BufReader::new(holder.stderr.take().unwrap()).lines().next().unwrap().unwrap();
    assert!(warning.contains("lost the lock"), "{warning}");
    holder.kill().unwrap();
    holder.wait().unwrap();
}

fn handles_sigterm(process: &Child) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
    u64::from_str_radix(caught.trim(), 16).unwrap() & 1 << (Signal::TERM.as_raw() - 1) != 0
}

fn an_unfinished_snapshot_leaves_the_earlier_file_and_no_other(member: &Member) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snapshot.db");
    std::fs::write(&file, "earlier").unwrap();
    let count_files = || std::fs::read_dir(dir.path()).unwrap().count();
    member.signal(Signal::STOP);
    for (timeout, is_interrupted) in [("--command-timeout=100ms", false), ("--command-timeout=1h", true)] {
        let mut saving = begin(member, &["snapshot", "save", "--dial-timeout=0", timeout, file.to_str().unwrap()]);
        if is_interrupted {
            while !handles_sigterm(&saving) {
                assert_eq!(saving.try_wait().unwrap(), None);
            }
            assert_eq!(count_files(), 2);
            Command::new("kill").arg(saving.id().to_string()).status().unwrap();
        }
        assert!(!saving.wait().unwrap().success());
        assert_eq!((count_files(), std::fs::read(&file).unwrap()), (1, b"earlier".to_vec()));
    }
    member.signal(Signal::CONT);
}

fn warns_of_a_snapshot_without_a_quorum_only_with_early_commits() {
    for flags in [&[][..], &[("feature-gates", "EarlyCommit=true")]] {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = testkit::cluster::Cluster::start_with(dir.path(), None, flags);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(cluster.put(0, "key", "value"));
        [1, 2].into_iter().for_each(|index| cluster.kill(index));
        let file = dir.path().join("snapshot.db");
        let saving = begin(cluster.members[0].as_ref().unwrap(), &["snapshot", "save", file.to_str().unwrap()]);
        let saved = saving.wait_with_output().unwrap();
        let errors = String::from_utf8_lossy(&saved.stderr);
        assert!(saved.status.success(), "{errors}");
        assert_eq!(errors.contains("may lack acknowledged writes"), !flags.is_empty(), "{errors}");
    }
}

/// Two separate members with the same lease ID and different TTLs show which one renews.
fn renews_at_the_next_endpoint_when_a_member_is_paused() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [first, second] = dirs.each_ref().map(|dir| MemberSpec::new(dir.path()).start());
    for (member, ttl) in [(&second, 600), (&first, 18)] {
        testkit::requests::http_post(&member.endpoint, "/v3/lease/grant", &format!(r#"{{"ID":7,"TTL":{ttl}}}"#))
            .unwrap();
    }
    // The transport must not be what notices the pause.
    let mut keeper = begin(
        &first,
        &["--endpoints", &second.endpoint, "--keepalive-time=1h", "lease", "keep-alive", "7"],
    );
    let mut lines = BufReader::new(keeper.stdout.take().unwrap()).lines().map(Result::unwrap).peekable();
    lines.peek().expect("a renewal");
    first.signal(Signal::STOP);
    assert!(lines.any(|line| line.contains("TTL(600)")));
    keeper.kill().unwrap();
    keeper.wait().unwrap();
}

fn renews_while_stdout_is_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let post = |path, body| testkit::requests::http_post(&member.endpoint, path, body).unwrap();
    let (mut full, _unread) = std::os::unix::net::UnixStream::pair().unwrap();
    full.set_nonblocking(true).unwrap();
    while full.write(&[0; 4096]).is_ok() {}
    full.set_nonblocking(false).unwrap();
    post("/v3/lease/grant", r#"{"ID":7,"TTL":6}"#);
    post("/v3/lease/grant", r#"{"ID":8,"TTL":9}"#);
    let mut keeper = Command::new(std::env::current_exe().unwrap())
        .env(AS_ETCDCTL, "1")
        .args(["--endpoints", &member.endpoint, "lease", "keep-alive", "7"])
        .stdout(std::os::fd::OwnedFd::from(full))
        .spawn()
        .unwrap();
    let leases = || String::from_utf8(begin(&member, &["lease", "list"]).wait_with_output().unwrap().stdout).unwrap();
    while leases().contains("0008") {
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    let remaining = leases();
    keeper.kill().unwrap();
    keeper.wait().unwrap();
    assert!(remaining.contains("0007"), "{remaining}");
}

fn explains_a_mistyped_operator(member: &Member) {
    let mut child = begin(member, &["txn"]);
    child.stdin.take().unwrap().write_all(b"value(\"k\") == \"v\"\n\n\n\n").unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(
        output.status.code() == Some(2) && output.stderr.starts_with(b"Error: malformed comparison"),
        "{output:?}"
    );
}

fn reads_a_password_from_a_pipe_that_stays_open(member: &Member) {
    let mut child = begin(member, &["user", "add", "piped", "--interactive=false"]);
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"secret\r").unwrap();
    let output = child.wait_with_output().unwrap();
    drop(stdin);
    assert_eq!(output.stdout, b"User piped created\n", "{output:?}");
}

/// The locks of client libraries read a key's lease, without its value, to find its owner.
fn keys_only_ranges_include_the_lease(member: &Member) {
    let run = |arguments: &[&str]| {
        let output = begin(member, arguments).wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let granted = run(&["lease", "grant", "600"]);
    let hex = granted.split(' ').nth(1).expect("lease ID granted with ...");
    let id = i64::from_str_radix(hex, 16).unwrap();
    run(&["put", "leased/1", "value", "--lease", hex]);
    run(&["put", "leased/1", "value"]);
    run(&["put", "leased/2", "value", "--lease", hex]);
    let lease = |pair: &Value| pair["lease"].as_i64().or_else(|| pair["lease"].as_str()?.parse().ok());
    let response: Value =
        serde_json::from_str(&run(&["get", "--prefix", "leased/", "--keys-only", "-w", "json"])).unwrap();
    assert_eq!(
        response["kvs"].as_array().unwrap().iter().map(lease).collect::<Vec<_>>(),
        [None, Some(id)],
        "{response}"
    );
    let range = r#"{"key":"bGVhc2VkLzI=","keys_only":true}"#;
    let txn = format!(r#"{{"success":[{{"request_range":{range}}}]}}"#);
    for (path, body) in [("/v3/kv/range", range), ("/v3/kv/txn", &txn)] {
        let response = testkit::requests::http_post(&member.endpoint, path, body).unwrap();
        assert!(
            response.contains(&format!(r#""lease":"{id}""#)) && !response.contains(r#""value""#),
            "{response}"
        );
    }
}

fn imports_missing_keys_and_overwrites_only_when_asked() {
    let dir = tempfile::tempdir().unwrap();
    let [backup, file] = ["backup", "before.db"].map(|name| dir.path().join(name).display().to_string());
    let member = MemberSpec::new(dir.path())
        .with(&["--max-txn-ops=4", &format!("--backup-to=file://{backup}")])
        .start();
    let run = |arguments: &[&str]| {
        let output = begin(&member, arguments).wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for key in ["app/1", "app/2", "app/3", "app/4", "app/line\nbreak", "other"] {
        run(&["put", key, "old"]);
    }
    run(&["put", "/registry/namespaces/shop", r#"{"status":{"phase":"Terminating"}}"#]);
    let lease = run(&["lease", "grant", "600"]).split(' ').nth(1).unwrap().to_owned();
    run(&["put", "app/lock", "held", "--lease", &lease]);
    assert!(run(&["backup", "now"]).contains("restorable to revision 9"));
    assert!(run(&["backup", "status", "-w", "json"]).contains("\"snapshotRevision\":9"));
    let (disk, newest): (world::DynDisk, _) = (std::sync::Arc::new(world::os::OsDisk::default()), Default::default());
    etcdutl::backup::export(&disk, &format!("file://{backup}"), newest, file.as_ref(), etcdutl::log::nowhere).unwrap();
    run(&["lease", "revoke", &lease]);
    run(&["del", "", "--prefix"]);
    run(&["put", "app/1", "new"]);

    let import = |flags: &[&str]| run(&[&["snapshot", "import", &file, "--prefix=app/"], flags].concat());
    let values = || run(&["get", "", "--prefix", "--print-value-only"]);
    let too_late = ["snapshot", "import", &file, "--prefix=/registry/", "--kubernetes-namespace=shop"];
    for refused in [&too_late[..], &["backup", "verify"]] {
        assert!(!begin(&member, refused).wait().unwrap().success(), "{refused:?}");
    }
    let planned = import(&["--dry-run"]);
    assert!(
        planned.contains("create \"app/line\\nbreak\"") && planned.contains("skip (lease expired) app/lock"),
        "{planned}"
    );
    assert_eq!(values(), "new\n");
    assert!(import(&[]).contains("4 created, 1 kept with another value"));
    assert_eq!(values(), "new\nold\nold\nold\nold\n");
    assert!(import(&["--overwrite"]).contains("0 created, 1 overwritten, 4 already equal"));
    assert_eq!(values(), "old\n".repeat(5));

    let claim = r#"{"kind":"PersistentVolumeClaim","metadata":{"ownerReferences":[{"uid":"1"}]}}"#;
    run(&["put", "/registry/persistentvolumeclaims/db/data", claim]);
    run(&[
        "put",
        "/registry/statefulsets/db/db",
        r#"{"kind":"StatefulSet","metadata":{"uid":"1"}}"#,
    ]);
    run(&["snapshot", "save", &file]);
    run(&["del", "/registry/", "--prefix"]);
    let owned = ["snapshot", "import", &file, "--prefix=/registry/", "--kubernetes-namespace=db"];
    assert!(!begin(&member, &owned).wait().unwrap().success());
    let created = run(&[&owned[..], &["--controllers-stopped"]].concat());
    assert!(
        created.starts_with("create /registry/statefulsets/db/db\ncreate /registry/persistent"),
        "{created}"
    );
}

fn a_promotion_with_only_a_certificate_finds_the_leader() {
    let ca = TestCa::new();
    ca.issue_with_usages("member", &["localhost", "127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    ca.issue("root", &[], ClientAuth, 2);
    let files = [("cacert", "ca.pem"), ("cert", "root.pem"), ("key", "root.key")];
    let tls = files.map(|(flag, file)| format!("--{flag}={}", ca.path(file)));
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), Some(ca));
    tokio::runtime::Runtime::new().unwrap().block_on(cluster.leader());
    let mut urls: Vec<String> = cluster
        .specs
        .iter()
        .map(|spec| format!("https://127.0.0.1:{}", spec.client_port))
        .collect();
    let run = |urls: &[String], arguments: &str| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.env(AS_ETCDCTL, "1").env("ETCDCTL_ENDPOINTS", urls.join(","));
        let output = command.args(&tls).args(arguments.split(' ')).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    run(&urls, "user add root --no-password");
    run(&urls, "user grant-role root root");
    assert!(run(&urls, "auth enable").contains("Authentication Enabled"));
    let list = run(&urls, "member list");
    let voter = list.split(',').next().unwrap();
    for _ in 0..urls.len() {
        // Only the leader returns this error.
        let output = run(&urls, &format!("member promote {voter}"));
        assert!(output.contains("Error: etcdserver: can only promote a learner member"), "{output}");
        urls.rotate_left(1);
    }
    let is_follower = |url: &&String| run(&[(*url).clone()], &format!("member promote {voter}")).contains("leader");
    let follower = urls.iter().find(is_follower).unwrap().clone();
    let learner = format!("--peer-urls=https://127.0.0.1:{}", testkit::ports::free_port());
    let output = run(&[follower], &format!("member replace {voter} {learner}"));
    assert!(output.contains("remains a learner"), "{output}");
}

/// When `member replace` is interrupted after a step, running the same command again resumes it.
fn replaces_a_member() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let old = MemberSpec::new(dirs[0].path()).start();
    let mut spec = MemberSpec::new(dirs[1].path());
    let (peer, client) = (
        format!("http://127.0.0.1:{}", spec.peer_port),
        format!("http://127.0.0.1:{}", spec.client_port),
    );
    let replace_arguments = ["member", "replace", "default", "--peer-urls", &peer];
    let planned = begin(&old, &[&replace_arguments[..], &["--dry-run"]].concat())
        .wait_with_output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&planned.stdout).contains("1. add default as a learner"),
        "{planned:?}"
    );
    let listed = begin(&old, &["member", "list"]).wait_with_output().unwrap();
    assert_eq!(listed.stdout.lines().count(), 1, "a dry run adds no member");
    let id = str::from_utf8(&listed.stdout).unwrap().split(',').next().unwrap();
    let (_, by_id) = diagnose::run(&old, &["member", "replace", id, "--peer-urls", &peer, "--dry-run"]);
    assert!(by_id.contains("1. add default as a learner"), "the name is kept: {by_id}");
    let mut waiting = begin(&old, &replace_arguments);
    let lines = BufReader::new(waiting.stdout.take().unwrap()).lines().map(Result::unwrap);
    let setting = |line: &str| Some(line.strip_prefix("ETCD_INITIAL_CLUSTER=")?.trim_matches('"').to_owned());
    let initial = lines
        .into_iter()
        .find_map(|line| setting(&line))
        .expect("the settings of the new member");
    waiting.kill().unwrap();
    waiting.wait().unwrap();
    spec.arguments = Some(vec![
        "--name=default".to_owned(),
        format!("--data-dir={}", spec.data.display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster={initial}"),
        "--initial-cluster-state=existing".to_owned(),
    ]);
    let new = spec.spawn();
    let run = |member: &Member, arguments: &[&str]| {
        let output = begin(member, arguments).wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let listed = run(&old, &["member", "list"]);
    let learner = listed.lines().find(|line| line.contains(&peer)).expect("it was added");
    // Does the second step by hand, as if the command had been interrupted after it.
    run(&old, &["member", "promote", learner.split(',').next().unwrap()]);
    assert!(run(&old, &replace_arguments).starts_with("Removed default ("));
    assert!(run(&new, &replace_arguments).contains("nothing is left to do"));
    assert_eq!(run(&new, &["member", "list"]).lines().count(), 1);
}

fn an_interrupt_fails_a_lock_waiter_but_not_the_holder(member: &Member) {
    let first_line = |child: &mut Child| {
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        line
    };
    let interrupt = |child: &Child| Command::new("kill").arg("-INT").arg(child.id().to_string()).status().unwrap();
    let mut holder = begin(member, &["lock", "mine"]);
    assert!(first_line(&mut holder).starts_with("mine/"));
    let waiting = begin(member, &["lock", "mine"]);
    // Waits until both clients have their key in the lock's queue.
    while begin(member, &["get", "mine/", "--prefix", "--keys-only"])
        .wait_with_output()
        .unwrap()
        .stdout
        .split(|byte| *byte == b'/')
        .count()
        < 3
    {}
    interrupt(&waiting);
    let output = waiting.wait_with_output().unwrap();
    assert_eq!(
        (output.status.code(), &output.stderr[..]),
        (Some(1), &b"Error: context canceled\n"[..])
    );
    interrupt(&holder);
    assert!(holder.wait().unwrap().success());
}

/// The range of all keys starts at a zero byte on the wire. The output must not show that byte.
fn prints_a_permission_range_as_typed(member: &Member) {
    let stdout_of =
        |arguments: &[&str]| String::from_utf8(begin(member, arguments).wait_with_output().unwrap().stdout).unwrap();
    stdout_of(&["role", "add", "everything"]);
    stdout_of(&["role", "grant-permission", "everything", "--from-key", "read", ""]);
    let revoked = stdout_of(&["role", "revoke-permission", "everything", "--from-key", ""]);
    assert!(
        revoked.starts_with("Permission of range [") && !revoked.contains('\0'),
        "{revoked:?}"
    );
    assert!(revoked.ends_with(" is revoked from role everything\n"), "{revoked:?}");
}

/// Starts a member with the same IDs as the recorded one. IDs derive from the advertised URLs, not the listen URLs.
fn start(step_dir: &std::path::Path, port: u64, flags: &Value) -> Member {
    let mut spec = MemberSpec::new(step_dir);
    let peer_url = format!("http://127.0.0.1:{}", port + 1);
    let mut arguments = vec![
        "--name=m0".to_owned(),
        format!("--data-dir={}", spec.data.display()),
        format!("--listen-client-urls=http://127.0.0.1:{}", spec.client_port),
        format!("--advertise-client-urls=http://127.0.0.1:{port}"),
        format!("--listen-peer-urls=http://127.0.0.1:{}", spec.peer_port),
        format!("--initial-advertise-peer-urls={peer_url}"),
        format!("--initial-cluster=m0={peer_url}"),
        "--initial-cluster-token=golden".to_owned(),
        "--unsafe-no-fsync".to_owned(),
    ];
    arguments.extend(flags.as_array().unwrap().iter().map(|flag| flag.as_str().unwrap().to_owned()));
    spec.arguments = Some(arguments);
    spec.start()
}

/// Runs one step, and returns how its exit status and output differ from the golden file.
fn differences(step: &Value, dir: &std::path::Path) -> Vec<String> {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.env_clear().env(AS_ETCDCTL, "1").current_dir(dir);
    command.args(step["argv"].as_array().unwrap()[1..].iter().map(argument));
    let variables = step["env"].as_object().into_iter().flatten();
    command.envs(variables.map(|(name, value)| (name, value.as_str().unwrap())));
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let input = recorded_bytes(step, "stdin").unwrap_or_default();
    let mut stdin = child.stdin.take().unwrap();
    let stdin_writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output().unwrap();
    stdin_writer.join().unwrap();
    let id = format!("{} {}", step["id"], step["argv"]);
    let mut found = Vec::new();
    let status = output.status.code().map(i64::from);
    if status != step["rc"].as_i64() {
        found.push(format!("{id}: status {status:?}, wanted {}", step["rc"]));
    }
    for (name, got) in [("stdout", output.stdout), ("stderr", output.stderr)] {
        let Some(wanted) = recorded_bytes(step, name) else { continue };
        let (got, wanted) = (normalize(&got), normalize(&wanted));
        let is_truncated_txn =
            name == "stderr" && TRUNCATED_TXN_STEPS.contains(&step["id"].as_str().unwrap_or_default());
        let is_right = match is_truncated_txn {
            true => got.starts_with(b"Error: EOF: an empty line must follow"),
            false if wanted.starts_with(b"etcdctl version:") => {
                got == [wanted.as_slice(), api::release::version_line().as_bytes()].concat()
            }
            false => got == wanted,
        };
        if !is_right {
            let show = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(2000)]).into_owned();
            found.push(format!("{id}: {name}\n  wanted {:?}\n  got    {:?}", show(&wanted), show(&got)));
        }
    }
    found
}

fn argument(value: &Value) -> OsString {
    match value.as_str() {
        Some(text) => OsString::from_vec(expand_repeats(text)),
        None => OsString::from_vec(base64_decode(value["b64"].as_str().unwrap()).unwrap()),
    }
}

/// Returns a recorded stream. Data that is not text is stored in `NAME_b64`.
fn recorded_bytes(step: &Value, name: &str) -> Option<Vec<u8>> {
    let encoded = step[format!("{name}_b64")].as_str();
    encoded
        .map(|text| base64_decode(text).unwrap())
        .or_else(|| step[name].as_str().map(expand_repeats))
}

/// Expands the golden file's run-length notation: `%x*1000%` is 1000 times `x`.
fn expand_repeats(text: &str) -> Vec<u8> {
    let expand = || {
        let (before, rest) = text.split_once('%')?;
        let (count, after) = rest.get(2..)?.split_once('%')?;
        let letters = rest.get(..1)?.repeat(rest[1..].strip_prefix('*').and(count.parse().ok())?);
        Some([before.as_bytes(), letters.as_bytes(), &expand_repeats(after)].concat())
    };
    expand().unwrap_or_else(|| text.as_bytes().to_vec())
}

/// Removes what may differ from etcd's output: times and addresses in log lines, and the wording of help texts.
fn normalize(bytes: &[u8]) -> Vec<u8> {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return bytes.to_vec();
    };
    if let Some(at) = text.find("Usage:\n") {
        let help = if text.starts_with("Error: ") {
            format!("{}$USAGE\n", &text[..at])
        } else {
            "$HELP\n".to_owned()
        };
        return help.into_bytes();
    }
    let line = |line: &str| match serde_json::from_str::<Value>(&line.replace(":$N", ":0")) {
        Ok(log) if log["msg"].is_string() => {
            let fields = ["level", "logger", "msg", "method", "error", "environment-variable"];
            fields.map(|name| log[name].to_string()).join(" ") + "\n"
        }
        _ => line.to_owned(),
    };
    text.split_inclusive('\n').map(line).collect::<String>().into_bytes()
}
