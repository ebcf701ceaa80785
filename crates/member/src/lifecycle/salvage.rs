//! The last resort of a member that cannot open its database. A verified copy from another member comes first.

use super::machine::Pending;
use super::repair::BLOCKED;
use super::{Action, End, Entry, Level, Lifecycle, Task};
use crate::repair::Obstacle;

impl Lifecycle {
    /// `obstacle` says why no other member helps.
    pub(super) fn begin_salvage(&mut self, obstacle: Obstacle) -> Action {
        if !self.settings.repairs {
            return self.give_up(obstacle);
        }
        self.ask(Pending::Salvage(obstacle), Action::Store(Task::Salvage))
    }

    pub(super) fn salvaged(&mut self, obstacle: Obstacle, result: Result<String, String>) -> Action {
        match result {
            Ok(detail) => {
                self.note(Level::Warning, "rebuilt this member's database from its WAL", [("detail", detail)]);
                self.start(Entry::Stored)
            }
            Err(reason) => {
                self.note(
                    Level::Warning,
                    "cannot rebuild this member's database from its WAL",
                    [("reason", reason)],
                );
                self.give_up(obstacle)
            }
        }
    }

    fn give_up(&mut self, obstacle: Obstacle) -> Action {
        if !obstacle.is_temporary() {
            self.wait(Level::Error, BLOCKED, obstacle.to_string());
        }
        Action::Exit(End::Failed)
    }
}
