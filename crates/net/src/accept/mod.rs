//! Accepts client, peer and metrics connections, over TCP and Unix sockets.
//!
//! A [`Listener`] yields [`Incoming`] connections, each holding a [`ConnectionSlot`]. After the TLS handshake and
//! protocol detection, a connection is [`Established`], and the caller serves it.

mod listener;
mod places;
mod stream;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use telemetry::log::{self, Level, error_field, field};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;

use crate::tls::{self, ClientIdentity, ServerTls};
use listener::Accepted;
pub use listener::Listener;
pub use places::{Place, Places};
pub use stream::Stream;

/// etcd's `tlsHandshakeTimeout`. Also limits protocol detection, counted from the first byte.
pub const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);
/// The backoff after a failed accept doubles from this up to the maximum, as in Go's servers.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// An accepted connection from which nothing has been read.
pub struct Arrival {
    socket: Accepted,
    place: Place,
}

/// Passes each new connection to `dispatch` until `stop` becomes true. At the limit, a connection waits for a slot.
pub async fn accept(listener: Listener, places: Places, mut stop: watch::Receiver<bool>, hand_over: impl Fn(Arrival)) {
    let listener = match listener.wait() {
        Ok(listener) => listener,
        Err(error) => log::fatal("failed to wait for connections", &[error_field(&error)]),
    };
    let mut pause = Duration::ZERO;
    loop {
        let arrival = async {
            let socket = listener.accept().await?;
            let place = places.take().await;
            Ok::<_, io::Error>(Arrival { socket, place })
        };
        let arrival = tokio::select! {
            arrival = arrival => arrival,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        match arrival {
            Ok(arrival) => {
                pause = Duration::ZERO;
                hand_over(arrival);
            }
            // The client disconnected while it was in the backlog.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                // Most likely out of file descriptors. Log only the first of consecutive failures.
                if pause.is_zero() {
                    log::warn("failed to accept a connection", &[error_field(&compat::errno::reason(&error))]);
                }
                places.send_one_away();
                pause = (2 * pause).clamp(FIRST_PAUSE, LONGEST_PAUSE);
                tokio::time::sleep(pause).await;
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
pub struct Guest {
    /// Reads start at the first byte: protocol detection has consumed nothing.
    pub stream: Stream,
    /// `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    pub is_tls: bool,
    /// From the client certificate, if one was presented.
    pub identity: Option<ClientIdentity>,
    /// The connection's slot. Hold it until the connection closes.
    pub place: Place,
}

impl Arrival {
    /// Returns the raw stream and its slot, without a handshake. Call this on the runtime that will serve the
    /// connection.
    ///
    /// # Errors
    /// The socket cannot be registered with the runtime.
    pub fn into_stream(self) -> io::Result<(Stream, Place)> {
        let stream = match self.socket {
            Accepted::Tcp(socket, _) => TcpStream::from_std(socket)?.into(),
            Accepted::Unix(socket) => UnixStream::from_std(socket)?.into(),
        };
        Ok((stream, self.place))
    }

    /// Performs the TLS handshake, if any, and detects the protocol. Call this on the runtime that will serve the
    /// connection.
    ///
    /// Returns `None` if the connection is rejected, closed or evicted, or if `stop` becomes true.
    pub async fn greet(self, admission: &Admission, stop: &mut watch::Receiver<bool>) -> Option<Guest> {
        let address = match self.socket {
            Accepted::Tcp(_, address) => Some(address),
            Accepted::Unix(_) => None,
        };
        let (stream, mut place) = self.into_stream().ok()?;
        let known = admission.meet(stream, address);
        let known = tokio::select! {
            known = place.while_silent(known) => known?,
            _ = stop.wait_for(|stop| *stop) => return None,
        };
        match known {
            Ok(known) => known.map(|(stream, is_tls, identity)| Guest {
                stream,
                address,
                is_tls,
                identity,
                place,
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
type Known = (Stream, bool, Option<ClientIdentity>);

impl Admission {
    /// Returns `None` if the client disconnected or was rejected.
    async fn meet(&self, mut stream: Stream, address: Option<SocketAddr>) -> io::Result<Option<Known>> {
        let mut tls = self.tls.as_ref();
        if self.plain && tls.is_some() {
            if !stream.hear().await? {
                return Ok(None);
            }
            tls = tls.filter(|_| stream.is_tls_handshake());
        }
        let mut identity = None;
        if let Some(tls) = tls {
            match self.shake_hands(tls, stream, address).await {
                Ok((secured, shown)) => (stream, identity) = (secured, shown),
                Err(refusal) => {
                    refusal.report(self.endpoint, address);
                    return Ok(None);
                }
            }
        }
        let heard = match self.silence {
            Some(silence) => tokio::time::timeout(silence, stream.hear()).await?,
            None => stream.hear().await,
        };
        let heard = heard? && tokio::time::timeout(HANDSHAKE_LIMIT, stream.hear_out()).await??;
        Ok(heard.then_some((stream, tls.is_some(), identity)))
    }

    async fn shake_hands(
        &self,
        tls: &ServerTls,
        mut stream: Stream,
        address: Option<SocketAddr>,
    ) -> Result<(Stream, Option<ClientIdentity>), Refusal> {
        let accepting = async {
            let config = if stream.filter_hello().await? {
                tls.config_for_hidden_name()
            } else {
                tls.config()
            };
            tokio_rustls::TlsAcceptor::from(config).accept(stream).await
        };
        let stream = match tokio::time::timeout(HANDSHAKE_LIMIT, accepting).await {
            Ok(accepted) => accepted.map_err(Refusal::before)?,
            Err(_) => return Err(Refusal::before(io::Error::other("i/o timeout"))),
        };
        let session = stream.get_ref().1;
        let refused = |identity, error| Refusal {
            server_name: session.server_name().unwrap_or_default().to_owned(),
            identity,
            error,
            hung_up: false,
        };
        let identity = tls
            .admit(session.peer_certificates())
            .map_err(|error| refused(None, error.to_string()))?;
        if let (Some(identity), Some(address), true) = (&identity, address, self.check_holder) {
            let checked = tls::verify_holder(identity, address.ip()).await;
            checked.map_err(|error| refused(Some(identity.clone()), error))?;
        }
        Ok((stream.into(), identity))
    }
}

/// A failed TLS handshake or certificate check, with what is known of the client.
struct Refusal {
    server_name: String,
    identity: Option<ClientIdentity>,
    error: String,
    /// The client disconnected first, as port scanners and health checks do.
    hung_up: bool,
}

impl Refusal {
    /// The handshake itself failed, so only the error is known.
    fn before(error: io::Error) -> Refusal {
        Refusal {
            server_name: String::new(),
            identity: None,
            hung_up: error.kind() == io::ErrorKind::UnexpectedEof,
            error: tls::reason(&error),
        }
    }

    fn report(&self, endpoint: &str, address: Option<SocketAddr>) {
        let address = address.map(|address| address.to_string()).unwrap_or_default();
        let mut fields = vec![field("remote-addr", address), field("server-name", &self.server_name)];
        if let Some(identity) = &self.identity {
            let addresses: Vec<String> = identity.addresses.iter().map(ToString::to_string).collect();
            fields.push(field("ip-addresses", addresses));
            fields.push(field("dns-names", identity.dns_names.as_slice()));
        }
        fields.push(field("error", &self.error));
        let level = if self.hung_up { Level::Debug } else { Level::Warn };
        log::current().log(level, &format!("rejected connection on {endpoint} endpoint"), &fields);
    }
}
