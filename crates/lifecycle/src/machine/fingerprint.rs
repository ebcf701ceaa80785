//! Shows whether a member's files have changed, without reading or writing their contents.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use world::{DynDisk, OpenMode};

use crate::bootstrap::Config;
use crate::files::{Name, SideFile};

#[derive(Clone, Debug, PartialEq, Eq)]
struct Version {
    bytes: u64,
    stamp: Option<String>,
}

/// The database, the `.snap` files, the WAL segments, the quarantine file and the ticket. The default has none of them.
///
/// A path that cannot be read has its error, so that it never passes for a missing one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint(BTreeMap<PathBuf, Result<Version, ErrorKind>>);

impl Fingerprint {
    pub(super) fn take(disk: &DynDisk, config: &Config) -> Fingerprint {
        let mut files = BTreeMap::new();
        let side_files =
            [Name::Quarantine, Name::Ticket].map(|name| SideFile::new(disk, &config.member_dir(), name).path);
        let mut paths = [&[config.db_path()][..], &side_files].concat();
        for (dir, suffix) in [(config.snap_dir(), ".snap"), (config.wal_dir(), ".wal")] {
            match disk.list(&dir) {
                Ok(entries) => {
                    let matching = entries.iter().filter(|entry| entry.name.ends_with(suffix));
                    paths.extend(matching.map(|entry| dir.join(&entry.name)));
                }
                Err(error) => {
                    files.insert(dir, Err(error.kind()));
                }
            }
        }
        for path in paths {
            let version = version_of(disk, &path).map_err(|error| error.kind());
            files.insert(path, version);
        }
        files.retain(|_, version| *version != Err(ErrorKind::NotFound));
        Fingerprint(files)
    }

    pub(super) fn has_same_paths(&self, other: &Fingerprint) -> bool {
        self.0.keys().eq(other.0.keys())
    }
}

fn version_of(disk: &DynDisk, path: &Path) -> io::Result<Version> {
    let file = disk.open(path, OpenMode::Read)?;
    Ok(Version {
        bytes: file.len()?,
        stamp: file.stamp()?,
    })
}
