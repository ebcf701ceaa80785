//! `etcdctl` does not expose the data that it reads.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::process::{Child, Command, Stdio};

use crate::requests::{put, send};
use testkit::cluster::PUT;
use testkit::member::MemberSpec;
use testkit::requests::{connect, http};

/// `etcdctl` under a umask that hides nothing. Killed on drop.
struct Etcdctl(Child);

impl Etcdctl {
    fn spawn(arguments: &[&str]) -> Etcdctl {
        let mut command = Command::new("sh");
        command
            .args(["-c", "umask 0; exec \"$0\" \"$@\""])
            .arg(crate::etcdctl::binary())
            .args(arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        Etcdctl(command.spawn().unwrap())
    }
}

impl Drop for Etcdctl {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_saved_snapshot_is_private() {
    let dir = tempfile::tempdir().unwrap();
    let (member, path) = (MemberSpec::new(dir.path()).start(), dir.path().join("saved.db"));
    let mut save = Etcdctl::spawn(&["--endpoints", &member.endpoint, "snapshot", "save", path.to_str().unwrap()]);
    assert!(save.0.wait().unwrap().success());
    assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn the_console_withholds_a_secret_until_it_is_confirmed() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.unwrap();
    send(&client, "", PUT, &put("/registry/secrets/a", "planted")).await.unwrap();
    let mut console = Etcdctl::spawn(&["--endpoints", &member.endpoint, "console", "--port=0"]);
    let mut lines = BufReader::new(console.0.stdout.take().unwrap()).lines();
    let url = lines
        .find_map(|line| Some(line.unwrap().split_once("http://")?.1.to_owned()))
        .expect("the URL");
    let (address, token) = url.split_once('/').unwrap();
    assert!(address.starts_with("127.0.0.1:"), "{address}");
    let shows = [("", false), ("values", false), ("secrets", true)];
    for (route, (show, is_shown)) in ["value", "history"].into_iter().flat_map(|route| shows.map(|it| (route, it))) {
        let request = format!("GET /{token}api/{route}?key=/registry/secrets/a&show={show} HTTP/1.1");
        let response = http(address, &request).unwrap();
        assert!(
            response.starts_with("HTTP/1.1 200") && response.contains("planted") == is_shown,
            "{response}"
        );
    }
}
