//! Certificates and keys that are reloaded at a handshake if their files have changed.

use super::TlsError;
use client::tls::read_pair;
use parking_lot::Mutex;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use telemetry::log::{self, error_field, field};

/// The metadata by which a changed or replaced file is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileStamp {
    inode: u64,
    modified: (i64, i64),
    size: u64,
}

impl FileStamp {
    /// Returns `None` if the file does not exist or is inaccessible.
    pub(super) fn of(path: &str) -> Option<FileStamp> {
        let metadata = std::fs::metadata(path).ok()?;
        Some(FileStamp {
            inode: metadata.ino(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            size: metadata.size(),
        })
    }
}

/// A certificate and key that follow changes to their files.
#[derive(Debug)]
pub(super) struct ReloadingCertificate {
    cert_file: String,
    key_file: String,
    loaded: Mutex<Loaded>,
}

#[derive(Clone, Debug)]
struct Loaded {
    stamps: [Option<FileStamp>; 2],
    key: Arc<CertifiedKey>,
}

impl ReloadingCertificate {
    /// Reads both files.
    pub(super) fn new(cert_file: &str, key_file: &str) -> Result<Self, TlsError> {
        let stamps = [FileStamp::of(cert_file), FileStamp::of(key_file)];
        let key = Arc::new(read_pair(cert_file, key_file)?);
        Ok(ReloadingCertificate {
            cert_file: cert_file.to_owned(),
            key_file: key_file.to_owned(),
            loaded: Mutex::new(Loaded { stamps, key }),
        })
    }

    fn current(&self) -> Result<Arc<CertifiedKey>, TlsError> {
        // Stat before reading, so that a change in between is detected at the next handshake.
        let stamps = [FileStamp::of(&self.cert_file), FileStamp::of(&self.key_file)];
        let mut loaded = self.loaded.lock();
        if loaded.stamps != stamps || stamps.contains(&None) {
            *loaded = Loaded {
                stamps,
                key: Arc::new(read_pair(&self.cert_file, &self.key_file)?),
            };
        }
        Ok(Arc::clone(&loaded.key))
    }
}

impl ReloadingCertificate {
    fn current_or_warn(&self, message: &str) -> Option<Arc<CertifiedKey>> {
        match self.current() {
            Ok(key) => Some(key),
            // As in etcd, the handshake then fails: the previous certificate may have been withdrawn on purpose.
            Err(error) => {
                log::warn(
                    message,
                    &[
                        field("cert-file", &self.cert_file),
                        field("key-file", &self.key_file),
                        error_field(&error),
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
