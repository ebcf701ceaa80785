//! The threads that wait for the disk in place of the commit thread. They exit when it does.

use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::{Backend, ReclaimReads};
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use member::{MIN_CHARGE, Urgency};

use crate::node::WorkBudget;
use crate::queues::spawn;

const REWRITE_POLL_INTERVAL: Duration = Duration::from_secs(1);

struct Load {
    reads: ReclaimReads,
    urgency: Urgency,
    _running: Sender<()>,
}

pub(super) struct Helpers {
    loads: Sender<Load>,
    _running: Sender<()>,
}

impl Helpers {
    pub(super) fn start(backend: &Backend, budget: &Arc<WorkBudget>) -> Helpers {
        let (loads, requested) = bounded(1);
        let (_running, stopped) = bounded(0);
        let (loading, loader_stopped) = (budget.clone(), stopped.clone());
        spawn("defrag", move || {
            requested.iter().for_each(|job| load(&loading, job, &loader_stopped))
        });
        let (backend, budget) = (backend.clone(), budget.clone());
        spawn("checksums", move || copy_checksums(&backend, &budget, &stopped));
        Helpers { loads, _running }
    }

    /// The result disconnects once the pages are cached.
    pub(super) fn load(&self, reads: ReclaimReads, urgency: Urgency) -> Receiver<()> {
        let (_running, done) = bounded(0);
        let _ = self.loads.send(Load { reads, urgency, _running });
        done
    }
}

fn load(budget: &WorkBudget, job: Load, stopped: &Receiver<()>) {
    let mut started = Instant::now();
    job.reads.load(&mut || {
        if started.elapsed() >= MIN_CHARGE {
            let _ = stopped.recv_timeout(budget.pause_after(started.elapsed(), job.urgency));
            started = Instant::now();
        }
    });
}

fn copy_checksums(backend: &Backend, budget: &WorkBudget, stopped: &Receiver<()>) {
    let mut pause = REWRITE_POLL_INTERVAL;
    while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        let started = Instant::now();
        pause = if backend.copy_checksums() {
            budget.pause_after(started.elapsed(), Urgency::Routine)
        } else {
            REWRITE_POLL_INTERVAL
        };
    }
}
