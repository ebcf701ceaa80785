//! The one message in which a process tells its peers who it is, and in which state.

use api::MemberId;
use member::{Cluster, Member, Progress};

use crate::bootstrap::ExistingCluster;
use crate::decide::Claim;
use crate::succession::Lineage;

/// What a process says about itself at its peer URL. For etcd, the driver fills in what its other
/// endpoints show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Its `--name`; empty if unknown.
    pub name: String,
    /// [`super::State::name`]; empty if unknown.
    pub state: String,
    /// Why it waits; empty if it does not. It never names a key.
    pub reason: String,
    /// The [`token_hash`] of its `--initial-cluster-token`; `None` if it cannot tell.
    pub token: Option<u64>,
    /// For a process without any data that waits to join: the cluster ID that etcd derives from its flags.
    pub empty_for: Option<u64>,
    /// The member that runs there; `None` if there is none, or it is unknown.
    pub member: Option<MemberId>,
    /// Its cluster, if a member runs there.
    pub cluster: Option<ExistingCluster>,
    /// The recoveries that have led to that member.
    pub lineage: Option<Lineage>,
    /// It has no member yet, and is about to replace its cluster.
    pub claim: Option<Claim>,
    /// It completed a linearizable read before it read `cluster`.
    pub is_current: bool,
    pub is_quarantined: bool,
    /// It would send a copy of its database for a repair.
    pub offers_copy: bool,
    /// Its checksums were not computed from its own database file, or other members have confirmed them since.
    pub is_verified: bool,
    /// 0 if unknown.
    pub database_bytes: u64,
}

impl Status {
    pub(crate) fn is_only_voter(&self) -> bool {
        let members = self.cluster.iter().flat_map(|cluster| &cluster.members);
        self.member.is_some() && members.filter(|member| !member.is_learner).map(Member::id).eq(self.member)
    }
}

/// Stands for a token in comparisons. A token is no secret: it only tells clusters apart.
pub fn token_hash(token: &str) -> u64 {
    member::derive_member_id(&[], token, None).0
}

/// The members that peers are told. A cluster in which none has run invites empty members to form it. While a member
/// replays its WAL, an established cluster can look like that, so the member then reports that it knows nothing.
pub fn reported_members(cluster: &Cluster, progress: &Progress) -> Vec<Member> {
    let is_replaying = progress.applied() < progress.committed();
    let members = cluster.members();
    if is_replaying && !members.iter().any(Member::has_run) {
        return Vec::new();
    }
    members
}

#[cfg(test)]
mod tests {
    use api::{ClusterId, RaftIndex};

    use super::*;
    use member::State;

    #[test]
    fn unstarted_members_are_not_reported_during_a_replay() {
        let state = State {
            members: [(
                1,
                Member {
                    id: 1,
                    ..Member::default()
                },
            )]
            .into(),
            ..State::default()
        };
        let (cluster, progress) = (Cluster::new(ClusterId(1), MemberId(1), state), Progress::default());
        assert_eq!(reported_members(&cluster, &progress).len(), 1);
        progress.set_committed(RaftIndex(9));
        assert_eq!(reported_members(&cluster, &progress), []);
    }
}
