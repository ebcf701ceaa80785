//! Tests the peer client against the peer endpoints, over real sockets.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ::member::{LeaseError, Member, Witness};
use api::pb::etcdserverpb as pb;
use api::{ClusterId, LeaseId, MemberId, Term};
use bytes::Bytes;
use gateway::{BoxFuture, Versions};
use http::{HeaderValue, StatusCode};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use net::{Call, CallError, Client, Dialler, FullResponse, TlsSettings, Trust};

use super::endpoints::PeerMember;
use super::*;
use crate::peer_client::{CLUSTER_ID, Forwarded, Peers, Promotion, RemoteHash, RemoteHeader};
use crate::peer_client::{relay, renewals};

const TIMEOUT: Duration = Duration::from_secs(100);
const WITNESS: Witness = Witness {
    member: MemberId(7),
    term: Term(3),
};

/// A member with canned responses.
#[derive(Default)]
struct FakeMember {
    behind: bool,
    leases: BTreeMap<i64, i64>,
    /// Lacks the batch renewal endpoint, like etcd.
    is_etcd: bool,
    calls: Arc<AtomicUsize>,
}

fn ready<T: Send + 'static>(value: T) -> BoxFuture<T> {
    Box::pin(async move { value })
}

impl PeerMember for FakeMember {
    fn cluster_id(&self) -> ClusterId {
        ClusterId(0xcafe)
    }

    fn members(&self) -> Vec<Member> {
        let member = |id, url: &str, is_learner, name: &str| Member {
            id,
            peer_urls: vec![url.to_owned()],
            is_learner,
            name: name.to_owned(),
            client_urls: Vec::new(),
        };
        vec![member(7, "http://a:1", false, "a"), member(u64::MAX - 1, "http://b:1", true, "")]
    }

    fn versions(&self) -> Versions {
        Versions {
            cluster: Some("3.6.0".to_owned()),
            storage: None,
        }
    }

    fn promote(&self, id: MemberId, token: Option<Bytes>) -> BoxFuture<Promotion> {
        ready(match id.0 {
            6 if token.as_deref() == Some(&b"secret"[..]) => Promotion::Done(Vec::new()),
            1 => Promotion::Done(self.members()),
            2 => Promotion::NotReady,
            3 => Promotion::NotLearner,
            4 => Promotion::Failed("broken".to_owned()),
            _ => Promotion::NotFound,
        })
    }

    fn downgrade_enabled(&self) -> BoxFuture<Result<bool, String>> {
        ready(if self.behind { Err("no leader".to_owned()) } else { Ok(true) })
    }

    fn catch_up(&self) -> BoxFuture<bool> {
        ready(!self.behind)
    }

    fn renew(&self, id: LeaseId) -> BoxFuture<Result<i64, LeaseError>> {
        ready(match id.0 {
            -1 => Err(LeaseError::NotPrimary),
            id => self.leases.get(&id).copied().ok_or(LeaseError::NotFound),
        })
    }

    fn renew_at_once(&self, id: LeaseId) -> Option<i64> {
        self.leases.get(&id.0).copied()
    }

    fn time_to_live(&self, id: LeaseId, keys: bool) -> Result<pb::LeaseTimeToLiveResponse, LeaseError> {
        let ttl = *self.leases.get(&id.0).ok_or(LeaseError::NotFound)?;
        Ok(pb::LeaseTimeToLiveResponse {
            header: Some(pb::ResponseHeader::default()),
            id: id.0,
            ttl: ttl - 1,
            granted_ttl: ttl,
            keys: if keys { vec!["k".into()] } else { Vec::new() },
        })
    }

    fn hash_kv(&self, revision: i64) -> BoxFuture<Result<RemoteHash, String>> {
        ready(match revision {
            9 => Err("mvcc: required revision is a future revision".to_owned()),
            revision => Ok(RemoteHash {
                header: RemoteHeader { revision: 8 },
                hash: 77,
                compact_revision: 0,
                hash_revision: revision,
            }),
        })
    }
}

/// Serves the endpoints on a free port. Returns the URL and a counter of accepted connections.
async fn serve(member: FakeMember) -> (String, Arc<AtomicUsize>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (is_etcd, calls) = (member.is_etcd, member.calls.clone());
    let endpoints = Arc::new(PeerEndpoints::new(Arc::new(member)));
    let connections = Arc::new(AtomicUsize::new(0));
    let counted = connections.clone();
    tokio::spawn(async move {
        loop {
            let (socket, _) = listener.accept().await.unwrap();
            counted.fetch_add(1, Ordering::Relaxed);
            let (endpoints, calls) = (endpoints.clone(), calls.clone());
            let service = service_fn(move |mut request: http::Request<hyper::body::Incoming>| {
                calls.fetch_add(1, Ordering::Relaxed);
                if is_etcd && request.uri() == renewals::PATH {
                    *request.uri_mut() = http::Uri::from_static("/unknown");
                }
                let endpoints = endpoints.clone();
                async move { Ok::<_, Infallible>(endpoints.handle(request.map(gateway::body)).await) }
            });
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(socket), service));
        }
    });
    (format!("http://{address}"), connections)
}

fn peers() -> Peers {
    Peers::new(Dialler::new(TlsSettings::default(), Trust::Authorities))
}

async fn raw(url: &str, method: &str, path: &str, body: &[u8]) -> FullResponse {
    let client = Client::new(Arc::new(Dialler::new(TlsSettings::default(), Trust::Authorities)));
    let mut call = Call::get(path);
    call.method = method.parse().unwrap();
    call.body = bytes::Bytes::copy_from_slice(body);
    client.call(&compat::url::parse(url).unwrap(), &call, TIMEOUT).await.unwrap()
}

#[tokio::test]
async fn client_round_trips_every_endpoint() {
    let fake = FakeMember {
        leases: BTreeMap::from([(5, 60)]),
        ..FakeMember::default()
    };
    let members = fake.members();
    let (url, connections) = serve(fake).await;
    let peers = peers();
    let found = peers.members(&url, TIMEOUT).await.unwrap();
    assert_eq!((found.id, &found.members), (ClusterId(0xcafe), &members));
    let versions = peers.version(&url, TIMEOUT).await.unwrap();
    assert_eq!(versions.server, api::SERVER_VERSION);
    assert_eq!(versions.cluster, "3.6.0");
    assert_eq!(peers.downgrade_enabled(&url, TIMEOUT).await, Ok(true));
    assert_eq!(peers.renew(None, &url, LeaseId(5), TIMEOUT).await, Forwarded::Done(60));
    assert_eq!(peers.renew(None, &url, LeaseId(6), TIMEOUT).await, Forwarded::NotFound);
    let renewed = peers.renew(None, &url, LeaseId(-1), TIMEOUT).await;
    assert!(matches!(renewed, Forwarded::Failed(text) if text.contains("not a primary lessor")));
    match peers.time_to_live(&url, LeaseId(5), true, TIMEOUT).await {
        Forwarded::Done(response) => assert_eq!((response.ttl, response.granted_ttl, response.keys.len()), (59, 60, 1)),
        other => panic!("{other:?}"),
    }
    assert_eq!(peers.time_to_live(&url, LeaseId(6), false, TIMEOUT).await, Forwarded::NotFound);
    assert_eq!(peers.promote(&url, MemberId(1), None, TIMEOUT).await, Promotion::Done(members));
    assert_eq!(peers.promote(&url, MemberId(2), None, TIMEOUT).await, Promotion::NotReady);
    assert_eq!(peers.promote(&url, MemberId(3), None, TIMEOUT).await, Promotion::NotLearner);
    assert!(matches!(
        peers.promote(&url, MemberId(4), None, TIMEOUT).await,
        Promotion::Failed(_)
    ));
    assert_eq!(peers.promote(&url, MemberId(5), None, TIMEOUT).await, Promotion::NotFound);
    assert_eq!(
        peers.promote(&url, MemberId(6), Some(b"secret"), TIMEOUT).await,
        Promotion::Done(Vec::new())
    );
    let hash = peers.hash_kv(&url, ClusterId(0xcafe), 3, TIMEOUT).await.unwrap();
    assert_eq!((hash.hash, hash.header.revision, hash.hash_revision), (77, 8, 3));
    let error = peers.hash_kv(&url, ClusterId(0xcafe), 9, TIMEOUT).await.unwrap_err();
    assert!(error.to_string().contains("future revision"), "{error}");
    let error = peers.hash_kv(&url, ClusterId(1), 3, TIMEOUT).await.unwrap_err();
    assert!(error.to_string().contains("cluster ID mismatch"), "{error}");
    assert_eq!(connections.load(Ordering::Relaxed), 1, "all calls reuse one connection");
}

#[tokio::test]
async fn endpoints_return_the_specified_responses() {
    let (url, _) = serve(FakeMember::default()).await;
    let members = raw(&url, "GET", "/members", b"").await;
    let json = r#"[{"id":7,"peerURLs":["http://a:1"],"name":"a"},{"id":18446744073709551614,"peerURLs":["http://b:1"],"isLearner":true}]"#;
    assert_eq!(members.body, format!("{json}\n"));
    assert_eq!(members.headers["content-type"], "application/json");
    assert_eq!(members.headers["x-etcd-cluster-id"], "cafe");
    let version = raw(&url, "GET", "/version", b"").await;
    assert_eq!(
        version.body,
        r#"{"etcdserver":"3.7.4","etcdcluster":"3.6.0","storage":"unknown"}"#.as_bytes()
    );
    let hash = raw(&url, "GET", "/members/hashkv", b"{}").await;
    assert_eq!(hash.body, r#"{"header":{"revision":8},"hash":77}"#.as_bytes());
    let downgrade = raw(&url, "GET", "/downgrade/enabled", b"").await;
    assert_eq!(
        (&downgrade.body[..], &downgrade.headers["content-type"]),
        (&b"true"[..], &HeaderValue::from_static("text/plain"))
    );
    let long = vec![0; 70_000];
    for (method, path, body, status, text, allow) in [
        ("POST", "/members", &b""[..], 405, "Method Not Allowed\n", Some("GET")),
        ("PUT", "/version", b"", 405, "Method Not Allowed\n", Some("GET")),
        ("GET", "/members/promote/1", b"", 405, "Method Not Allowed\n", Some("POST")),
        ("POST", "/members/promote/x1", b"", 404, "member x1 not found in cluster\n", None),
        ("POST", "/members/promote/9", b"", 404, "membership: ID not found\n", None),
        (
            "POST",
            "/members/promote/4",
            b"",
            500,
            "{\"message\":\"Internal Server Error\"}",
            None,
        ),
        ("GET", "/leases", b"", 405, "Method Not Allowed\n", None),
        ("POST", "/leases", b"\x0f", 400, "error unmarshalling request\n", None),
        ("POST", "/leases", &long, 413, "request body too large\n", None),
        ("POST", "/leases", b"\x08\x09", 404, "lease not found\n", None),
        ("POST", "/leases/batch", b"short", 400, "error unmarshalling request\n", None),
        ("POST", "/leases/internal", b"", 400, "error unmarshalling request\n", None),
        ("GET", "/members/hashkv", b"no", 400, "error unmarshalling request\n", None),
        ("GET", "/health", b"", 404, "404 page not found\n", None),
        ("GET", "/", b"", 404, "404 page not found\n", None),
    ] {
        let response = raw(&url, method, path, body).await;
        let allowed = response.headers.get("allow").map(|allow| allow.to_str().unwrap());
        assert_eq!(
            (response.status.as_u16(), String::from_utf8_lossy(&response.body).as_ref(), allowed),
            (status, text, allow),
            "{method} {path}"
        );
    }
    let (url, _) = serve(FakeMember {
        behind: true,
        ..FakeMember::default()
    })
    .await;
    assert_eq!(raw(&url, "POST", "/leases", b"\x08\x01").await.status, StatusCode::REQUEST_TIMEOUT);
    let failed = raw(&url, "GET", "/downgrade/enabled", b"").await;
    assert_eq!(
        (failed.status.as_u16(), failed.text()),
        (500, "failed linearized read: no leader".to_owned())
    );
}

/// Renews leases 0 to `last` concurrently, in two rounds, and returns the number of HTTP calls. Lease 0 does not exist.
async fn calls_for_renewals(last: i64, is_etcd: bool) -> usize {
    let fake = FakeMember {
        leases: (1..=last).map(|id| (id, id + 10)).collect(),
        is_etcd,
        ..FakeMember::default()
    };
    let calls = fake.calls.clone();
    let (url, _) = serve(fake).await;
    let peers = peers();
    for _ in 0..2 {
        let renewals = (0..=last).map(|id| peers.renew(None, &url, LeaseId(id), TIMEOUT));
        let responses = futures_util::future::join_all(renewals).await;
        assert_eq!(responses[0], Forwarded::NotFound);
        assert!((1..=last).all(|id| responses[id as usize] == Forwarded::Done(id + 10)));
    }
    calls.load(Ordering::Relaxed)
}

#[tokio::test]
async fn renewals_are_batched() {
    assert_eq!(
        calls_for_renewals(20, false).await,
        2 * 2,
        "one batch, then the missing lease singly"
    );
}

#[tokio::test]
async fn renewals_are_sent_singly_to_an_etcd_leader() {
    assert_eq!(calls_for_renewals(20, true).await, 1 + 2 * 21, "a batch is tried only once");
}

/// A client whose notes go to `leader`, which returns its response, if any.
fn peers_with_notes(election: Duration, leader: fn(relay::Request) -> Option<Bytes>) -> Peers {
    let peers = peers();
    let own = Arc::downgrade(&peers.relay);
    let send = move |_: &str, note: Bytes| {
        if let Some(response) = leader(relay::Request::decode(note.slice(1..)).unwrap()) {
            own.upgrade().unwrap().receive(response.slice(1..));
        }
        true
    };
    peers.relay.connect(election, 0, Box::new(send));
    peers
}

/// Keep-alives are often rarer than the idle timeout of a connection, and a new one costs two round trips.
#[tokio::test]
async fn a_renewal_needs_no_connection_and_names_its_term() {
    let (url, connections) = serve(FakeMember::default()).await;
    let peers = peers_with_notes(TIMEOUT, |request| {
        let call = request.to_http(MemberId(7)).unwrap();
        assert_eq!(renewals::witness(call.headers()), Some(WITNESS));
        Some(request.response(StatusCode::OK, &renewals::encode([60].into_iter())))
    });
    assert_eq!(peers.renew(Some(WITNESS), &url, LeaseId(5), TIMEOUT).await, Forwarded::Done(60));
    assert_eq!(connections.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_renewal_whose_note_is_lost_uses_a_connection() {
    let fake = FakeMember {
        leases: BTreeMap::from([(5, 60)]),
        ..FakeMember::default()
    };
    let (url, _) = serve(fake).await;
    let peers = peers_with_notes(Duration::from_millis(10), |request| {
        assert_eq!(renewals::witness(request.to_http(MemberId(7)).unwrap().headers()), None);
        None
    });
    assert_eq!(peers.renew(None, &url, LeaseId(5), TIMEOUT).await, Forwarded::Done(60));
}

#[tokio::test]
async fn only_one_batch_at_a_time_prefers_a_note() {
    static NOTES: AtomicUsize = AtomicUsize::new(0);
    let fake = FakeMember {
        leases: BTreeMap::from([(5, 60)]),
        ..FakeMember::default()
    };
    let (url, _) = serve(fake).await;
    let peers = peers_with_notes(10 * TIMEOUT, |_| {
        NOTES.fetch_add(1, Ordering::SeqCst);
        None
    });
    let second = async {
        while NOTES.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        peers.renew(None, &url, LeaseId(5), TIMEOUT).await
    };
    tokio::select! {
        first = peers.renew(None, &url, LeaseId(5), TIMEOUT) => panic!("a lost note got {first:?}"),
        second = second => assert_eq!(second, Forwarded::Done(60)),
    }
    assert_eq!(NOTES.load(Ordering::SeqCst), 1);
}

/// Each renewal to an etcd leader is one call, and a new connection costs more than ten calls.
#[tokio::test]
async fn concurrent_calls_reuse_their_connections() {
    let (url, connections) = serve(FakeMember::default()).await;
    let peers = peers();
    for _ in 0..3 {
        let calls = (0..100).map(|_| peers.version(&url, TIMEOUT));
        assert!(futures_util::future::join_all(calls).await.iter().all(Result::is_ok));
    }
    assert!(connections.load(Ordering::SeqCst) <= 100);
}

#[tokio::test]
async fn unreachable_and_silent_peers_are_errors() {
    let free = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let error = peers().version(&format!("http://{free}"), TIMEOUT).await.unwrap_err();
    assert!(error.to_string().ends_with("connection refused"), "{error}");
    // A peer that accepts the connection but never responds.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let late = peers().members(&url, Duration::from_millis(50)).await;
    assert_eq!(late, Err(CallError::TimedOut));
}

#[tokio::test]
async fn connections_use_the_configured_local_address() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let local = "127.0.0.2".parse().ok();
    let dialler = Dialler::new(TlsSettings::default(), Trust::Authorities).from_address(local);
    let _stream = dialler.dial(&compat::url::parse(&url).unwrap()).await.unwrap();
    let (_, from) = listener.accept().await.unwrap();
    assert_eq!(Some(from.ip()), local);
}

/// Serves as member 7 of etcd or an earlier release, with these statuses and otherwise 404. If it `changes_cluster`,
/// each response has another cluster ID.
async fn serve_without_status(statuses: [(&'static str, u16); 2], changes_cluster: bool) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let members = super::body::members_json(&[Member {
        id: 7,
        peer_urls: vec![url.clone()],
        ..Member::default()
    }]);
    let cluster = Arc::new(AtomicUsize::new(1));
    let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let (status, body) = match statuses.iter().find(|(path, _)| *path == request.uri().path()) {
            Some((_, 200)) => (200, Bytes::from_static(b"false")),
            Some((_, status)) => (*status, Bytes::new()),
            None if request.uri().path() == "/members" => (200, members.clone()),
            None => (404, Bytes::new()),
        };
        let mut response = gateway::response::ok("text/plain", gateway::Body::full(body));
        *response.status_mut() = StatusCode::from_u16(status).unwrap();
        let id = cluster.fetch_add(usize::from(changes_cluster), Ordering::Relaxed);
        response.headers_mut().insert(CLUSTER_ID, HeaderValue::from(id));
        std::future::ready(Ok::<_, Infallible>(response))
    });
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(socket), service.clone()),
            );
        }
    });
    url
}

#[tokio::test]
async fn an_inferred_status_claims_only_what_the_peer_has_proved() {
    let infer = async |downgrade: u16, raft: u16, changes_cluster: bool| {
        let statuses = [("/downgrade/enabled", downgrade), ("/raft", raft)];
        let url = serve_without_status(statuses, changes_cluster).await;
        peers().status(&url, TIMEOUT).await.ok()
    };
    for (peer, downgrade, is_current) in [("etcd", 200, true), ("etcd without a quorum", 500, false)] {
        let status = infer(downgrade, 204, false).await.expect(peer);
        assert_eq!((status.is_current, status.offers_copy), (is_current, false), "{peer}");
        assert_eq!((status.member, status.is_verified), (Some(MemberId(7)), false), "{peer}");
    }
    let other_member = infer(200, 403, false).await.unwrap();
    assert_eq!(other_member.member, None);
    assert!(infer(200, 204, true).await.is_none(), "two clusters respond at the URL");
}
