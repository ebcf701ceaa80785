//! Checks the disk again before a process acts on what its startup found there.
//!
//! A join or a repair can wait for hours. Meanwhile a volume may be mounted, or an operator may put files back. The
//! process then abandons its plan, and opens its data directory again.

use std::time::Duration;

use super::transitions::Pending;
use super::{Action, End, Entry, Fingerprint, Level, Lifecycle, Phase, Task};

/// How long changed files must stay the same. A directory that is still being copied would look damaged.
const SETTLE_TIME: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) enum Recheck {
    /// The action follows if the files are unchanged.
    Before(Action),
    /// The files have changed, and this is the last result.
    Settling(Option<Fingerprint>),
}

/// Whether the action of a process without a member relies on the result of its last startup.
fn needs_recheck(action: &Action) -> bool {
    match action {
        Action::Start(Entry::Stored | Entry::Unsalvaged)
        | Action::Store(Task::WriteCopy(_) | Task::VerifyCopy | Task::DropCopy) => false,
        // A survey changes nothing, but the other members may need this one for their quorum.
        Action::Survey { .. }
        | Action::Start(_)
        | Action::Store(_)
        | Action::Ask { .. }
        | Action::Exit(End::Removed) => true,
        _ => false,
    }
}

impl Lifecycle {
    pub(super) fn recheck_before(&mut self, action: Action) -> Action {
        // A superseded process acts on no finding about its data.
        if self.phase().has_member() || self.phase() == Phase::Superseded || !needs_recheck(&action) {
            return action;
        }
        self.recheck = Some(Recheck::Before(action));
        Action::Recheck(Duration::ZERO)
    }

    pub(super) fn rechecked(&mut self, changed: Option<Fingerprint>) -> Action {
        match self.recheck.take().expect("a recheck was requested") {
            Recheck::Before(action) if changed.is_none() => action,
            Recheck::Settling(last) if last == changed => {
                self.forget_attempts();
                self.start(Entry::Stored)
            }
            _ => {
                self.enter(Phase::Starting);
                self.advice = None;
                let reason = "its files have changed, as when a volume is mounted".to_owned();
                self.wait(Level::Warning, "opening this member's data again", reason);
                self.recheck = Some(Recheck::Settling(changed));
                self.ask(Pending::Nothing, Action::Recheck(SETTLE_TIME))
            }
        }
    }
}
