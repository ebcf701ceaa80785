//! The refusal to recover while the backup has or may have later writes, with the commands that recover from it.

use backup::Moment;
use lifecycle::Plan;

use super::backup_check::{Comparison, IS_AHEAD, Verdict};
use super::refusals::command_with;
use super::{Recover, RecoverOptions};
use crate::Failure;

const CAN_RESUME: &str = "These directories are intact, and a quorum. If the backup's later writes are those of an \
    abandoned or unrelated cluster, restore nothing, and start the members as usual.\n";
const UNNAMED: &str = " No WAL identifies this member, so add its --name if the cluster had several.";

pub(super) struct Offer<'a> {
    pub request: &'a Recover,
    pub options: RecoverOptions,
    pub is_unnamed: bool,
    /// These put its result in place.
    pub file_commands: Vec<String>,
    /// The directories are an intact quorum.
    pub can_resume: bool,
    /// A damaged database that reaches further than the intact data.
    pub damaged: Option<&'a Plan>,
    pub last_written: Option<Moment>,
}

impl Offer<'_> {
    pub(crate) fn refusal(&self, backup: &Comparison, report: &str) -> Failure {
        if let Verdict::Ahead { url, summary } = &backup.verdict {
            return Failure::new(IS_AHEAD).advise(format!(
                "{report}The backup reaches {summary}. Possible data loss: any later write that no WAL here has. If \
                 another cluster has run on these directories since, they have other writes: add --ignore-backup to \
                 keep those.\n{}",
                self.steps(url)
            ));
        }
        let modified = self
            .last_written
            .map(|at| format!("Their WAL was last written or copied at {}. ", at.rfc3339()));
        Failure::new("the backup may hold writes that these directories lack").advise(format!(
            "{report}{}Possible data loss: whichever you choose lacks the writes that only another holds. Compare how \
             many revisions each has gained, and when: a recovery raises the revision at once, and a mere restart \
             advances the time. If clients last used these directories, add --ignore-backup. {}Otherwise, use a \
             history's URL for HISTORY.\n{}",
            backup.text,
            modified.unwrap_or_default(),
            self.steps("HISTORY")
        ))
    }

    /// The commands form one line, so that no directory moves after a failed recovery.
    fn steps(&self, url: &str) -> String {
        let identity = if self.is_unnamed { UNNAMED } else { "" };
        let resumption = if self.can_resume { CAN_RESUME } else { "" };
        let alternative = self.damaged.map_or(String::new(), |plan| {
            format!(", or from a damaged database that reaches at least revision {}", plan.base.revision)
        });
        let command = command_with(self.request, &self.options, &format!(" --from-backup={url}"));
        let steps = match self.options.in_place {
            Some(_) => format!("\n  {command}"),
            None => format!(
                "{identity} Then fence the old members as it explains, and start this one with its usual flags:\n  \
                 {command} && {}",
                self.file_commands.join(" && ")
            ),
        };
        format!(
            "{resumption}To keep the backup's writes, and those of any WAL that continues it, recover from it (with \
             --identity if it is encrypted).{steps}\nTo recover without the backup{alternative}, add --ignore-backup"
        )
    }
}
