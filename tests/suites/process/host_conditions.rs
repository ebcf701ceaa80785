//! A member under adverse host conditions: CPU caps, blocked log pipes, stalled disks and unusual TLS clients.

use std::io::Write;
use std::process::{Command, Stdio};

use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat, open};

use crate::disk::with_failpoints;
use crate::tls::{mtls_spec, test_ca};
use testkit::member::MemberSpec;
use testkit::requests::{gofail, http, http_post};
use testkit::wait::wait_for_log;

#[test]
fn gomaxprocs_caps_the_workers() {
    let dir = tempfile::tempdir().unwrap();
    let mut spec = MemberSpec::new(dir.path());
    spec.environment.push(("GOMAXPROCS".into(), "1".into()));
    let member = spec.start();
    let threads = std::fs::read_dir(format!("/proc/{}/task", member.pid())).unwrap();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("comm")).ok());
    assert_eq!(names.filter(|name| name.starts_with("net-")).count(), 1);
}

#[test]
fn a_full_log_pipe_blocks_neither_the_member_nor_other_outputs() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pipe");
    mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0).unwrap();
    let pipe = open(&path, OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).unwrap();
    while rustix::io::write(&pipe, &[0; 4096]).is_ok() {}
    let spec = MemberSpec::new(dir.path()).with(&[&format!("--log-outputs=stderr,{}", path.display())]);
    assert!(spec.start().terminate().success());
    assert!(std::fs::read_to_string(&spec.log).unwrap().contains("closed etcd server"));
}

#[tokio::test]
async fn a_stalled_database_fails_readiness_but_not_liveness() {
    let dir = tempfile::tempdir().unwrap();
    let (spec, failpoints) = with_failpoints(dir.path());
    let member = spec.start();
    gofail(&failpoints, "PUT", "/beforeCommit", "sleep(600000)");
    http_post(&member.endpoint, "/v3/kv/put", r#"{"key":"aw=="}"#).unwrap();
    wait_for_log(&member, "database disk is stalled", 1).await;
    for (path, status) in [("/readyz", 503), ("/health", 503), ("/livez", 200)] {
        let response = http(&member.endpoint, &format!("GET {path} HTTP/1.1")).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {response}");
    }
}

/// rustls cannot send such names, so the client is OpenSSL.
#[tokio::test]
#[ignore = "long"]
async fn an_invalid_server_name_is_ignored_and_client_certificates_are_still_required() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), test_ca());
    let member = mtls_spec(dir.path(), &ca).spawn();
    wait_for_log(&member, "serving client traffic", 1).await;
    let is_served = |options: &str| {
        let mut command = Command::new("openssl");
        command
            .args(["s_client", "-quiet", "-connect", &member.endpoint])
            .args(options.split(' '));
        command
            .current_dir(ca.path(""))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut client = command.spawn().expect("openssl is installed");
        // A rejected client may have exited already.
        let _ = client.stdin.take().unwrap().write_all(b"GET /version HTTP/1.0\r\n\r\n");
        String::from_utf8_lossy(&client.wait_with_output().unwrap().stdout).contains("etcdserver")
    };
    for name in ["localhost", "localhost:2379", "[::1]", "etcd.1"] {
        // A first key share for X448 causes a HelloRetryRequest.
        for handshake in ["-tls1_2", "-tls1_3", "-groups X448:P-256"] {
            let options = format!("-servername {name} {handshake}");
            assert!(is_served(&format!("{options} -cert alice.pem -key alice.key")), "{options}");
            assert!(!is_served(&options), "{options}");
        }
    }
}
