//! Replays records into the state that Raft restarts from: metadata, hard state and entries. Never modifies a file.

use std::path::Path;

use api::pb::raftpb::{Entry, EntryType, HardState};
use api::pb::walpb;
use bytes::Bytes;
use prost::Message;
use world::{DynDisk, RecoveryPath, mark};

use crate::WalError;
use crate::codec::kind;
use crate::names::{segments, select_segments};
use crate::overwritten::Overwritten;
use crate::records::{Record, Records};

/// The result of a read-only replay.
#[derive(Clone, Debug)]
pub struct ReadOutcome {
    pub metadata: Option<Bytes>,
    pub hard_state: HardState,
    /// The consecutive entries after the start snapshot.
    pub entries: Vec<Entry>,
    /// Whether the WAL has a record of the start snapshot. etcd requires one in read mode, but not in write mode.
    pub start_found: bool,
    pub end: End,
}

/// Where and why reading ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct End {
    /// The name of the last file read.
    pub file: String,
    /// The end of its last valid record.
    pub offset: u64,
    /// Describes the torn write at `offset`. `None` for a clean end.
    pub torn: Option<String>,
}

/// Replays a WAL without modifying or locking it. A torn write in the last segment is not an error.
///
/// # Errors
/// Corruption, with its file and offset, or an I/O error.
pub fn read(disk: &DynDisk, dir: &Path, start: &walpb::Snapshot) -> Result<ReadOutcome, WalError> {
    let names = select_segments(segments(disk, dir)?, start.index.unwrap_or(0), dir)?;
    let mut records = Records::open(disk, dir, &names)?;
    let mut replay = Replay::new(start);
    let torn = replay.run(&mut records)?;
    let (file, offset) = records.position();
    Ok(ReadOutcome {
        metadata: replay.metadata,
        hard_state: replay.hard_state,
        entries: replay.entries,
        start_found: replay.start_found,
        end: End {
            file: records.file_name(file),
            offset,
            torn,
        },
    })
}

/// Returns the snapshot records that Raft may restart from, in file order: those at or below the last commit index.
/// etcd 3.7 starts from the last one.
///
/// # Errors
/// As [`read`]; also if there is no segment.
pub fn valid_snapshots(disk: &DynDisk, dir: &Path) -> Result<Vec<walpb::Snapshot>, WalError> {
    let names = segments(disk, dir)?;
    if names.is_empty() {
        return Err(WalError::FileNotFound {
            index: 0,
            dir: dir.to_owned(),
        });
    }
    let mut records = Records::open(disk, dir, &names)?;
    let mut snapshots: Vec<walpb::Snapshot> = Vec::new();
    let mut commit = 0;
    while let Some(record) = next_or_torn(&mut records)?.0 {
        match record.kind {
            kind::SNAPSHOT => snapshots.push(decode("a snapshot record", &record, &records)?),
            kind::HARD_STATE => {
                commit = decode_hard_state(&record, &records)?.commit.unwrap_or(0);
            }
            _ => {}
        }
    }
    let recorded = snapshots.len();
    snapshots.retain(|snapshot| snapshot.index.unwrap_or(0) <= commit);
    if snapshots.len() < recorded {
        mark(RecoveryPath::SnapshotUncommitted);
    }
    Ok(snapshots)
}

/// Returns the next record or, if the last segment ends in a torn write, its description.
fn next_or_torn(records: &mut Records) -> Result<(Option<Record>, Option<String>), WalError> {
    match records.next() {
        Ok(record) => Ok((record, None)),
        Err(WalError::UnexpectedEof { detail, .. }) if records.in_last_file() => Ok((None, Some(detail))),
        Err(error) => Err(error),
    }
}

pub(crate) fn decode<M: Message + Default>(
    what: &'static str,
    record: &Record,
    records: &Records,
) -> Result<M, WalError> {
    M::decode(record.data.clone()).map_err(|error| undecodable(what, error.to_string(), record, records))
}

pub(crate) fn decode_entry(record: &Record, records: &Records) -> Result<Entry, WalError> {
    parse_entry(record.data.clone()).map_err(|detail| undecodable("an entry", detail, record, records))
}

pub(crate) fn parse_entry(data: Bytes) -> Result<Entry, String> {
    let mut entry = Entry::decode(data).map_err(|error| error.to_string())?;
    // etcd 3.7 omits zero fields. Restore them, because the entry may be sent to a 3.5 member, which always writes
    // them.
    entry.index.get_or_insert(0);
    entry.term.get_or_insert(0);
    let kind = *entry.r#type.get_or_insert(0);
    // The CRC does not cover the record type, so this may be a hard state with a corrupt type byte.
    if EntryType::try_from(kind).is_err() {
        return Err(format!("unknown entry type {kind}"));
    }
    if kind != EntryType::EntryNormal as i32 && entry.data.is_none() {
        return Err("a membership change without data".to_owned());
    }
    Ok(entry)
}

pub(crate) fn decode_hard_state(record: &Record, records: &Records) -> Result<HardState, WalError> {
    parse_hard_state(record.data.clone()).map_err(|detail| undecodable("a hard state", detail, record, records))
}

pub(crate) fn parse_hard_state(data: Bytes) -> Result<HardState, String> {
    let len = data.len();
    let state = HardState::decode(data).map_err(|error| error.to_string())?;
    // Detect an entry with a corrupt record type. It either has an extra data field, or decodes with term 0, because
    // field 1 is the entry type and is usually zero.
    let is_entry = state.encoded_len() != len || (state.term.unwrap_or(0) == 0 && state.commit.unwrap_or(0) > 0);
    if is_entry {
        return Err("the record holds another kind of data".to_owned());
    }
    Ok(state)
}

fn undecodable(what: &'static str, detail: String, record: &Record, records: &Records) -> WalError {
    WalError::Undecodable {
        what,
        detail,
        file: records.file_name(record.file),
        offset: record.offset,
    }
}

/// Accumulates the state that the records describe, in file order.
pub(crate) struct Replay {
    start_index: u64,
    start_term: u64,
    pub(crate) metadata: Option<Bytes>,
    pub(crate) hard_state: HardState,
    pub(crate) entries: Vec<Entry>,
    pub(crate) start_found: bool,
    pub(crate) snapshots: Vec<walpb::Snapshot>,
    /// The index of the last entry record, even one at or below the start.
    pub(crate) last_index: u64,
    pub(crate) overwritten: Overwritten,
    /// The term of the entry at the start's index, from which `entries` continue.
    term_at_start: Option<u64>,
}

impl Replay {
    pub(crate) fn new(start: &walpb::Snapshot) -> Replay {
        Replay {
            start_index: start.index.unwrap_or(0),
            start_term: start.term.unwrap_or(0),
            metadata: None,
            hard_state: HardState::default(),
            entries: Vec::new(),
            start_found: false,
            snapshots: Vec::new(),
            last_index: 0,
            overwritten: Overwritten::default(),
            term_at_start: None,
        }
    }

    /// Replays all records. Returns a description of the torn write, if the last segment ends in one.
    pub(crate) fn run(&mut self, records: &mut Records) -> Result<Option<String>, WalError> {
        loop {
            match next_or_torn(records)? {
                (Some(record), _) => self.apply_record(&record, records)?,
                (None, torn) => return Ok(torn),
            }
        }
    }

    fn apply_record(&mut self, record: &Record, records: &Records) -> Result<(), WalError> {
        let location = || (records.file_name(record.file), record.offset);
        match record.kind {
            kind::CRC => {}
            kind if kind != kind::METADATA && self.metadata.is_none() => {
                let detail = format!("found a record of type {kind} instead");
                return Err(undecodable("the WAL metadata", detail, record, records));
            }
            kind::METADATA => match &self.metadata {
                Some(first) if *first != record.data => {
                    let (file, offset) = location();
                    return Err(WalError::MetadataConflict { file, offset });
                }
                _ => self.metadata = Some(record.data.clone()),
            },
            kind::ENTRY => self.apply_entry(record, records)?,
            kind::HARD_STATE => self.hard_state = decode_hard_state(record, records)?,
            kind::SNAPSHOT => {
                let snapshot: walpb::Snapshot = decode("a snapshot record", record, records)?;
                let (index, term) = (snapshot.index.unwrap_or(0), snapshot.term.unwrap_or(0));
                if index == self.start_index {
                    if term != self.start_term {
                        let (file, offset) = location();
                        return Err(WalError::SnapshotMismatch {
                            index,
                            wanted: self.start_term,
                            found: term,
                            file,
                            offset,
                        });
                    }
                    self.start_found = true;
                    if self.term_at_start.take().is_some_and(|entry_term| entry_term != term) {
                        // A leader's snapshot has replaced the history that these entries continue.
                        self.entries.clear();
                    }
                }
                self.snapshots.push(snapshot);
            }
            kind => {
                let (file, offset) = location();
                return Err(WalError::UnknownRecord { kind, file, offset });
            }
        }
        Ok(())
    }

    /// An entry at an existing index replaces that entry and all later ones, because Raft has overwritten them.
    fn apply_entry(&mut self, record: &Record, records: &Records) -> Result<(), WalError> {
        let entry = decode_entry(record, records)?;
        let (index, term) = (entry.index.unwrap_or(0), entry.term.unwrap_or(0));
        self.last_index = index;
        self.overwritten.track(&entry);
        if index <= self.start_index {
            self.term_at_start = (index == self.start_index).then_some(term);
            self.entries.clear();
            return Ok(());
        }
        let position = index - self.start_index - 1;
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        if position > self.entries.len() {
            return Err(WalError::Gap {
                start_index: self.start_index,
                start_term: self.start_term,
                index,
                term,
                entries: self.entries.len(),
                file: records.file_name(record.file),
                offset: record.offset,
            });
        }
        if position < self.entries.len() {
            mark(RecoveryPath::EntriesReplaced);
        }
        self.entries.truncate(position);
        self.entries.push(entry);
        Ok(())
    }
}
