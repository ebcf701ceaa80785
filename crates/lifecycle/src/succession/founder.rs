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
    /// Whether this caller is certainly of another cluster. Only a leader that is the only voter knows every member.
    /// Once an operator has added a voter, the founding was no mistake.
    pub fn is_stranger(&self, caller: MemberId, state: &State, leader: MemberId) -> bool {
        let is_alone = state.members.values().all(|it| it.is_learner || it.id() == self.owner.member);
        leader == self.owner.member && is_alone && !state.members.contains_key(&caller.0)
    }

    /// The verdict, if this member must stop because of this response at a stranger's address. A stale host has no
    /// quorum, so it stops nothing.
    pub fn judge(&self, address: &Address, status: &Status) -> Option<Verdict> {
        let found = status.cluster.as_ref()?;
        let is_other = (found.cluster_id, found.birth) != (self.owner.cluster, self.owner.birth);
        let is_this_host =
            |it: &Member| it.name == self.name && it.peer_urls.iter().any(|url| self.peer_urls.contains(url));
        (status.is_current && is_other && found.members.iter().any(is_this_host))
            .then(|| Verdict::on_founder(self.owner, address, found))
    }
}
