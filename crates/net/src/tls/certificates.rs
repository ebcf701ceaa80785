//! A member's certificates and keys, which are reloaded at a handshake if their files have changed.

use super::TlsError;
use dial::ReloadingPair;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use telemetry::log::{self, error_field, field};

#[derive(Debug)]
pub(super) struct ReloadingCertificate(ReloadingPair);

impl ReloadingCertificate {
    /// Reads both files.
    pub(super) fn new(cert_file: &str, key_file: &str) -> Result<Self, TlsError> {
        Ok(ReloadingCertificate(ReloadingPair::read(cert_file, key_file)?))
    }

    fn current_or_warn(&self, message: &str) -> Option<Arc<CertifiedKey>> {
        match self.0.current() {
            Ok(key) => Some(key),
            // As in etcd, the handshake then fails: the previous certificate may have been withdrawn on purpose.
            Err(error) => {
                log::warn(
                    message,
                    &[
                        field("cert-file", &self.0.cert_file),
                        field("key-file", &self.0.key_file),
                        error_field(&TlsError::from(error)),
                    ],
                );
                None
            }
        }
    }
}

impl ResolvesServerCert for ReloadingCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current_or_warn("failed to create certificate")
    }
}

impl ResolvesClientCert for ReloadingCertificate {
    fn resolve(&self, _root_hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.current_or_warn("failed to create client certificate")
    }

    fn has_certs(&self) -> bool {
        true
    }
}
