//! The commit thread, which owns the database file: it commits applied batches in the background, defragments, and
//! saves and sends snapshots.
//!
//! A failed write or sync exits the process, and is never retried.

use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use api::MemberId;
use api::pb::raftpb::Message;
use backend::BackendError;
use bytes::Bytes;
use compat::sizes;
use crossbeam_channel::{Receiver, RecvTimeoutError};
use member::maintenance::commits::CommitPacer;
use member::maintenance::defrag::{AutoDefrag, MIN_FREE_BYTES};
use member::replicate::Input;
use member::snapshot::{DiskSnapshot, Outgoing};
use telemetry::log::{self, Field, display, field};
use tokio::sync::oneshot;

use super::timing::{CommitTimes, SnapshotTimes};
use super::{Settings, fatal};
use crate::node::Node;
use crate::queues::{CommitCommand, RaftCommand, spawn};

pub(super) struct CommitThread {
    pub(super) node: Arc<Node>,
    pub(super) committer: backend::Committer,
    pub(super) settings: Settings,
    /// The path of the database file, for log lines.
    pub(super) database: PathBuf,
    /// `None` with `--auto-defrag=false`.
    pub(super) auto_defrag: Option<AutoDefrag>,
    /// `None` with `--backend-batch-interval`: every interval commits.
    pub(super) pacer: Option<CommitPacer>,
    /// The callers that wait for the next manual defragmentation.
    pub(super) defrag_callers: Vec<oneshot::Sender<()>>,
}

/// The pages that one defragmentation step moves between two commits.
const RECLAIM_PAGES: usize = 512;

/// A defragmentation waits this long for read views that pin pages, from when they first stop it.
const READER_WAIT_TIMEOUT: Duration = Duration::from_millis(500);

/// The size of the chunks in which a snapshot is passed to the transport, which buffers a few of them.
const SNAPSHOT_CHUNK_BYTES: usize = 128 << 10;

/// Log fields for the size of the database file, and the part of it that is in use.
pub(super) fn db_sizes(node: &Node) -> [Field<'static>; 4] {
    let (size, used) = (node.backend().size(), node.backend().size_in_use());
    [
        field("current-db-size-bytes", size),
        field("current-db-size", sizes::text(size)),
        field("current-db-size-in-use-bytes", used),
        field("current-db-size-in-use", sizes::text(used)),
    ]
}

impl CommitThread {
    pub(super) fn run(mut self, commands: &Receiver<CommitCommand>) {
        let mut next = Instant::now() + self.settings.batch_interval;
        loop {
            let until_defrag = self
                .auto_defrag
                .as_ref()
                .map(|defrag| defrag.due_at().saturating_sub(self.node.now()));
            let timeout = next.saturating_duration_since(Instant::now());
            match commands.recv_timeout(timeout.min(until_defrag.unwrap_or(timeout))) {
                Ok(command) => {
                    if self.execute(command).is_break() {
                        return;
                    }
                }
                Err(RecvTimeoutError::Timeout) if Instant::now() >= next => {
                    if self
                        .pacer
                        .as_mut()
                        .is_none_or(|pacer| pacer.is_due(self.node.now(), self.node.state()))
                    {
                        self.commit();
                    }
                    if self.node.backend().pending_ops() == 0 {
                        self.node.committer().monitor(0, || self.committer.continue_checksum_rewrite());
                    }
                }
                // Woken for the automatic defragmentation below.
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            while !self.defrag_callers.is_empty() {
                if self.defragment(commands).is_break() {
                    return;
                }
            }
            if Instant::now() >= next {
                next = Instant::now() + self.settings.batch_interval;
            }
            self.defragment_if_due();
        }
    }

    /// Breaks once the database is closed.
    fn execute(&mut self, command: CommitCommand) -> ControlFlow<()> {
        match command {
            CommitCommand::Commit(done) => {
                self.commit();
                let _ = done.send(());
            }
            CommitCommand::Full => {
                // An earlier commit may already have written the operations that caused this command.
                if self.node.backend().should_commit() {
                    self.commit();
                }
            }
            CommitCommand::Defragment(done) => self.defrag_callers.push(done),
            CommitCommand::Snapshot(snapshot) => self.snapshot(&snapshot),
            CommitCommand::SendSnapshot(message) => self.send_snapshot(*message),
            CommitCommand::Close(done) => {
                self.commit();
                self.node.backend().retire_checksum_file();
                let _ = done.send(());
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    /// Commits, and streams that state to a lagging member. A separate thread does the streaming, so that commits
    /// continue.
    fn send_snapshot(&mut self, mut message: Message) {
        self.commit();
        let to = MemberId(message.to.unwrap_or(0));
        let (node, taken) = (self.node.clone(), Outgoing::take(self.node.backend()));
        spawn("send-snapshot", move || {
            let prepare = || {
                let outgoing = taken.map_err(|error| error.to_string())?;
                // Raft drops a snapshot whose membership lacks the receiver. It was removed, or its addition is not
                // applied here yet.
                if !outgoing.is_for(to) {
                    return Err("the receiver is not in the membership of the snapshot".to_owned());
                }
                node.raft().send(RaftCommand::Input(Input::SnapshotTaken(outgoing.image_size())));
                let verified = node.verify_copy(|| outgoing.verify_and_split()).map_err(|status| status.message)?;
                let transport = node.transport().ok_or("the peer transport has not started yet")?;
                Ok((outgoing, verified, transport))
            };
            let (outgoing, (context, parts), transport) = match prepare() {
                Ok(prepared) => prepared,
                Err(reason) => {
                    let fields = [field("remote-peer-id", to.to_string()), field("error", reason)];
                    log::warn("failed to send database snapshot", &fields);
                    if node.condition().is_quarantined() {
                        let message = "this leader is quarantined; a lagging voter gets its entries from the WAL, if that has them";
                        log::info(message, &fields[..1]);
                    }
                    return node.raft().send(RaftCommand::Input(Input::SnapshotSent(to, false)));
                }
            };
            (message.snapshot, message.context) = (Some(outgoing.snapshot().clone()), Some(context));
            let (writer, image) = peer::image(outgoing.image_size());
            transport.send_snapshot(message, image.with_parts(parts.count(), move |number| parts.read(number)));
            let written = outgoing.write_image(&mut |bytes| {
                let mut chunks = bytes.chunks(SNAPSHOT_CHUNK_BYTES);
                chunks.try_for_each(|chunk| writer.blocking_write(Bytes::copy_from_slice(chunk)))
            });
            // The transport detects the truncated stream, and reports the failure to Raft.
            match written {
                // The transport has failed, which it logs, or sends the parts instead.
                Err(BackendError::Image(error)) if error.kind() == ErrorKind::BrokenPipe => {}
                Err(error) => {
                    log::warn("sending a database snapshot was interrupted", &[field("error", error.to_string())])
                }
                Ok(()) => {}
            }
        });
    }

    pub(super) fn commit(&mut self) {
        if self.node.backend().pending_ops() == 0
            && self.node.backend().committed_index() == self.node.backend().consistent_index()
        {
            return;
        }
        let mut times = CommitTimes::begin();
        let commit = || self.committer.commit_with_observer(&mut |stage| times.enter(Some(stage)));
        if let Err(error) = self.node.write_database(self.node.backend().pending_bytes(), commit) {
            fatal("failed to commit the database", &error);
        }
        if let Some(error) = self.node.backend().take_checksum_failure() {
            let message = "failed to write the checksum file; until that succeeds, a restart rebuilds it";
            log::warn(message, &[field("error", error.to_string())]);
        }
        times.end(self.node.metrics(), &self.database);
    }

    /// A large database takes minutes, and the applier may be waiting for the response to a command. So this executes
    /// commands between its steps.
    fn defragment(&mut self, commands: &Receiver<CommitCommand>) -> ControlFlow<()> {
        let callers = std::mem::take(&mut self.defrag_callers);
        let started = Instant::now();
        let backend = self.node.backend();
        let (before, used_before) = (backend.size(), backend.size_in_use());
        log::info(
            "defragmenting",
            &[&[display("path", &self.database.display())], &db_sizes(&self.node)[..]].concat(),
        );
        self.node.metrics().disk_defrag_inflight.set(1);
        world::fail::point("defragBeforeCopy");
        // Pages are free only once their deletion is committed.
        self.commit();
        let mut pause = Duration::from_millis(5);
        let mut held_since = None;
        let was_held = loop {
            match self.node.write_database(0, || self.committer.reclaim(RECLAIM_PAGES)) {
                // Most read views close quickly, so a short wait reclaims their pages in this run.
                Ok(step)
                    if step.held && held_since.get_or_insert_with(Instant::now).elapsed() < READER_WAIT_TIMEOUT =>
                {
                    std::thread::sleep(pause);
                    pause *= 2;
                }
                Ok(step) if step.held && self.has_much_unused_space() => {
                    let message =
                        "a snapshot or a long read still uses some pages; their space can be reclaimed after it ends";
                    log::warn(message, &db_sizes(&self.node));
                    break true;
                }
                Ok(step) if step.done => break false,
                Ok(_) => {}
                Err(error) => fatal("failed to defragment the database", &error),
            }
            // Writes continue during a defragmentation, and must not accumulate in memory.
            if self.node.backend().pending_ops() > 0 {
                self.commit();
            }
            for command in commands.try_iter().take(commands.len()) {
                if self.execute(command).is_break() {
                    self.node.metrics().disk_defrag_inflight.set(0);
                    return ControlFlow::Break(());
                }
            }
        };
        self.node.committer().was_defrag_held.store(was_held, Ordering::Relaxed);
        self.committer.reserve(0);
        if let Some(defrag) = &mut self.auto_defrag {
            defrag.release_reserve();
        }
        self.node.metrics().disk_defrag_inflight.set(0);
        self.node
            .metrics()
            .disk_backend_defrag_duration_seconds
            .observe_duration(started.elapsed());
        let backend = self.node.backend();
        let (after, used) = (backend.size(), backend.size_in_use());
        log::info(
            "finished defragmenting directory",
            &[
                display("path", &self.database.display()),
                field("current-db-size-bytes-diff", after as i64 - before as i64),
                field("current-db-size-bytes", after),
                field("current-db-size", sizes::text(after)),
                field("current-db-size-in-use-bytes-diff", used as i64 - used_before as i64),
                field("current-db-size-in-use-bytes", used),
                field("current-db-size-in-use", sizes::text(used)),
                field("took", started.elapsed()),
            ],
        );
        for caller in callers {
            let _ = caller.send(());
        }
        ControlFlow::Continue(())
    }

    /// Any read can pin a few pages of a file that is packed.
    fn has_much_unused_space(&self) -> bool {
        let backend = self.node.backend();
        backend.size().saturating_sub(backend.live_size()) > MIN_FREE_BYTES.max(backend.size() / 64)
    }

    fn snapshot(&mut self, snapshot: &DiskSnapshot) {
        self.commit();
        let mut times = SnapshotTimes::begin(self.node.metrics(), &self.settings.snap_dir);
        let write = || snapshot.write_file(&self.settings.disk, &self.settings.snap_dir, &mut |done| times.done(done));
        if let Err(error) = self.node.write_database(0, write) {
            fatal("failed to save a snapshot", &error);
        }
        log::info("saved snapshot to disk", &[field("snapshot-index", snapshot.index().0)]);
        self.node
            .raft()
            .execute(RaftCommand::Input(Input::SnapshotSaved(snapshot.record())));
    }
}
