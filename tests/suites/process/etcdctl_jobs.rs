//! The commands that keep running, such as `lock` and `make-mirror`.

use std::io::Read as _;
use std::net::TcpListener;
use std::process::Command;
use std::time::{Duration, Instant};

use testkit::cluster::named_spec;
use testkit::member::Member;
use testkit::wait::WAIT_TIMEOUT;

use super::{AS_ETCDCTL, begin};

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

pub fn a_job_reads_its_predecessors_writes_at_the_revision_of_its_lock() {
    let dir = tempfile::tempdir().unwrap();
    let member = named_spec(dir.path(), 0).start();
    output(&member, &["put", "job/holder", ""]);
    let waiter = begin(&member, &["lock", "job", "printenv", "ETCD_LOCK_REV"]);
    assert!(eventually(
        || output(&member, &["get", "job/", "--prefix"]).matches("job/").count() == 2
    ));
    output(&member, &["put", "result", "done"]);
    output(&member, &["del", "job/holder"]);
    let revision = String::from_utf8(waiter.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!(output(&member, &["get", "result", "--rev", revision.trim()]), "result\ndone\n");
}

pub fn a_mirror_from_the_first_revision_copies_a_compacted_source() {
    let dir = tempfile::tempdir().unwrap();
    let [source, destination] =
        [0, 1].map(|index| named_spec(dir.path(), index).with(&["--max-request-bytes=10000"]).start());
    // Together, these exceed the limit.
    for key in ["a", "b"] {
        assert_eq!(output(&source, &["put", key, &"x".repeat(8000)]), "OK\n");
    }
    output(&source, &["put", "key", "value"]);
    assert_eq!(output(&source, &["compaction", "2"]), "compacted revision 2\n");
    let mut mirror = begin(&source, &["make-mirror", "--rev=1", &destination.endpoint]);
    let is_copied = eventually(|| output(&destination, &["get", "key"]) == "key\nvalue\n");
    mirror.kill().unwrap();
    let printed = mirror.wait_with_output();
    assert!(is_copied, "{printed:?}");
}

pub fn a_connection_without_a_preface_is_dialed_again() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    let endpoints = format!("--endpoints={}", silent.local_addr().unwrap());
    let mut command = Command::new(std::env::current_exe().unwrap());
    let mut lock = command.env(AS_ETCDCTL, "1").args([&endpoints, "lock", "job"]).spawn().unwrap();
    let mut connections = Vec::new();
    let has_dialed_again = eventually(|| {
        connections.extend(silent.accept());
        connections.len() > 1
    });
    lock.kill().unwrap();
    lock.wait().unwrap();
    assert!(has_dialed_again);
}

pub fn a_holder_that_cannot_renew_its_lease_exits() {
    let dir = tempfile::tempdir().unwrap();
    let member = named_spec(dir.path(), 0).start();
    let mut holder = begin(&member, &["lock", "--ttl=5", "--command-timeout=1h", "job"]);
    holder.stdout.as_mut().unwrap().read_exact(&mut [0; 4]).unwrap();
    let leases = output(&member, &["lease", "list"]);
    let mut keeper = begin(&member, &["lease", "keep-alive", leases.lines().last().unwrap()]);
    keeper.stdout.as_mut().unwrap().read_exact(&mut [0; 4]).unwrap();
    member.freeze();
    let statuses = [holder, keeper].map(|mut child| {
        eventually(|| child.try_wait().unwrap().is_some());
        child.kill().unwrap();
        child.wait().unwrap().code()
    });
    assert_eq!(statuses, [Some(5), Some(0)]);
}

pub fn a_job_that_ends_in_an_outage_releases_its_lock_afterwards() {
    let dir = tempfile::tempdir().unwrap();
    let spec = named_spec(dir.path(), 0);
    let mut member = spec.start();
    let script = format!("kill -9 {}; echo done", member.pid());
    let mut job = begin(
        &member,
        &["lock", "--ttl=600", "--command-timeout=1ms", "job", "--", "sh", "-c", &script],
    );
    job.stdout.as_mut().unwrap().read_exact(&mut [0; 4]).unwrap();
    member.wait_for_exit(WAIT_TIMEOUT);
    let member = spec.start();
    assert!(job.wait().unwrap().success());
    assert_eq!(output(&member, &["lease", "list"]), "found 0 leases\n");
}
