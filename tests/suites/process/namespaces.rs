//! Reruns a test in new network and mount namespaces, where port 53 is free and the test supplies `/etc/resolv.conf`
//! and `/etc/hosts`.

use std::path::Path;
use std::process::Command;

/// Set in the environment of the process inside the namespaces.
const INSIDE: &str = "QUORATE_TEST_INSIDE";

/// Returns true inside the namespaces, where the caller should run its test. Outside, reruns the calling test inside,
/// asserts that it passed, and returns false.
pub(crate) fn enter(hosts: &str, resolver: &str) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let mut unshare = vec!["--net", "--mount"];
    if !rustix::process::geteuid().is_root() {
        unshare.extend(["--user", "--map-root-user"]);
    }
    // The test harness names the thread after the test.
    let thread = std::thread::current();
    let test = thread.name().expect("a test's thread");
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str, content: &str| {
        std::fs::write(dir.path().join(name), content).expect("a file");
        format!("mount --bind {} /etc/{name}", dir.path().join(name).display())
    };
    let prepare = [
        "set -e; ip link set lo up".to_owned(),
        file("resolv.conf", &format!("nameserver 127.0.0.1\n{resolver}")),
        file("hosts", &format!("127.0.0.1 localhost\n{hosts}")),
        "exec \"$0\" \"$@\"".to_owned(),
    ];
    let program = std::env::current_exe().expect("this program");
    let output = Command::new("unshare")
        .args(&unshare)
        .args(["sh", "-c", &prepare.join("; ")])
        .arg(Path::new(&program))
        .args(["--exact", test, "--include-ignored"])
        .env(INSIDE, "1")
        .output()
        .expect("unshare runs");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(
        stdout.contains("test result: ok. 1 passed"),
        "{test} did not pass in its own network:\n{stdout}{stderr}"
    );
    false
}
