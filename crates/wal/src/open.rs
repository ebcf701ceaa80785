//! Creates and opens a WAL, and repairs a torn write.

use std::path::{Path, PathBuf};

use api::pb::raftpb::{Entry, HardState};
use api::pb::walpb;
use bytes::Bytes;
use world::{DiskFile, DynDisk, OpenMode, RecoveryPath, mark};

use crate::codec::Encoder;
use crate::error::IoContext;
use crate::names::{SegmentName, exists, segments, select_segments};
use crate::overwritten::Overwritten;
use crate::records::{Records, open_all, used_len};
use crate::replay::Replay;
use crate::segment::{DIR_MODE, SEGMENT_MODE, lock, prepare_sparse, tmp_path};
use crate::writer::{AppendState, Segment, Wal};
use crate::{Options, WalError};

/// A WAL that is open for appending, and its content after the start snapshot.
pub struct Opened {
    pub wal: Wal,
    pub metadata: Bytes,
    pub hard_state: HardState,
    /// The consecutive entries after the start snapshot.
    pub entries: Vec<Entry>,
    /// Whether the WAL has a record of the start snapshot.
    pub start_found: bool,
    /// Set if a torn write was truncated from the last segment.
    pub repaired: Option<Repair>,
}

/// Describes the repair of a torn write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The segment that was truncated at `offset`.
    pub file: PathBuf,
    pub offset: u64,
    /// The number of bytes truncated, excluding trailing zeros. More than one write's worth indicates lost records.
    pub lost_bytes: u64,
    /// The `.broken` copy of the segment before the repair.
    pub broken: PathBuf,
    /// Why the record at `offset` was invalid.
    pub reason: String,
}

impl Wal {
    /// Creates a WAL in `dir`, and `dir` itself if necessary. Its parent must exist, and other files in it are kept.
    /// Creation is atomic, because the first segment is renamed into place last.
    ///
    /// # Errors
    /// `AlreadyExists`, `NameTaken`, or an I/O error.
    pub fn create(disk: &DynDisk, dir: &Path, metadata: &[u8], options: Options) -> Result<Wal, WalError> {
        if exists(disk, dir)? {
            return Err(WalError::AlreadyExists { dir: dir.to_owned() });
        }
        if disk.exists(dir).at("look for", dir)? {
            check_temporary_names(disk, dir)?;
        } else {
            disk.create_dir(dir, DIR_MODE).at("create", dir)?;
        }
        let name = SegmentName { sequence: 0, index: 0 };
        let path = dir.join(name.to_string());
        let temporary = with_suffix(&path, ".tmp");
        let file = prepare_sparse(disk, temporary.clone(), options.segment_bytes)?.file;
        let mut encoder = Encoder::new(0);
        encoder.crc();
        encoder.metadata(metadata);
        encoder.snapshot(&walpb::Snapshot::default());
        file.write_at(encoder.bytes(), 0).at("write to", &temporary)?;
        file.sync_data().at("sync", &temporary)?;
        disk.sync_name(dir).at("sync the directory entry of", dir)?;
        disk.rename(&temporary, &path).at("rename to", &path)?;
        disk.sync_dir(dir).at("sync", dir)?;
        let written_to = encoder.bytes().len() as u64;
        let tail = AppendState {
            hard_state: HardState::default(),
            last_index: 0,
            overwritten: Overwritten::default(),
            crc: encoder.running_crc(),
            written_to,
            filled_to: written_to,
        };
        let metadata = Bytes::copy_from_slice(metadata);
        Ok(Wal::from_parts(disk, dir, options, metadata, vec![Segment { name, file }], tail))
    }

    /// Opens a WAL for appending: locks and replays the segments from the `start` snapshot on, and zeroes the space
    /// after the last record. If the last segment ends in a torn write, it is first copied to `.broken`.
    ///
    /// # Errors
    /// `Locked` if another process has the WAL open, corruption other than a torn write, or an I/O error.
    pub fn open(disk: &DynDisk, dir: &Path, start: &walpb::Snapshot, options: Options) -> Result<Opened, WalError> {
        Scanned::read(disk, dir, start, false)?.open(options)
    }
}

/// A WAL that has been locked and replayed from a snapshot, but not yet modified.
pub struct Scanned {
    disk: DynDisk,
    dir: PathBuf,
    start_index: u64,
    records: Records,
    replay: Replay,
    torn: Option<String>,
}

/// What [`Scanned::open`] would return.
#[derive(Clone, Copy)]
pub struct Content<'a> {
    pub metadata: &'a Bytes,
    pub hard_state: HardState,
    pub entries: &'a [Entry],
    /// Opening would truncate a torn write.
    pub is_torn: bool,
}

impl Scanned {
    /// Reads only the segments from `start` on. Set `is_settled` if the page cache is known to match the disk, to skip
    /// [`DiskFile::settle`].
    ///
    /// # Errors
    /// As [`Wal::open`].
    pub fn read(disk: &DynDisk, dir: &Path, start: &walpb::Snapshot, is_settled: bool) -> Result<Scanned, WalError> {
        let names = select_segments(segments(disk, dir)?, start.index(), dir)?;
        let mut files = Vec::with_capacity(names.len());
        for name in names {
            let path = dir.join(name.to_string());
            let file = disk.open(&path, OpenMode::ReadWrite).at("open", &path)?;
            lock(&*file, &path)?;
            files.push((name, file));
        }
        // A killed process may have left unsynced directory entries or records. The caller treats everything read here
        // as durable, so sync it first.
        disk.sync_dir(dir).at("sync", dir)?;
        disk.sync_name(dir).at("sync the directory entry of", dir)?;

        let records = if is_settled {
            Records::at_start(files)
        } else {
            Records::settle_and_start(files)
        }?;
        Scanned::replay(disk, dir, start, records)
    }

    /// As [`Scanned::read`], without locks or write access. The result cannot be opened.
    ///
    /// # Errors
    /// Corruption other than a torn write, or an I/O error.
    pub fn inspect(disk: &DynDisk, dir: &Path, start: &walpb::Snapshot) -> Result<Scanned, WalError> {
        let names = select_segments(segments(disk, dir)?, start.index(), dir)?;
        Scanned::replay(disk, dir, start, Records::at_start(open_all(disk, dir, &names)?)?)
    }

    fn replay(disk: &DynDisk, dir: &Path, start: &walpb::Snapshot, mut records: Records) -> Result<Scanned, WalError> {
        let mut replay = Replay::new(start);
        let mut torn = replay.run(&mut records)?;
        if torn.is_none() && records.has_data_after_end()? {
            torn = Some("data follows a sector of zeros (torn write)".to_owned());
        }
        Ok(Scanned {
            disk: disk.clone(),
            dir: dir.to_owned(),
            start_index: start.index(),
            records,
            replay,
            torn,
        })
    }

    /// # Errors
    /// Every WAL starts with metadata. Without it, these files are not a WAL.
    pub fn content(&self) -> Result<Content<'_>, WalError> {
        let metadata = self.replay.metadata.as_ref();
        Ok(Content {
            metadata: metadata.ok_or_else(|| self.records.no_metadata(self.torn.as_deref()))?,
            hard_state: self.replay.hard_state,
            entries: &self.replay.entries,
            is_torn: self.torn.is_some(),
        })
    }

    /// The newest snapshot record in these segments whose index the last hard state commits.
    pub fn newest_snapshot(&self) -> Option<&walpb::Snapshot> {
        let committed = |snapshot: &&walpb::Snapshot| snapshot.index() <= self.replay.hard_state.commit();
        self.replay
            .snapshots
            .iter()
            .filter(committed)
            .max_by_key(|snapshot| snapshot.index())
    }

    /// Repairs a torn write, and opens the WAL for appending.
    ///
    /// # Errors
    /// As [`Wal::open`].
    pub fn open(self, options: Options) -> Result<Opened, WalError> {
        let metadata = self.content()?.metadata.clone();
        let (disk, dir, records, replay, torn) = (&self.disk, &self.dir, self.records, self.replay, self.torn);
        let ((_, written_to), crc) = (records.position(), records.crc());
        let files = records.into_files();
        let segments: Vec<Segment> = files.into_iter().map(|(name, file)| Segment { name, file }).collect();
        let last = segments.last().expect("at least one segment is selected");
        let path = dir.join(last.name.to_string());
        let repaired = match torn {
            None => None,
            Some(reason) => Some(repair(disk, dir, &*last.file, &path, written_to, reason)?),
        };
        zero_tail(&*last.file, &path, written_to, options)?;

        let tail = AppendState {
            hard_state: replay.hard_state,
            last_index: replay.last_index.max(self.start_index),
            overwritten: replay.overwritten,
            crc,
            written_to,
            filled_to: written_to,
        };
        Ok(Opened {
            wal: Wal::from_parts(disk, dir, options, metadata.clone(), segments, tail),
            metadata,
            hard_state: replay.hard_state,
            entries: replay.entries,
            start_found: replay.start_found,
            repaired,
        })
    }
}

/// Fails if a foreign file has one of the temporary segment names, because the WAL would overwrite it later.
fn check_temporary_names(disk: &DynDisk, dir: &Path) -> Result<(), WalError> {
    for path in [tmp_path(dir, 0), tmp_path(dir, 1)] {
        if disk.exists(&path).at("look for", &path)? {
            let file = disk.open(&path, OpenMode::Read).at("open", &path)?;
            let mut head = [0; 512];
            let read = file.read_at(&mut head, 0).at("read", &path)?;
            // A file that starts with zeros is a preallocated segment of a deleted WAL.
            if head[..read].iter().any(|byte| *byte != 0) {
                return Err(WalError::NameTaken { path });
            }
        }
    }
    Ok(())
}

/// Durably replaces everything after the last record with zeros. Torn write detection relies on them, and stale bytes
/// must not reappear after new records.
fn zero_tail(file: &dyn DiskFile, path: &Path, end: u64, options: Options) -> Result<(), WalError> {
    file.set_len(end).at("cut", path)?;
    if end < options.segment_bytes {
        file.set_len(options.segment_bytes).at("extend", path)?;
    } else {
        mark(RecoveryPath::SegmentFull);
    }
    file.sync_data().at("sync", path)
}

/// Copies the segment to `.broken`. The caller then truncates it.
fn repair(
    disk: &DynDisk,
    dir: &Path,
    file: &dyn DiskFile,
    path: &Path,
    end: u64,
    reason: String,
) -> Result<Repair, WalError> {
    mark(RecoveryPath::LogTorn);
    let broken = with_suffix(path, ".broken");
    let copy = disk.open(&broken, OpenMode::CreateIfMissing(SEGMENT_MODE)).at("create", &broken)?;
    copy.set_len(0).at("empty", &broken)?;
    let len = file.len().at("measure", path)?;
    let mut chunk = vec![0; 1 << 20];
    let (mut at, mut used) = (0, end);
    while at < len {
        let count = usize::try_from(len - at).unwrap_or(usize::MAX).min(chunk.len());
        let part = &mut chunk[..count];
        file.read_exact_at(part, at).at("read", path)?;
        // Keep the copy sparse, because a segment may be mostly zeros.
        if let Some(last) = used_len(part).checked_sub(1) {
            copy.write_at(part, at).at("write to", &broken)?;
            used = used.max(at + last as u64 + 1);
        }
        at += count as u64;
    }
    copy.set_len(len).at("extend", &broken)?;
    copy.sync_data().at("sync", &broken)?;
    disk.sync_dir(dir).at("sync", dir)?;
    Ok(Repair {
        file: path.to_owned(),
        offset: end,
        lost_bytes: used - end,
        broken,
        reason,
    })
}

/// Appends `suffix` to the last path component, ignoring a trailing slash.
fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    path.with_file_name(name)
}
