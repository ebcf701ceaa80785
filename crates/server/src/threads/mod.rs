//! The threads of a member and the queues between them: who drives which machine.
//!
//! `raft` owns the replicator, `log` the write-ahead log, `apply` the
//! applier, `commit` the database file, `compact` the slices of compactions, `chores` what may take its time. A failed
//! write or sync of the log or the database ends the process here; nothing is retried. Beside them stand the pools,
//! which work for the handlers.

mod apply;
mod baton;
mod chores;
mod commit;
mod compact;
mod heartbeats;
mod log;
pub mod pool;
mod post;
mod raft;
mod shrink;
mod times;

use std::sync::Arc;
use std::time::Duration;

use api::MemberId;
use crossbeam_channel::{Receiver, Sender, unbounded};
use member::apply::{Applier, ApplyOutcome};
use member::duties::Duties;
use member::replicate::{Effects, Input, Replicator};
use telemetry::log::field;
use world::DynDisk;

use self::apply::DUTY_INTERVAL;
use self::baton::{Machine, Tick};
use self::chores::chores;
use self::commit::CommitThread;
use self::compact::{Upcoming, compact};
use self::heartbeats::Heartbeats;
use self::log::Gathered;
use self::shrink::Shrinking;
use crate::backup::WalHold;
use crate::node::Node;
use crate::report::applied::Told;

pub(crate) use self::apply::{ApplyCommand, ApplyMachine, apply_at_once};
pub(crate) use self::baton::Baton;
pub use self::commit::CommitCommand;
pub(crate) use self::log::{LogCommand, LogMachine};
pub use self::pool::{Client, Pool};
pub use self::post::hand_out;
pub(crate) use self::post::{Post, Waiter};
pub use self::raft::RaftCommand;
pub(crate) use self::raft::RaftMachine;

/// The queues that the node holds the sending ends of: made before it, taken over by [`start`].
pub struct Queues {
    raft: Arc<Baton<RaftMachine>>,
    log: Arc<Baton<LogMachine>>,
    apply: Arc<Baton<ApplyMachine>>,
    commit: (Sender<CommitCommand>, Receiver<CommitCommand>),
}

impl Queues {
    pub fn new() -> Queues {
        Queues {
            raft: Arc::new(Baton::new()),
            log: Arc::new(Baton::new()),
            apply: Arc::new(Baton::new()),
            commit: unbounded(),
        }
    }

    pub(crate) fn raft(&self) -> Arc<Baton<RaftMachine>> {
        self.raft.clone()
    }

    pub(crate) fn log(&self) -> Arc<Baton<LogMachine>> {
        self.log.clone()
    }

    pub(crate) fn apply(&self) -> Arc<Baton<ApplyMachine>> {
        self.apply.clone()
    }

    pub(crate) fn committer(&self) -> Sender<CommitCommand> {
        self.commit.0.clone()
    }
}

impl Default for Queues {
    fn default() -> Queues {
        Queues::new()
    }
}

/// Threads for what the handlers must not do themselves: the connections of a network thread would wait for it.
#[derive(Clone)]
pub struct Pools {
    /// Reads that visit or bring much, piece by piece.
    pub reads: Pool,
    /// Reads that visit more keys than a page has.
    pub exports: Pool,
    /// What goes through all data at once.
    pub scans: Pool,
    /// Passwords, which take long to hash on purpose.
    pub passwords: Pool,
}

impl Pools {
    pub fn start() -> Pools {
        let cores = host::workers();
        Pools {
            reads: Pool::start("read", cores.max(2), true),
            exports: Pool::start("export", cores.div_ceil(2).max(2), true),
            scans: Pool::start("scan", 1, true),
            // Half of the cores at most is all the care that others need.
            passwords: Pool::start("password", cores.div_ceil(2), false),
        }
    }
}

/// The machines, as bootstrap made them.
pub struct Machines {
    pub replicator: Replicator,
    pub applier: Applier,
    pub duties: Duties,
    pub wal: wal::Wal,
    pub committer: backend::Committer,
    pub unfinished_compaction: Option<mvcc::CompactJob>,
}

/// What the threads are told.
#[derive(Clone)]
pub struct Settings {
    pub disk: DynDisk,
    pub wal_dir: std::path::PathBuf,
    pub snap_dir: std::path::PathBuf,
    pub max_wals: usize,
    pub max_snapshots: usize,
    /// What a backup still needs of the log.
    pub backup: Option<Arc<WalHold>>,
    pub tick: Duration,
    pub batch_interval: Duration,
    pub compaction_pause: Duration,
    /// Give free space of the database back without being asked.
    pub auto_defrag: bool,
}

/// The running threads.
pub struct Threads {
    raft: Arc<Baton<RaftMachine>>,
    log: Arc<Baton<LogMachine>>,
    apply: Arc<Baton<ApplyMachine>>,
    commit: Sender<CommitCommand>,
    published: tokio::sync::watch::Receiver<bool>,
}

/// Ends the process: what was to be made durable may not be.
fn fatal(message: &str, error: &dyn std::fmt::Display) -> ! {
    telemetry::log::fatal(message, &[field("error", error.to_string())]);
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) {
    let started = std::thread::Builder::new().name(name.to_owned()).spawn(run);
    if let Err(error) = started {
        fatal("failed to start a thread", &error);
    }
}

fn spawn_driver<M: Machine + 'static>(name: &str, baton: &Arc<Baton<M>>, machine: M, tick: Option<Tick<M::Command>>) {
    let baton = baton.clone();
    spawn(name, move || baton.run(machine, tick));
}

/// Starts the thread that hands changes to many watchers, so that the apply does not wait for them; to be unparked when
/// there are some.
fn spawn_watch(hub: Arc<mvcc::watch::WatchHub>) -> std::thread::Thread {
    let started = std::thread::Builder::new().name("watch".to_owned()).spawn(move || {
        loop {
            std::thread::park();
            hub.pump();
        }
    });
    match started {
        Ok(thread) => thread.thread().clone(),
        Err(error) => fatal("failed to start a thread", &error),
    }
}

/// Starts all threads.
pub fn start(node: Arc<Node>, machines: Machines, queues: Queues, settings: Settings) -> Threads {
    let (raft, log, apply) = (queues.raft(), queues.log(), queues.apply());
    let upcoming = Arc::new(Upcoming::default());
    let (chore_sender, chore_receiver) = unbounded();
    let (published_sender, published) = tokio::sync::watch::channel(false);
    let commit = queues.committer();
    if let Some(unfinished) = machines.unfinished_compaction {
        node.compactions.send_modify(|unfinished| *unfinished += 1);
        upcoming.add(unfinished);
    }
    let mut applier = machines.applier;
    applier.observe(Box::new(Told::new(node.metrics.clone(), node.limits.warning_apply)));

    let raft_machine = RaftMachine {
        node: node.clone(),
        replicator: machines.replicator,
        log: log.clone(),
        apply: apply.clone(),
        chores: chore_sender.clone(),
        commit: commit.clone(),
        effects: Effects::new(),
        post: Post::default(),
        heartbeats: Heartbeats::new(settings.tick),
        leader: MemberId(0),
    };
    let ticks = Tick {
        interval: settings.tick,
        command: || RaftCommand::Input(Input::Tick),
    };
    spawn_driver("raft", &raft, raft_machine, Some(ticks));

    let log_machine = LogMachine {
        node: node.clone(),
        wal: Some(machines.wal),
        chores: chore_sender,
        disk: settings.disk.clone(),
        snap_dir: settings.snap_dir.clone(),
        gathered: Gathered::default(),
        writing: Duration::ZERO,
    };
    spawn_driver("log", &log, log_machine, None);

    let apply_machine = ApplyMachine {
        node: node.clone(),
        applier,
        duties: machines.duties,
        commit: commit.clone(),
        compact: upcoming.clone(),
        watch: spawn_watch(node.store.watch_hub().clone()),
        published: published_sender,
        outcome: ApplyOutcome::default(),
        post: Post::default(),
    };
    let duties = Tick {
        interval: DUTY_INTERVAL,
        command: || ApplyCommand::Duty,
    };
    spawn_driver("apply", &apply, apply_machine, Some(duties));

    let commit_receiver = queues.commit.1;
    let commit_thread = CommitThread {
        node: node.clone(),
        committer: machines.committer,
        database: settings.snap_dir.join("db"),
        shrinking: Shrinking::new(settings.auto_defrag),
        settings: settings.clone(),
    };
    spawn("commit", move || commit_thread.run(&commit_receiver));

    let pause = settings.compaction_pause;
    let compact_node = node;
    spawn("compact", move || compact(&compact_node, &upcoming, pause));
    let chore_log = log.clone();
    spawn("chores", move || chores(&chore_receiver, &chore_log, &settings));
    Threads {
        raft,
        log,
        apply,
        commit,
        published,
    }
}

impl Threads {
    /// Ends when the member's attributes are applied: it is ready to serve.
    pub async fn ready(&self) {
        let mut published = self.published.clone();
        // The sender lives as long as the apply thread, whose end is the process's.
        let _ = published.wait_for(|ready| *ready).await;
    }

    /// Ends the work in order: no new proposals, what is applied goes into the file, the log is closed.
    pub fn stop(&self) {
        self.raft.bring(RaftCommand::Input(Input::Leave));
        let (done, closed) = crossbeam_channel::bounded(1);
        let limit = Duration::from_secs(10);
        self.log.leave(LogCommand::Close(done.clone()));
        let _ = closed.recv_timeout(limit);
        self.apply.leave(ApplyCommand::Close(done.clone()));
        let _ = closed.recv_timeout(limit);
        if self.commit.send(CommitCommand::Close(done)).is_ok() {
            let _ = closed.recv_timeout(limit);
        }
    }
}
