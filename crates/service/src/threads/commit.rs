//! The commit thread, which owns the database file: it commits applied batches in the background, defragments, and
//! saves and sends snapshots.
//!
//! A failed write or sync exits the process, and is never retried.

mod helpers;
pub(super) mod send;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::pb::raftpb::Message;
use backend::RewritePolicy;
use compat::sizes;
use crossbeam_channel::{Receiver, after, never, select};
use member::{AutoDefrag, CommitPacer, DiskSnapshot, Input, MIN_FREE_BYTES, Outgoing, Urgency};
use telemetry::log::{self, Field, display, field};
use tokio::sync::oneshot;

use self::helpers::Helpers;
use super::timing::{CommitTimes, SnapshotTimes};
use super::{Settings, fatal};
use crate::node::{Commits, Local, WorkBudget};
use crate::queues::{CommitCommand, Defragmented, RaftCommand, RaftQueue, spawn};

pub(super) struct CommitThread {
    pub(super) local: Arc<Local>,
    pub(super) commits: Arc<Commits>,
    pub(super) budget: Arc<WorkBudget>,
    pub(super) snapshots: send::SnapshotSender,
    pub(super) raft: Arc<RaftQueue>,
    pub(super) committer: backend::Committer,
    pub(super) settings: Settings,
    /// The path of the database file, for log lines.
    pub(super) database: PathBuf,
    /// `None` with `--auto-defrag=false`.
    pub(super) auto_defrag: Option<AutoDefrag>,
    /// `None` with `--backend-batch-interval`: every interval commits.
    pub(super) pacer: Option<CommitPacer>,
    /// The callers that wait for the next manual defragmentation.
    pub(super) defrag_callers: Vec<oneshot::Sender<Defragmented>>,
}

/// The pages that one defragmentation step moves between two commits.
const RECLAIM_PAGES: usize = 256;

/// A defragmentation waits this long for read views that pin pages, from when they first stop it.
const READER_WAIT_TIMEOUT: Duration = Duration::from_millis(500);

/// What the running thread waits for.
pub(super) struct Inbox<'c> {
    commands: &'c Receiver<CommitCommand>,
    interval_ends: Instant,
    helpers: Helpers,
}

/// Log fields for the size of the database file, and the part of it that is in use.
pub(super) fn db_sizes(backend: &backend::Backend) -> [Field<'static>; 4] {
    let (size, used) = (backend.size(), backend.size_in_use());
    [
        field("current-db-size-bytes", size),
        field("current-db-size", sizes::text(size)),
        field("current-db-size-in-use-bytes", used),
        field("current-db-size-in-use", sizes::text(used)),
    ]
}

impl CommitThread {
    pub(super) fn run(mut self, commands: &Receiver<CommitCommand>) {
        let mut inbox = Inbox {
            commands,
            interval_ends: Instant::now() + self.settings.batch_interval,
            helpers: Helpers::start(&self.local.backend, &self.budget),
        };
        while self.turn(&mut inbox).is_continue() {}
    }

    fn turn(&mut self, inbox: &mut Inbox<'_>) -> ControlFlow<()> {
        let defrag_due = match &self.auto_defrag {
            Some(defrag) => after(defrag.due_at().saturating_sub(self.local.now())),
            None => never(),
        };
        if self.serve(inbox, &defrag_due)? {
            // On a slow disk, that is always due, and a command could lose its turn to commit after commit.
            self.execute_waiting(inbox)?;
        }
        self.defragment_if_due(inbox)?;
        while !self.defrag_callers.is_empty() {
            self.local.metrics.disk_defrag_inflight.set(1);
            let callers = std::mem::take(&mut self.defrag_callers);
            let flow = self.defragment(inbox);
            self.local.metrics.disk_defrag_inflight.set(0);
            let outcome = flow?;
            for caller in callers {
                let _ = caller.send(outcome);
            }
        }
        ControlFlow::Continue(())
    }

    /// Waits for a command, the end of the batch interval, or `event`. Returns whether it was the event.
    fn serve<T>(&mut self, inbox: &mut Inbox<'_>, event: &Receiver<T>) -> ControlFlow<(), bool> {
        let (command, has_happened) = select! {
            recv(inbox.commands) -> command => (Some(command), false),
            recv(event) -> _ => (None, true),
            default(inbox.interval_ends.saturating_duration_since(Instant::now())) => (None, false),
        };
        match command {
            Some(Ok(command)) => self.execute(command)?,
            Some(Err(_)) => return ControlFlow::Break(()),
            None if Instant::now() >= inbox.interval_ends => self.end_interval(),
            None => return ControlFlow::Continue(has_happened),
        }
        if Instant::now() >= inbox.interval_ends {
            inbox.interval_ends = Instant::now() + self.settings.batch_interval;
        }
        ControlFlow::Continue(has_happened)
    }

    fn end_interval(&mut self) {
        if self
            .pacer
            .as_mut()
            .is_none_or(|pacer| pacer.is_due(self.local.now(), &self.local.state))
        {
            self.commit();
        }
        if self.local.backend.pending_ops() == 0 {
            self.commits.monitor(0, || self.committer.continue_checksum_rewrite());
        }
    }

    /// Commits and executes commands until `event`, and then those that are still waiting.
    fn serve_until<T>(&mut self, inbox: &mut Inbox<'_>, event: &Receiver<T>) -> ControlFlow<()> {
        while !self.serve(inbox, event)? {}
        self.execute_waiting(inbox)
    }

    fn execute_waiting(&mut self, inbox: &Inbox<'_>) -> ControlFlow<()> {
        inbox
            .commands
            .try_iter()
            .take(inbox.commands.len())
            .try_for_each(|command| self.execute(command))
    }

    /// Keeps committing while another thread reads the pages for the next step of a defragmentation.
    pub(super) fn load_next_step(
        &mut self,
        inbox: &mut Inbox<'_>,
        max_pages: usize,
        urgency: Urgency,
    ) -> ControlFlow<()> {
        let loaded = inbox.helpers.load(self.committer.reclaim_reads(max_pages), urgency);
        self.serve_until(inbox, &loaded)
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
                if self.local.backend.should_commit() {
                    self.commit();
                }
            }
            CommitCommand::Defragment(done) => self.defrag_callers.push(done),
            CommitCommand::Snapshot(snapshot) => self.snapshot(&snapshot),
            CommitCommand::SendSnapshot(message) => self.send_snapshot(*message),
            CommitCommand::Close(done) => {
                self.commit();
                self.local.backend.retire_checksum_file();
                let _ = done.send(());
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    /// Commits, and streams that state to a lagging member. A separate thread does the streaming, so that commits
    /// continue.
    fn send_snapshot(&mut self, message: Message) {
        self.commit();
        let (sender, taken) = (self.snapshots.clone(), Outgoing::take(&self.local.backend));
        spawn("send-snapshot", move || sender.run(message, taken));
    }

    pub(super) fn commit(&mut self) {
        if self.local.backend.pending_ops() == 0
            && self.local.backend.committed_index() == self.local.backend.consistent_index()
        {
            return;
        }
        self.committer.set_rewrite_policy(RewritePolicy {
            has_copier: true,
            is_compacting: self.commits.is_compacting(),
        });
        let sealed = self.committer.seal();
        let sealed = sealed.unwrap_or_else(|error| fatal("failed to commit the database", &error));
        self.local.progress.wait_until_synced(sealed.index());
        let mut times = CommitTimes::begin();
        let commit = || self.committer.commit_sealed(sealed, &mut |stage| times.enter(Some(stage)));
        if let Err(error) = self.commits.write_database(self.local.backend.pending_bytes(), commit) {
            fatal("failed to commit the database", &error);
        }
        if let Some(error) = self.local.backend.take_checksum_failure() {
            let message = "failed to write the checksum file; until that succeeds, a restart rebuilds it";
            log::warn(message, &[field("error", error.to_string())]);
        }
        times.end(&self.local.metrics, &self.database);
    }

    /// A large database takes minutes, and the applier may be waiting for the response to a command. So this executes
    /// commands between its steps.
    fn defragment(&mut self, inbox: &mut Inbox<'_>) -> ControlFlow<(), Defragmented> {
        let started = Instant::now();
        let backend = &self.local.backend;
        let (before, used_before) = (backend.size(), backend.size_in_use());
        log::info(
            "defragmenting",
            &[&[display("path", &self.database.display())], &db_sizes(&self.local.backend)[..]].concat(),
        );
        world::fail::point("defragBeforeCopy");
        // Pages are free only once their deletion is committed.
        self.commit();
        let mut backoff = Duration::from_millis(5);
        let mut held_since = None;
        let outcome = loop {
            self.load_next_step(inbox, RECLAIM_PAGES, Urgency::Hurried)?;
            let step_started = Instant::now();
            let result = self.commits.write_database(0, || self.committer.reclaim(RECLAIM_PAGES));
            let mut pause = self.budget.pause_after(step_started.elapsed(), Urgency::Hurried);
            match result {
                // Most read views close quickly, so a short wait reclaims their pages in this run.
                Ok(step)
                    if step.held && held_since.get_or_insert_with(Instant::now).elapsed() < READER_WAIT_TIMEOUT =>
                {
                    pause = pause.max(backoff);
                    backoff *= 2;
                }
                Ok(step) if step.held && self.has_much_unused_space() => {
                    let message =
                        "a snapshot or a long read still uses some pages; their space can be reclaimed after it ends";
                    log::warn(message, &db_sizes(&self.local.backend));
                    break Defragmented::HeldByReaders;
                }
                Ok(step) if step.done => break Defragmented::Fully,
                Ok(_) => {}
                Err(error) => fatal("failed to defragment the database", &error),
            }
            self.serve_until(inbox, &after(pause))?;
        };
        self.committer.reserve(0);
        if let Some(defrag) = &mut self.auto_defrag {
            defrag.release_reserve();
        }
        self.local
            .metrics
            .disk_backend_defrag_duration_seconds
            .observe_duration(started.elapsed());
        let backend = &self.local.backend;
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
        ControlFlow::Continue(outcome)
    }

    /// Any read can pin a few pages of a file that is packed.
    fn has_much_unused_space(&self) -> bool {
        let backend = &self.local.backend;
        backend.size().saturating_sub(backend.live_size()) > MIN_FREE_BYTES.max(backend.size() / 64)
    }

    fn snapshot(&mut self, snapshot: &DiskSnapshot) {
        self.commit();
        assert!(
            self.local.backend.committed_index() >= snapshot.index(),
            "the database is committed before its disk snapshot"
        );
        let mut times = SnapshotTimes::begin(&self.local.metrics, &self.settings.snap_dir);
        let write = || snapshot.write_file(&self.settings.disk, &self.settings.snap_dir, &mut |done| times.done(done));
        if let Err(error) = self.commits.write_database(0, write) {
            fatal("failed to save a snapshot", &error);
        }
        log::info("saved snapshot to disk", &[field("snapshot-index", snapshot.index().0)]);
        self.raft.execute(RaftCommand::Input(Input::SnapshotSaved(snapshot.record())));
    }
}
