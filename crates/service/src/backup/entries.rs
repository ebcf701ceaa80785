//! Reads committed entries for the uploader from the WAL files, so that a slow target costs no memory.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use api::pb::raftpb::Entry;
use backup::uploader::{Log, LogError};
use member::stats::Progress;
use wal::{Tail, WalError};
use world::DynDisk;

/// Seeking scans a WAL segment from its start. Uploads, merges and comparisons each keep their position.
const READERS: usize = 3;

struct Reader {
    tail: Tail,
    buffered: VecDeque<Entry>,
}

impl Reader {
    fn next_index(&self) -> u64 {
        self.tail.next_index() - self.buffered.len() as u64
    }
}

pub struct WalEntries {
    disk: DynDisk,
    dir: PathBuf,
    progress: Arc<Progress>,
    /// The most recently used one is last.
    readers: Vec<Reader>,
}

impl WalEntries {
    pub fn new(disk: DynDisk, dir: PathBuf, progress: Arc<Progress>) -> WalEntries {
        WalEntries {
            disk,
            dir,
            progress,
            readers: Vec::new(),
        }
    }

    fn take_reader(&mut self, first: u64) -> Reader {
        if let Some(at) = self.readers.iter().position(|reader| reader.next_index() == first) {
            return self.readers.remove(at);
        }
        if self.readers.len() == READERS {
            self.readers.remove(0);
        }
        Reader {
            tail: Tail::new(&self.disk, &self.dir, first),
            buffered: VecDeque::new(),
        }
    }

    fn classify(&self, error: WalError, first: u64) -> LogError {
        let names = || wal::segments(&self.disk, &self.dir).unwrap_or_default();
        let before = match error {
            // A snapshot from the leader has replaced the entries.
            WalError::Gap { index, .. } => index,
            WalError::FileNotFound { .. } => names().first().map_or(0, |name| name.index),
            // A repair of the WAL starts a new segment, and the corrupt one never becomes readable. A retry would keep
            // this member from backing up, and its hold would keep that segment.
            error => match names().iter().find(|name| name.index > first) {
                Some(next) if self.is_damage(&error, first) => next.index,
                _ => return LogError::Io(error.to_string()),
            },
        };
        let before = before.max(first + 1);
        LogError::Gone { before }
    }

    /// As for the scrubber, a read error counts if it repeats.
    fn is_damage(&self, error: &WalError, first: u64) -> bool {
        let WalError::Disk { source, .. } = error else { return true };
        let (index, term, _) = self.progress.position();
        world::is_io_error(source) && Tail::new(&self.disk, &self.dir, first).read((index.0, term.0), 1).is_err()
    }
}

impl Log for WalEntries {
    fn read(&mut self, first: u64, last: u64, max_bytes: usize) -> Result<Vec<Entry>, LogError> {
        let (index, term, _) = self.progress.position();
        let mut reader = self.take_reader(first);
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while reader.next_index() <= last && bytes < max_bytes {
            if reader.buffered.is_empty() {
                match reader.tail.read((index.0, term.0), max_bytes - bytes) {
                    Ok(read) => reader.buffered.extend(read),
                    Err(error) if entries.is_empty() => return Err(self.classify(error, first)),
                    // The next read reports it.
                    Err(_) => break,
                }
            }
            let Some(entry) = reader.buffered.pop_front() else { break };
            bytes += prost::Message::encoded_len(&entry);
            entries.push(entry);
        }
        self.readers.push(reader);
        if entries.is_empty() { Err(LogError::NotYet) } else { Ok(entries) }
    }
}

#[cfg(test)]
mod tests {
    use api::pb::raftpb::HardState;

    use super::*;

    /// A repair of the WAL starts a new segment, and leaves the corrupt one to the backup's hold.
    #[test]
    fn the_entries_of_a_corrupt_older_segment_are_gone() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, wal_dir): (DynDisk, _) = (Arc::new(world::os::OsDisk::without_sync()), dir.path().join("wal"));
        let mut wal = wal::Wal::create(&disk, &wal_dir, b"metadata").unwrap();
        let append = |wal: &mut wal::Wal, index: u64| {
            let entry = Entry {
                term: Some(1),
                index: Some(index),
                data: Some(format!("write {index}").into()),
                ..Entry::default()
            };
            let hard_state = HardState {
                term: Some(1),
                vote: Some(1),
                commit: Some(index),
            };
            let batch = wal::WalBatch {
                entries: &[entry],
                hard_state: Some(&hard_state),
            };
            wal.append(&batch).and_then(|()| wal.sync()).unwrap();
        };
        (1..=3).for_each(|index| append(&mut wal, index));

        let path = wal_dir.join(wal::segments(&disk, &wal_dir).unwrap()[0].to_string());
        let mut bytes = std::fs::read(&path).unwrap();
        let at = bytes.windows(7).position(|text| text == b"write 1").unwrap();
        bytes[at] ^= 1;
        std::fs::write(path, bytes).unwrap();

        let mut entries = WalEntries::new(disk, wal_dir, Arc::default());
        let before = wal.start_segment().unwrap();
        assert_eq!(entries.read(2, 3, 1 << 20), Err(LogError::Gone { before }));
    }
}
