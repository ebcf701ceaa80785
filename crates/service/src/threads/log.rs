//! The thread that owns the write-ahead log: gathers all waiting appends, writes once, syncs once, reports.
//!
//! A Put alone is also applied and answered from here. A failed write or sync ends the process:
//! nothing is retried.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::pb::raftpb::{Entry, HardState};
use api::pb::walpb;
use bytes::Bytes;
use crossbeam_channel::Sender;
use member::replicate::{Input, LogAck, LogBatch};
use member::snapshot::Incoming;
use recorder::Stage;
use world::DynDisk;

use super::apply::apply_at_once;
use super::chores::Chore;
use super::fatal;
use super::times::{SnapshotTimes, look_at_sync};
use crate::node::Node;
use crate::queues::{LogCommand, Machine, RaftCommand};

/// The log with whom it reports to.
pub(crate) struct LogMachine {
    pub(super) node: Arc<Node>,
    /// Gone when it was closed.
    pub(super) wal: Option<wal::Wal>,
    pub(super) chores: Sender<Chore>,
    pub(super) disk: DynDisk,
    pub(super) snap_dir: PathBuf,
    /// What one write will hold.
    pub(super) gathered: Gathered,
    /// How long writes took since the last sync: a disk that hangs may hold up either.
    pub(super) writing: Duration,
}

/// Batches that follow each other, as one.
#[derive(Default)]
pub(super) struct Gathered {
    entries: Vec<Entry>,
    hard_state: Option<HardState>,
    bytes: usize,
    ack: Option<LogAck>,
}

/// A write takes about this much at most: it is encoded in memory as a whole.
const WRITE_BYTES: usize = 4 << 20;

impl Machine for LogMachine {
    type Command = LogCommand;

    fn take(&mut self, commands: &mut Vec<LogCommand>) {
        let Some(mut wal) = self.wal.take() else {
            return commands.clear();
        };
        let mut closed = None;
        self.node.recorder().stages.set_oldest(Stage::Fsync, Some(self.node.now()));
        for command in commands.drain(..) {
            match command {
                LogCommand::Append(mut batch) => {
                    if let Some(snapshot) = batch.snapshot.take() {
                        self.write(&mut wal);
                        self.save_received(&mut wal, Incoming::new(snapshot), &mut batch);
                    }
                    self.gathered.add(batch);
                    if self.gathered.bytes >= WRITE_BYTES {
                        self.write(&mut wal);
                    }
                }
                LogCommand::RecordSnapshot(record) => {
                    self.write(&mut wal);
                    record_snapshot(&mut wal, &record);
                    self.node.progress().note_snapshot_recorded(record.index());
                }
                LogCommand::Prepared(prepared) => wal.prepared(prepared),
                LogCommand::Pass(passed) => {
                    let _ = passed.send(());
                }
                LogCommand::Close(done) => closed = Some(done),
            }
        }
        self.write(&mut wal);
        if let Some(ack) = self.gathered.ack.take() {
            self.sync(&mut wal);
            world::fail::point("raftAfterSave");
            self.report(ack);
        }
        self.node.recorder().stages.set_oldest(Stage::Fsync, None);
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

impl Gathered {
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
        // Hard states only go forward, and stand behind the entries: the last one says it all.
        self.hard_state = batch.hard_state.or(self.hard_state);
        if batch.must_sync {
            self.ack = Some(batch.ack);
        }
    }
}

impl LogMachine {
    /// Tells the replicator. Unless there is more to sync, what is committed by it is applied at once.
    fn report(&self, ack: LogAck) {
        let step = || self.node.raft().execute(RaftCommand::Input(Input::LogSynced(ack)));
        if self.node.log().waiting() == 0 {
            apply_at_once(&self.node, step);
        } else {
            step();
        }
    }

    /// A snapshot from the leader takes the place of the whole log, and the batch that came with it stands behind it.
    fn save_received(&self, wal: &mut wal::Wal, incoming: Incoming, batch: &mut LogBatch) {
        let rest = wal::WalBatch {
            entries: &batch.entries,
            hard_state: batch.hard_state.as_ref(),
        };
        let mut times = SnapshotTimes::begin(self.node.metrics(), &self.snap_dir);
        if let Err(error) = incoming.save(&self.disk, &self.snap_dir, wal, &rest, &mut |done| times.done(done)) {
            fatal("failed to save a received snapshot", &error);
        }
        batch.entries.clear();
        batch.hard_state = None;
    }

    fn write(&mut self, wal: &mut wal::Wal) {
        let Gathered {
            entries,
            hard_state,
            bytes,
            ..
        } = &mut self.gathered;
        if entries.is_empty() && hard_state.is_none() {
            return;
        }
        world::fail::point("raftBeforeSave");
        let begun = Instant::now();
        let written = wal.append(&wal::WalBatch {
            entries: &*entries,
            hard_state: hard_state.as_ref(),
        });
        if let Err(error) = written {
            fatal("failed to save raft entries", &error);
        }
        entries.clear();
        (*hard_state, *bytes) = (None, 0);
        let (metrics, took) = (self.node.metrics(), begun.elapsed());
        self.writing += took;
        metrics.disk_wal_write_duration_seconds.observe_duration(took);
        metrics.disk_wal_write_bytes_total.set(wal.total_bytes() as i64);
    }

    fn sync(&mut self, wal: &mut wal::Wal) {
        let begun = Instant::now();
        if let Err(error) = wal.sync() {
            fatal("failed to sync the write-ahead log", &error);
        }
        let took = begun.elapsed();
        self.node.metrics().disk_wal_fsync_duration_seconds.observe_duration(took);
        let took = std::mem::take(&mut self.writing) + took;
        self.node.recorder().stages.observe(Stage::Fsync, took);
        look_at_sync(took, None);
    }
}

fn record_snapshot(wal: &mut wal::Wal, record: &walpb::Snapshot) {
    if let Err(error) = wal.save_snapshot(record) {
        fatal("failed to save a snapshot record", &error);
    }
    wal.release_locks_to(record.index.unwrap_or(0));
}
