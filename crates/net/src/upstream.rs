//! Builds clients of an etcd cluster, for discovery and for the gRPC proxy.
//!
//! Adds this crate's TLS, which reloads changed files, to the client library.

use std::io;

use client::{Client, Options};
use dial::{Connector, Endpoint, Io, TlsConnector};
use http2::BoxFuture;
use rustls::pki_types::ServerName;

use crate::tls::{ClientTls, TlsError, TlsSettings, Trust};

/// Creates a client of `endpoints`. If `tls` is set, endpoints without a scheme also use TLS.
///
/// # Errors
/// There is no endpoint, an endpoint is invalid, or the TLS settings are unusable. The message is for the operator.
pub fn upstream_client(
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
    Ok(Client::with_connector(
        options,
        ReloadingConnector(ClientTls::new(settings, trust)?, name),
    ))
}

#[derive(Debug, thiserror::Error)]
pub enum UpstreamError {
    #[error("etcdclient: no available endpoints")]
    NoEndpoints,
    #[error("{0}")]
    Endpoint(#[from] dial::EndpointError),
    #[error("{0}")]
    Tls(#[from] TlsError),
}

/// Connects with the current contents of the TLS files. The second field overrides the server name.
struct ReloadingConnector(ClientTls, Option<ServerName<'static>>);

impl Connector for ReloadingConnector {
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<io::Result<Box<dyn Io>>> {
        TlsConnector::new((*self.0.config()).clone(), self.1.clone()).connect(endpoint)
    }
}
