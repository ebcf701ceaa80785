//! The HTTP endpoints other than the JSON gateway. Apart from `/diagnostics`, they are open to every caller that their
//! port accepts, as `docs/operating/security.md` says, so they must show no key, value or password.
//!
//! Their routers are `match` expressions, so the test takes the paths from the source. A new path fails it until
//! [`ENDPOINTS`] says which ports serve it.

use std::collections::BTreeSet;

use super::{start, start_proxy};
use crate::requests::{put, send};
use Port::{Client, Debugging, Metrics, Peer, Proxy};
use testkit::cluster::PUT;
use testkit::member::MemberSpec;
use testkit::ports::free_port;
use testkit::requests::http;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Port {
    Client,
    /// The client port with `--log-level=debug`.
    Debugging,
    Metrics,
    Peer,
    Proxy,
}

/// Each path, and the ports that serve it. The other ports respond with 404.
const ENDPOINTS: &[(&str, &[Port])] = &[
    ("/metrics", &[Client, Debugging, Metrics, Proxy]),
    ("/health", &[Client, Debugging, Metrics, Proxy]),
    ("/livez", &[Client, Debugging, Metrics]),
    ("/livez/serializable_read", &[Client, Debugging, Metrics]),
    ("/readyz", &[Client, Debugging, Metrics]),
    ("/diagnostics", &[Client, Debugging, Metrics]),
    ("/version", &[Client, Debugging, Peer]),
    ("/v3", &[Client, Debugging]),
    ("/debug/vars", &[Client, Debugging]),
    ("/debug/pprof", &[Debugging]),
    ("/debug/pprof/", &[Debugging]),
    ("/debug/pprof/cmdline", &[Debugging]),
    ("/debug/requests", &[Debugging]),
    ("/debug/events", &[Debugging]),
    ("/proxy/metrics", &[Proxy]),
    ("/proxy/health", &[Proxy]),
    ("/downgrade/enabled", &[Peer]),
    ("/leases", &[Peer]),
    ("/leases/batch", &[Peer]),
    ("/leases/internal", &[Peer]),
    ("/members", &[Peer]),
    ("/members/failed-start", &[Peer]),
    ("/members/hashkv", &[Peer]),
    ("/members/join", &[Peer]),
    ("/members/join/promote", &[Peer]),
    ("/members/max-learners", &[Peer]),
    // A POST needs root: see `only_root_promotes_at_the_peer_port`.
    ("/members/promote/", &[Peer]),
    ("/members/repair", &[Peer]),
    ("/members/repair/image", &[Peer]),
    ("/members/status", &[Peer]),
    ("/raft", &[Peer]),
    ("/raft/parts", &[Peer]),
    ("/raft/parts/progress", &[Peer]),
    ("/raft/probing", &[Peer]),
    ("/raft/snapshot", &[Peer]),
    ("/raft/stream/", &[Peer]),
    // Only a recovered member has it.
    ("/members/predecessor", &[]),
    // Only longer paths exist under these.
    ("/raft/", &[]),
    ("/v3/", &[]),
    ("/v3beta/", &[]),
];

/// The crates behind these ports. Every path in their source counts as a route, unless it starts with one of
/// [`NOT_ROUTES`].
const SERVERS: &[&str] = &["gateway", "net", "peer", "proxy", "server", "service"];
const NOT_ROUTES: &[&str] = &["/proc/", "/opentelemetry."];

/// The text of a file or directory under `crates`, without unit tests.
fn source(name: &str) -> String {
    let path = format!("{}/../../crates/{name}", env!("CARGO_MANIFEST_DIR"));
    if let Ok(entries) = std::fs::read_dir(&path) {
        let files = entries.map(|entry| format!("{name}/{}", entry.unwrap().file_name().display()));
        return files
            .filter(|file| !file.trim_end_matches(".rs").ends_with("tests"))
            .map(|file| source(&file))
            .collect();
    }
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    text.split("mod tests {").next().unwrap().to_owned()
}

/// The string literals that are absolute paths, in order.
fn path_literals(source: &str) -> Vec<String> {
    let is_path = |text: &&str| text.len() > 1 && text.starts_with('/') && !text.contains([' ', '{', '?']);
    source.split('"').filter(is_path).map(str::to_owned).collect()
}

/// The JSON gateway's table: each HTTP path, followed by its gRPC path.
pub(crate) fn gateway_paths() -> Vec<String> {
    let source = source("gateway/src/gateway.rs");
    let (_, table) = source.split_once("const PATHS").expect("the gateway's table");
    path_literals(table.split_once("];").expect("the end of the table").0)
}

fn routed_paths() -> BTreeSet<String> {
    let literals = SERVERS.iter().flat_map(|name| path_literals(&source(&format!("{name}/src"))));
    let mut paths: BTreeSet<String> = literals.collect();
    let gateway = gateway_paths();
    paths.retain(|path| !gateway.contains(path) && !NOT_ROUTES.iter().any(|prefix| path.starts_with(*prefix)));
    // The health endpoints are matched without their slash.
    let health = source("gateway/src/health.rs");
    let (_, checks) = health.split_once("fn checks(").expect("the table of health endpoints");
    let (checks, _) = checks.split_once("\n}").expect("the end of the function");
    paths.extend(checks.split('"').skip(1).step_by(2).map(|name| format!("/{name}")));
    // `endpoints::profile` matches the last segment. Only this one has content.
    paths.insert("/debug/pprof/cmdline".to_owned());
    paths
}

#[tokio::test]
async fn every_http_endpoint_is_on_its_ports_and_shows_no_secret() {
    let stated: BTreeSet<String> = ENDPOINTS.iter().map(|(path, _)| (*path).to_owned()).collect();
    let differing = &stated ^ &routed_paths();
    assert!(differing.is_empty(), "update ENDPOINTS or NOT_ROUTES for {differing:?}");

    for (client_port, level) in [(Client, "--log-level=info"), (Debugging, "--log-level=debug")] {
        let dir = tempfile::tempdir().unwrap();
        let spec = MemberSpec::new(dir.path());
        let [peer, metrics] = [spec.peer_port, free_port()].map(|port| format!("127.0.0.1:{port}"));
        let metrics_flag = format!("--listen-metrics-urls=http://{metrics}");
        let (member, callers) = start(spec.with(&[level, &metrics_flag, "--discovery-password=planted"])).await;
        send(&callers.root.client, &callers.root.token, PUT, &put("/planted/key", "planted"))
            .await
            .unwrap();
        let quotas = put("/quorate/quotas", r#"{"version":1,"quotas":[{"prefix":"/planted/","keys":9}]}"#);
        send(&callers.root.client, &callers.root.token, PUT, &quotas).await.unwrap();
        let proxy = start_proxy(dir.path(), &member, &[]);
        let [bob, root] = [callers.bob, callers.root].map(|caller| format!("\r\nAuthorization: {}", caller.token));

        for (port, address) in [
            (client_port, &member.endpoint),
            (Metrics, &metrics),
            (Peer, &peer),
            (Proxy, &proxy.endpoint),
        ] {
            for (path, ports) in ENDPOINTS {
                let statuses = ["", &bob, &root].map(|header| {
                    let response = http(address, &format!("GET {path} HTTP/1.1{header}")).expect("a response");
                    assert!(!response.contains("planted"), "{path} at {port:?}: {response}");
                    let status = response.split(' ').nth(1).expect("a status");
                    // On a loaded host, a health check can time out for any of the callers.
                    let is_check = ["health", "livez", "readyz"].iter().any(|name| path.contains(name));
                    if is_check && status == "503" { "200" } else { status }.to_owned()
                });
                if *path == "/diagnostics" && ports.contains(&port) {
                    assert_eq!(statuses, ["403", "403", "200"]);
                    continue;
                }
                let is_expected =
                    |status: &String| *status == statuses[0] && (status != "404") == ports.contains(&port);
                assert!(statuses.iter().all(is_expected), "{path} at {port:?}: {statuses:?}");
            }
        }
    }
}

#[test]
fn only_listed_origins_may_read_a_response() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).with(&["--cors=http://a.example:80"]).start();
    for (origin, is_allowed) in [("http://a.example:80", true), ("http://b.example:80", false)] {
        let response = http(&member.endpoint, &format!("GET /version HTTP/1.1\r\nOrigin: {origin}")).unwrap();
        assert_eq!(
            response.to_lowercase().contains("access-control-allow-origin"),
            is_allowed,
            "{response}"
        );
    }
}

#[test]
fn by_default_no_other_origin_writes() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let body = r#"{"key":"YQ=="}"#;
    for (origin, status) in [("\r\nOrigin: http://a.example", "403"), ("\r\nOrigin: null", "403"), ("", "200")] {
        let head = format!("POST /v3/kv/put HTTP/1.1\r\nContent-Length: {}{origin}", body.len());
        let response = testkit::requests::exchange(&member.endpoint, &head, body).unwrap();
        assert_eq!(response.split(' ').nth(1), Some(status), "{response}");
        assert!(status == "403" || response.contains(r#""revision":"2""#), "{response}");
    }
}
