//! Keeps unequal `--max-learners` values from splitting the membership.
//!
//! etcd checks each member's own flag when it applies the change. So a learner is proposed only if every member's limit
//! allows it.

use std::time::Duration;

use api::{Error, Status};
use futures_util::future::join_all;
use member::limits::MAX_LEARNERS;
use member::{Member, MemberChange};

use super::Membership;
use super::members::LearnerLimit;

const CALL_TIMEOUT: Duration = Duration::from_secs(1);

impl Membership {
    /// `--max-learners`
    pub(crate) fn max_learners(&self) -> usize {
        self.learner_limit.local
    }

    /// Checks that every member accepts one more learner. Returns the lowest limit if all members reported theirs:
    /// those members obey a limit that the entry carries. This member must have caught up.
    pub(super) async fn check_learner_limits(&self, add: &MemberChange) -> Result<Option<usize>, Status> {
        let LearnerLimit { local, assume_equal, .. } = self.learner_limit;
        let mut members = self.local.cluster.members();
        let learners = members.iter().filter(|member| member.is_learner).count();
        let error = Error::TooManyLearners;
        self.local.cluster.read(|state| add.check(state, local)).map_err(Error::from)?;
        // A member that has never started checks its limit when it joins.
        members.retain(|member| member.is_started() && member.id() != self.local.member_id);
        let limits = join_all(members.iter().map(|member| self.learner_limit_of(member))).await;
        for (member, limit) in members.iter().zip(&limits) {
            let reason = match limit {
                Some(limit) if learners >= *limit => {
                    format!("runs with --max-learners={limit}; raise it on every member first")
                }
                None if learners >= MAX_LEARNERS && !assume_equal => format!(
                    "did not report its --max-learners (it is unreachable, or runs etcd or an earlier release); if \
                     every member has --max-learners={local}, restart this member with --assume-equal-max-learners"
                ),
                _ => continue,
            };
            let text = format!("{}: member {:?} ({}) {reason}", error.message(), member.name, member.id());
            return Err(Status::new(error.code(), text));
        }
        Ok(limits.into_iter().try_fold(local, |lowest, limit| Some(lowest.min(limit?))))
    }

    async fn learner_limit_of(&self, member: &Member) -> Option<usize> {
        let calls = member.peer_urls.iter().map(|url| self.peers.max_learners(url, CALL_TIMEOUT));
        join_all(calls).await.into_iter().flatten().min()
    }
}
