//! Connections to another etcd as its client: to the discovery service, and from the proxy to its cluster.
//!
//! Adds this server's TLS (files read anew when they change) to the client library. Never chooses what is sent.

use std::io;

use client::{Client, Connector, Endpoint, Io, Options, TlsConnector};
use http2::BoxFuture;
use rustls::pki_types::ServerName;

use crate::tls::{ClientTls, TlsError, TlsSettings, Trust};

/// A client of these endpoints. With `tls`, those without a scheme are reached by it too.
///
/// # Errors
/// An endpoint that is none, or files that can't be used; in words for whoever gave them.
pub fn client(
    endpoints: &[String],
    tls: Option<(TlsSettings, Trust)>,
    options: Options,
) -> Result<Client, UpstreamError> {
    let mut parsed = Vec::new();
    for text in endpoints.iter().map(|text| text.trim()).filter(|text| !text.is_empty()) {
        let mut endpoint: Endpoint = text.parse()?;
        endpoint.is_tls |= tls.is_some() && !text.contains("://");
        parsed.push(endpoint);
    }
    if parsed.is_empty() {
        return Err(UpstreamError::NoEndpoints);
    }
    let options = Options {
        endpoints: parsed,
        ..options
    };
    let (settings, trust) = tls.unwrap_or((TlsSettings::default(), Trust::Authorities));
    let name = match settings.server_name.as_str() {
        "" => None,
        name => {
            Some(ServerName::try_from(name.to_owned()).map_err(|error| TlsError::File(format!("{name}: {error}")))?)
        }
    };
    Ok(Client::with_connector(options, Reloading(ClientTls::new(settings, trust)?, name)))
}

#[derive(Debug, thiserror::Error)]
pub enum UpstreamError {
    #[error("etcdclient: no available endpoints")]
    NoEndpoints,
    #[error("{0}")]
    Endpoint(#[from] client::EndpointError),
    #[error("{0}")]
    Tls(#[from] TlsError),
}

/// Makes each connection with what the files say then, to a server of this name if there is one.
struct Reloading(ClientTls, Option<ServerName<'static>>);

impl Connector for Reloading {
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<io::Result<Box<dyn Io>>> {
        TlsConnector::new((*self.0.config()).clone(), self.1.clone()).connect(endpoint)
    }
}
