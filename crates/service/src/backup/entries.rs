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
        let before = match error {
            // A snapshot from the leader has replaced the entries.
            WalError::Gap { index, .. } => index,
            WalError::FileNotFound { .. } => {
                let names = wal::segments(&self.disk, &self.dir).unwrap_or_default();
                names.first().map_or(0, |name| name.index)
            }
            error => return LogError::Io(error.to_string()),
        };
        let before = before.max(first + 1);
        LogError::Gone { before }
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
