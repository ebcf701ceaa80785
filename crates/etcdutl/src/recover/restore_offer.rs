//! The refusal to recover while the backup has or may have later writes, with the commands that restore it.

use std::path::Path;

use backup::Moment;
use member::cluster::Member;
use member::internal::assessment::Plan;

use super::alone;
use super::backup_check::{Comparison, IS_AHEAD, Verdict};
use crate::Failure;
use crate::print::shell_word;

const CAN_RESUME: &str = "These directories are intact, and a quorum. If the backup's later writes are those of an \
    abandoned or unrelated cluster, restore nothing, and start the members as usual.\n";
const UNNAMED: &str = "No file names this member, so add its --name, --initial-cluster and --initial-advertise-peer-urls \
    to the restore. ";

pub(super) struct Offer<'a> {
    pub own: Option<&'a Member>,
    pub output: &'a Path,
    pub bump_revision: u64,
    /// These put `output` in place.
    pub file_commands: Vec<String>,
    /// The directories are an intact quorum.
    pub can_resume: bool,
    /// A damaged database that reaches further than the intact data.
    pub damaged: Option<&'a Plan>,
    pub last_written: Option<Moment>,
}

impl Offer<'_> {
    pub fn refusal(&self, backup: &Comparison, report: &str) -> Failure {
        if let Verdict::Ahead { url, summary } = &backup.verdict {
            return Failure::new(IS_AHEAD).advise(format!(
                "{report}The backup reaches {summary}. Possible data loss: any write after that. If clients have used \
                 these directories since, they have other writes: add --ignore-backup to keep those.\n{}",
                self.steps(url)
            ));
        }
        let modified = self
            .last_written
            .map(|at| format!("Their WAL was last written or copied at {}. ", at.rfc3339()));
        Failure::new("the backup may hold writes that these directories lack").advise(format!(
            "{report}{}Possible data loss: whichever you choose lacks the writes that only another holds. Choose by the \
             times, because a restore or a recovery changes the revision. If clients last used these directories, add \
             --ignore-backup. {}Otherwise, use a history's URL for HISTORY.\n{}",
            backup.text,
            modified.unwrap_or_default(),
            self.steps("HISTORY")
        ))
    }

    /// The commands form one line, so that no directory moves after a failed restore.
    fn steps(&self, url: &str) -> String {
        let identity = if self.own.is_none() { UNNAMED } else { "" };
        let resumption = if self.can_resume { CAN_RESUME } else { "" };
        let alternative = self.damaged.map_or(String::new(), |plan| {
            format!(", or from a damaged database that reaches at least revision {}", plan.base.revision)
        });
        format!(
            "{resumption}Old members do not stop for a restored cluster, and can serve beside it. So fence them first: \
             disable their services, and keep a host that you cannot reach powered off. {identity}To keep the \
             backup's writes, restore it as a one-member cluster, and start that member with its usual flags:\n  \
             {} && {}\nTo recover without them{alternative}, add --ignore-backup",
            self.restore_command(url),
            self.file_commands.join(" && ")
        )
    }

    fn restore_command(&self, url: &str) -> String {
        let mut text = format!("etcdutl snapshot restore {url} --data-dir={}", shell_word(self.output.display()));
        if let Some(own) = self.own {
            let (name, cluster) = alone(own);
            let [name, cluster, urls] = [name, &cluster, &own.peer_urls.join(",")].map(shell_word);
            text += &format!(" --name={name} --initial-cluster={cluster} --initial-advertise-peer-urls={urls}");
        }
        if self.bump_revision > 0 {
            text += &format!(" --bump-revision={} --mark-compacted", self.bump_revision);
        }
        text
    }
}
