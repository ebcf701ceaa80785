//! The members that a successor must find without a leader.

use api::{ClusterId, MemberId};
use member::Member;

use crate::lineage::{Abandoned, Predecessor};
use crate::owner::Owner;
use crate::survey::{Response, Status};

/// What the result of a recovery or a restore knows about its rivals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Recovery {
    Of(Rivals),
    /// An earlier start has found a leader among the rivals.
    Refused,
    /// Why the rivals are unknown.
    Unreadable(String),
}

/// The members that must have no leader when a successor first starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rivals {
    pub cluster: Option<ClusterId>,
    /// The successor's ID among them.
    pub former: MemberId,
    /// The recovered member's new ID. An earlier recovery from the same data has given it the same one.
    pub successor: Option<MemberId>,
    /// The term and the index of the last of their entries that the recovered member has.
    pub recovered_to: Option<(u64, u64)>,
    pub members: Vec<Abandoned>,
}

impl Rivals {
    pub(crate) fn of_forced(owner: Owner, others: &[Member]) -> Rivals {
        Rivals {
            cluster: Some(owner.cluster),
            former: owner.member,
            successor: None,
            recovered_to: None,
            members: others.iter().map(Abandoned::from).collect(),
        }
    }

    fn has(&self, id: MemberId) -> bool {
        self.members.iter().any(|member| member.id == id.0)
    }

    /// Only one of these members may still run, and only while it lists this one. Any other has later data, or belongs to a
    /// successor, which not every member can prove. One that replays its WAL lists nobody yet.
    pub(crate) fn is_succeeded_by(&self, status: &Status) -> bool {
        status.cluster.as_ref().is_some_and(|found| {
            let is_stranger = status.member.is_some_and(|id| !self.has(id));
            let lacks_this = !found.members.is_empty() && found.members.iter().all(|it| it.id() != self.former);
            is_stranger || lacks_this || self.cluster.is_some_and(|own| own != found.cluster_id)
        })
    }

    /// Whether the member at one of their URLs belongs to the predecessor, or to another cluster that has replaced it.
    pub(crate) fn include(&self, Response { url, status }: &Response) -> bool {
        let Some(found) = &status.cluster else { return false };
        // A host that has joined a successor has a new ID, and no lineage.
        let has_address = found.members.iter().any(|member| member.peer_urls.contains(url));
        // A restore keeps the members' IDs.
        let has_rival = found.members.iter().any(|member| self.has(member.id()));
        // The sibling's own ID is unknown here if it was recovered from before its replacement.
        let is_rival = |id: u64| self.has(MemberId(id));
        let is_shared = |it: &Predecessor| is_rival(it.member) || it.abandoned.iter().any(|member| is_rival(member.id));
        let is_sibling = status.lineage.iter().any(|lineage| lineage.predecessors.iter().any(is_shared));
        let is_twin = found.members.iter().any(|member| Some(member.id()) == self.successor);
        Some(found.cluster_id) == self.cluster || has_rival || is_sibling || is_twin || has_address
    }
}
