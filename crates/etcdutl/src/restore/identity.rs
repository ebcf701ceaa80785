//! The first revision and the cluster ID of a cluster that is restored from a backup.
//!
//! The ID depends on the restore point and the first revision. Members that differ in either reject each other, so they
//! cannot form one cluster.

use ::backup::{History, short_hash};
use api::ClusterId;
use compat::zap::{Level, field};
use lifecycle::RestoredCluster;
use sha2::{Digest, Sha256};

use crate::Failure;
use crate::backup::Reached;
use crate::log::Logger;

pub(crate) struct Identity<'i> {
    pub cluster: &'i RestoredCluster,
    pub reached: &'i Reached,
    /// Every history of the target.
    pub histories: &'i [History],
}

impl Identity<'_> {
    pub(crate) fn cluster_id(&self, start_revision: i64) -> ClusterId {
        let Reached { history, index, .. } = self.reached;
        let text = format!("{} {history} {index} {start_revision}", self.cluster.cluster_id);
        ClusterId(short_hash(Sha256::new().chain_update(text)))
    }

    /// The highest revision that another cluster has recorded at the target.
    fn highest_besides(&self, own: Option<ClusterId>) -> i64 {
        let others = self
            .histories
            .iter()
            .filter(|history| own.is_none_or(|own| history.cluster() != Some(own.0)));
        History::highest_revision_of(others).max(self.reached.revision)
    }

    /// Members that are restored one after another agree on it, although the old cluster still writes.
    pub(crate) fn start_revision(&self, bump: u64, given: Option<i64>, logger: Logger) -> Result<i64, Failure> {
        let (revision, highest) = (self.reached.revision, self.highest_besides(None));
        if let Some(start) = given {
            let highest = self.highest_besides(Some(self.cluster_id(start)));
            let text = format!("--start-revision={start}: the backup has revisions up to {highest}; give a higher one");
            return if start > highest {
                Ok(start)
            } else {
                Err(Failure::arguments(text))
            };
        }
        if bump == 0 {
            if highest > revision {
                let message = "with --bump-revision=0 the new cluster reissues revisions that the backup records";
                logger(
                    Level::Warn,
                    message,
                    &[field("revision", revision), field("highest-revision", highest)],
                );
            }
            return Ok(revision);
        }
        let too_large = || Failure::arguments(format!("--bump-revision={bump} is too large"));
        let raise = lifecycle::bump_above(bump, revision, highest);
        let start = revision.checked_add_unsigned(raise).ok_or_else(too_large)?;
        let bump = i64::try_from(bump).map_err(|_| too_large())?;
        self.check_not_running(bump, start)?;
        Ok(start)
    }

    /// Fails if these members were restored to this point before. Only the operator knows whether this member is to
    /// join that cluster or to replace it.
    fn check_not_running(&self, bump: i64, start: i64) -> Result<(), Failure> {
        for history in self.histories.iter().rev().filter(|_| self.cluster.members.len() > 1) {
            let raise = history.snapshots.first().map_or(0, |first| first.revision) - self.reached.revision;
            let earlier = self.reached.revision + raise / bump * bump;
            if history.cluster() == Some(self.cluster_id(earlier).0) {
                let text = format!("these members were already restored to this point, as history {}", history.name);
                return Err(Failure::new(text).advise(format!(
                    "If that cluster is running and this member has never joined it, add --start-revision={earlier}.\n\
                     To replace that cluster, restore every member with --start-revision={start}"
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ::backup::{HistoryName, Meta, Moment, SnapshotObject};
    use member::Member;

    use super::*;

    #[test]
    fn only_a_member_of_the_same_restore_reuses_its_first_revision() {
        let name = HistoryName {
            begun: Moment::default(),
            id: 1,
        };
        let cluster = RestoredCluster {
            member_id: api::MemberId(1),
            cluster_id: ClusterId(2),
            own_birth: None,
            members: vec![Member::default(); 3],
        };
        let reached = Reached {
            history: name,
            index: 9,
            revision: 5,
            time: 0,
        };
        let first = Identity {
            cluster: &cluster,
            reached: &reached,
            histories: &[],
        };
        // Restores after the cluster `earlier` has started at revision 105.
        let start_after = |earlier: ClusterId, given: Option<i64>| {
            let mut history = History::of(name, &[]);
            history.format = 2;
            history.meta = Some(Meta {
                cluster: earlier.0,
                recipients: 0,
            });
            history.snapshots.push(SnapshotObject {
                index: 3,
                taken: Moment::default(),
                revision: 105,
                hash: None,
                clock: 0,
                file: String::new(),
            });
            let histories = [history];
            let second = Identity {
                cluster: &cluster,
                reached: &reached,
                histories: &histories,
            };
            second.start_revision(100, given, crate::log::log_nowhere)
        };
        let (own, other) = (first.cluster_id(105), first.cluster_id(106));
        assert_eq!(start_after(own, Some(105)), Ok(105));
        assert!(start_after(own, None).unwrap_err().text.contains("already restored"));
        assert!(start_after(other, Some(105)).unwrap_err().text.contains("give a higher one"));
        assert_eq!(start_after(other, None), Ok(205));
    }
}
