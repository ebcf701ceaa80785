//! TLS for connections to other members: the certificate to present, and the CAs to trust.

use super::authorities::{Stamps, load_cas, reload_cas, stamps};
use super::certificates::ReloadingCertificate;
use super::names::AllowedNames;
use super::{Side, TlsError, TlsSettings, provider, versions, warn_ca_reload_failed};
use dial::{Authorities, CertVerifier, InsecureServerVerifier};
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use std::sync::Arc;

/// The TLS configuration for connections to other members.
pub struct ClientTls {
    settings: TlsSettings,
    trust: Trust,
    certificate: Option<Arc<ReloadingCertificate>>,
    current: Mutex<Current>,
}

/// How a server's certificate is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Against the trusted CA file, or the system's CAs if none is set.
    Authorities,
    /// Not at all: the self-signed certificates of `--peer-auto-tls` cannot be verified.
    Anybody,
}

struct Current {
    stamps: Stamps,
    config: Arc<ClientConfig>,
}

impl ClientTls {
    /// Loads and validates the files. If `settings` has no certificate, none is presented.
    ///
    /// # Errors
    /// A file is unusable, or the settings are invalid.
    pub fn new(settings: TlsSettings, trust: Trust) -> Result<ClientTls, TlsError> {
        let (cert, key) = settings.outgoing_pair();
        let certificate = if settings.is_empty() {
            None
        } else {
            super::check_files(&settings)?;
            Some(Arc::new(ReloadingCertificate::new(cert, key)?))
        };
        let stamps = stamps(&settings, Side::Peers);
        let config = Arc::new(client_config(&settings, trust, certificate.as_ref(), load_cas(&settings)?)?);
        Ok(ClientTls {
            settings,
            trust,
            certificate,
            current: Mutex::new(Current { stamps, config }),
        })
    }

    /// The configuration for a new connection. Reloads the CA file if it has changed, and keeps the previous CAs if it
    /// is unusable.
    pub(crate) fn config(&self) -> Arc<ClientConfig> {
        let mut current = self.current.lock();
        let stamps = stamps(&self.settings, Side::Peers);
        if current.stamps != stamps {
            current.stamps = stamps;
            match reload_cas(&self.settings, Side::Peers)
                .and_then(|trusted| client_config(&self.settings, self.trust, self.certificate.as_ref(), trusted))
            {
                Ok(config) => current.config = Arc::new(config),
                Err(error) => warn_ca_reload_failed(&self.settings.trusted_ca_file, &error),
            }
        }
        Arc::clone(&current.config)
    }
}

fn client_config(
    settings: &TlsSettings,
    trust: Trust,
    certificate: Option<&Arc<ReloadingCertificate>>,
    trusted: Authorities,
) -> Result<ClientConfig, TlsError> {
    let provider = Arc::new(provider(&settings.cipher_suites)?);
    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(settings))
        .map_err(|error| TlsError::Rustls(error.to_string()))?;
    let verifier: Arc<dyn ServerCertVerifier> = match trust {
        Trust::Anybody => Arc::new(InsecureServerVerifier::new(algorithms)),
        Trust::Authorities => {
            // As in etcd, the allowed names apply only if this member has a certificate.
            let allowed = match settings.is_empty() {
                true => AllowedNames::Any,
                false => AllowedNames::of(settings)?,
            };
            Arc::new(CertVerifier::new(trusted, algorithms, allowed))
        }
    };
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match certificate {
        Some(certificate) => builder.with_client_cert_resolver(Arc::clone(certificate) as _),
        None => builder.with_no_client_auth(),
    };
    // A resumed session would skip verification, and the certificates may have changed.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config)
}
