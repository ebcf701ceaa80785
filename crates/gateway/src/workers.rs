//! Serves the connections of client and metrics listeners. A connection's first bytes select HTTP/2, including gRPC, or
//! HTTP/1.1.
//!
//! Each worker thread has its own runtime. A connection stays on one thread, so that its requests never change threads
//! before they are proposed.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use net::{Admission, ConnectionLimiter, Incoming, Listener, Stream};
use telemetry::log::{self, error_field};
use tokio::io::AsyncWriteExt;
use tokio::sync::{mpsc, watch};

use crate::starting::{self, StartingSite};
use crate::{ListenerKind, Peer, Site};

/// Shorter than any request timeout.
const SHORT_TIMER_INTERVAL: Duration = Duration::from_secs(1);

/// The services, endpoints and handshake rules of one listener.
#[derive(Clone)]
pub struct ListenerConfig<S> {
    pub services: Arc<S>,
    pub http: Arc<dyn Site>,
    /// The kind of listener, which selects the HTTP endpoints.
    pub doors: ListenerKind,
    /// Whether to serve the HTTP endpoints and the gateway.
    pub pages: bool,
    pub admission: Admission,
    pub config: Arc<http2::Config>,
}

struct NewConnection<S> {
    incoming: Incoming,
    listener_config: ListenerConfig<S>,
    /// Set if the connection arrived before the member was ready.
    is_ready: Option<watch::Receiver<bool>>,
}

/// The threads that serve connections.
#[derive(Clone)]
pub struct Workers<S> {
    queues: Arc<[mpsc::UnboundedSender<NewConnection<S>>]>,
    next: Arc<AtomicUsize>,
    shutdown: watch::Receiver<bool>,
    open: Arc<AtomicUsize>,
    runtimes: Arc<[tokio::runtime::Handle]>,
    is_ready: Option<watch::Receiver<bool>>,
}

impl<S: http2::Service + Clone> Workers<S> {
    /// Starts `count` threads. Their connections close gracefully once `shutdown` becomes true.
    /// Each thread first calls `on_start` inside its runtime.
    ///
    /// # Errors
    /// A thread or its runtime cannot be created.
    pub fn start(count: usize, shutdown: watch::Receiver<bool>, on_start: fn()) -> io::Result<Workers<S>> {
        let open = Arc::new(AtomicUsize::new(0));
        let (mut queues, mut runtimes) = (Vec::new(), Vec::new());
        for number in 0..count {
            let (sender, mut queue) = mpsc::unbounded_channel::<NewConnection<S>>();
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .thread_name("blocking")
                .build()?;
            runtimes.push(runtime.handle().clone());
            let (shutdown, open) = (shutdown.clone(), open.clone());
            host::spawn_thread(&format!("net-{number}"), move || {
                host::mark_event_loop();
                runtime.block_on(async move {
                    tokio::spawn(keep_short_timer_pending());
                    on_start();
                    while let Some(connection) = queue.recv().await {
                        let (shutdown, open) = (shutdown.clone(), OpenGuard::new(&open));
                        tokio::spawn(async move {
                            let _open = open;
                            if let Err(error) = serve(connection, shutdown).await {
                                log::debug("a connection ended", &[error_field(&error)]);
                            }
                        });
                    }
                });
            })?;
            queues.push(sender);
        }
        Ok(Workers {
            queues: queues.into(),
            next: Arc::default(),
            shutdown,
            open,
            runtimes: runtimes.into(),
            is_ready: None,
        })
    }

    /// A handle whose listeners respond only to the doctor until `is_ready` is true.
    #[must_use]
    pub fn starting(self, is_ready: watch::Receiver<bool>) -> Workers<S> {
        Workers {
            is_ready: Some(is_ready),
            ..self
        }
    }

    /// One runtime per thread.
    pub fn runtimes(&self) -> &[tokio::runtime::Handle] {
        &self.runtimes
    }

    /// Serves the connections of a listener until shutdown.
    pub async fn listen(self, listener: Listener, listener_config: ListenerConfig<S>, limiter: ConnectionLimiter) {
        let dispatch = |incoming| {
            let worker = self.next.fetch_add(1, Ordering::Relaxed) % self.queues.len();
            let connection = NewConnection {
                incoming,
                listener_config: listener_config.clone(),
                is_ready: self.is_ready.clone().filter(|is_ready| !*is_ready.borrow()),
            };
            // Cannot fail: a worker runs until its queue's sender is dropped.
            let _ = self.queues[worker].send(connection);
        };
        net::accept(listener, limiter, self.shutdown.clone(), dispatch).await;
    }

    /// Waits until all connections have closed, for at most `limit`.
    pub async fn drained(&self, limit: Duration) {
        let deadline = tokio::time::Instant::now() + limit;
        while self.open.load(Ordering::Relaxed) > 0 && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// tokio wakes its own thread through the kernel when a new timer expires before all others, as every request's timeout
/// does on an idle thread. Keeping an earlier timer pending saves two system calls per request.
async fn keep_short_timer_pending() {
    loop {
        tokio::time::sleep(SHORT_TIMER_INTERVAL).await;
    }
}

/// Counts a connection as open until it is dropped.
struct OpenGuard(Arc<AtomicUsize>);

impl OpenGuard {
    fn new(count: &Arc<AtomicUsize>) -> OpenGuard {
        count.fetch_add(1, Ordering::Relaxed);
        OpenGuard(count.clone())
    }
}

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

async fn serve<S: http2::Service>(connection: NewConnection<S>, mut shutdown: watch::Receiver<bool>) -> io::Result<()> {
    let NewConnection {
        mut incoming,
        mut listener_config,
        is_ready,
    } = connection;
    if let Some(is_ready) = &is_ready {
        let is_served = tokio::select! {
            is_served = starting::hold_connection(&mut incoming, is_ready.clone()) => is_served,
            () = starting::abandoned(Some(is_ready.clone()), shutdown.clone()) => false,
        };
        if !is_served {
            return Ok(());
        }
    }
    let Some(established) = incoming.handshake(&listener_config.admission, &mut shutdown).await else {
        return Ok(());
    };
    let (stream, mut slot) = (established.stream, established.place);
    if let Some(is_ready) = is_ready.clone() {
        let site = listener_config.http;
        listener_config.http = Arc::new(StartingSite { site, is_ready });
    }
    let peer = Peer {
        address: established.address,
        tls: established.is_tls,
        common_name: established
            .identity
            .map(|identity| identity.common_name)
            .filter(|name| !name.is_empty()),
        hung_up: None,
    };
    let abandoned = starting::abandoned(is_ready.clone(), shutdown.clone());
    let serving = async {
        if let Some(is_ready) = is_ready.filter(|_| stream.is_http2()) {
            starting::wait(is_ready).await;
        }
        serve_protocol(stream, peer, listener_config, shutdown).await
    };
    tokio::select! {
        biased;
        result = serving => result,
        () = slot.evicted() => Ok(()),
        () = abandoned => Ok(()),
    }
}

async fn serve_protocol<S: http2::Service>(
    stream: Stream,
    peer: Peer,
    listener_config: ListenerConfig<S>,
    mut shutdown: watch::Receiver<bool>,
) -> io::Result<()> {
    if stream.is_tls_handshake() {
        return close_and_drain(stream).await;
    }
    // A listener without gRPC serves HTTP/2 only over TLS.
    if stream.is_http2() && (listener_config.config.grpc || peer.tls) {
        let stop = async move {
            // A dropped sender also means shutdown.
            let _ = shutdown.wait_for(|stop| *stop).await;
        };
        let endpoints = Arc::new(Http2Endpoints {
            http: listener_config.http.clone(),
            kind: listener_config.doors,
            is_enabled: listener_config.pages,
        });
        let mut config = listener_config.config;
        if peer.tls && listener_config.pages {
            // etcd leaves such connections to Go's HTTP server, which does not count pings.
            config = Arc::new(http2::Config {
                keepalive_min_interval: Duration::ZERO,
                keepalive_without_streams: true,
                ..(*config).clone()
            });
        }
        http2::serve_connection(stream, config, Arc::new(peer), listener_config.services, endpoints, stop).await;
        return Ok(());
    }
    if listener_config.pages {
        return crate::serve::connection(listener_config.http, listener_config.doors, peer, stream, shutdown).await;
    }
    Ok(())
}

/// Closes a connection that attempts TLS on a plaintext port. No error is sent, because the client could not parse it.
/// Its input is drained, so that it sees EOF instead of a reset.
async fn close_and_drain(mut stream: Stream) -> io::Result<()> {
    stream.shutdown().await?;
    let mut rest = tokio::io::sink();
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, tokio::io::copy(&mut stream, &mut rest)).await;
    Ok(())
}

/// Handles HTTP/2 requests that are not gRPC.
struct Http2Endpoints {
    http: Arc<dyn Site>,
    kind: ListenerKind,
    is_enabled: bool,
}

impl http2::HttpHandler for Http2Endpoints {
    fn call(
        &self,
        connection: &http2::Connection,
        request: http::Request<http2::Body>,
    ) -> http2::BoxFuture<http::Response<http2::Body>> {
        let peer = connection.downcast_ref::<Peer>().cloned().unwrap_or_default();
        let (http, kind, is_enabled) = (self.http.clone(), self.kind, self.is_enabled);
        Box::pin(async move {
            if !is_enabled {
                let mut response = http::Response::new(http2::Body::empty());
                *response.status_mut() = http::StatusCode::UNSUPPORTED_MEDIA_TYPE;
                return response;
            }
            http.handle(kind, peer, request).await
        })
    }
}
