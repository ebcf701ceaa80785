//! From which clusters a member was recovered.

use api::{Birth, ClusterId, MemberId};
use member::{Member, State};
use serde::{Deserialize, Serialize};

use crate::files::VERSION;
use crate::owner::Owner;

const MAX_PREDECESSORS: usize = 16;

/// A member that a recovery has left out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abandoned {
    pub id: u64,
    pub name: String,
    pub peer_urls: Vec<String>,
}

impl From<&Member> for Abandoned {
    fn from(member: &Member) -> Abandoned {
        Abandoned {
            id: member.id,
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
        }
    }
}

impl Abandoned {
    pub(crate) fn is_at(&self, peer_urls: &[String]) -> bool {
        self.peer_urls.iter().any(|url| peer_urls.contains(url))
    }
}

/// A cluster from which a member was recovered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// `None` if no WAL survived.
    pub cluster: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub birth: Option<u64>,
    /// The recovered member's ID in that cluster; 0 if it was restored for none of that cluster's addresses.
    pub member: u64,
    pub abandoned: Vec<Abandoned>,
    /// The member comes from `snapshot restore`, so its ID derives from flags, and proves nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
}

impl Predecessor {
    pub fn new(cluster: Option<ClusterId>, birth: Option<Birth>, member: MemberId, state: &State) -> Predecessor {
        let others = state.members.values().filter(|other| other.id() != member);
        Predecessor {
            cluster: cluster.map(|id| id.0),
            birth: birth.map(u64::from),
            member: member.0,
            abandoned: others.map(Abandoned::from).collect(),
            is_restored: false,
        }
    }

    /// The cluster of a snapshot with the members in `state`, for a member that is restored at `peer_urls`.
    pub fn of_restore(cluster: Option<ClusterId>, state: &State, peer_urls: &[String]) -> Predecessor {
        let mut predecessor = Predecessor::new(cluster, None, MemberId(0), state);
        predecessor.is_restored = true;
        predecessor.place_at(peer_urls);
        predecessor
    }

    fn place_at(&mut self, peer_urls: &[String]) -> Option<()> {
        let own = self.abandoned.iter().position(|it| it.is_at(peer_urls))?;
        self.member = self.abandoned.remove(own).id;
        Some(())
    }

    pub(crate) fn has_abandoned(&self, id: u64) -> bool {
        self.abandoned.iter().any(|member| member.id == id)
    }

    /// A forced cluster keeps its predecessor's ID, so only the members tell the two apart.
    pub(crate) fn is(&self, owner: Owner, members: &[Member]) -> bool {
        // A snapshot can be old. Its member's first start has not asked those that have moved since.
        let was_asked =
            |member: &Member| !self.is_restored || self.abandoned.iter().any(|it| it.is_at(&member.peer_urls));
        self.cluster.is_none_or(|id| id == owner.cluster.0)
            && !Birth::differ(self.birth.map(Birth), owner.birth)
            && members.iter().any(|member| self.has_abandoned(member.id) && was_asked(member))
    }
}

/// The recoveries that have led to a member. As JSON, it is both a file and the response to its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    version: u32,
    /// The member that it describes. A file that has outlived that member says nothing about the next one.
    cluster: u64,
    member: u64,
    /// The term of its last entry when it took an old member's place, if that was at a start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) placed_in_term: Option<u64>,
    /// The term and the index up to which it was recovered. Its own WAL begins again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_to: Option<(u64, u64)>,
    /// The latest comes first. The members of an earlier one can still return.
    pub predecessors: Vec<Predecessor>,
}

impl Lineage {
    /// `found` are the lineages in the data directories from which `member` was recovered.
    pub fn new(cluster: ClusterId, member: MemberId, latest: Predecessor, found: &[Lineage]) -> Lineage {
        let own = found.iter().find(|lineage| lineage.member == latest.member);
        let mut predecessors = vec![latest];
        let earlier = own.into_iter().flat_map(|lineage| &lineage.predecessors);
        predecessors.extend(earlier.filter(|it| !it.abandoned.is_empty()).cloned());
        predecessors.truncate(MAX_PREDECESSORS);
        Lineage {
            version: VERSION,
            cluster: cluster.0,
            member: member.0,
            placed_in_term: None,
            recovered_to: None,
            predecessors,
        }
    }

    /// `None` unless its member has taken nobody's place yet, and takes one by running at `peer_urls`.
    pub(crate) fn placed_at(mut self, peer_urls: &[String], term: u64) -> Option<Lineage> {
        let latest = self.predecessors.iter_mut().find(|it| !it.abandoned.is_empty());
        latest.filter(|it| it.member == 0)?.place_at(peer_urls)?;
        self.placed_in_term = Some(term);
        Some(self)
    }

    /// Without the clusters in which its member has taken nobody's place, as in a rehearsal.
    pub fn of_replaced(mut self) -> Lineage {
        self.predecessors.retain(|it| it.member != 0);
        self
    }

    /// Whether it has kept the IDs that it had in a predecessor.
    pub fn is_forced(&self) -> bool {
        self.predecessors.iter().any(|it| it.member == self.member && !it.is_restored)
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has only numbers and strings")
    }

    /// `None` unless the bytes are a lineage of this version.
    pub fn decode(bytes: &[u8]) -> Option<Lineage> {
        serde_json::from_slice(bytes).ok().filter(|it: &Lineage| it.version == VERSION)
    }

    pub fn describes(&self, cluster: ClusterId, member: MemberId) -> bool {
        (self.cluster, self.member) == (cluster.0, member.0)
    }
}
