//! Responds on every port while the process has no member: it opens its data, waits to join, or repairs itself.
//!
//! It has a thread of its own, because that work blocks on the disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use config::Prepared;
use http::{HeaderMap, HeaderValue, Response, StatusCode, Uri};
use lifecycle::{Phase, Status};
use net::{Admission, ConnectionLimiter, Incoming, Listener};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::open::Sockets;
use crate::peer_client::status::{self, STATUS_PATH};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONNECTIONS: u64 = 64;
const MAX_CALLERS: usize = 16;
/// A member that lists this one tries to connect ten times a second.
const CALLER_MEMORY: Duration = Duration::from_secs(10);
/// Most starts are over by then. Their connections wait in the backlog, and get the member's own response.
const START_GRACE: Duration = Duration::from_secs(1);
/// A new member gives up if all of its peers refuse it, but waits this long for one that is starting, as it does for etcd.
const PEER_START_GRACE: Duration = Duration::from_secs(10);
/// How long the responses in flight can delay the member.
const STOP_TIMEOUT: Duration = Duration::from_millis(200);

/// What the process shows of itself.
#[derive(Clone, Default)]
pub(crate) struct Shown {
    pub phase: Phase,
    pub status: Status,
    /// For the responses on the peer port.
    pub headers: HeaderMap,
}

impl Shown {
    /// Whether the start will take long, or depends on what the peers learn about this process.
    fn is_waiting(&self) -> bool {
        self.phase != Phase::Starting || self.status.claim.is_some()
    }
}

/// The peer URLs of the members that have tried to open a Raft connection, each with the time of the last attempt.
#[derive(Default)]
struct Callers(Mutex<BTreeMap<String, Instant>>);

impl Callers {
    fn note(&self, headers: &HeaderMap) {
        let urls = headers.get("x-peerurls").and_then(|urls| urls.to_str().ok()).unwrap_or_default();
        let mut callers = self.0.lock();
        for url in urls.split(',').filter(|url| !url.is_empty()) {
            if callers.len() < MAX_CALLERS || callers.contains_key(url) {
                callers.insert(url.to_owned(), Instant::now());
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Peer,
    Client,
    Metrics,
}

/// What the connections of one listener share.
struct Port {
    kind: Kind,
    listener: Listener,
    admission: Admission,
    shown: watch::Receiver<Shown>,
    callers: Arc<Callers>,
    /// The channel closes when the last connection has ended.
    _open: mpsc::Sender<()>,
}

/// Serves until it is dropped.
pub(crate) struct Waiting {
    stop: watch::Sender<bool>,
    stopped: crossbeam_channel::Receiver<()>,
    callers: Arc<Callers>,
}

impl Waiting {
    pub(crate) fn start(
        sockets: &Sockets,
        prepared: &Prepared,
        shown: &watch::Receiver<Shown>,
    ) -> std::io::Result<Waiting> {
        let (stop, callers) = (watch::Sender::new(false), Arc::new(Callers::default()));
        let (open, mut closed) = mpsc::channel(1);
        let mut ports = Vec::new();
        for (kind, listeners) in [
            (Kind::Peer, &sockets.peers),
            (Kind::Client, &sockets.clients),
            (Kind::Client, &sockets.http_clients),
            (Kind::Metrics, &sockets.metrics),
        ] {
            let is_peer = kind == Kind::Peer;
            let tls = if is_peer { &prepared.tls.peers } else { &prepared.tls.clients };
            for (url, listener) in listeners {
                let port = Port {
                    kind,
                    listener: listener.try_clone()?,
                    admission: Admission {
                        endpoint: if is_peer { "peer" } else { "client" },
                        check_holder: is_peer && !prepared.config.peer_skip_client_san_verification,
                        silence: Some(REQUEST_TIMEOUT),
                        ..Admission::of_clients(tls.clone().filter(|_| url.is_secure()))
                    },
                    shown: shown.clone(),
                    callers: callers.clone(),
                    _open: open.clone(),
                };
                ports.push((listener.try_clone()?, Arc::new(port)));
            }
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut stopping = stop.subscribe();
        let serving = async move {
            let clients = ConnectionLimiter::new(host::connection_limit().unwrap_or(MAX_CONNECTIONS));
            for (listener, port) in ports {
                tokio::spawn(listen(listener, port, clients.clone(), stopping.clone()));
            }
            let _ = stopping.wait_for(|stop| *stop).await;
            let _ = tokio::time::timeout(STOP_TIMEOUT, closed.recv()).await;
        };
        let (running, stopped) = crossbeam_channel::bounded(0);
        host::spawn_thread("waiting", move || {
            runtime.block_on(serving);
            // A lookup for a peer's certificate may still be running.
            runtime.shutdown_background();
            drop(running);
        })?;
        Ok(Waiting { stop, stopped, callers })
    }

    /// The peer URLs of the members that have recently tried to connect.
    pub(crate) fn callers(&self) -> Vec<String> {
        let mut callers = self.callers.0.lock();
        callers.retain(|_, at| at.elapsed() < CALLER_MEMORY);
        callers.keys().cloned().collect()
    }
}

/// Waits for the thread, so that the member finds every client that has been waiting.
impl Drop for Waiting {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        let _ = self.stopped.recv();
    }
}

async fn listen(listener: Listener, port: Arc<Port>, clients: ConnectionLimiter, mut stop: watch::Receiver<bool>) {
    let grace = if port.kind == Kind::Peer { PEER_START_GRACE } else { START_GRACE };
    let mut shown = port.shown.clone();
    tokio::select! {
        _ = tokio::time::timeout(grace, shown.wait_for(|shown| shown.is_waiting())) => {}
        _ = stop.wait_for(|stop| *stop) => return,
    }
    let limiter = match port.kind {
        Kind::Client => clients,
        Kind::Peer | Kind::Metrics => ConnectionLimiter::evicting(MAX_CONNECTIONS),
    };
    let stopping = stop.clone();
    let dispatch = move |incoming| drop(tokio::spawn(serve(incoming, port.clone(), stop.clone())));
    net::accept(listener, limiter, stopping, dispatch).await;
}

async fn serve(mut incoming: Incoming, port: Arc<Port>, mut stop: watch::Receiver<bool>) {
    if port.kind == Kind::Client {
        if !gateway::hold_connection(&mut incoming, stop.clone()).await {
            return;
        }
        if *stop.borrow() {
            return incoming.put_back(&port.listener);
        }
    }
    let Some(connection) = incoming.handshake(&port.admission, &mut stop).await else {
        return;
    };
    let _slot = connection.place;
    // The client's own error says as much as a log line would.
    let _ =
        peer::serve_one_request(connection.stream, REQUEST_TIMEOUT, |uri, headers| respond(&port, uri, headers)).await;
}

fn respond(port: &Port, uri: &Uri, request: &HeaderMap) -> Response<Bytes> {
    let shown = port.shown.borrow();
    let is_serializable = uri.query().unwrap_or_default().split('&').any(|pair| pair == "serializable=true");
    let (code, body) = match uri.path() {
        STATUS_PATH if port.kind == Kind::Peer => {
            (StatusCode::OK, status::encode_status(shown.status.clone(), Bytes::new()))
        }
        // Liveness probes. A restart would only make the work begin again.
        "/livez" | "/livez/serializable_read" => (StatusCode::OK, "ok\n".into()),
        "/health" if is_serializable => (StatusCode::OK, r#"{"health":"true","reason":""}"#.into()),
        _ if shown.status.reason.is_empty() => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", shown.status.state).into())
        }
        _ => (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", shown.status.reason).into()),
    };
    let mut response = Response::new(body);
    *response.status_mut() = code;
    let headers = response.headers_mut();
    if port.kind == Kind::Peer {
        port.callers.note(request);
        headers.clone_from(&shown.headers);
    }
    headers.insert(api::STATE_HEADER, HeaderValue::from_static(shown.phase.name()));
    headers.insert(http::header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}
