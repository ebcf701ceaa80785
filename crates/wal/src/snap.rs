//! `.snap` files, which are Raft snapshots that hold the membership as a v2 store, and received database images
//! (`.snap.db`).
//!
//! etcd 3.7 starts from the WAL's snapshot records and never reads `.snap` files, but 3.5 and 3.6 require them. Each
//! disk snapshot therefore writes its file before its WAL record, so that no record lacks a file.

use std::path::{Path, PathBuf};

use api::pb::raftpb::{self, SnapshotMetadata};
use api::pb::{snappb, walpb};
use bytes::Bytes;
use prost::Message;
use world::{DynDisk, OpenMode, RecoveryPath, mark};

use crate::SnapError;
use crate::error::IoContext;
use crate::names::parse_hex16;

/// Permission bits before the umask, as in etcd.
pub(crate) const MODE: u32 = 0o666;

/// The name of a snapshot file: term first, then index. WAL snapshot records use the opposite order.
pub fn file_name(term: u64, index: u64) -> String {
    format!("{term:016x}-{index:016x}.snap")
}

/// Parses the term and index from a snapshot file's name.
pub fn parse_name(name: &str) -> Option<(u64, u64)> {
    let (term, index) = name.strip_suffix(".snap")?.split_once('-')?;
    Some((parse_hex16(term)?, parse_hex16(index)?))
}

/// The term and index of the snapshot file with the highest index, from its name alone.
///
/// # Errors
/// If the directory cannot be read.
pub fn newest_name(disk: &DynDisk, dir: &Path) -> Result<Option<(u64, u64)>, SnapError> {
    let names = names_with_suffix(disk, dir, ".snap")?;
    Ok(names.iter().filter_map(|name| parse_name(name)).max_by_key(|(_, index)| *index))
}

/// Encodes a snapshot file, with every scalar field present even if zero.
pub fn encode(snapshot: &raftpb::Snapshot) -> Vec<u8> {
    let metadata = snapshot.metadata.clone().unwrap_or_default();
    let mut conf_state = metadata.conf_state.unwrap_or_default();
    conf_state.auto_leave.get_or_insert(false);
    let complete = raftpb::Snapshot {
        data: snapshot.data.clone(),
        metadata: Some(SnapshotMetadata {
            conf_state: Some(conf_state),
            index: Some(metadata.index.unwrap_or(0)),
            term: Some(metadata.term.unwrap_or(0)),
        }),
    };
    let data = Bytes::from(complete.encode_to_vec());
    let envelope = snappb::Snapshot {
        crc: Some(crc32c::crc32c(&data)),
        data: Some(data),
    };
    envelope.encode_to_vec()
}

/// A completed stage of saving a snapshot file. This crate reads no clock, so the caller times the stages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Saved {
    /// The snapshot has been encoded.
    Encoded,
    /// The file is durable.
    Synced,
}

/// Writes a snapshot file, and syncs it and its directory. An empty snapshot (index 0) is not written.
/// Calls `on_progress` after each stage.
///
/// # Errors
/// On an I/O error. The file is then removed.
pub fn save(
    disk: &DynDisk,
    dir: &Path,
    snapshot: &raftpb::Snapshot,
    on_progress: &mut dyn FnMut(Saved),
) -> Result<(), SnapError> {
    let metadata = snapshot.metadata.as_ref();
    let index = metadata.and_then(|metadata| metadata.index).unwrap_or(0);
    let term = metadata.and_then(|metadata| metadata.term).unwrap_or(0);
    if index == 0 {
        return Ok(());
    }
    let path = dir.join(file_name(term, index));
    let content = encode(snapshot);
    on_progress(Saved::Encoded);
    let write = || {
        let file = disk.open(&path, OpenMode::CreateIfMissing(MODE)).at_snap("create", &path)?;
        file.set_len(0).at_snap("empty", &path)?;
        file.write_at(&content, 0).at_snap("write to", &path)?;
        file.sync_data().at_snap("sync", &path)?;
        disk.sync_dir(dir).at_snap("sync", dir)
    };
    let written = write();
    if written.is_err() {
        // If the partial file cannot be removed, the next startup renames it to `.broken`.
        let _ = disk.remove_file(&path);
    } else {
        on_progress(Saved::Synced);
    }
    written
}

/// Reads a snapshot file.
///
/// # Errors
/// `Disk`, or an error of [`decode`].
pub fn read(disk: &DynDisk, path: &Path) -> Result<raftpb::Snapshot, SnapError> {
    let file = disk.open(path, OpenMode::Read).at_snap("open", path)?;
    file.settle().at_snap("sync", path)?;
    let len = usize::try_from(file.len().at_snap("measure", path)?).unwrap_or(usize::MAX);
    let mut content = vec![0; len];
    file.read_exact_at(&mut content, 0).at_snap("read", path)?;
    decode(content.into(), path)
}

/// Decodes a snapshot file's content. `path` is used only in errors.
///
/// # Errors
/// `Empty`, `CrcMismatch`, `Undecodable`.
pub fn decode(content: Bytes, path: &Path) -> Result<raftpb::Snapshot, SnapError> {
    let undecodable = |error: prost::DecodeError| SnapError::Undecodable {
        detail: error.to_string(),
        path: path.to_owned(),
    };
    let empty = || SnapError::Empty { path: path.to_owned() };
    let envelope = snappb::Snapshot::decode(content).map_err(undecodable)?;
    let expected = envelope.crc.filter(|crc| *crc != 0).ok_or_else(empty)?;
    let data = envelope.data.filter(|data| !data.is_empty()).ok_or_else(empty)?;
    let computed = crc32c::crc32c(&data);
    if computed != expected {
        return Err(SnapError::CrcMismatch {
            expected,
            computed,
            path: path.to_owned(),
        });
    }
    raftpb::Snapshot::decode(data).map_err(undecodable)
}

/// The result of [`load_newest`].
#[derive(Clone, Debug)]
pub struct Loaded {
    pub snapshot: raftpb::Snapshot,
    pub path: PathBuf,
    /// The files renamed to `.broken`, with the reason.
    pub broken: Vec<(PathBuf, String)>,
}

/// Loads the newest intact snapshot file whose term and index match one of the `valid` WAL snapshot records. Corrupt
/// files found before it are renamed to `.broken`.
///
/// # Errors
/// `NoSnapshot` if there is none, or an I/O error.
pub fn load_newest(disk: &DynDisk, dir: &Path, valid: &[walpb::Snapshot]) -> Result<Loaded, SnapError> {
    let mut broken = Vec::new();
    for name in names_with_suffix(disk, dir, ".snap")?.into_iter().rev() {
        let path = dir.join(&name);
        let snapshot = match read(disk, &path) {
            Ok(snapshot) => snapshot,
            Err(error @ SnapError::Disk { .. }) => return Err(error),
            Err(error) => {
                mark(RecoveryPath::SnapBroken);
                let broken_path = dir.join(format!("{name}.broken"));
                disk.rename(&path, &broken_path).at_snap("set aside", &path)?;
                broken.push((broken_path, error.to_string()));
                continue;
            }
        };
        let metadata = snapshot.metadata.clone().unwrap_or_default();
        let term_and_index = (metadata.term.unwrap_or(0), metadata.index.unwrap_or(0));
        let is_valid =
            |record: &walpb::Snapshot| (record.term.unwrap_or(0), record.index.unwrap_or(0)) == term_and_index;
        if valid.iter().any(is_valid) {
            return Ok(Loaded { snapshot, path, broken });
        }
    }
    Err(SnapError::NoSnapshot { dir: dir.to_owned() })
}

/// Removes all but the newest `keep` `.snap` files, and likewise the `.snap.db` files (0 disables purging). Returns the
/// removed names.
///
/// # Errors
/// On an I/O error.
pub fn purge(disk: &DynDisk, dir: &Path, keep: usize) -> Result<Vec<String>, SnapError> {
    let mut removed = Vec::new();
    if keep == 0 {
        return Ok(removed);
    }
    for suffix in [".snap", ".snap.db"] {
        let mut names = names_with_suffix(disk, dir, suffix)?;
        names.truncate(names.len().saturating_sub(keep));
        for name in names {
            remove(disk, dir, name, &mut removed)?;
        }
    }
    Ok(removed)
}

/// The path of the database image received with the snapshot at `index`, until it replaces the database.
pub fn database_path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("{index:016x}.snap.db"))
}

/// Returns the path of the database image received with the snapshot at `index`.
///
/// # Errors
/// `NoDatabase` if it does not exist, or an I/O error.
pub fn find_database(disk: &DynDisk, dir: &Path, index: u64) -> Result<PathBuf, SnapError> {
    let path = database_path(dir, index);
    if disk.exists(&path).at_snap("look for", &path)? {
        Ok(path)
    } else {
        Err(SnapError::NoDatabase { path })
    }
}

/// Removes the received database images below `index`, and returns their names.
///
/// # Errors
/// On an I/O error.
pub fn remove_databases_below(disk: &DynDisk, dir: &Path, index: u64) -> Result<Vec<String>, SnapError> {
    let mut removed = Vec::new();
    for name in names_with_suffix(disk, dir, ".snap.db")? {
        if name
            .strip_suffix(".snap.db")
            .and_then(parse_hex16)
            .is_some_and(|image_index| image_index < index)
        {
            mark(RecoveryPath::ImageOvertaken);
            remove(disk, dir, name, &mut removed)?;
        }
    }
    Ok(removed)
}

/// Removes the temporary files of an earlier process: partly received images (`tmp*`) and defragmentation output
/// (`db.tmp*`).
///
/// # Errors
/// On an I/O error.
pub fn remove_leftovers(disk: &DynDisk, dir: &Path) -> Result<Vec<String>, SnapError> {
    let mut removed = Vec::new();
    for entry in disk.list(dir).at_snap("list", dir)? {
        if crate::names::is_leftover(&entry) {
            mark(RecoveryPath::ImageLeft);
            remove(disk, dir, entry.name, &mut removed)?;
        }
    }
    Ok(removed)
}

fn remove(disk: &DynDisk, dir: &Path, name: String, removed: &mut Vec<String>) -> Result<(), SnapError> {
    let path = dir.join(&name);
    disk.remove_file(&path).at_snap("remove", &path)?;
    removed.push(name);
    Ok(())
}

fn names_with_suffix(disk: &DynDisk, dir: &Path, suffix: &str) -> Result<Vec<String>, SnapError> {
    let entries = disk.list(dir).at_snap("list", dir)?;
    let files = entries.into_iter().filter(|entry| !entry.is_dir).map(|entry| entry.name);
    Ok(files.filter(|name| name.ends_with(suffix)).collect())
}
