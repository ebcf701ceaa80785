//! How `etcdctl` reaches a member: trusted CAs, HTTP proxies and DNS.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::Stdio;

use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use testkit::certificates::TestCa;
use testkit::member::MemberSpec;
use testkit::ports::free_port;
use testkit::wait::wait_for_log;

use super::{etcdctl, eventually, forward};
use crate::namespaces;

#[tokio::test]
async fn the_ca_can_come_from_the_environment_or_from_a_pipe() {
    let (ca, dir) = (TestCa::new(), tempfile::tempdir().unwrap());
    ca.issue("server", &["127.0.0.1"], ServerAuth, 1);
    let mut spec = MemberSpec::new(dir.path());
    spec.client_scheme = "https";
    spec.extra = vec![
        format!("--cert-file={}", ca.path("server.pem")),
        format!("--key-file={}", ca.path("server.key")),
    ];
    let member = spec.spawn();
    wait_for_log(&member, "ready to serve client requests", 1).await;
    let status = || {
        let mut command = etcdctl();
        command.arg(format!("--endpoints=https://{}", member.endpoint));
        // With --cluster, it creates more than one client.
        command.args(["--command-timeout=20s", "endpoint", "status", "--cluster"]);
        command
    };

    let output = status().env("SSL_CERT_FILE", ca.path("ca.pem")).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let (pipe, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&std::fs::read(ca.path("ca.pem")).unwrap()).unwrap();
    drop(writer);
    let output = status().arg("--cacert=/dev/stdin").stdin(pipe).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_member_is_reached_through_the_proxy_in_https_proxy() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    // This address is local, but not exempt from proxies as loopback is. Nothing listens there.
    let endpoint = format!("0.0.0.0:{}", free_port());
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy_url = format!("http://{}", proxy.local_addr().unwrap());
    let (request, backend) = (format!("CONNECT {endpoint} HTTP/1.1"), member.endpoint.clone());
    std::thread::spawn(move || {
        for mut client in proxy.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let headers: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            if headers.first() == Some(&request) && client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").is_ok() {
                forward(&client, &TcpStream::connect(&backend).unwrap());
            }
        }
    });
    let arguments = ["--endpoints", &endpoint, "--command-timeout=20s", "put", "key", "value"];
    let output = etcdctl().env("HTTPS_PROXY", proxy_url).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[ignore = "needs permission to mount"]
fn needs_mount_a_silent_name_server_does_not_delay_the_exit() {
    // A lookup takes much longer than `eventually` waits.
    if !namespaces::enter("", "options timeout:30 attempts:5") {
        return;
    }
    let _name_server = UdpSocket::bind("127.0.0.1:53").unwrap();
    let arguments = ["--endpoints=store.example:2379", "--command-timeout=300ms", "get", "key"];
    let mut get = etcdctl().args(arguments).stderr(Stdio::piped()).spawn().unwrap();
    eventually(|| get.try_wait().unwrap().is_some());
    get.kill().unwrap();
    let output = get.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(output.stderr.ends_with(b"Error: context deadline exceeded\n"), "{output:?}");
}
