//! Times the stages of a database commit and of saving a snapshot. The core crates read no clock, so they report their
//! stages through callbacks.

use std::path::Path;
use std::time::{Duration, Instant};

use backend::Stage;
use member::Saved;
use telemetry::log::{self, field};
use telemetry::metrics::Metrics;

/// A sync that takes longer is logged.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// `path` is the file or directory that was written; `None` for the WAL.
pub(super) fn warn_if_slow_sync(took: Duration, path: Option<&Path>) {
    if took <= SLOW_SYNC {
        return;
    }
    let mut fields = vec![field("took", took), field("expected-duration", SLOW_SYNC)];
    fields.extend(path.map(|path| log::display("path", &path.display())));
    log::warn("slow fdatasync", &fields);
}

/// The times of one commit of the database file.
pub(super) struct CommitTimes {
    started: Instant,
    stage: Option<Stage>,
    since: Instant,
    rebalance: Duration,
    spill: Duration,
    write: Duration,
}

impl CommitTimes {
    pub(super) fn begin() -> CommitTimes {
        let started = Instant::now();
        CommitTimes {
            started,
            stage: None,
            since: started,
            rebalance: Duration::ZERO,
            spill: Duration::ZERO,
            write: Duration::ZERO,
        }
    }

    /// Ends the current stage and begins `next`. Rebalance and spill recur for each bucket, so their times accumulate.
    pub(super) fn enter(&mut self, next: Option<Stage>) {
        let now = Instant::now();
        let took = now - std::mem::replace(&mut self.since, now);
        match std::mem::replace(&mut self.stage, next) {
            None => {}
            Some(Stage::Rebalance) => self.rebalance += took,
            Some(Stage::Spill) => self.spill += took,
            Some(Stage::Write) => self.write += took,
        }
    }

    pub(super) fn end(mut self, metrics: &Metrics, path: &Path) {
        self.enter(None);
        let took = self.since - self.started;
        metrics.disk_backend_commit_duration_seconds.observe_duration(took);
        warn_if_slow_sync(took, Some(path));
        // A commit without changes has no transaction, and so no stages.
        if !self.write.is_zero() {
            let parts = [
                (&metrics.debugging_disk_backend_commit_rebalance_duration_seconds, self.rebalance),
                (&metrics.debugging_disk_backend_commit_spill_duration_seconds, self.spill),
                (&metrics.debugging_disk_backend_commit_write_duration_seconds, self.write),
            ];
            parts.iter().for_each(|(metric, took)| metric.observe_duration(*took));
        }
    }
}

/// The times of saving one `.snap` file.
pub(super) struct SnapshotTimes<'m> {
    metrics: &'m Metrics,
    started: Instant,
    encoded: Instant,
    dir: &'m Path,
}

impl SnapshotTimes<'_> {
    pub(super) fn begin<'m>(metrics: &'m Metrics, dir: &'m Path) -> SnapshotTimes<'m> {
        let started = Instant::now();
        SnapshotTimes {
            metrics,
            dir,
            started,
            encoded: started,
        }
    }

    pub(super) fn done(&mut self, done: Saved) {
        let (metrics, now) = (self.metrics, Instant::now());
        match done {
            Saved::Encoded => {
                self.encoded = now;
                metrics
                    .debugging_snap_save_marshalling_duration_seconds
                    .observe_duration(now - self.started);
            }
            Saved::Synced => {
                warn_if_slow_sync(now - self.encoded, Some(self.dir));
                metrics.snap_fsync_duration_seconds.observe_duration(now - self.encoded);
                metrics
                    .debugging_snap_save_total_duration_seconds
                    .observe_duration(now - self.started);
            }
        }
    }
}
