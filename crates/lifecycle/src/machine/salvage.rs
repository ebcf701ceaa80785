//! The last resort of a member with a damaged database. A verified copy from another member comes first.

use super::repair::BLOCKED;
use super::transitions::Pending;
use super::{Action, End, Entry, Level, Lifecycle, Phase, Task};
use crate::bootstrap::Opened;
use crate::repair::{Obstacle, RepairFiles};

/// What follows if nothing can be salvaged.
#[derive(Debug)]
pub(super) enum Fallback {
    /// Say why no other member helps, and exit.
    Explain(Obstacle),
    Exit,
    /// The member starts in quarantine.
    Start,
}

/// The corruption that the only member's startup has just found. That member must not run before a salvage was tried,
/// because its first commit overwrites the previous one, which may be intact.
pub fn corruption_to_salvage(entry: &Entry, opened: &Opened, files: &RepairFiles) -> Option<String> {
    let detail = opened.backend.damage()?;
    let is_new = matches!(entry, Entry::Stored | Entry::Decided(_)) && matches!(files.quarantine(), Ok(None));
    (is_new && opened.members_at_commit == 1).then_some(detail)
}

impl Lifecycle {
    pub(super) fn found_corrupt(&mut self, detail: String) -> Action {
        self.enter(Phase::Repairing);
        self.note(Level::Warning, "this member's database is damaged", [("detail", detail)]);
        self.begin_salvage(Fallback::Start)
    }

    pub(super) fn begin_salvage(&mut self, fallback: Fallback) -> Action {
        if !self.settings.repairs {
            return self.fall_back(fallback);
        }
        self.ask(Pending::Salvage(fallback), Action::Store(Task::Salvage))
    }

    pub(super) fn salvaged(&mut self, fallback: Fallback, result: Result<String, String>) -> Action {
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
                self.fall_back(fallback)
            }
        }
    }

    fn fall_back(&mut self, fallback: Fallback) -> Action {
        match fallback {
            Fallback::Start => return self.start(Entry::Unsalvaged),
            Fallback::Explain(obstacle) if !obstacle.is_temporary() => {
                self.wait(Level::Error, BLOCKED, obstacle.to_string());
            }
            Fallback::Explain(_) | Fallback::Exit => {}
        }
        Action::Exit(End::Failed)
    }
}
