//! A member's database file: its path, how to open it, its version check, and its replacement by a received one.
//!
//! Used at startup and when a leader's snapshot is installed. It reads no keys or leases.

use std::io;
use std::path::{Path, PathBuf};

use backend::{Backend, BackendError, Committer, Options, ReadView, schema};
use wal::snap;
use world::DynDisk;

use crate::cluster::{State, Version};

/// The file `member/snap/db`.
#[derive(Clone)]
pub struct DatabaseFile {
    pub disk: DynDisk,
    /// The directory `member/snap`.
    pub snap_dir: PathBuf,
    pub options: Options,
}

impl DatabaseFile {
    pub fn path(&self) -> PathBuf {
        self.snap_dir.join("db")
    }

    /// The path of the database that was received with the snapshot at this index, until it is installed.
    pub fn received(&self, index: u64) -> PathBuf {
        snap::database_path(&self.snap_dir, index)
    }

    /// Opens the database, or creates an empty one.
    ///
    /// # Errors
    /// As [`Backend::open`].
    pub fn open(&self) -> Result<(Backend, Committer), BackendError> {
        Backend::open(&self.disk, &self.path(), self.options.clone())
    }

    /// Opens a database that this process has received. The caller must build its key index before any commit.
    ///
    /// # Errors
    /// As [`Backend::open`].
    pub(crate) fn open_received(&self) -> Result<(Backend, Committer), BackendError> {
        let settled = Options {
            settled: true,
            reads_keys: true,
            ..self.options.clone()
        };
        Backend::open(&self.disk, &self.path(), settled)
    }

    /// Durably renames the received database of this index over the current one. An open handle to the old one keeps
    /// reading the unlinked file.
    ///
    /// # Errors
    /// A disk operation failed. The next startup succeeds whether or not the rename happened.
    pub fn take_received(&self, index: u64) -> io::Result<()> {
        if let Some(checksums) = &self.options.checksums {
            backend::remove_checksums(&self.disk, &checksums.path)?;
        }
        self.disk.rename(&self.received(index), &self.path())?;
        self.disk.sync_dir(&self.snap_dir)
    }
}

/// Why this version cannot use a database.
#[derive(Debug, thiserror::Error)]
pub enum UnsupportedDatabase {
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error("{0}")]
    Refused(String),
}

/// Checks that this version supports a database's schema and cluster version. `path` is for the error message.
///
/// # Errors
/// The database is unsupported or unreadable.
pub fn check_database(view: &ReadView, state: &State, path: &Path) -> Result<(), UnsupportedDatabase> {
    let own = Version::server_minor();
    schema::check(view)?;
    if let Some(version) = state.version.filter(|version| version.without_patch() > own) {
        return Err(UnsupportedDatabase::Refused(format!(
            "{}: cluster version {version} is not supported by this server ({}): start the etcd version that wrote it, \
             or downgrade the cluster first",
            path.display(),
            api::SERVER_VERSION
        )));
    }
    Ok(())
}
