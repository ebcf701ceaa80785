//! Flags for operating system resources: `SO_REUSEPORT`, locked memory, address space and log outputs.

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use testkit::member::MemberSpec;
use testkit::requests::http_post;
use testkit::wait::{WAIT_TIMEOUT, ensure, until, wait_for_log};

#[tokio::test]
async fn sharing_a_port_requires_socket_reuse_port() {
    let dir = tempfile::tempdir().expect("a directory");
    let spec = MemberSpec::new(dir.path());
    let address = format!("127.0.0.1:{}", spec.client_port);
    let _other = net::Listener::tcp(&address, true, &[]).expect("the port is free");
    let refused = spec.spawn().wait_for_exit(WAIT_TIMEOUT);
    assert!(!refused.success(), "the port is taken");
    let member = spec.with(&["--socket-reuse-port"]).spawn();
    let ready = async || ensure(member.log_text().contains("ready to serve client requests"), "not ready");
    until(ready, || member.log_text()).await;
}

#[test]
fn mlock_fails_startup_below_the_size_of_the_database() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spec = MemberSpec::new(dir.path()).with(&["--memory-mlock"]);
    let without_capability =
        r#"[ "$(id -u)" != 0 ] || exec setpriv --bounding-set=-ipc_lock --inh-caps=-all "$0" "$@""#;
    spec.shell = Some(format!("ulimit -l 4; {without_capability}"));
    let mut member = spec.spawn();
    assert_eq!(member.wait_for_exit(WAIT_TIMEOUT).code(), Some(2));
    assert!(member.log_text().contains("cannot lock memory"), "{}", member.log_text());
}

/// It needs root, to lock more than the usual limit.
#[test]
#[ignore = "needs root"]
fn needs_mount_mlock_does_not_count_the_reserved_address_space() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).with(&["--memory-mlock"]).start();
    let status = std::fs::read_to_string(format!("/proc/{}/status", member.pid())).expect("the member runs");
    let locked = status.lines().find_map(|line| line.strip_prefix("VmLck:")?.strip_suffix("kB"));
    let kibibytes: u64 = locked.expect("the line is there").trim().parse().expect("a number");
    assert!((1..100_000).contains(&kibibytes), "{kibibytes}");
}

/// The quota determines how much address space the database reserves.
#[test]
fn the_largest_quota_allows_startup_and_writes() {
    let dir = tempfile::tempdir().expect("a directory");
    let quota = format!("--quota-backend-bytes={}", i64::MAX);
    let member = MemberSpec::new(dir.path()).with(&[&quota]).start();
    let response = http_post(&member.endpoint, "/v3/kv/put", r#"{"key":"aw=="}"#).expect("a response");
    assert!(response.contains(r#""revision":"2""#), "{response}");
}

#[test]
fn a_log_file_is_rotated() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = dir.path().join("member.log");
    // Ten bytes below the size limit.
    std::fs::write(&log, vec![b'x'; (1 << 20) - 10]).expect("the file is written");
    let outputs = format!("--log-outputs={}", log.display());
    let json = r#"--log-rotation-config-json={"maxsize": 1, "compress": true}"#;
    let member = MemberSpec::new(dir.path()).with(&["--enable-log-rotation", &outputs, json]).start();
    let text = std::fs::read_to_string(&log).expect("there is a new file");
    assert!(text.starts_with('{') && text.contains("starting an etcd server"), "{text}");
    let names = || {
        let entries = std::fs::read_dir(dir.path()).expect("the directory can be read").flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| name.starts_with("member-")).collect::<Vec<_>>()
    };
    let started = std::time::Instant::now();
    while !matches!(&names()[..], [name] if name.ends_with(".log.gz")) {
        assert!(started.elapsed() < WAIT_TIMEOUT, "{:?}", names());
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(member.terminate().success());
}

#[tokio::test]
async fn an_empty_list_of_log_outputs_means_stderr() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spec = MemberSpec::new(dir.path());
    let [client, peer] = [spec.client_port, spec.peer_port].map(|port| format!("http://127.0.0.1:{port}"));
    let settings = serde_json::json!({
        "data-dir": spec.data,
        "listen-client-urls": client,
        "advertise-client-urls": client,
        "listen-peer-urls": peer,
        "log-outputs": [],
    });
    let file = dir.path().join("etcd.yml");
    std::fs::write(&file, settings.to_string()).expect("the file is written");
    spec.arguments = Some(vec![format!("--config-file={}", file.display())]);
    wait_for_log(&spec.start(), "ready to serve client requests", 1).await;
}

#[test]
#[ignore = "needs permission to mount"]
fn needs_mount_the_journal_receives_the_log() {
    if !crate::namespaces::enter("", "") {
        return;
    }
    // This hides the host's journal, in this namespace only.
    let mounted = Command::new("mount").args(["--no-mtab", "-t", "tmpfs", "none", "/run"]).status();
    assert!(mounted.expect("mount runs").success());
    std::fs::create_dir_all("/run/systemd/journal").expect("a directory");
    let journal = UnixDatagram::bind("/run/systemd/journal/socket").expect("a socket");
    journal.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
    let dir = tempfile::tempdir().expect("a directory");
    let _member = MemberSpec::new(dir.path()).with(&["--log-outputs=systemd/journal"]).spawn();
    let mut datagram = vec![0; 1 << 16];
    loop {
        let len = journal.recv(&mut datagram).expect("a log line");
        if String::from_utf8_lossy(&datagram[..len]).contains("ready to serve client requests") {
            break;
        }
    }
}
