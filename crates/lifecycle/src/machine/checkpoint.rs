//! The repair of a running member's WAL.

use super::repair::{BLOCKED, WAITING};
use super::transitions::{POLL_INTERVAL, Pending};
use super::{Action, Level, Lifecycle, Local, Observation};
use crate::repair::Obstacle;

impl Lifecycle {
    /// A running member needs its WAL only for its next start. A disk snapshot in a new segment makes the damaged part
    /// obsolete, so the member keeps its ID and its vote.
    pub(super) fn begin_checkpoint(&mut self, seen: &Observation, local: Local) -> Action {
        if !self.settings.repairs {
            self.wait(Level::Error, BLOCKED, Obstacle::GateIsOff.to_string());
        } else if !local.has_wal || !local.has_wal_room {
            let reason =
                "its WAL is missing, or its disk has no room for another segment; make room, or replace the member";
            self.wait(Level::Error, BLOCKED, reason.to_owned());
        } else if !seen.is_current {
            let reason = "it applies no entries, so it cannot take a snapshot; if the others have a quorum, replace it";
            self.wait(Level::Warning, WAITING, reason.to_owned());
        } else {
            return self.ask(Pending::Checkpoint, Action::Checkpoint);
        }
        self.observe_in_quarantine()
    }

    pub(super) fn checkpointed(&mut self, result: Result<(), String>) -> Action {
        match result {
            Ok(()) => {
                self.failures = 0;
                self.stop_waiting();
                self.note(Level::Warning, "repaired this member's WAL with a disk snapshot", []);
            }
            Err(error) => {
                self.back_off();
                self.wait(Level::Warning, WAITING, format!("a disk snapshot has failed: {error}"));
            }
        }
        self.observe(POLL_INTERVAL)
    }
}
