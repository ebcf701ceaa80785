//! The way in, for all who connect: clients, other members, and who reads metrics, over TCP and files.
//!
//! From a [`Listener`] come [`Arrival`]s, each with a place of its own; an arrival that has made
//! itself known (a TLS handshake, the first words) is a [`Guest`], and what it wants is served by others.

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

/// How long a TLS handshake may take, and the rest of the first words after their beginning: etcd's
/// `tlsHandshakeTimeout`.
pub const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);
/// How long nothing is accepted after a failure; doubled by each that follows. Those of Go's servers.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// A connection that nobody has listened to yet.
pub struct Arrival {
    socket: Accepted,
    place: Place,
}

/// Hands over each connection that comes, until `stop` says true. Who comes when all places are taken waits for one.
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
            // It has gone before it was its turn.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                // Most likely no descriptor is left. Told once, not as long as it lasts.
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

/// Who may come in by a listener.
#[derive(Clone)]
pub struct Admission {
    /// Who is expected, for the log: `client` or `peer`.
    pub endpoint: &'static str,
    pub tls: Option<Arc<ServerTls>>,
    /// Connections without TLS are served, too, where there is TLS.
    pub plain: bool,
    /// A certificate has to name the address that it comes from.
    pub check_holder: bool,
    /// How long who has come in may say nothing. Without a limit it may as long as there is room: clients open
    /// connections in advance.
    pub silence: Option<Duration>,
}

/// A connection that has made itself known.
pub struct Guest {
    /// Nothing of it was read yet.
    pub stream: Stream,
    /// Nobody comes from elsewhere to a file, so there is no address.
    pub address: Option<SocketAddr>,
    pub is_tls: bool,
    /// What its certificate says, if it has shown one.
    pub identity: Option<ClientIdentity>,
    /// To be kept as long as the connection.
    pub place: Place,
}

impl Arrival {
    /// The connection as it is, and its place. Has to be called where the connection is to live.
    ///
    /// # Errors
    /// When the system can't wait for it.
    pub fn into_stream(self) -> io::Result<(Stream, Place)> {
        let stream = match self.socket {
            Accepted::Tcp(socket, _) => TcpStream::from_std(socket)?.into(),
            Accepted::Unix(socket) => UnixStream::from_std(socket)?.into(),
        };
        Ok((stream, self.place))
    }

    /// Waits until the connection has made itself known. `None`: it is not let in, has gone, was silent while others
    /// needed its place, or `stop` says true. Has to be called where the connection is to live.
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
    /// That of clients, and of who reads metrics.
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

type Known = (Stream, bool, Option<ClientIdentity>);

impl Admission {
    /// `None`: it has hung up, or was sent away.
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

/// Who was sent away, as far as is known, and why.
struct Refusal {
    server_name: String,
    identity: Option<ClientIdentity>,
    error: String,
    /// It went by itself, as port scanners and health checks do.
    hung_up: bool,
}

impl Refusal {
    /// In the handshake already: nothing is known but the reason.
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
