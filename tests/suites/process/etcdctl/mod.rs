//! The real `etcdctl` against real members. `crates/etcdctl/tests/process.rs` has the tests that need no member.

mod connections;
mod doctor;
mod golden;
mod jobs;
mod members;
mod peer_ports;
mod quota;
mod snapshots;
mod text;
mod top;

use std::net::{Shutdown, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use testkit::member::{Member, etcd_binary};
use testkit::wait::WAIT_TIMEOUT;

/// Cargo gives a binary's path only to its own package. It builds this one for that package's test named `process`.
pub(crate) fn binary() -> PathBuf {
    let binary = etcd_binary().with_file_name("etcdctl");
    assert!(binary.exists(), "{binary:?} is missing: run `cargo test` without `--package`");
    binary
}

fn etcdctl() -> Command {
    let mut command = Command::new(binary());
    command.env_clear().envs(testkit::member::shared_variables());
    command
}

/// Spawns `etcdctl` against `member`, with piped stdin, stdout and stderr.
fn begin(member: &Member, arguments: &[&str]) -> Child {
    let mut command = etcdctl();
    command.arg("--endpoints").arg(&member.endpoint).args(arguments);
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    pipes.spawn().unwrap()
}

/// Runs `etcdctl`. Returns its exit status and stdout, or stderr if stdout is empty.
pub(crate) fn run(member: &Member, arguments: &[&str]) -> (Option<i32>, String) {
    let output = begin(member, arguments).wait_with_output().unwrap();
    (
        output.status.code(),
        String::from_utf8(if output.stdout.is_empty() { output.stderr } else { output.stdout }).unwrap(),
    )
}

fn json(member: &Member, arguments: &[&str]) -> Value {
    let (_, text) = run(member, &[arguments, &["-w", "json"]].concat());
    serde_json::from_str(&text).expect(&text)
}

fn output(member: &Member, arguments: &[&str]) -> String {
    String::from_utf8(begin(member, arguments).wait_with_output().unwrap().stdout).unwrap()
}

fn eventually(mut condition: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while Instant::now() < deadline {
        if condition() {
            return true;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    false
}

/// Copies between two connections in the background, until one closes.
fn forward(client: &TcpStream, server: &TcpStream) {
    for (from, to) in [(client, server), (server, client)] {
        let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        });
    }
}
