//! A member whose flags list only itself cannot ask anyone before it founds a cluster. If it has in truth lost its data,
//! and its cluster was silent then, only that cluster's calls can show the mistake. So the check continues afterwards.

use api::MemberId;
use member::{Member, State};

use super::Verdict;
use crate::owner::Owner;
use crate::removal::Address;
use crate::survey::Status;

/// A member that runs the cluster that it has founded alone.
#[derive(Clone, Debug)]
pub struct Founder {
    pub(crate) owner: Owner,
    pub(crate) name: String,
    pub(crate) peer_urls: Vec<String>,
}

impl Founder {
    /// Whether this caller is of another cluster. With a second voter, the founder may not know every member yet.
    pub fn is_stranger(&self, caller: MemberId, state: &State) -> bool {
        let is_alone = state.members.values().all(|it| it.is_learner || it.id() == self.owner.member);
        is_alone && !state.members.contains_key(&caller.0)
    }

    /// The verdict, if this member must stop because of this response at a stranger's address. Until it leads, it may
    /// still be replaying the addition of that stranger. A stale host has no quorum, so it stops nothing.
    pub fn judge(&self, address: &Address, status: &Status, leader: MemberId) -> Option<Verdict> {
        if leader != self.owner.member {
            return None;
        }
        let found = status.cluster.as_ref()?;
        let is_other = (found.cluster_id, found.birth) != (self.owner.cluster, self.owner.birth);
        // A member that was added again has no name yet. In an unrelated cluster, its URL may be a typing error.
        let is_this_host = |it: &Member| {
            it.peer_urls.iter().any(|url| self.peer_urls.contains(url))
                && (it.name == self.name || found.cluster_id == self.owner.cluster)
        };
        (status.is_current && is_other && found.members.iter().any(is_this_host))
            .then(|| Verdict::on_founder(self.owner, address, found))
    }
}
