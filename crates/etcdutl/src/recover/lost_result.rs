//! Advice for the result of an earlier recovery that has lost its database, while its WAL still begins at that result.
//!
//! A recovery is deterministic, so repeating it provides a database for that WAL. The member's ID is derived from the
//! last entry and the revision bump, which proves that the repetition gives the same data.

use api::MemberId;
use member::bootstrap::Config;
use member::cluster::id::member_id;
use member::internal::assessment::{Assessment, Plan, unused_path};
use member::internal::succession::Predecessor;
use world::DynDisk;

use super::choice::Choice;
use super::refusals::only;
use super::{Options, Recover, steps, survivor, token};
use crate::Failure;
use crate::print::shell_word;

pub struct LostResult<'a> {
    /// The ID that the earlier recovery gave to its member.
    member: MemberId,
    origin: Predecessor,
    /// The directories of the cluster from which it was recovered.
    originals: Vec<&'a Assessment>,
}

impl<'a> LostResult<'a> {
    /// `ours` have no usable database. This removes the originals from `foreign`, because they are no later cluster.
    pub fn find(disk: &DynDisk, ours: &[&Assessment], foreign: &mut Vec<&'a Assessment>) -> Option<LostResult<'a>> {
        let (member, origin) = ours.iter().filter(|found| found.overview.log.is_restored).find_map(|found| {
            let origin = survivor::lineage(disk, found)?.predecessors.into_iter().next()?;
            // A forced member keeps its ID.
            Some((found.overview.member().filter(|id| id.0 != origin.member)?, origin))
        })?;
        let is_original = |found: &mut &Assessment| match found.overview.log.identity.zip(origin.cluster) {
            Some(((cluster, _), recorded)) => cluster.0 == recorded,
            None => found.overview.members.members.contains_key(&origin.member),
        };
        let originals = foreign.extract_if(.., is_original).collect();
        Some(LostResult { member, origin, originals })
    }

    /// The member's name, if the originals produce the same result again.
    fn reproduced_name(&self, bump_revision: u64) -> Option<String> {
        let choice = Choice::new(Plan::select(&self.originals)?, &self.originals);
        let own = choice.all_members().members.remove(&self.origin.member)?;
        let repeated = member_id(&own.peer_urls, &token(&own, &choice.plan, bump_revision), None);
        (repeated == self.member).then_some(own.name)
    }

    /// The commands that keep the WAL's writes. `None` unless the right originals and flags are given.
    pub fn refusal(
        &self,
        disk: &DynDisk,
        ours: &[&Assessment],
        request: &Recover,
        options: &Options,
        report: &str,
    ) -> Option<Failure> {
        let name = shell_word(self.reproduced_name(request.bump_revision)?);
        let base = unused_path(disk, &steps::with_suffix(request.data_dir.components().as_path(), ".base"));
        let into_base = Recover {
            output_dir: Some(base.clone()),
            ..request.clone()
        };
        let without_backup = Options {
            ignores_backup: true,
            ..Options::default()
        };
        let originals: Vec<&Config> = self.originals.iter().map(|found| &found.overview.config).collect();
        let repeat = only(originals[0], &originals[1..], &into_base, &without_backup);
        let base = Config::single("", base, "", "");
        let ours: Vec<&Config> = ours.iter().map(|found| &found.overview.config).chain([&base]).collect();
        let replay = only(ours[0], &ours[1..], request, options);
        Some(Failure::new("the recovered cluster has lost its database").advise(format!(
            "{report}Its WAL has the writes since that recovery. These commands repeat the recovery, and add \
             them:{repeat} --name={name} >/dev/null && {}",
            replay.trim_start()
        )))
    }

    /// What the operator must add for [`LostResult::refusal`].
    pub fn hint(&self) -> String {
        let mut text =
            "This member was recovered before, and its WAL has the writes since. To keep them, give the same \
            --bump-revision as then, and add --compare for every directory that the recovery used. The survivor's is \
            now DATA-DIR.lost or DATA-DIR/member.lost, and a separate WAL is in WAL-DIR/lost (--compare-wal-dir).\n"
                .to_owned();
        if !self.originals.is_empty() {
            text += "The given directories and flags do not reproduce that recovery. A recovery from the originals alone \
                     loses all writes since it.\n";
        }
        text
    }
}
