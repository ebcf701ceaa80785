//! The members' client endpoints, and clients for them.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use client::{BoxFuture, Client};
use dial::{Connector, Endpoint, Io, PlainConnector, TlsConnector};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// One client URL per member, and the TLS configuration for all of them.
pub(crate) struct Endpoints {
    pub urls: Vec<Endpoint>,
    pub tls: Option<Credentials>,
    /// A client of a gRPC proxy in front of all members.
    pub proxy: Option<Client>,
}

/// A client's TLS configuration. New connections use the latest one, so that a test can rotate certificates.
#[derive(Clone)]
pub(crate) struct Credentials(Arc<Mutex<TlsConnector>>);

impl Credentials {
    pub(crate) fn new(config: rustls::ClientConfig) -> Credentials {
        Credentials(Arc::new(Mutex::new(TlsConnector::new(config, None))))
    }

    pub(crate) fn replace(&self, config: rustls::ClientConfig) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = TlsConnector::new(config, None);
    }
}

impl Connector for Credentials {
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<std::io::Result<Box<dyn Io>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).connect(endpoint)
    }
}

impl Endpoints {
    /// A client of the member with this index (from 0). It never retries, so each recorded call is one request.
    pub(crate) fn client(&self, index: usize, request_timeout: Duration) -> Client {
        self.open(client::Options {
            endpoints: vec![self.urls[index].clone()],
            max_retries: 0,
            ..options(request_timeout)
        })
    }

    /// A client as an application would configure it: it retries, and fails over to another member.
    pub(crate) fn failover_client(&self, request_timeout: Duration) -> Client {
        self.open(client::Options {
            endpoints: self.urls.clone(),
            ..options(request_timeout)
        })
    }

    fn open(&self, options: client::Options) -> Client {
        match &self.tls {
            Some(tls) => Client::with_connector(options, tls.clone()),
            None => Client::with_connector(options, PlainConnector),
        }
    }

    /// One [`Self::client`] per member.
    pub(crate) fn clients(&self, request_timeout: Duration) -> Vec<Client> {
        (0..self.urls.len()).map(|index| self.client(index, request_timeout)).collect()
    }
}

fn options(request_timeout: Duration) -> client::Options {
    client::Options {
        dial_timeout: Duration::from_millis(500),
        request_timeout: Some(request_timeout),
        max_send_message_bytes: 8 << 20,
        // Otherwise a watch would wait forever for a host that has lost power.
        keepalive_interval: Some(Duration::from_secs(10)),
        ..client::Options::default()
    }
}

/// Loads a client's mTLS configuration from PEM files.
pub(crate) fn tls_from_files(ca: &Path, certificate: &Path, key: &Path) -> anyhow::Result<rustls::ClientConfig> {
    let read = |path: &Path| CertificateDer::from_pem_file(path).with_context(|| path.display().to_string());
    let key = PrivateKeyDer::from_pem_file(key).with_context(|| key.display().to_string())?;
    let mut roots = rustls::RootCertStore::empty();
    for root in CertificateDer::pem_file_iter(ca).with_context(|| ca.display().to_string())? {
        roots.add(root?)?;
    }
    rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![read(certificate)?], key)
        .context("invalid client certificate or key")
}
