//! The thread for slow file operations: preallocates the next WAL segment, and purges old segments and snapshots.
//!
//! It never touches the active segment. It passes each prepared segment to the WAL thread.

use crossbeam_channel::Receiver;
use telemetry::log::{self, field};

use super::Settings;
use crate::queues::{Combiner, LogCommand};

pub(super) enum Chore {
    PrepareSegment(wal::PrepareJob),
    Purge,
}

/// Runs chores until all senders are dropped.
pub(super) fn chores(chores: &Receiver<Chore>, log: &Combiner<LogCommand>, settings: &Settings) {
    while let Ok(chore) = chores.recv() {
        match chore {
            Chore::PrepareSegment(job) => log.send(LogCommand::Prepared(job.run(&settings.disk))),
            Chore::Purge => {
                let needed = settings
                    .backup
                    .as_ref()
                    .map_or(0, |hold| hold.segments(&settings.disk, &settings.wal_dir));
                let wals = if settings.max_wals == 0 { 0 } else { settings.max_wals.max(needed) };
                let snapshots = settings.max_snapshots;
                match member::snapshot::purge(&settings.disk, &settings.wal_dir, &settings.snap_dir, wals, snapshots) {
                    Ok(purged) => {
                        for file in purged {
                            log::info("purged", &[field("path", file)]);
                        }
                    }
                    Err(error) => log::warn("failed to purge old files", &[field("error", error.to_string())]),
                }
            }
        }
    }
}
