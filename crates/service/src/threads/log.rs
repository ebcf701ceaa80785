//! The WAL thread (`log`): merges all queued appends into one write and one sync (group commit), and reports the sync
//! to the replicator.
//!
//! If no further WAL command waits and the applier is idle, it also applies the few short entries that a sync commits.
//! A failed write or sync exits the process, and is never retried.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::pb::raftpb::{Entry, HardState};
use api::pb::walpb;
use bytes::Bytes;
use crossbeam_channel::Sender;
use member::{Incoming, Input, LogAck, LogBatch};
use recorder::Stage;
use world::DynDisk;

use super::apply::InlineApplier;
use super::chores::Chore;
use super::fatal;
use super::timing::{SnapshotTimes, warn_if_slow_sync};
use crate::node::Local;
use crate::queues::{LogCommand, LogQueue, Machine, RaftCommand, RaftQueue};

/// The WAL, as a state machine for a combiner.
pub(crate) struct LogMachine {
    pub(super) local: Arc<Local>,
    pub(super) raft: Arc<RaftQueue>,
    pub(super) log: Arc<LogQueue>,
    pub(super) inline: InlineApplier,
    /// `None` after it is closed.
    pub(super) wal: Option<wal::Wal>,
    pub(super) chores: Sender<Chore>,
    pub(super) disk: DynDisk,
    pub(super) snap_dir: PathBuf,
    /// The appends that the next write will contain.
    pub(super) pending: PendingAppend,
    /// The time spent in writes since the last sync. It is added to the sync's time, because a slow disk can block
    /// either.
    pub(super) write_time: Duration,
}

/// Consecutive append batches, merged into one.
#[derive(Default)]
pub(super) struct PendingAppend {
    entries: Vec<Entry>,
    hard_state: Option<HardState>,
    bytes: usize,
    ack: Option<LogAck>,
}

/// Pending entries are written once they reach this size, because a write is encoded in memory in full.
const MAX_WRITE_BYTES: usize = 4 << 20;

impl Machine for LogMachine {
    type Command = LogCommand;

    fn run_batch(&mut self, commands: &mut Vec<LogCommand>) {
        let Some(mut wal) = self.wal.take() else {
            return commands.clear();
        };
        let mut closed = None;
        self.local.recorder.stages.set_oldest(Stage::Fsync, Some(self.local.now()));
        for command in commands.drain(..) {
            match command {
                LogCommand::Append(mut batch) => {
                    if let Some(snapshot) = batch.snapshot.take() {
                        self.write(&mut wal);
                        self.save_received_snapshot(&mut wal, Incoming::new(snapshot), &mut batch);
                    }
                    self.pending.add(batch);
                    if self.pending.bytes >= MAX_WRITE_BYTES {
                        self.write(&mut wal);
                    }
                }
                LogCommand::RecordSnapshot(record) => {
                    self.write(&mut wal);
                    record_snapshot(&mut wal, &record);
                    self.local.progress.snapshots.note_recorded(record.index());
                }
                LogCommand::Prepared(prepared) => wal.prepared(prepared),
                LogCommand::Probe(reached) => {
                    let _ = reached.send(());
                }
                LogCommand::StartSegment(first_index) => {
                    self.write(&mut wal);
                    let index = wal
                        .start_segment()
                        .unwrap_or_else(|error| fatal("failed to start a WAL segment", &error));
                    let _ = first_index.send(index);
                }
                LogCommand::Close(done) => closed = Some(done),
            }
        }
        self.write(&mut wal);
        if let Some(ack) = self.pending.ack.take() {
            self.sync(&mut wal);
            world::fail::point("raftAfterSave");
            self.report_synced(ack);
        }
        self.local.recorder.stages.set_oldest(Stage::Fsync, None);
        if let Some(job) = wal.segment_to_prepare() {
            let _ = self.chores.send(Chore::PrepareSegment(job));
        }
        match closed {
            Some(done) => {
                self.sync(&mut wal);
                // What can still fail is the removal of the next segment, which startup ignores.
                let _ = wal.close();
                let _ = done.send(());
            }
            None => self.wal = Some(wal),
        }
    }
}

impl PendingAppend {
    fn add(&mut self, mut batch: LogBatch) {
        self.bytes += batch
            .entries
            .iter()
            .map(|entry| entry.data.as_ref().map_or(0, Bytes::len))
            .sum::<usize>();
        if self.entries.is_empty() {
            self.entries = batch.entries;
        } else {
            self.entries.append(&mut batch.entries);
        }
        // Hard states only advance, and are written after the entries, so the last one is sufficient.
        self.hard_state = batch.hard_state.or(self.hard_state);
        if batch.must_sync {
            self.ack = Some(batch.ack);
        }
    }
}

impl LogMachine {
    /// Reports a sync to the replicator. Entries that this commits are applied inline, unless more WAL commands wait.
    fn report_synced(&self, ack: LogAck) {
        let step = || self.raft.execute(RaftCommand::Input(Input::LogSynced(ack)));
        if self.log.waiting() == 0 {
            self.inline.step_and_apply(step);
        } else {
            step();
        }
    }

    /// Saves a leader's snapshot, which replaces the whole Raft log, followed by the batch that came with it. It leaves
    /// the batch empty.
    fn save_received_snapshot(&self, wal: &mut wal::Wal, incoming: Incoming, batch: &mut LogBatch) {
        let rest = wal::WalBatch {
            entries: &batch.entries,
            hard_state: batch.hard_state.as_ref(),
        };
        let mut times = SnapshotTimes::begin(&self.local.metrics, &self.snap_dir);
        if let Err(error) = incoming.save(&self.disk, &self.snap_dir, wal, &rest, &mut |done| times.done(done)) {
            fatal("failed to save a received snapshot", &error);
        }
        batch.entries.clear();
        batch.hard_state = None;
    }

    fn write(&mut self, wal: &mut wal::Wal) {
        let PendingAppend {
            entries,
            hard_state,
            bytes,
            ..
        } = &mut self.pending;
        if entries.is_empty() && hard_state.is_none() {
            return;
        }
        world::fail::point("raftBeforeSave");
        let started = Instant::now();
        let written = wal.append(&wal::WalBatch {
            entries: &*entries,
            hard_state: hard_state.as_ref(),
        });
        if let Err(error) = written {
            fatal("failed to save raft entries", &error);
        }
        entries.clear();
        (*hard_state, *bytes) = (None, 0);
        let (metrics, took) = (&self.local.metrics, started.elapsed());
        self.write_time += took;
        metrics.disk_wal_write_duration_seconds.observe_duration(took);
        metrics.disk_wal_write_bytes_total.set(wal.total_bytes() as i64);
    }

    fn sync(&mut self, wal: &mut wal::Wal) {
        let started = Instant::now();
        if let Err(error) = wal.sync() {
            fatal("failed to sync the write-ahead log", &error);
        }
        let took = started.elapsed();
        self.local.metrics.disk_wal_fsync_duration_seconds.observe_duration(took);
        let took = std::mem::take(&mut self.write_time) + took;
        self.local.recorder.stages.observe(Stage::Fsync, took);
        warn_if_slow_sync(took, None);
    }
}

fn record_snapshot(wal: &mut wal::Wal, record: &walpb::Snapshot) {
    if let Err(error) = wal.save_snapshot(record) {
        fatal("failed to save a snapshot record", &error);
    }
    wal.release_locks_to(record.index.unwrap_or(0));
}
