//! Connectors: plain sockets, TLS, and the [`Connector`] trait for other transports.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

use crate::net::{self, ProxyUse};
use crate::{BoxFuture, Endpoint, Target};

/// A bidirectional byte stream.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send {
    /// The local and remote addresses, if the transport has them.
    fn ends(&self) -> Option<ConnectionInfo> {
        None
    }
}

/// A connection's addresses, formatted for diagnostics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    pub local: String,
    pub remote: String,
    pub is_tls: bool,
}

impl Io for TcpStream {
    fn ends(&self) -> Option<ConnectionInfo> {
        Some(ConnectionInfo {
            local: self.local_addr().ok()?.to_string(),
            remote: self.peer_addr().ok()?.to_string(),
            is_tls: false,
        })
    }
}

impl Io for UnixStream {}

impl Io for tokio_rustls::client::TlsStream<Box<dyn Io>> {
    fn ends(&self) -> Option<ConnectionInfo> {
        let inner = self.get_ref().0.ends()?;
        Some(ConnectionInfo { is_tls: true, ..inner })
    }
}

/// Opens connections.
pub trait Connector: Send + Sync + 'static {
    /// Returns a connection that is ready for HTTP/2. An error's text becomes the status message of the call.
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<io::Result<Box<dyn Io>>>;
}

/// Connects without TLS, and rejects TLS endpoints.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlainConnector;

impl Connector for PlainConnector {
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<io::Result<Box<dyn Io>>> {
        let endpoint = endpoint.clone();
        Box::pin(async move {
            if endpoint.is_tls {
                return Err(io::Error::new(io::ErrorKind::Unsupported, format!("{endpoint} needs TLS")));
            }
            open(&endpoint.target).await.map_err(|error| connect_error(&endpoint, &error))
        })
    }
}

fn connect_error(endpoint: &Endpoint, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot connect to {endpoint}: {}", reason(error)))
}

pub(crate) fn reason(error: &io::Error) -> String {
    if let Some(reason) = crate::tls::io_reason(error) {
        return reason;
    }
    error.to_string()
}

/// Connects to any reachable address of a host, without a proxy.
///
/// # Errors
/// The name lookup or the connection fails.
pub async fn dial(host: &str, port: u16) -> io::Result<TcpStream> {
    net::connect(host, port, None, ProxyUse::Never).await
}

/// Opens a socket, through the proxy in `HTTPS_PROXY` if that applies.
///
/// # Errors
/// The target is unusable, or the name lookup or the connection fails.
pub async fn open(target: &Target) -> io::Result<Box<dyn Io>> {
    match target {
        Target::Tcp { host, port } => Ok(Box::new(net::connect(host, *port, None, ProxyUse::Https).await?)),
        Target::Unix(path) => Ok(Box::new(UnixStream::connect(path).await?)),
        Target::Unusable(reason) => Err(io::Error::new(io::ErrorKind::InvalidInput, reason.clone())),
    }
}

/// Uses TLS for `https` and `unixs` endpoints, and plain sockets for the others.
#[derive(Clone)]
pub struct TlsConnector {
    tls: tokio_rustls::TlsConnector,
    server_name: Option<tokio_rustls::rustls::pki_types::ServerName<'static>>,
}

impl TlsConnector {
    /// Creates a connector that offers `h2` in ALPN. `server_name` overrides the endpoint's host for verification.
    pub fn new(
        config: tokio_rustls::rustls::ClientConfig,
        server_name: Option<tokio_rustls::rustls::pki_types::ServerName<'static>>,
    ) -> TlsConnector {
        TlsConnector::with_alpn("h2", config, server_name)
    }

    /// Like [`TlsConnector::new`], with another ALPN protocol, such as `http/1.1`.
    /// `protocol` may list several, with commas.
    pub fn with_alpn(
        protocol: &str,
        mut config: tokio_rustls::rustls::ClientConfig,
        server_name: Option<tokio_rustls::rustls::pki_types::ServerName<'static>>,
    ) -> TlsConnector {
        config.alpn_protocols = protocol.split(',').map(|name| name.as_bytes().to_vec()).collect();
        TlsConnector {
            tls: std::sync::Arc::new(config).into(),
            server_name,
        }
    }

    /// Performs the TLS handshake on a socket from [`open`].
    ///
    /// # Errors
    /// The handshake fails.
    pub async fn start_tls(&self, endpoint: &Endpoint, io: Box<dyn Io>) -> io::Result<Box<dyn Io>> {
        Ok(Box::new(self.handshake(endpoint, io).await?))
    }

    /// Performs a handshake, and returns when the certificate of the server's chain that expires first is valid, in
    /// Unix time.
    ///
    /// # Errors
    /// The handshake fails.
    pub async fn server_validity(
        &self,
        endpoint: &Endpoint,
        io: Box<dyn Io>,
    ) -> io::Result<Option<std::ops::Range<i64>>> {
        let stream = self.handshake(endpoint, io).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let certificates = chain.iter().filter_map(|der| x509::Certificate::read(der).ok());
        Ok(certificates
            .min_by_key(x509::Certificate::expiry)
            .map(|first| first.valid_from()..first.expiry()))
    }

    async fn handshake(
        &self,
        endpoint: &Endpoint,
        io: Box<dyn Io>,
    ) -> io::Result<tokio_rustls::client::TlsStream<Box<dyn Io>>> {
        use tokio_rustls::rustls::pki_types::ServerName;
        let name = match &self.server_name {
            Some(name) => name.clone(),
            None => ServerName::try_from(endpoint.server_name()).map_err(io::Error::other)?,
        };
        self.tls.connect(name, io).await
    }
}

impl Connector for TlsConnector {
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<io::Result<Box<dyn Io>>> {
        let (endpoint, this) = (endpoint.clone(), self.clone());
        Box::pin(async move {
            let connected = async {
                let io = open(&endpoint.target).await?;
                if endpoint.is_tls {
                    this.start_tls(&endpoint, io).await
                } else {
                    Ok(io)
                }
            };
            connected.await.map_err(|error| connect_error(&endpoint, &error))
        })
    }
}
