//! The thread for slow file operations: preallocates the next WAL segment, and purges old segments and snapshots.
//!
//! It never touches the active segment. It passes each prepared segment to the WAL thread.

use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use member::limits::PURGE_INTERVAL;
use member::segments_from;
use telemetry::log::{self, field};

use super::Settings;
use crate::queues::{Combiner, LogCommand};

pub(super) enum Chore {
    PrepareSegment(wal::PrepareJob),
    /// With the first entry that a follower may still need.
    Purge(Option<u64>),
}

/// Deleting a segment delays the next sync of the WAL. Without pauses, those delays add up for waiting writes.
const MAX_PURGE_PAUSE: Duration = Duration::from_millis(500);

/// A purge in progress, which deletes one segment at a time.
struct Purge {
    segments_left: usize,
    pause: Duration,
    next: Instant,
}

impl Purge {
    fn begin(settings: &Settings, needed_from: Option<u64>) -> Purge {
        let missed = needed_from.map_or(0, |index| segments_from(&settings.disk, &settings.wal_dir, index));
        let needed = settings
            .backup
            .as_ref()
            .map_or(0, |hold| hold.segments(&settings.disk, &settings.wal_dir));
        let keep = if settings.max_wals == 0 {
            usize::MAX
        } else {
            settings.max_wals.max(needed).max(missed)
        };
        let segments_left = segment_count(settings).saturating_sub(keep);
        Purge {
            segments_left,
            pause: MAX_PURGE_PAUSE.min(PURGE_INTERVAL / 2 / (segments_left as u32).max(1)),
            next: Instant::now(),
        }
    }

    /// Returns the purge unless it has ended.
    fn step(mut self, settings: &Settings) -> Option<Purge> {
        // 0 keeps all.
        let keep = if self.segments_left == 0 {
            0
        } else {
            segment_count(settings).saturating_sub(1)
        };
        let purged = member::purge_old_files(
            &settings.disk,
            &settings.wal_dir,
            &settings.snap_dir,
            keep,
            settings.max_snapshots,
        );
        let purged = purged.inspect_err(warn).ok()?;
        purged.iter().for_each(|file| log::info("purged", &[field("path", file)]));
        (self.segments_left, self.next) = (self.segments_left.saturating_sub(1), Instant::now() + self.pause);
        (self.segments_left > 0 && !purged.is_empty()).then_some(self)
    }
}

fn warn(error: &impl ToString) {
    log::warn("failed to purge old files", &[field("error", error.to_string())]);
}

fn segment_count(settings: &Settings) -> usize {
    wal::segments(&settings.disk, &settings.wal_dir)
        .inspect_err(warn)
        .map_or(0, |names| names.len())
}

/// Runs chores until all senders are dropped.
pub(super) fn chores(chores: &Receiver<Chore>, log: &Combiner<LogCommand>, settings: &Settings) {
    let mut purge: Option<Purge> = None;
    loop {
        let chore = match &purge {
            Some(purge) => chores.recv_deadline(purge.next),
            None => chores.recv().map_err(RecvTimeoutError::from),
        };
        match chore {
            Ok(Chore::PrepareSegment(job)) => log.send(LogCommand::Prepared(job.run(&settings.disk))),
            Ok(Chore::Purge(needed_from)) => purge = Some(Purge::begin(settings, needed_from)),
            Err(RecvTimeoutError::Timeout) => purge = purge.and_then(|purge| purge.step(settings)),
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
