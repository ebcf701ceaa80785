//! A certificate and its key, which are read again when their files change.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::sign::CertifiedKey;

use super::FileError;
use super::key_pair::read_pair;

/// The metadata by which a changed or replaced file is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileStamp {
    inode: u64,
    modified: (i64, i64),
    size: u64,
}

impl FileStamp {
    /// Returns `None` if the file does not exist or is inaccessible.
    pub fn of(path: &str) -> Option<FileStamp> {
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
pub struct ReloadingPair {
    pub cert_file: String,
    pub key_file: String,
    /// A pipe can be read only once, and opening it again could block.
    is_from_pipe: bool,
    loaded: Mutex<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    stamps: [Option<FileStamp>; 2],
    pair: Arc<CertifiedKey>,
}

impl ReloadingPair {
    /// # Errors
    /// See [`super::read_pair`].
    pub fn read(cert_file: &str, key_file: &str) -> Result<ReloadingPair, FileError> {
        let stamps = [cert_file, key_file].map(FileStamp::of);
        let pair = Arc::new(read_pair(cert_file, key_file)?);
        Ok(ReloadingPair {
            cert_file: cert_file.to_owned(),
            key_file: key_file.to_owned(),
            is_from_pipe: [cert_file, key_file].iter().any(|path| !Path::new(path).is_file()),
            loaded: Mutex::new(Loaded { stamps, pair }),
        })
    }

    /// The pair that the files hold now.
    ///
    /// # Errors
    /// The files have changed, and are missing or invalid.
    pub fn current(&self) -> Result<Arc<CertifiedKey>, FileError> {
        // Stat before reading, so that a change in between is detected at the next handshake.
        let stamps = [FileStamp::of(&self.cert_file), FileStamp::of(&self.key_file)];
        let mut loaded = self.loaded.lock();
        if !self.is_from_pipe && (loaded.stamps != stamps || stamps.contains(&None)) {
            let pair = Arc::new(read_pair(&self.cert_file, &self.key_file)?);
            *loaded = Loaded { stamps, pair };
        }
        Ok(loaded.pair.clone())
    }
}

/// Unlike a member, a command keeps the last valid pair. Earlier releases read the files only once, so a script may
/// delete them after it has started the command.
impl ResolvesClientCert for ReloadingPair {
    fn resolve(&self, _root_hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current().unwrap_or_else(|_| self.loaded.lock().pair.clone()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use testkit::certificates::TestCa;

    use crate::tls::TlsFiles;

    #[test]
    fn a_later_handshake_presents_the_last_valid_certificate() {
        let ca = TestCa::new();
        ca.issue_with_usages("app", &[], Vec::new(), 1);
        let files = TlsFiles {
            cert: ca.path("app.pem"),
            key: ca.path("app.key"),
            authorities: ca.path("ca.pem"),
            ..TlsFiles::default()
        };
        let resolver = files.config().unwrap().client_auth_cert_resolver;
        let presented = || resolver.resolve(&[], &[]).unwrap().cert.clone();
        let first = presented();
        // The clock of a file system can be too coarse to show the change.
        std::fs::rename(&files.key, ca.path("old.key")).unwrap();
        ca.issue_with_usages("app", &[], Vec::new(), 2);
        let renewed = presented();
        assert_ne!(renewed, first);
        std::fs::write(&files.key, "").unwrap();
        assert_eq!(presented(), renewed);
    }
}
