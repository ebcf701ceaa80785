//! Finds out whether the damage of a quarantined database is gone, as after the compaction of a corrupt revision.
//!
//! An attempt is a scrub, which stops at the first damage, and then a check of the device itself. If both pass, the
//! backend reports its damage as disproved, and the lifecycle ends the quarantine.

use std::time::Duration;

use backend::{Bucket, DiskCheck, schema};
use bytes::Bytes;
use member::Handles;

use crate::repair::{Quarantine, RepairFiles};
use crate::scrub::{Scrub, ScrubProgress};

/// The pause between two attempts, unless a compaction finishes.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecheckStep {
    /// No attempt is due, or one has passed.
    Idle,
    More,
    Damaged(Quarantine),
    /// The scrub has found no damage, but the attempt has failed for this reason.
    Unproven(String),
}

enum Phase {
    Waiting,
    Scrub(Box<Scrub>),
    Disk(Box<DiskCheck>),
}

/// For one quarantine that [is refutable](Quarantine::is_refutable).
pub struct Recheck {
    files: RepairFiles,
    phase: Phase,
    due_at: Duration,
    /// The last finished compaction in the file, when the last attempt began.
    compaction: Option<Bytes>,
}

impl Recheck {
    pub fn new(files: &RepairFiles) -> Recheck {
        Recheck {
            files: files.clone(),
            phase: Phase::Waiting,
            due_at: Duration::ZERO,
            compaction: None,
        }
    }

    /// It waits for the disk.
    pub fn step(&mut self, now: Duration, member: &Handles) -> RecheckStep {
        match self.next(now, member) {
            Ok(phase) => {
                self.phase = phase;
                self.due_at = now + RETRY_INTERVAL;
                RecheckStep::More
            }
            Err(end) => end,
        }
    }

    fn next(&mut self, now: Duration, member: &Handles) -> Result<Phase, RecheckStep> {
        let RepairFiles { disk, wal_dir, .. } = &self.files;
        let snap_dir = self.files.snap_dir();
        let unproven = |error: std::io::Error| RecheckStep::Unproven(error.to_string());
        match std::mem::replace(&mut self.phase, Phase::Waiting) {
            Phase::Waiting => {
                let view = member.backend.view().committed();
                let compaction = view.get(Bucket::Meta, schema::FINISHED_COMPACT).ok().flatten();
                if now < self.due_at && compaction == self.compaction {
                    return Err(RecheckStep::Idle);
                }
                self.compaction = compaction;
                Ok(Phase::Scrub(Box::new(Scrub::new(disk, &snap_dir, wal_dir))))
            }
            Phase::Scrub(mut scrub) => match scrub.step(member) {
                ScrubProgress::More => Ok(Phase::Scrub(scrub)),
                ScrubProgress::Clean => {
                    let check = DiskCheck::begin(&member.backend, disk, &snap_dir.join("db")).map_err(unproven)?;
                    Ok(Phase::Disk(Box::new(check)))
                }
                ScrubProgress::Unreadable(reason) => Err(RecheckStep::Unproven(reason)),
                ScrubProgress::Damaged(found) => Err(RecheckStep::Damaged(found)),
            },
            Phase::Disk(mut check) => {
                let has_passed = check.step().map_err(unproven)?;
                if has_passed {
                    Err(RecheckStep::Idle)
                } else {
                    Ok(Phase::Disk(check))
                }
            }
        }
    }
}
