//! `etcdctl` does not expose the data that it reads.

use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::process::{Child, Command, Stdio};

use crate::requests::{put, send};
use testkit::cluster::PUT;
use testkit::member::MemberSpec;
use testkit::requests::{connect, http};

/// The arguments of `etcdctl`, one per line.
const ARGUMENTS: &str = "QUORATE_TEST_ETCDCTL_ARGUMENTS";

/// A second process that runs the current test, which must begin with [`Etcdctl::run_if_child`]. Killed on drop.
struct Etcdctl(Child);

impl Etcdctl {
    fn spawn(arguments: &[&str]) -> Etcdctl {
        let mut command = Command::new("sh");
        command
            .args(["-c", "umask 0; exec \"$0\" \"$@\""])
            .arg(std::env::current_exe().unwrap());
        command.args(["--exact", std::thread::current().name().expect("the test's name")]);
        command
            .env(ARGUMENTS, arguments.join("\n"))
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        Etcdctl(command.spawn().unwrap())
    }

    async fn run_if_child() {
        let Ok(arguments) = std::env::var(ARGUMENTS) else { return };
        let arguments: Vec<OsString> = arguments.lines().map(OsString::from).collect();
        let Ok(call) = etcdctl::ROOT.call(&arguments) else {
            panic!("invalid arguments")
        };
        std::process::exit(i32::from((call.run)(call.into()).await.is_err()));
    }
}

impl Drop for Etcdctl {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn a_saved_snapshot_is_private() {
    Etcdctl::run_if_child().await;
    let dir = tempfile::tempdir().unwrap();
    let (member, path) = (MemberSpec::new(dir.path()).start(), dir.path().join("saved.db"));
    let mut save = Etcdctl::spawn(&["--endpoints", &member.endpoint, "snapshot", "save", path.to_str().unwrap()]);
    assert!(save.0.wait().unwrap().success());
    assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn the_console_withholds_a_secret_until_it_is_confirmed() {
    Etcdctl::run_if_child().await;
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
    for (confirmed, is_shown) in [("", false), ("1", true)] {
        let request = format!("GET /{token}api/value?key=/registry/secrets/a&confirmed={confirmed} HTTP/1.1");
        let response = http(address, &request).unwrap();
        assert!(
            response.starts_with("HTTP/1.1 200") && response.contains("planted") == is_shown,
            "{response}"
        );
    }
}
