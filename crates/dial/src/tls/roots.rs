//! Trusted CAs, from a file or from the system's trust store.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use super::{FileError, read};

/// The locations of the system's CAs, in Go's search order. The first readable file is used, and every directory.
const FILES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
const DIRS: &[&str] = &["/etc/ssl/certs", "/etc/pki/tls/certs"];

/// The system's CAs. They are loaded on first use, so that a process without TLS never reads them.
static SYSTEM: LazyLock<x509::Authorities> = LazyLock::new(load_system_roots);

/// Trusted certificates.
#[derive(Clone, Debug)]
pub enum Authorities {
    Named(Arc<x509::Authorities>),
    System,
}

impl Authorities {
    /// Reads a CA file, or selects the system's CAs if `path` is empty. A file without certificates trusts no peer.
    ///
    /// # Errors
    /// The file is unreadable, or has a PEM block that is not a certificate.
    pub fn read(path: &str) -> Result<Authorities, FileError> {
        if path.is_empty() {
            return Ok(Authorities::System);
        }
        let authorities = x509::Authorities::read(&read(path)?)
            .map_err(|refusal| FileError::Content(format!("{refusal} ({path})")))?;
        Ok(Authorities::Named(Arc::new(authorities)))
    }

    pub(super) fn get(&self) -> &x509::Authorities {
        match self {
            Authorities::Named(authorities) => authorities,
            Authorities::System => &SYSTEM,
        }
    }

    /// Whether the CA file has no certificates, so that every verification fails.
    pub fn is_empty(&self) -> bool {
        matches!(self, Authorities::Named(authorities) if authorities.is_empty())
    }
}

/// `SSL_CERT_FILE` and `SSL_CERT_DIR` override the default locations, as in other tools.
fn load_system_roots() -> x509::Authorities {
    let env_var = |variable: &str| std::env::var_os(variable).filter(|value| !value.is_empty());
    let mut authorities = x509::Authorities::default();
    let files = env_var("SSL_CERT_FILE").map_or_else(|| FILES.iter().map(OsString::from).collect(), |file| vec![file]);
    if let Some(file) = files.iter().find_map(|file| std::fs::read(file).ok()) {
        authorities.add_readable(&file);
    }
    let dirs: Vec<PathBuf> = match env_var("SSL_CERT_DIR") {
        Some(dirs) => std::env::split_paths(&dirs).collect(),
        None => DIRS.iter().map(PathBuf::from).collect(),
    };
    for entry in dirs.iter().filter_map(|dir| std::fs::read_dir(dir).ok()).flatten().flatten() {
        if !is_same_dir_symlink(&entry.path())
            && let Ok(file) = std::fs::read(entry.path())
        {
            authorities.add_readable(&file);
        }
    }
    authorities
}

/// CA directories list each certificate twice: by name, and as a symlink named by its hash.
fn is_same_dir_symlink(path: &Path) -> bool {
    std::fs::read_link(path).is_ok_and(|target| target.components().count() == 1)
}
