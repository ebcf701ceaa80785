//! Accepts client, peer and metrics connections, over TCP and Unix sockets.
//!
//! A [`Listener`] yields [`Incoming`] connections, each holding a [`ConnectionSlot`]. After the TLS handshake and
//! protocol detection, a connection is [`Established`], and the caller serves it.

mod limiter;
mod listener;
mod rejections;
mod stream;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{RecvFlags, recv};
use telemetry::log::{self, error_field};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;

use crate::tls::{self, ClientIdentity, ServerTls};
pub use limiter::ConnectionLimiter;
pub(crate) use limiter::ConnectionSlot;
use listener::Accepted;
pub use listener::Listener;
use rejections::{Cause, Rejection};
pub use rejections::{observe_rejections, rejected_certificates};
pub use stream::Stream;

/// etcd's `tlsHandshakeTimeout`. Also limits protocol detection, counted from the first byte.
pub(crate) const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);
/// The backoff after a failed accept doubles from this up to the maximum, as in Go's servers.
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// An accepted connection from which nothing has been read.
pub struct Incoming {
    socket: Accepted,
    slot: ConnectionSlot,
}

/// Passes each new connection to `dispatch` until `stop` becomes true. At the limit, a connection waits for a slot.
pub async fn accept(
    listener: Listener,
    limiter: ConnectionLimiter,
    mut stop: watch::Receiver<bool>,
    dispatch: impl Fn(Incoming),
) {
    let mut returned = listener.take_returned();
    let listener = match listener.register() {
        Ok(listener) => listener,
        Err(error) => log::fatal("failed to wait for connections", &[error_field(&error)]),
    };
    let mut backoff = Duration::ZERO;
    loop {
        let incoming = async {
            let socket = match returned.pop_front() {
                Some(socket) => socket,
                None => listener.accept().await?,
            };
            let slot = limiter.take().await;
            Ok::<_, io::Error>(Incoming { socket, slot })
        };
        let incoming = tokio::select! {
            incoming = incoming => incoming,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        match incoming {
            Ok(incoming) => {
                backoff = Duration::ZERO;
                dispatch(incoming);
            }
            // The client disconnected while it was in the backlog.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                // Most likely out of file descriptors. Log only the first of consecutive failures.
                if backoff.is_zero() {
                    log::warn("failed to accept a connection", &[error_field(&compat::errno::reason(&error))]);
                }
                limiter.evict_oldest();
                backoff = (2 * backoff).clamp(MIN_BACKOFF, MAX_BACKOFF);
                tokio::time::sleep(backoff).await;
            }
        }
    }
}

/// The handshake rules of a listener.
#[derive(Clone)]
pub struct Admission {
    /// `client` or `peer`, for the log.
    pub endpoint: &'static str,
    pub tls: Option<Arc<ServerTls>>,
    /// Also accepts plaintext connections if `tls` is set.
    pub plain: bool,
    /// Checks a client certificate's SANs against the connection's source address.
    pub check_holder: bool,
    /// The timeout for the first byte. With `None`, an unused connection stays open until its slot is needed, because
    /// clients open connections in advance.
    pub silence: Option<Duration>,
}

/// A connection that has completed the TLS handshake, if any, and protocol detection.
pub struct Established {
    /// Reads start at the first byte: protocol detection has consumed nothing.
    pub stream: Stream,
    /// `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    pub is_tls: bool,
    /// From the client certificate, if one was presented.
    pub identity: Option<ClientIdentity>,
    /// The connection's slot. Hold it until the connection closes.
    pub place: ConnectionSlot,
}

impl Incoming {
    /// Whether the bytes that have arrived so far contain `mark`. It consumes none.
    pub fn has_sent(&self, mark: &str) -> bool {
        let socket = match &self.socket {
            Accepted::Tcp(socket, _) => socket.as_fd(),
            Accepted::Unix(socket) => socket.as_fd(),
        };
        let mut head = [0; 4096];
        let peeked = recv(socket, &mut head, RecvFlags::PEEK | RecvFlags::DONTWAIT).map_or(0, |(count, _)| count);
        head[..peeked].windows(mark.len()).any(|part| part == mark.as_bytes())
    }

    /// Leaves the connection to the next [`accept`] of this socket, as if it had stayed in the backlog.
    pub fn put_back(self, listener: &Listener) {
        listener.put_back(self.socket);
    }

    /// Completes when the connection must close to free its slot. Do not begin a handshake after that.
    pub async fn evicted(&mut self) {
        self.slot.eviction().await;
    }

    /// Returns the raw stream and its slot, without a handshake. Call this on the runtime that will serve the
    /// connection.
    ///
    /// # Errors
    /// The socket cannot be registered with the runtime.
    pub fn into_stream(self) -> io::Result<(Stream, ConnectionSlot)> {
        let stream = match self.socket {
            Accepted::Tcp(socket, _) => TcpStream::from_std(socket)?.into(),
            Accepted::Unix(socket) => UnixStream::from_std(socket)?.into(),
        };
        Ok((stream, self.slot))
    }

    /// Performs the TLS handshake, if any, and detects the protocol. Call this on the runtime that will serve the
    /// connection.
    ///
    /// Returns `None` if the connection is rejected, closed or evicted, or if `stop` becomes true.
    pub async fn handshake(self, admission: &Admission, stop: &mut watch::Receiver<bool>) -> Option<Established> {
        let address = match self.socket {
            Accepted::Tcp(_, address) => Some(address),
            Accepted::Unix(_) => None,
        };
        let (stream, mut slot) = self.into_stream().ok()?;
        let negotiated = admission.negotiate(stream, address);
        let negotiated = tokio::select! {
            negotiated = slot.run_evictable(negotiated) => negotiated?,
            _ = stop.wait_for(|stop| *stop) => return None,
        };
        match negotiated {
            Ok(negotiated) => negotiated.map(|(stream, is_tls, identity)| Established {
                stream,
                address,
                is_tls,
                identity,
                place: slot,
            }),
            Err(error) => {
                log::debug("a connection closed before sending any data", &[error_field(&error)]);
                None
            }
        }
    }
}

impl Admission {
    /// The rules of client and metrics listeners.
    pub fn of_clients(tls: Option<Arc<ServerTls>>) -> Admission {
        Admission {
            endpoint: "client",
            tls,
            plain: false,
            check_holder: false,
            silence: None,
        }
    }
}

/// The stream, whether it uses TLS, and the client's identity.
type Negotiated = (Stream, bool, Option<ClientIdentity>);

impl Admission {
    /// Returns `None` if the client disconnected or was rejected.
    async fn negotiate(&self, mut stream: Stream, address: Option<SocketAddr>) -> io::Result<Option<Negotiated>> {
        let mut tls = self.tls.as_ref();
        if self.plain && tls.is_some() {
            if !stream.peek().await? {
                return Ok(None);
            }
            tls = tls.filter(|_| stream.is_tls_handshake());
        }
        let mut identity = None;
        if let Some(tls) = tls {
            match self.accept_tls(tls, stream, address).await {
                Ok((tls_stream, presented)) => (stream, identity) = (tls_stream, presented),
                Err(rejection) => {
                    rejection.report(self.endpoint, address);
                    return Ok(None);
                }
            }
        }
        let is_detected = match self.silence {
            Some(silence) => tokio::time::timeout(silence, stream.peek()).await?,
            None => stream.peek().await,
        };
        let is_detected = is_detected? && tokio::time::timeout(HANDSHAKE_LIMIT, stream.detect_protocol()).await??;
        Ok(is_detected.then_some((stream, tls.is_some(), identity)))
    }

    #[expect(clippy::result_large_err, reason = "it is returned once per connection")]
    async fn accept_tls(
        &self,
        tls: &ServerTls,
        mut stream: Stream,
        address: Option<SocketAddr>,
    ) -> Result<(Stream, Option<ClientIdentity>), Rejection> {
        let accepting = async {
            let config = if stream.filter_hello().await? {
                tls.config_for_hidden_name()
            } else {
                tls.config()
            };
            tokio_rustls::TlsAcceptor::from(config).accept(stream).await
        };
        let stream = match tokio::time::timeout(HANDSHAKE_LIMIT, accepting).await {
            Ok(accepted) => accepted.map_err(Rejection::in_handshake)?,
            Err(_) => return Err(Rejection::in_handshake(io::Error::other("i/o timeout"))),
        };
        let session = stream.get_ref().1;
        let rejected = |identity, error| Rejection {
            server_name: session.server_name().unwrap_or_default().to_owned(),
            identity,
            error,
            cause: Cause::Certificate(dial::CertificateFault::Other),
        };
        let identity = tls
            .admit(session.peer_certificates())
            .map_err(|error| rejected(None, error.to_string()))?;
        if let (Some(identity), Some(address), true) = (&identity, address, self.check_holder) {
            let checked = tls::verify_source_address(identity, address.ip()).await;
            checked.map_err(|error| rejected(Some(identity.clone()), error))?;
        }
        let holder = identity.as_ref().zip(session.peer_certificates());
        let holder = holder.map(|(identity, chain)| tls.hold(chain, &identity.common_name, address));
        Ok((Stream::from(stream).held_by(holder), identity))
    }
}
