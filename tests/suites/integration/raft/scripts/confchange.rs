//! The `simple`, `enter-joint` and `leave-joint` commands: configuration changes without a Raft log.

use std::fmt::Write;

use raft::{Changer, Tracker};

use super::changes::parse_changes;
use super::datadriven::Case;

pub(crate) struct Environment {
    tracker: Tracker,
    /// Increments with each command, so that a member's `next` shows when it was added.
    last_index: u64,
}

impl Environment {
    pub(crate) fn new() -> Self {
        Environment {
            tracker: Tracker::new(10, 0),
            last_index: 0,
        }
    }

    pub(crate) fn handle(&mut self, case: &Case) -> String {
        let changes = parse_changes(&case.input).unwrap_or_else(|error| panic!("line {}: {error}", case.line));
        let changer = Changer {
            tracker: &self.tracker,
            last_index: self.last_index,
        };
        let changed = match case.command.as_str() {
            "simple" => changer.simple(&changes),
            "enter-joint" => changer.enter_joint(case.arg("autoleave").is_some_and(|arg| arg.value()), &changes),
            "leave-joint" => changer.leave_joint(),
            unknown => panic!("unknown command {unknown}"),
        };
        self.last_index += 1;
        match changed {
            Err(rejection) => format!("{rejection}\n"),
            Ok((config, progress)) => {
                (self.tracker.config, self.tracker.progress) = (config, progress);
                let mut text = format!("{}\n", self.tracker.config);
                for (id, progress) in &self.tracker.progress {
                    let _ = writeln!(text, "{id}: {progress}");
                }
                text
            }
        }
    }
}
