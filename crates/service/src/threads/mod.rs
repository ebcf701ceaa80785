//! The threads of a member, and the state machine that each drives.
//!
//! `raft` drives the replicator, `log` the WAL, `apply` the applier, `commit` the database file and `compact` the
//! slices of compactions; `chores` prepares and purges files. A failed write or sync of the WAL or the database exits
//! the process here. Nothing is retried.

mod apply;
mod chores;
mod commit;
mod compact;
mod defrag;
mod heartbeats;
mod log;
mod preload;
mod raft;
mod record;
pub(crate) mod scrub;
mod timing;
mod wal_read;

use std::sync::Arc;
use std::time::Duration;

use api::MemberId;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use lifecycle::CleanStop;
use member::{
    Applier, ApplyCommand, ApplyOutcome, AutoDefrag, CommitPacer, DUTY_INTERVAL, Duties, Effects, Input,
    MIN_FREE_BYTES, Replicator,
};
use telemetry::log::field;
use world::DynDisk;

use self::apply::{ApplyMachine, Outputs};
use self::chores::chores;
use self::commit::CommitThread;
use self::commit::send::SnapshotSender;
use self::compact::{CompactionQueue, compact};
use self::heartbeats::Heartbeats;
use self::log::{LogMachine, PendingAppend};
use self::raft::RaftMachine;
use crate::backup::WalHold;
use crate::node::{Commits, Node};
use crate::queues::{ApplyQueue, Combiner, LogQueue, Machine, RaftQueue, Tick, Wakeups, spawn};
use crate::report::applied::ApplyReporter;

pub(crate) use self::apply::InlineApplier;
pub(crate) use crate::queues::{CommitCommand, Queues, RaftCommand};

/// How long a shutdown waits for each of the WAL, the applier and the database.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The state machines from bootstrap. Each moves to its own thread.
pub(crate) struct Machines {
    pub replicator: Replicator,
    pub applier: Applier,
    pub duties: Duties,
    pub wal: wal::Wal,
    pub committer: backend::Committer,
    pub unfinished_compaction: Option<mvcc::CompactJob>,
}

/// The settings of the member's threads.
#[derive(Clone)]
pub(crate) struct Settings {
    pub disk: DynDisk,
    pub wal_dir: std::path::PathBuf,
    pub snap_dir: std::path::PathBuf,
    pub max_wals: usize,
    pub max_snapshots: usize,
    /// Keeps the WAL segments that the backup still needs. `None` without `--backup-to`.
    pub backup: Option<Arc<WalHold>>,
    pub tick: Duration,
    pub batch_interval: Duration,
    /// An interval with little to commit may be skipped.
    pub paces_commits: bool,
    /// With zero, the budget for background work sets the pauses.
    pub compaction_pause: Duration,
    /// `--auto-defrag`.
    pub auto_defrag: bool,
}

/// The running threads.
pub(crate) struct Threads {
    raft: Arc<RaftQueue>,
    log: Arc<LogQueue>,
    apply: Arc<ApplyQueue>,
    commits: Arc<Commits>,
    audit: Option<Arc<audit::Audit>>,
    compactions: Arc<CompactionQueue>,
    applier_running: Receiver<()>,
    ready: tokio::sync::watch::Receiver<bool>,
    clean_stop: CleanStop,
    _recording: Sender<()>,
}

/// Exits the process, because the state on disk or in memory can no longer be trusted.
fn fatal(message: &str, error: &dyn std::fmt::Display) -> ! {
    telemetry::log::fatal(message, &[field("error", error.to_string())]);
}

/// For a state machine that must not wait for reads of the database.
fn spawn_driver<M: Machine>(name: &str, queue: Arc<Combiner<M::Command>>, machine: M, tick: Option<Tick<M::Command>>) {
    spawn(name, move || {
        world::cold::mark_event_loop();
        queue.run(machine, tick);
    });
}

/// Starts the thread that sends events to many watchers, so that the applier does not wait for them.
fn spawn_watch(hub: Arc<mvcc::WatchHub>) -> Sender<()> {
    let (wake, woken) = bounded(1);
    spawn("watch", move || woken.iter().for_each(|()| hub.dispatch()));
    wake
}

/// Starts all threads, each with the handles that it uses.
pub(crate) fn start(node: &Node, mut machines: Machines, queues: Queues, settings: Settings) -> Threads {
    // Before Raft runs: the job frees the previous process's segment for a moment, and a snapshot could take that space.
    if let Some(job) = machines.wal.segment_to_prepare() {
        machines.wal.prepared(job.run(&settings.disk));
    }
    let compactions = Arc::new(CompactionQueue::default());
    let (chore_sender, chore_receiver) = unbounded();
    let (ready_sender, ready) = tokio::sync::watch::channel(false);
    let (_running, applier_running) = bounded(0);
    let (commit, commit_receiver) = queues.commit;
    if let Some(unfinished) = machines.unfinished_compaction {
        node.commits.begin_compaction();
        compactions.add(unfinished);
    }
    machines.applier.observe(Box::new(ApplyReporter::new(node, node.audit.clone())));

    let raft_machine = RaftMachine {
        local: node.local.clone(),
        raft: node.raft.clone(),
        log: node.log.clone(),
        apply: node.apply.clone(),
        proposer: node.proposer.clone(),
        reads: node.reads.clone(),
        leadership: node.leadership.clone(),
        redirects: node.redirects.clone(),
        replicator: machines.replicator,
        transport: node.transport.get(),
        chores: chore_sender.clone(),
        commit: commit.clone(),
        wal_reads: wal_read::start(node.local.clone(), node.raft.clone(), node.damage.clone(), &settings),
        effects: Effects::new(),
        wakeups: Wakeups::default(),
        heartbeats: Heartbeats::new(settings.tick),
        pipeline: recorder::Pipeline::default(),
        leader: MemberId(0),
        verdict: member::Verdict::Fit,
    };
    let ticks = Tick {
        interval: settings.tick,
        command: || RaftCommand::Input(Input::Tick),
    };
    spawn_driver("raft", queues.raft, raft_machine, Some(ticks));

    let log_machine = LogMachine {
        local: node.local.clone(),
        raft: node.raft.clone(),
        log: node.log.clone(),
        inline: InlineApplier::new(node),
        wal: Some(machines.wal),
        chores: chore_sender,
        disk: settings.disk.clone(),
        snap_dir: settings.snap_dir.clone(),
        pending: PendingAppend::default(),
        write_time: Duration::ZERO,
    };
    spawn_driver("log", queues.log.clone(), log_machine, None);

    let apply_machine = ApplyMachine {
        applier: machines.applier,
        duties: machines.duties,
        outcome: ApplyOutcome::default(),
        logged_quotas: 0,
        is_halted: false,
        outputs: Outputs {
            local: node.local.clone(),
            raft: node.raft.clone(),
            transport: node.transport.clone(),
            commits: node.commits.clone(),
            proposer: node.proposer.clone(),
            reads: node.reads.clone(),
            damage: node.damage.clone(),
            departure: node.departure.clone(),
            audit: node.audit.clone(),
            commit,
            compact: compactions.clone(),
            watch: spawn_watch(node.store.watch_hub().clone()),
            ready: ready_sender,
            wakeups: Wakeups::default(),
            applied: None,
            has_responded: false,
            _running,
        },
    };
    let duties = Tick {
        interval: DUTY_INTERVAL,
        command: || ApplyCommand::Duty,
    };
    spawn("apply", move || queues.apply.run(apply_machine, Some(duties)));

    let commit_thread = CommitThread {
        defrag_callers: Vec::new(),
        local: node.local.clone(),
        commits: node.commits.clone(),
        budget: node.budget.clone(),
        raft: node.raft.clone(),
        snapshots: SnapshotSender {
            raft: node.raft.clone(),
            transport: node.transport.clone(),
            condition: node.condition.clone(),
            copies: node.copies.clone(),
        },
        committer: machines.committer,
        database: settings.snap_dir.join("db"),
        auto_defrag: settings.auto_defrag.then(|| AutoDefrag::new(MIN_FREE_BYTES)),
        pacer: settings.paces_commits.then(CommitPacer::default),
        settings: settings.clone(),
    };
    spawn("commit", move || commit_thread.run(&commit_receiver));
    let (local, commits, budget) = (node.local.clone(), node.commits.clone(), node.budget.clone());
    let (compaction_queue, pause) = (compactions.clone(), settings.compaction_pause);
    spawn("compact", move || compact(&local, &commits, &budget, &compaction_queue, pause));
    let clean_stop = CleanStop::new(&settings.disk, &settings.snap_dir, &settings.wal_dir);
    spawn("chores", move || chores(&chore_receiver, &queues.log, &settings));
    Threads {
        _recording: record::start(node.local.clone(), node.diagnostics.clone()),
        raft: node.raft.clone(),
        log: node.log.clone(),
        apply: node.apply.clone(),
        commits: node.commits.clone(),
        audit: node.audit.clone(),
        compactions,
        applier_running,
        ready,
        clean_stop,
    }
}

impl Threads {
    /// Completes when the member's attributes are applied, and so all entries before them.
    pub(crate) fn readiness(&self) -> impl Future<Output = ()> + use<> {
        let mut ready = self.ready.clone();
        // The sender lives until `stop`.
        async move { drop(ready.wait_for(|ready| *ready).await) }
    }

    /// Takes no more proposals, closes the WAL, commits what is applied, and lets the threads exit.
    pub(crate) fn stop(&self) {
        let (done, closed) = bounded(1);
        self.raft.execute(RaftCommand::CloseLog(done));
        let is_wal_closed = closed.recv_timeout(STOP_TIMEOUT).is_ok();
        if !is_wal_closed {
            let message = "stopping with a stalled WAL; the last writes may be only on the other members";
            telemetry::log::error(message, &[field("timeout", STOP_TIMEOUT)]);
        }
        self.apply.close();
        let is_applier_gone = self.applier_running.recv_timeout(STOP_TIMEOUT) == Err(RecvTimeoutError::Disconnected);
        self.compactions.close();
        let (done, closed) = bounded(1);
        // The commit would wait for the same WAL.
        let is_committed = self.commits.send(CommitCommand::Close(done)).is_ok()
            && is_wal_closed
            && closed.recv_timeout(STOP_TIMEOUT).is_ok();
        if is_applier_gone
            && is_committed
            && let Err(error) = self.clean_stop.record()
        {
            let message = "failed to record the clean shutdown; the next startup will read its files from the disk";
            telemetry::log::warn(message, &[field("error", error.to_string())]);
        }
        if let Some(audit) = self.audit.as_ref() {
            audit.record_stop();
            audit.close();
        }
        self.raft.close();
        self.log.close();
    }
}
