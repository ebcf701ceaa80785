//! Tests of the `etcdctl` binary that need no member. `tests/suites/process/etcdctl` has the others.
//!
//! Cargo builds a package's binary only for that package's own tests. This target has the same name as the server's, so
//! that `cargo test --test process` builds the binary for both.

use std::ffi::OsStr;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

/// A port that accepts connections, and never responds.
fn silent_port() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

fn etcdctl(endpoint: &TcpListener) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcdctl"));
    // The test tools' own variables stay.
    let kept = std::env::vars().filter(|(name, _)| name.starts_with("QUORATE_"));
    command
        .env_clear()
        .envs(kept)
        .arg(format!("--endpoints={}", endpoint.local_addr().unwrap()));
    command
}

#[test]
fn a_connection_without_a_preface_is_dialed_again() {
    let silent = silent_port();
    silent.set_nonblocking(true).unwrap();
    let mut lock = etcdctl(&silent).args(["lock", "job"]).spawn().unwrap();
    let mut connections = Vec::new();
    let deadline = Instant::now() + Duration::from_secs(60);
    while connections.len() < 2 && Instant::now() < deadline {
        connections.extend(silent.accept());
        std::thread::sleep(Duration::from_millis(20));
    }
    lock.kill().unwrap();
    lock.wait().unwrap();
    assert_eq!(connections.len(), 2);
}

#[test]
fn a_bundle_of_format_1_opens() {
    let mut bundle = Vec::new();
    let compressed = include_bytes!("../../../tests/data/doctor-bundle-1.json.gz");
    flate2::read::GzDecoder::new(&compressed[..]).read_to_end(&mut bundle).unwrap();
    let (dir, silent) = (tempfile::tempdir().unwrap(), silent_port());
    std::fs::write(dir.path().join("bundle"), bundle).unwrap();
    let arguments = ["doctor", "--from=bundle", "--write-out=json"];
    let output = etcdctl(&silent).current_dir(&dir).args(arguments).output().unwrap();
    let diagnosis: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let finding = &diagnosis["findings"][0];
    assert_eq!([&finding["id"], &finding["member"]], ["process-stall", "etcd-2"]);
}

#[test]
fn doctor_and_top_refuse_invalid_arguments() {
    let (dir, silent) = (tempfile::tempdir().unwrap(), silent_port());
    std::fs::write(dir.path().join("not-a-bundle"), b"\0\xed\xda\x0c").unwrap();
    for (line, status) in [
        ("doctor --from not-a-bundle", 3),
        ("doctor --from a --save b", 128),
        ("top", 128),
        ("top --once --by=users", 128),
    ] {
        let output = etcdctl(&silent).current_dir(&dir).args(line.split(' ')).output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{line}: {output:?}");
    }
}

/// Scripts with `pipefail` tolerate this signal, as in `etcdctl get key | head -1`.
#[test]
fn a_broken_pipe_ends_the_process_with_sigpipe() {
    const SIGPIPE: i32 = 13;
    let (stdout, _reader) = UnixStream::pair().unwrap();
    // Closing the reader would not do, because another test's child can hold it for a moment.
    stdout.shutdown(Shutdown::Write).unwrap();
    let output = etcdctl(&silent_port())
        .arg("version")
        .stdout(OwnedFd::from(stdout))
        .output()
        .unwrap();
    assert_eq!(output.status.signal(), Some(SIGPIPE), "{output:?}");
}

#[test]
fn put_sends_no_value_whose_input_has_failed() {
    let (stdin, mut writer) = UnixStream::pair().unwrap();
    writer.write_all(b"half a val").unwrap();
    // The read after these bytes fails.
    stdin.set_nonblocking(true).unwrap();
    let output = etcdctl(&silent_port())
        .args(["put", "key"])
        .stdin(OwnedFd::from(stdin))
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(128), "{output:?}");
}

#[test]
fn a_name_that_is_not_utf8_is_refused() {
    let (name, silent) = (OsStr::from_bytes(b"Z\xfcrich"), silent_port());
    // If the name were accepted, the login would time out.
    let output = etcdctl(&silent).args(["--user=a:b", "role", "add"]).arg(name).output().unwrap();
    assert!(output.stderr.ends_with(b"is not valid UTF-8\n"), "{output:?}");
}
