//! The queues between the handlers and the member's threads. This module depends on neither.

mod combiner;
#[cfg(test)]
mod combiner_tests;
mod commands;
#[cfg(test)]
mod loom_model;
pub(crate) mod pool;
mod pools;
mod wakeups;

/// The primitives that `loom_model` replaces.
mod sync {
    pub(super) use parking_lot::{Condvar, Mutex};

    pub(super) fn after_ready_tasks(run: impl FnOnce() + Send + 'static) {
        tokio::spawn(async move { run() });
    }
}

use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, unbounded};
use member::ApplyCommand;

pub(crate) use combiner::{Batch, Combiner, Machine, Tick};
pub(crate) use commands::{CommitCommand, RaftCommand};
pub(crate) use commands::{Defragmented, LogCommand};
pub(crate) use pool::{Client, Pool};
pub(crate) use pools::Pools;
pub(crate) use wakeups::deliver_wakeups;
pub(crate) use wakeups::{Waiter, Wakeups};

pub(crate) type RaftQueue = Combiner<RaftCommand>;
pub(crate) type LogQueue = Combiner<LogCommand>;
pub(crate) type ApplyQueue = Combiner<ApplyCommand>;

/// One queue for each of the member's threads. They are created first, because both the node and the threads need them.
pub(crate) struct Queues {
    pub(crate) raft: Arc<RaftQueue>,
    pub(crate) log: Arc<LogQueue>,
    pub(crate) apply: Arc<ApplyQueue>,
    pub(crate) commit: (Sender<CommitCommand>, Receiver<CommitCommand>),
}

impl Queues {
    pub(crate) fn new() -> Queues {
        Queues {
            raft: Arc::new(Combiner::new()),
            log: Arc::new(Combiner::new()),
            apply: Arc::new(Combiner::new()),
            commit: unbounded(),
        }
    }
}

impl Default for Queues {
    fn default() -> Queues {
        Queues::new()
    }
}

/// Starts a thread, or exits the process.
pub(crate) fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> std::thread::Thread {
    host::spawn_thread(name, run).unwrap_or_else(|error| {
        telemetry::log::fatal("failed to start a thread", &[telemetry::log::error_field(&error)])
    })
}
