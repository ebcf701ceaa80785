//! The finding that a successor has replaced a member's cluster. It names the data that it condemns, and ends with its
//! cause.

use std::collections::BTreeSet;

use api::{Birth, ClusterId, MemberId};
use member::Member;
use serde::{Deserialize, Serialize};

use crate::files::{Name, VERSION};
use crate::owner::Owner;
use crate::removal::Address;
use crate::survey::{ExistingCluster, Response, Status};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Named {
    cluster: u64,
    birth: Option<u64>,
}

impl Named {
    fn is(self, cluster: ClusterId, birth: Option<Birth>) -> bool {
        self.cluster == cluster.0 && !Birth::differ(self.birth.map(Birth), birth)
    }
}

/// The content of `member/superseded`. 0.4.0 writes only the first three fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    version: u32,
    /// The voter that was recovered, and its address.
    member: u64,
    peer_url: String,
    successor: Option<Named>,
    /// The addresses of the successor's members.
    successor_urls: BTreeSet<String>,
    condemned: Option<Named>,
    condemned_member: Option<u64>,
    /// The other cluster is no successor, but the one that the condemned member has left by a mistaken founding.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_founder: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub(crate) record: Record,
    owner: Owner,
    /// The addresses of both clusters.
    urls: BTreeSet<String>,
}

fn urls_of(members: &[Member]) -> impl Iterator<Item = String> {
    members.iter().flat_map(|member| member.peer_urls.clone())
}

impl Verdict {
    pub(super) fn new(
        owner: Owner,
        members: &[Member],
        (voter, url): &Address,
        successor: &ExistingCluster,
    ) -> Verdict {
        let named = |cluster: ClusterId, birth: Option<Birth>| Named {
            cluster: cluster.0,
            birth: birth.map(u64::from),
        };
        let record = Record {
            version: VERSION,
            member: voter.0,
            peer_url: url.clone(),
            successor: Some(named(successor.cluster_id, successor.birth)),
            successor_urls: urls_of(&successor.members).collect(),
            condemned: Some(named(owner.cluster, owner.birth)),
            condemned_member: Some(owner.member.0),
            is_founder: false,
        };
        let others: Vec<Member> = members.iter().filter(|it| it.id() != owner.member).cloned().collect();
        Verdict::of(record, owner, &others).expect("it names this member")
    }

    pub(super) fn on_founder(owner: Owner, caller: &Address, found: &ExistingCluster) -> Verdict {
        let mut verdict = Verdict::new(owner, &[], caller, found);
        verdict.record.is_founder = true;
        verdict
    }

    /// `None` if the record is about other data. One that names none applies to any.
    pub(crate) fn of(record: Record, owner: Owner, others: &[Member]) -> Option<Verdict> {
        let applies = record.condemned.is_none_or(|named| named.is(owner.cluster, owner.birth))
            && record.condemned_member.is_none_or(|id| id == owner.member.0);
        let urls = urls_of(others).chain(record.successor_urls.clone()).collect();
        applies.then_some(Verdict { record, owner, urls })
    }

    /// The peer URLs to survey.
    pub fn urls(&self) -> Vec<String> {
        self.urls.iter().cloned().collect()
    }

    /// Whether a member runs that has this one as a voter of its own birth. A forced member lists the old voters too,
    /// while it replays its WAL.
    fn is_fellow(&self, status: &Status) -> bool {
        let Owner { member, cluster, birth } = self.owner;
        let mut predecessors = status.lineage.iter().flat_map(|lineage| &lineage.predecessors);
        status.cluster.as_ref().is_some_and(|found| {
            found.cluster_id == cluster
                && !Birth::differ(found.birth, birth)
                && found.members.iter().any(|it| it.id() == member && !it.is_learner)
                && !predecessors.any(|it| it.has_abandoned(member.0))
        })
    }

    /// Takes a survey of [`Verdict::urls`], and returns why the verdict stands. `None` if it has ended.
    pub fn review(&mut self, responses: &[Response]) -> Option<String> {
        if self.record.is_founder {
            return Some(self.cause());
        }
        let successor = responses.iter().find_map(|response| {
            let found = response.status.cluster.as_ref()?;
            let may_be_successor = self.record.successor.is_none_or(|named| named.is(found.cluster_id, found.birth));
            (may_be_successor && !self.is_fellow(&response.status)).then_some((&response.url, found))
        });
        if let Some((url, found)) = successor {
            self.urls.extend(urls_of(&found.members));
            return Some(format!("the recovered cluster runs at {url}"));
        }
        let is_undone = |it: &Response| it.url == self.record.peer_url && self.is_fellow(&it.status);
        if responses.iter().any(is_undone) {
            return None;
        }
        Some(format!("{self} was recovered without it, and nothing shows that this was undone"))
    }

    /// Why the member has stopped.
    pub fn cause(&self) -> String {
        match self.record.is_founder {
            true => format!("it has founded a new cluster, although it is listed in the cluster of {self}"),
            false => "that voter was recovered from this cluster, and runs without this member".to_owned(),
        }
    }

    /// The next steps for the member.
    pub(crate) fn advice(&self, member_dir: &std::path::Path) -> String {
        let lift = Name::Superseded.removal_command(member_dir);
        if self.record.is_founder {
            return format!(
                "It has started without its data, and holds only the writes since then. To return to that cluster, stop \
                 this member, move its data and WAL directories aside, mount its volume if that is missing, and start \
                 it again; its log then gives any further step. Only to keep the new cluster: stop the other one, or \
                 remove this member from it, and run `{lift}`"
            );
        }
        format!(
            "Its data is unchanged, and may hold writes that the recovered cluster lacks. To join that cluster, stop this \
             member, and run the etcdutl rejoin command if the recovery has printed one; or move its data and WAL \
             directories aside, and add it again (etcdctl member add). Only if the recovery was a mistake: save a \
             snapshot of the recovered cluster, and stop all its members. This member returns once the recovered one \
             runs on its original data again, or when you run `{lift}`. Then restart all clients, because the revision \
             has gone back"
        )
    }
}

/// The voter that was recovered, or that has called a founder.
impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.record.member {
            0 => f.write_str("another member"),
            id => write!(f, "member {} at {}", MemberId(id), self.record.peer_url),
        }
    }
}
