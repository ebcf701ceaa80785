//! A client certificate that can be renewed on disk while a command runs, as with etcd's client.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::crypto::KeyProvider;
use tokio_rustls::rustls::sign::CertifiedKey;

use super::key_pair::read_pair_with;
use super::{FileError, Files};

#[derive(Debug)]
pub(super) struct RenewablePair {
    files: Files,
    keys: &'static dyn KeyProvider,
    /// It stays in use while the files are missing, or only one of them has been replaced.
    last_valid: Mutex<Arc<CertifiedKey>>,
    /// Most commands make only one handshake, and should parse their key once.
    was_used: AtomicBool,
}

impl RenewablePair {
    pub fn read(files: &Files, keys: &'static dyn KeyProvider) -> Result<RenewablePair, FileError> {
        Ok(RenewablePair {
            last_valid: Mutex::new(read_pair_with(&files.cert, &files.key, keys)?.into()),
            files: files.clone(),
            keys,
            was_used: AtomicBool::new(false),
        })
    }
}

impl ResolvesClientCert for RenewablePair {
    fn resolve(&self, _root_hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let Files { cert, key, .. } = &self.files;
        // Reading a pipe again could block.
        if self.was_used.swap(true, Ordering::Relaxed)
            && [cert, key].iter().all(|path| Path::new(path).is_file())
            && let Ok(pair) = read_pair_with(cert, key, self.keys)
        {
            *self.last_valid.lock() = pair.into();
        }
        Some(self.last_valid.lock().clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use testkit::certificates::TestCa;

    use super::*;

    #[test]
    fn a_later_handshake_presents_the_last_valid_certificate() {
        let ca = TestCa::new();
        ca.issue_with_usages("app", &[], Vec::new(), 1);
        let files = Files {
            cert: ca.path("app.pem"),
            key: ca.path("app.key"),
            authorities: ca.path("ca.pem"),
            ..Files::default()
        };
        let resolver = files.config().unwrap().client_auth_cert_resolver;
        let presented = || resolver.resolve(&[], &[]).unwrap().cert.clone();
        let first = presented();
        ca.issue_with_usages("app", &[], Vec::new(), 2);
        let renewed = presented();
        assert_ne!(renewed, first);
        std::fs::write(&files.key, "").unwrap();
        assert_eq!(presented(), renewed);
    }
}
