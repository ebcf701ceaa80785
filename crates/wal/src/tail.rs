//! Tails the WAL of a running member, and returns committed entries for as long as their segments exist.
//!
//! Backups use it to copy entries at their own pace. It takes no lock, syncs nothing, and keeps only its position
//! between reads.

use std::path::{Path, PathBuf};

use api::pb::raftpb::Entry;
use api::pb::walpb;
use world::DynDisk;

use crate::codec::kind;
use crate::names::{SegmentName, segments, select_segments};
use crate::records::Records;
use crate::replay::{decode, decode_entry, decode_hard_state};
use crate::{Record, WalError};

/// The position after a record, and the rolling CRC there.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    segment: SegmentName,
    offset: u64,
    crc: u32,
}

/// Reads committed entries from a WAL that is still being written.
pub struct Tail {
    disk: DynDisk,
    dir: PathBuf,
    /// The index of the next entry to return.
    next: u64,
    cursor: Option<Cursor>,
}

impl Tail {
    /// Starts at the entry with index `next`, which need not exist yet.
    pub fn new(disk: &DynDisk, dir: &Path, next: u64) -> Tail {
        Tail {
            disk: disk.clone(),
            dir: dir.to_owned(),
            next,
            cursor: None,
        }
    }

    /// The index of the next entry to return.
    pub fn next_index(&self) -> u64 {
        self.next
    }

    /// Returns about `max_bytes` of the next committed entries, or none if there are no new ones. `applied` is the
    /// index and term of an entry that this member has applied. An entry counts as committed if it is that entry or
    /// precedes it, or if a hard state in the WAL commits it.
    ///
    /// # Errors
    /// `FileNotFound` if the segment was purged, `Gap` if a snapshot replaced the entries, corruption, or an I/O error.
    pub fn read(&mut self, applied: (u64, u64), max_bytes: usize) -> Result<Vec<Entry>, WalError> {
        let mut buffer = EntryBuffer::new(self.next, max_bytes);
        self.fill(&mut buffer, applied)?;
        Ok(self.take_committed(buffer))
    }

    /// Like [`Tail::read`], but first returns the committed entries that precede an error.
    ///
    /// # Errors
    /// As for [`Tail::read`], if there is no such entry. A repetition then reads the same bytes.
    pub fn read_until_error(&mut self, applied: (u64, u64), max_bytes: usize) -> Result<Vec<Entry>, WalError> {
        let mut buffer = EntryBuffer::new(self.next, max_bytes);
        match self.fill(&mut buffer, applied) {
            Err(error) if !buffer.has_committed() => Err(error),
            _ => Ok(self.take_committed(buffer)),
        }
    }

    fn fill(&self, buffer: &mut EntryBuffer, applied: (u64, u64)) -> Result<(), WalError> {
        let (mut records, segments) = self.open_records()?;
        loop {
            let record = match records.next() {
                Ok(Some(record)) => record,
                Ok(None) => break,
                Err(error @ WalError::Disk { .. }) => return Err(error),
                // The end of the last segment may be in the middle of a write, but an applied entry is complete.
                Err(_) if records.in_last_file() && (self.next > applied.0 || buffer.has_committed()) => break,
                Err(error) => return Err(error),
            };
            match record.kind {
                kind::ENTRY => {
                    let cursor = Cursor {
                        segment: segments[record.file],
                        offset: records.position().1,
                        crc: record.crc,
                    };
                    buffer.add(decode_entry(&record, &records)?, cursor, &record, &records)?;
                    let last = (buffer.last_seen.0, buffer.last_seen.1);
                    if last == applied {
                        buffer.committed = buffer.committed.max(applied.0);
                    }
                }
                kind::HARD_STATE => {
                    let state = decode_hard_state(&record, &records)?;
                    buffer.committed = buffer.committed.max(state.commit.unwrap_or(0));
                }
                kind::SNAPSHOT => buffer.on_snapshot(&decode("a snapshot record", &record, &records)?),
                _ => {}
            }
            if buffer.is_complete(applied.0) {
                break;
            }
        }
        Ok(())
    }

    fn take_committed(&mut self, buffer: EntryBuffer) -> Vec<Entry> {
        let entries = buffer.into_committed();
        if let Some((last, cursor)) = entries.last() {
            self.next = last.index.unwrap_or(0) + 1;
            self.cursor = Some(*cursor);
        }
        entries.into_iter().map(|(entry, _)| entry).collect()
    }

    /// Opens the WAL at the cursor, or at the start of the segment that holds the next entry.
    fn open_records(&self) -> Result<(Records, Vec<SegmentName>), WalError> {
        let names = select_segments(segments(&self.disk, &self.dir)?, self.next, &self.dir)?;
        // The next entry may be the first of a later segment.
        let cursor = self.cursor.filter(|cursor| cursor.segment == names[0]);
        let (offset, crc) = cursor.map_or((0, 0), |cursor| (cursor.offset, cursor.crc));
        Ok((Records::open_live(&self.disk, &self.dir, &names, offset, crc)?, names))
    }
}

/// The entries from `first` on, as of the last record read. Uncommitted ones may still be overwritten.
struct EntryBuffer {
    first: u64,
    entries: Vec<(Entry, Cursor)>,
    bytes: usize,
    max_bytes: usize,
    /// Later entries were skipped, because `max_bytes` was reached.
    truncated: bool,
    /// Index and term of the entry read last.
    last_seen: (u64, u64),
    /// The first index of each term that was read.
    terms: Vec<(u64, u64)>,
    committed: u64,
}

impl EntryBuffer {
    fn new(first: u64, max_bytes: usize) -> EntryBuffer {
        EntryBuffer {
            first,
            entries: Vec::new(),
            bytes: 0,
            max_bytes,
            truncated: false,
            last_seen: (0, 0),
            terms: Vec::new(),
            committed: 0,
        }
    }

    /// An entry at an existing index replaces that entry and all later ones, because Raft has overwritten them.
    fn add(&mut self, entry: Entry, cursor: Cursor, record: &Record, records: &Records) -> Result<(), WalError> {
        let (index, term) = (entry.index.unwrap_or(0), entry.term.unwrap_or(0));
        self.last_seen = (index, term);
        self.terms.retain(|(first, _)| *first < index);
        if self.terms.last().is_none_or(|(_, last)| *last != term) {
            self.terms.push((index, term));
        }
        let Some(position) = index.checked_sub(self.first) else {
            self.drop_from(0);
            return Ok(());
        };
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        if position < self.entries.len() {
            self.drop_from(position);
        }
        if self.truncated || self.bytes >= self.max_bytes {
            self.truncated = true;
            return Ok(());
        }
        if position > self.entries.len() {
            return Err(WalError::Gap {
                start_index: self.first - 1,
                start_term: 0,
                index,
                term,
                entries: self.entries.len(),
                file: records.file_name(record.file),
                offset: record.offset,
            });
        }
        self.bytes += entry.data.as_ref().map_or(0, bytes::Bytes::len);
        self.entries.push((entry, cursor));
        Ok(())
    }

    /// A snapshot from the leader replaces the log. The commit index after it does not cover the old entries.
    fn on_snapshot(&mut self, on_snapshot: &walpb::Snapshot) {
        let index = on_snapshot.index.unwrap_or(0);
        let entry_term = self.terms.iter().rfind(|(first, _)| *first <= index).map(|(_, term)| *term);
        if index >= self.first && (index > self.last_seen.0 || entry_term != on_snapshot.term) {
            self.drop_from(
                self.entries
                    .partition_point(|(entry, _)| entry.index.unwrap_or(0) <= self.committed),
            );
        }
    }

    fn drop_from(&mut self, position: usize) {
        for (entry, _) in self.entries.drain(position..) {
            self.bytes -= entry.data.as_ref().map_or(0, bytes::Bytes::len);
        }
        self.truncated = false;
    }

    /// Whether reading can stop: all buffered entries are committed, and either the buffer is full or the commit index
    /// has reached `applied`.
    fn is_complete(&self, applied: u64) -> bool {
        let enough = self.truncated || self.bytes >= self.max_bytes || self.committed >= applied;
        // A segment that repeats its first entry has the hard state that commits it in front.
        let last = self.entries.last().map(|(last, _)| last.index.unwrap_or(0));
        enough && last.map_or(self.committed < self.first, |last| last <= self.committed) && self.committed > 0
    }

    fn has_committed(&self) -> bool {
        self.entries.first().is_some_and(|(entry, _)| entry.index() <= self.committed)
    }

    fn into_committed(mut self) -> Vec<(Entry, Cursor)> {
        let committed = self
            .entries
            .partition_point(|(entry, _)| entry.index.unwrap_or(0) <= self.committed);
        self.entries.truncate(committed);
        self.entries
    }
}
