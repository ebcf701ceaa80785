//! Embedded members release every thread and file descriptor. One test, because it counts them for the whole process.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;
use client::{Client, Options};
use quorate::{Config, Error, Server};

/// Threads by name, open files by target, and the signals that have a handler.
fn resources() -> BTreeSet<String> {
    let entries = |path| std::fs::read_dir(path).unwrap().flatten().map(|entry| entry.path());
    let threads =
        entries("/proc/self/task").filter_map(|task| Some((std::fs::read_to_string(task.join("comm")).ok()?, task)));
    let files = entries("/proc/self/fd").filter_map(|fd| Some((std::fs::read_link(&fd).ok()?, fd)));
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let caught = status.lines().filter(|line| line.starts_with("SigCgt")).map(str::to_owned);
    let files = files
        .filter(|(target, _)| !target.starts_with("/proc"))
        .map(|file| format!("{file:?}"));
    threads.map(|thread| format!("{thread:?}")).chain(files).chain(caught).collect()
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(Duration::from_secs(120), future).await.unwrap() })
}

/// Overwrites a key, and returns its previous value.
async fn swap(server: &Server, value: &'static str) -> Option<bytes::Bytes> {
    let client = Client::new(Options {
        endpoints: vec![server.client_urls()[0].parse().unwrap()],
        ..Options::default()
    });
    let put = pb::PutRequest {
        key: "key".into(),
        value: value.into(),
        prev_kv: true,
        ..Default::default()
    };
    client.put(&put).await.unwrap().prev_kv.map(|pair| pair.value)
}

async fn a_cluster_restarts_with_its_data() {
    let backups = tempfile::tempdir().unwrap();
    let mut configs = Config::cluster(3).unwrap();
    configs[0] = configs[0].clone().flag("backup-to", format!("file://{}", backups.path().display()));
    configs[2] = configs[2].clone().flag("log-outputs", backups.path().join("log").display());
    for (value, previous) in [("first", None), ("second", Some("first".into()))] {
        let servers: Vec<Server> = configs.iter().map(|config| Server::start(config.clone()).unwrap()).collect();
        for server in &servers {
            server.ready().await.unwrap();
        }
        assert_eq!(swap(&servers[1], value).await, previous);
        for server in servers {
            server.shutdown().await.unwrap();
        }
    }
    let data = std::path::PathBuf::from(configs[0].get("data-dir").unwrap());
    assert!(data.exists());
    drop(configs);
    assert!(!data.exists());
}

async fn failures_are_errors() {
    let config = Config::new().free_ports().unwrap().temp_dir().unwrap();
    for (flag, value) in [
        ("no-such-flag", "1"),
        ("election-timeout", "1"),
        ("data-dir", "/dev/null"),
        ("config-file", "/dev/null"),
        ("advertise-client-urls", "http://127.0.0.1:0"),
    ] {
        let error = Server::start(config.clone().flag(flag, value)).unwrap_err();
        assert!(matches!(error, Error::Config(_)), "{flag}: {error}");
    }
    let server = Server::start(config.clone()).unwrap();
    let error = Server::start(config.clone().temp_dir().unwrap().flag("log-level", "debug")).unwrap_err();
    assert!(
        !telemetry::log::is_on(telemetry::log::Level::Debug),
        "the running member keeps its logger"
    );
    assert!(error.to_string().contains("address already in use"), "{error}");
    server.ready().await.unwrap();
    drop(server);

    let database = format!("{}/member/snap/db", config.get("data-dir").unwrap());
    std::fs::write(database, "corrupt").unwrap();
    let server = Server::start(config).unwrap();
    assert!(matches!(server.ready().await, Err(Error::Startup(_))));
    assert!(matches!(server.shutdown().await, Err(Error::Startup(_))));
}

async fn a_member_without_a_quorum_stops() {
    let config = Config::cluster(3).unwrap().remove(0);
    let server = Server::start(config).unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(1), server.ready()).await.is_err());
    server.shutdown().await.unwrap();
}

async fn a_cancelled_shutdown_continues_in_the_background() {
    let config = Config::new().free_ports().unwrap().temp_dir().unwrap();
    let data = std::path::PathBuf::from(config.get("data-dir").unwrap());
    let server = Server::start(config).unwrap();
    server.ready().await.unwrap();
    // The member waits for this client to close its connection.
    let mut client = std::net::TcpStream::connect(server.client_urls()[0].trim_start_matches("http://")).unwrap();
    client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    client.read_exact(&mut [0]).unwrap();
    assert!(tokio::time::timeout(Duration::ZERO, server.shutdown()).await.is_err());
    assert!(data.exists());
    drop(client);
    while data.exists() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[test]
fn members_leak_nothing() {
    // tokio opens a socket pair for the whole process with its first runtime.
    block_on(async {});
    let before = resources();
    block_on(a_cluster_restarts_with_its_data());
    block_on(failures_are_errors());
    block_on(a_cancelled_shutdown_continues_in_the_background());
    block_on(a_member_without_a_quorum_stops());
    // The kernel lists a thread for a moment after it was joined.
    let deadline = Instant::now() + Duration::from_secs(10);
    while resources() != before && Instant::now() < deadline {
        std::thread::yield_now();
    }
    assert_eq!(resources(), before);
}
