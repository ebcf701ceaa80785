//! TLS configuration from files: certificates, keys, CAs, and the error texts of failed handshakes.
//!
//! Error texts that operators search for match Go's. The client's certificate and key are read again for later
//! handshakes. The CAs are read once.

use std::sync::Arc;

use tokio_rustls::rustls;

pub use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::ServerName;

pub use errors::{CertificateFault, NameRejected, io_reason};
pub use roots::Authorities;
pub use verifier::{CertVerifier, InsecureServerVerifier, Rule};

mod errors;
mod key_pair;
pub(crate) mod reloading;
mod roots;
mod verifier;

/// A TLS file that cannot be read or parsed.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("open {0}: {1}")]
    Open(String, std::io::Error),
    #[error("{0}")]
    Content(String),
}

/// Parses a host name or IP address as a TLS server name.
///
/// # Errors
/// `text` is neither.
pub fn server_name(text: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(text.to_owned()).map_err(|error| format!("{text}: {error}"))
}

/// The TLS files of a client. An empty path means none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The client certificate, for servers that request one.
    pub cert: String,
    pub key: String,
    /// The CA file for verifying servers. If empty, the system's CAs are used.
    pub authorities: String,
    /// Accepts any server certificate without verification (Go's `InsecureSkipVerify`).
    pub trust_anybody: bool,
}

impl TlsFiles {
    /// Reads the files, and builds a client configuration.
    ///
    /// # Errors
    /// A file cannot be read or is invalid.
    pub fn config(&self) -> Result<ClientConfig, FileError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let algorithms = provider.signature_verification_algorithms;
        let verifier: Arc<dyn ServerCertVerifier> = match self.trust_anybody {
            true => Arc::new(InsecureServerVerifier::new(algorithms)),
            false => Arc::new(CertVerifier::new(Authorities::read(&self.authorities)?, algorithms, ())),
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
            .map_err(|error| FileError::Content(format!("tls: {error}")))?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        if self.cert.is_empty() && self.key.is_empty() {
            return Ok(builder.with_no_client_auth());
        }
        let pair = reloading::ReloadingPair::read(&self.cert, &self.key)?;
        Ok(builder.with_client_cert_resolver(Arc::new(pair)))
    }
}

fn read(path: &str) -> Result<Vec<u8>, FileError> {
    std::fs::read(path).map_err(|error| FileError::Open(path.to_owned(), error))
}
