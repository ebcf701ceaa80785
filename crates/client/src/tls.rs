//! TLS from files, for whoever dials: certificates and keys, authorities, and what a failed handshake is called.
//!
//! The texts are Go's where people search for them. Never watches the files: a server that wants to see them change
//! does so itself.

use std::sync::Arc;

use tokio_rustls::rustls;

pub use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;

pub use pair::read_pair;
pub use reasons::io_reason;
pub use system::Authorities;
pub use trust::{AnyServer, Rule, Trusted};

mod pair;
mod reasons;
mod system;
mod trust;

/// Why files can't be used.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("open {0}: {1}")]
    Open(String, std::io::Error),
    #[error("{0}")]
    Content(String),
}

/// A host's name as certificates are checked for it.
///
/// # Errors
/// When it is none.
pub fn name(text: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(text.to_owned()).map_err(|error| format!("{text}: {error}"))
}

/// The files of a client that dials; empty names for none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The certificate shown to servers that ask for one.
    pub cert: String,
    pub key: String,
    /// Who may vouch for a server; the system's authorities if empty.
    pub authorities: String,
    /// Take whatever certificate a server shows.
    pub trust_anybody: bool,
}

impl Files {
    /// Reads the files.
    ///
    /// # Errors
    /// `FileError`.
    pub fn config(&self) -> Result<ClientConfig, FileError> {
        self.config_with(aws_lc_rs::default_provider())
    }

    /// As [`Files::config`], with other cryptography.
    ///
    /// # Errors
    /// `FileError`.
    pub fn config_with(&self, provider: CryptoProvider) -> Result<ClientConfig, FileError> {
        let (keys, provider) = (provider.key_provider, Arc::new(provider));
        let algorithms = provider.signature_verification_algorithms;
        let verifier: Arc<dyn ServerCertVerifier> = match self.trust_anybody {
            true => Arc::new(AnyServer::new(algorithms)),
            false => Arc::new(Trusted::new(Authorities::read(&self.authorities)?, algorithms, ())),
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
            .map_err(|error| FileError::Content(format!("tls: {error}")))?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        if self.cert.is_empty() && self.key.is_empty() {
            return Ok(builder.with_no_client_auth());
        }
        let pair = pair::read_pair_with(&self.cert, &self.key, keys)?;
        Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))))
    }
}

fn read(path: &str) -> Result<Vec<u8>, FileError> {
    std::fs::read(path).map_err(|error| FileError::Open(path.to_owned(), error))
}
