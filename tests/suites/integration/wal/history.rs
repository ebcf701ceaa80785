//! Random sequences of WAL operations, and a model of what a power loss may leave: all synced records, and a prefix of
//! the others.
#![allow(dead_code)] // Each test module uses a subset.

use std::path::Path;

use api::pb::raftpb::{ConfState, Entry, HardState};
use api::pb::walpb;
use bytes::Bytes;
use wal::{Opened, Options, Wal, WalBatch, WalError};
use world::sim::SimDisk;
use world::{Rng, SplitMix};

pub(crate) const DIR: &str = "/member/wal";
const METADATA: &[u8] = b"node and cluster";

/// A record in the model.
#[derive(Clone, Debug)]
pub(crate) enum WrittenRecord {
    Entry(Entry),
    State(HardState),
    Snapshot(walpb::Snapshot),
}

/// One step of a history.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Appends `entries` (0 to 3) entries of about `size` bytes, zero-filled if `zeros` is set. They overwrite up to
    /// `rewind` uncommitted entries. A hard state follows if `state` is set or the term changes.
    Append {
        entries: u8,
        rewind: u8,
        size: u16,
        zeros: bool,
        state: bool,
    },
    Sync,
    Snapshot,
    Purge {
        keep: u8,
    },
    Prepare,
    Reopen,
}

/// The expected result of a replay.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Content {
    pub start: walpb::Snapshot,
    pub entries: Vec<Entry>,
    pub hard_state: HardState,
}

/// Every record written, and how many of them are synced.
#[derive(Clone, Debug)]
pub(crate) struct Model {
    pub options: Options,
    pub created: bool,
    pub records: Vec<WrittenRecord>,
    pub synced: usize,
}

impl Model {
    pub(crate) fn new(segment_bytes: u64) -> Model {
        Model {
            options: Options { segment_bytes },
            created: false,
            records: vec![WrittenRecord::Snapshot(walpb::Snapshot {
                index: Some(0),
                term: Some(0),
                conf_state: None,
            })],
            synced: 0,
        }
    }

    /// The expected replay of the first `count` records, from the last valid snapshot.
    pub(crate) fn content(&self, count: usize) -> Content {
        let mut log: Vec<Entry> = Vec::new();
        let mut content = Content::default();
        for record in &self.records[..count] {
            match record {
                WrittenRecord::Entry(entry) => {
                    log.truncate(entry.index() as usize - 1);
                    log.push(entry.clone());
                }
                WrittenRecord::State(state) => content.hard_state = *state,
                WrittenRecord::Snapshot(_) => {}
            }
        }
        for record in &self.records[..count] {
            if let WrittenRecord::Snapshot(snapshot) = record
                && snapshot.index() <= content.hard_state.commit()
            {
                content.start = snapshot.clone();
            }
        }
        content.entries = log.split_off((content.start.index() as usize).min(log.len()));
        content
    }

    fn current(&self) -> Content {
        self.content(self.records.len())
    }

    fn commit(&self) -> u64 {
        self.current().hard_state.commit()
    }

    fn last_index(&self) -> u64 {
        let current = self.current();
        current.start.index() + current.entries.len() as u64
    }

    fn mark_synced(&mut self) {
        self.synced = self.records.len();
    }
}

/// Random steps.
pub(crate) fn steps(rng: &mut SplitMix, count: usize) -> Vec<Step> {
    let mut below = |n: u64| rng.next_u64() % n;
    let step = |_| match below(20) {
        0..=9 => Step::Append {
            entries: below(4) as u8,
            rewind: below(8).saturating_sub(5) as u8,
            size: [0, 7, 100, 600, 1500][below(5) as usize],
            zeros: below(6) == 0,
            state: below(2) == 0,
        },
        10..=13 => Step::Sync,
        14 | 15 => Step::Snapshot,
        16 => Step::Purge { keep: below(3) as u8 + 1 },
        17 | 18 => Step::Prepare,
        _ => Step::Reopen,
    };
    (0..count).map(step).collect()
}

/// Applies steps to a WAL and to its model.
pub(crate) struct Run {
    pub disk: SimDisk,
    pub model: Model,
    pub wal: Option<Wal>,
    payload_counter: u64,
}

impl Run {
    pub(crate) fn new(disk: &SimDisk, model: Model) -> Run {
        Run {
            disk: disk.clone(),
            model,
            wal: None,
            payload_counter: 0,
        }
    }

    /// Creates the WAL, or opens it if the model says that it exists.
    pub(crate) fn start(&mut self) -> Result<(), WalError> {
        let disk = self.disk.dyn_disk();
        if self.model.created {
            self.wal = Some(self.reopen()?.wal);
            return Ok(());
        }
        let parent = Path::new("/member");
        if disk.create_dir_all(parent, 0o700).is_err() || disk.sync_dir(Path::new("/")).is_err() {
            return Err(WalError::Poisoned { dir: parent.to_owned() });
        }
        self.wal = Some(Wal::create(&disk, Path::new(DIR), METADATA, self.model.options)?);
        self.model.created = true;
        self.model.mark_synced();
        Ok(())
    }

    pub(crate) fn reopen(&self) -> Result<Opened, WalError> {
        let disk = self.disk.dyn_disk();
        let valid = wal::valid_snapshots(&disk, Path::new(DIR))?;
        let start = valid.last().cloned().unwrap_or_default();
        Wal::open(&disk, Path::new(DIR), &start, self.model.options)
    }

    pub(crate) fn step(&mut self, step: &Step) -> Result<(), WalError> {
        match step {
            Step::Append { .. } => self.append(step),
            Step::Sync => self.sync(),
            Step::Snapshot => self.snapshot(),
            Step::Purge { keep } => {
                let index = self.model.current().start.index();
                self.wal.as_mut().unwrap().release_locks_to(index);
                wal::purge(&self.disk.dyn_disk(), Path::new(DIR), usize::from(*keep)).map(|_| ())
            }
            Step::Prepare => {
                let log = self.wal.as_mut().unwrap();
                if let Some(job) = log.segment_to_prepare() {
                    log.prepared(job.run(&self.disk.dyn_disk()));
                }
                Ok(())
            }
            Step::Reopen => {
                self.wal = None;
                let opened = self.reopen()?;
                assert_eq!(content_of(&opened, &self.model), self.model.current());
                self.model.mark_synced();
                self.wal = Some(opened.wal);
                Ok(())
            }
        }
    }

    fn append(&mut self, step: &Step) -> Result<(), WalError> {
        let Step::Append {
            entries: count,
            rewind,
            size,
            zeros,
            state,
        } = step
        else {
            unreachable!()
        };
        let (last, before) = (self.model.last_index(), self.model.current().hard_state);
        // Raft overwrites only uncommitted entries, and only in a new term.
        let from = last.saturating_sub(u64::from(*rewind)).max(self.model.commit()) + 1;
        let term = before.term().max(1) + u64::from(from <= last);
        let mut entries = Vec::new();
        for index in from..from + u64::from(*count) {
            self.payload_counter += 1;
            let fill = if *zeros { 0 } else { self.payload_counter as u8 | 1 };
            let mut data = self.payload_counter.to_le_bytes().to_vec();
            data.resize(data.len() + usize::from(*size), fill);
            entries.push(Entry {
                r#type: Some(0),
                term: Some(term),
                index: Some(index),
                data: Some(Bytes::from(data)),
            });
        }
        let end = entries.last().map_or(last, Entry::index);
        let state = (*state || term > before.term()).then(|| HardState {
            term: Some(term),
            vote: Some(7),
            commit: Some(end.saturating_sub(1).max(before.commit())),
        });
        self.model.records.extend(entries.iter().cloned().map(WrittenRecord::Entry));
        self.model.records.extend(state.map(WrittenRecord::State));
        self.wal.as_mut().unwrap().append(&WalBatch {
            entries: &entries,
            hard_state: state.as_ref(),
        })
    }

    fn sync(&mut self) -> Result<(), WalError> {
        let log = self.wal.as_mut().unwrap();
        log.sync()?;
        assert!(!log.needs_sync());
        self.model.mark_synced();
        Ok(())
    }

    /// A disk snapshot at the commit index, whose entries are synced first.
    fn snapshot(&mut self) -> Result<(), WalError> {
        self.sync()?;
        let current = self.model.current();
        let index = current.hard_state.commit();
        if index <= current.start.index() {
            return Ok(());
        }
        let snapshot = walpb::Snapshot {
            index: Some(index),
            term: current.entries[(index - current.start.index()) as usize - 1].term,
            conf_state: Some(ConfState {
                voters: vec![1, 2, 3],
                auto_leave: Some(false),
                ..ConfState::default()
            }),
        };
        self.model.records.push(WrittenRecord::Snapshot(snapshot.clone()));
        self.wal.as_mut().unwrap().save_snapshot(&snapshot)?;
        self.model.mark_synced();
        Ok(())
    }
}

fn content_of(opened: &Opened, model: &Model) -> Content {
    assert_eq!(opened.metadata, METADATA);
    let start = (0..=model.records.len()).rev().map(|count| model.content(count).start);
    // `Opened` does not include the start snapshot, so find the one whose index precedes the first entry.
    let start = start
        .into_iter()
        .find(|start| opened.entries.first().is_none_or(|entry| entry.index() == start.index() + 1));
    Content {
        start: start.unwrap_or_default(),
        entries: opened.entries.clone(),
        hard_state: opened.hard_state,
    }
}

/// Opens the WAL after a crash, and checks that it is a prefix of the model with all synced records. Returns a run that
/// continues from that prefix.
pub(crate) fn recover(disk: &SimDisk, before: &Model) -> Run {
    let mut run = Run::new(disk, before.clone());
    run.payload_counter = 1 << 32;
    let dyn_disk = disk.dyn_disk();
    if !wal::exists(&dyn_disk, Path::new(DIR)).unwrap() {
        assert!(!before.created, "the WAL is missing");
        run.model = Model::new(before.options.segment_bytes);
        return run;
    }
    let valid = wal::valid_snapshots(&dyn_disk, Path::new(DIR)).unwrap();
    let start = valid.last().cloned().unwrap_or_default();
    let opened = run.reopen().unwrap();
    assert_eq!(opened.metadata, METADATA);
    let found = Content {
        start: start.clone(),
        entries: opened.entries.clone(),
        hard_state: opened.hard_state,
    };
    let matches_prefix = |count: &usize| {
        let mut content = before.content(*count);
        if content.start.conf_state.is_none() {
            content.start = start.clone(); // The initial snapshot may have absent or zero fields.
        }
        content == found
    };
    let kept = (before.synced..=before.records.len()).rev().find(matches_prefix);
    let Some(kept) = kept else {
        panic!(
            "the recovered WAL is not a valid prefix: of {} records {} synced; found start {:?}, {} entries to {:?}, {:?}",
            before.records.len(),
            before.synced,
            found.start,
            found.entries.len(),
            found.entries.last().map(|entry| (entry.term, entry.index)),
            found.hard_state,
        );
    };
    run.model.records.truncate(kept.max(1));
    run.model.created = true;
    run.model.mark_synced();
    run.wal = Some(opened.wal);
    run
}
