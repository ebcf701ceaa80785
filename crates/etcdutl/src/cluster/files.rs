//! Reads and writes the files of a cluster's directory.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use compat::errno;
use world::{Disk as _, OsDisk};
use x509::Certificate;

use super::authority::{self, Authority};
use crate::Failure;

/// Far more than a CA bundle, and far less than a snapshot that was named by mistake.
const MAX_FILE_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It must not exist yet.
    Key,
    /// It can hold the credentials of a backup target, or replaces a key that has been retired.
    Secret,
    Public,
    Script,
}

pub(crate) struct Pending {
    pub path: PathBuf,
    pub content: Vec<u8>,
    pub kind: Kind,
}

pub(crate) fn failed(action: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::new(errno::at_path(action, path, error))
}

pub(crate) fn malformed(path: &Path, reason: impl std::fmt::Display) -> Failure {
    Failure::new(format!("{}: {reason}", path.display()))
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let mut content = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut content));
    read.map_err(|error| failed("read", path, &error))?;
    Ok(content)
}

pub(crate) fn read_if_present(path: &Path) -> Result<Option<Vec<u8>>, Failure> {
    match path.try_exists() {
        Ok(false) => Ok(None),
        _ => read(path).map(Some),
    }
}

pub(crate) fn read_ca(certificate: &Path, key: &Path) -> Result<Authority, Failure> {
    let pair = authority::read_key(&read(key)?).map_err(|reason| malformed(key, reason))?;
    Authority::read(&read(certificate)?, pair).map_err(|reason| malformed(certificate, reason))
}

pub(crate) fn lock(path: &Path) -> Result<File, Failure> {
    let directory = File::open(path).map_err(|error| failed("open", path, &error))?;
    match directory.try_lock() {
        Err(fs::TryLockError::WouldBlock) => Err(malformed(path, "another etcdutl is changing this directory")),
        // Some network file systems have no locks on directories. Keys are protected without one.
        _ => Ok(directory),
    }
}

pub(crate) fn read_certificates(path: &Path) -> Result<Vec<Certificate>, Failure> {
    let certificates = authority::read_certificates(&read(path)?).map_err(|reason| malformed(path, reason))?;
    Ok(certificates.into_iter().map(|(certificate, _)| certificate).collect())
}

pub(crate) fn create_directory(path: &Path) -> Result<(), Failure> {
    let created = OsDisk::default().create_dir_durably(path, 0o700);
    created.map_err(|(_, error)| failed("mkdir", path, &error))
}

impl Pending {
    pub(crate) fn new(path: PathBuf, content: impl Into<Vec<u8>>, kind: Kind) -> Pending {
        Pending {
            path,
            content: content.into(),
            kind,
        }
    }

    /// Writes the file completely or not at all.
    pub(crate) fn write(&self) -> Result<(), Failure> {
        if self.kind != Kind::Key && fs::read(&self.path).is_ok_and(|present| present == self.content) {
            return Ok(());
        }
        let parent = self.path.parent().unwrap_or(Path::new("."));
        create_directory(parent)?;
        let mode = match self.kind {
            Kind::Key | Kind::Secret => 0o600,
            Kind::Public => 0o644,
            Kind::Script => 0o755,
        };
        let write = || -> io::Result<()> {
            let mut file = tempfile::NamedTempFile::new_in(parent)?;
            file.write_all(&self.content)?;
            file.as_file().set_permissions(Permissions::from_mode(mode))?;
            file.as_file().sync_all()?;
            if self.kind == Kind::Key {
                file.persist_noclobber(&self.path)?
            } else {
                file.persist(&self.path)?
            };
            File::open(parent)?.sync_all()
        };
        write().map_err(|error| failed("write", &self.path, &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_command_finds_the_directory_locked() {
        let dir = tempfile::tempdir().unwrap();
        let _first = lock(dir.path()).unwrap();
        assert!(lock(dir.path()).unwrap_err().text.contains("another etcdutl"));
    }
}
