//! Opens database files, and explains why one cannot be opened.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use backend::BackendError;
use bolt::{Db, OpenError, Options};
use compat::errno;
use world::{DynDisk, OpenMode};

use crate::Failure;

/// bbolt's error for a file that is not a database.
const INVALID: &str = "invalid database";
/// A shorter file cannot hold both meta pages.
const META_PAGES_BYTES: u64 = 8192;
const ACCEPT_DAMAGE: &str = "Start this member if its damage is gone or it can repair itself; otherwise use another \
    member's data or a backup. To accept the damaged data as valid, delete member/checksums and member/quarantine in its data directory";

/// The database of a data directory.
pub(crate) fn database_of(data_dir: &Path) -> PathBuf {
    data_dir.join("member/snap/db")
}

/// The UID that owns a file or directory, if it exists.
pub(crate) fn owner(path: &Path) -> Option<u32> {
    std::fs::metadata(path).map(|found| found.uid()).ok()
}

pub(crate) fn write_failure(path: &Path) -> impl Fn(std::io::Error) -> Failure {
    move |error| Failure::new(errno::at_path("write", path, &error))
}

/// A file's size in bytes. A missing file fails with etcd's message.
pub(crate) fn stat(disk: &DynDisk, path: &Path) -> Result<u64, Failure> {
    let found = disk.open(path, OpenMode::Read).and_then(|file| file.len());
    found.map_err(|error| {
        let action = if error.kind() == ErrorKind::NotFound { "stat" } else { "open" };
        Failure::new(errno::at_path(action, path, &error))
    })
}

/// Opens a database read-only: a member's, or a snapshot with its trailing hash.
pub(crate) fn open_to_read(disk: &DynDisk, path: &Path) -> Result<Db, Failure> {
    if stat(disk, path)? == 0 {
        // A backup job on a full disk leaves an empty file. Go tries to initialize a database in it, and reports "bad
        // file descriptor".
        return Err(Failure::new(format!("{} is empty: it holds no snapshot", path.display())));
    }
    let options = Options {
        read_only: true,
        ..Options::default()
    };
    Db::open(disk, path, options).map_err(|error| open_failure(&error, path))
}

/// Fails if a member holds the database's lock.
pub(crate) fn check_unlocked(disk: &DynDisk, path: &Path) -> Result<(), Failure> {
    let options = Options {
        read_only: true,
        ..Options::default()
    };
    match Db::open(disk, path, options) {
        Err(error @ OpenError::Locked) => Err(open_failure(&error, path)),
        _ => Ok(()),
    }
}

/// Fails if a data directory's database is known to be damaged. A tool's output has no checksums, and would hide that.
pub(crate) fn check_undamaged(disk: &DynDisk, data_dir: &Path) -> Result<(), Failure> {
    let Some(damage) = lifecycle::known_damage(disk, data_dir) else {
        return Ok(());
    };
    Err(Failure::new(format!("{} is damaged: {damage}", database_of(data_dir).display())).advise(ACCEPT_DAMAGE))
}

/// Waits while a member holds the database, as one that is shutting down does. A zero timeout waits forever, as in
/// bbolt. The command's own open reports a lock that remains.
pub(crate) fn wait_until_unlocked(disk: &DynDisk, path: &Path, timeout: Duration, on_wait: impl FnOnce()) {
    const POLL_INTERVAL: Duration = Duration::from_millis(50);
    let (started, mut on_wait) = (Instant::now(), Some(on_wait));
    while check_unlocked(disk, path).is_err() && (timeout.is_zero() || started.elapsed() < timeout) {
        if let Some(report) = on_wait.take() {
            report();
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Converts an error from opening a database to etcd's message, with advice.
pub(crate) fn open_failure(error: &OpenError, path: &Path) -> Failure {
    let file = path.display();
    match error {
        OpenError::Locked => in_use(path),
        OpenError::Invalid { .. } => {
            Failure::new(INVALID).advise(format!("{file} is not an etcd database or snapshot"))
        }
        OpenError::VersionMismatch { found, .. } => Failure::new("version mismatch")
            .advise(format!("{file} has database format version {found}; only version 2 is supported")),
        OpenError::Checksum { .. } => Failure::new("checksum error").advise(format!("{file} has a corrupt meta page")),
        OpenError::TooSmall { size, needed, .. } if *needed <= META_PAGES_BYTES => {
            Failure::new(format!("file size too small {size}")).advise(format!("{file} is truncated"))
        }
        // Go's tools die of SIGBUS here.
        OpenError::TooSmall { size, needed, .. } => Failure::new(format!(
            "file size too small {size}: {file} is truncated, its database needs {needed} bytes"
        )),
        OpenError::Disk { source, .. } if source.kind() == ErrorKind::IsADirectory => {
            Failure::new(INVALID).advise(format!("{file} is a directory"))
        }
        OpenError::Disk { action, source, .. } => Failure::new(errno::at_path(action, path, source)),
        OpenError::Faulty { .. } | OpenError::PageSize { .. } | OpenError::Page(_) => Failure::new(error.to_string()),
    }
}

/// As [`open_failure`], for an error of `Backend::open`.
pub(crate) fn backend_open_failure(error: &BackendError, path: &Path) -> Failure {
    match error {
        BackendError::Open(error) => open_failure(error, path),
        error => Failure::new(format!("{}: {error}", path.display())),
    }
}

fn in_use(path: &Path) -> Failure {
    let holder = world::lock_holder(path).unwrap_or_else(|| "another process".to_owned());
    Failure::new(format!("{} is in use by {holder}", path.display()))
        .advise("Stop that member first. For a running member, use etcdctl defrag, endpoint hashkv or snapshot save")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_until_unlocked_or_timed_out() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, path): (DynDisk, _) = (std::sync::Arc::new(world::OsDisk::default()), dir.path().join("db"));
        let member = backend::Backend::open(&disk, &path, backend::Options::default()).unwrap();
        wait_until_unlocked(&disk, &path, Duration::from_millis(1), || {});
        assert!(check_unlocked(&disk, &path).is_err());
        wait_until_unlocked(&disk, &path, Duration::ZERO, || drop(std::thread::spawn(|| drop(member))));
        assert!(check_unlocked(&disk, &path).is_ok());
    }
}
