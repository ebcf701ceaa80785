//! Replaces the data of a member that may have missed a restore.
//!
//! A restore with the old token reuses the IDs, the terms and the indexes, so a matching entry does not prove a common
//! history. etcd keeps only `--snapshot-catchup-entries` entries, so it soon sends such a member a snapshot. Our Raft log
//! is longer, and would continue the member's old history. So it stays as short as etcd's while an initial member has
//! never followed this cluster. The membership shows that, also after a restart: a restore clears all client URLs, and
//! the leader publishes those of such a member only after it has accepted an entry or a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use api::pb::raftpb::{Entry, Message};

use super::{Effects, Replicator};
use crate::cluster::Cluster;
use crate::request::{self, Request};

/// etcd first shortens its Raft log at this index.
const FIRST_COMPACTION: u64 = 100;

#[derive(Default)]
pub(super) struct Unproven {
    cluster: Option<Cluster>,
    /// The other initial members that had no client URLs at the last tick.
    unpublished: BTreeSet<u64>,
    /// The last proposal with which each has tried to publish them.
    held: BTreeMap<u64, Message>,
}

fn is_publication(entry: &Entry) -> bool {
    request::decode_request(entry.data.clone().unwrap_or_default())
        .is_ok_and(|decoded| matches!(decoded.request, Request::ClusterMemberAttrSet(_)))
}

impl Replicator {
    /// Provides the applied membership. Call it before the first step.
    pub fn observe_membership(&mut self, cluster: Cluster) {
        self.unproven.cluster = Some(cluster);
    }

    pub(super) fn is_unproven(&self, member: u64) -> bool {
        self.unproven.unpublished.contains(&member)
            && !self.node.progress().any(|(peer, progress)| peer == member && progress.matched > 0)
    }

    pub(super) fn tick_unproven(&mut self) {
        let Some(cluster) = &self.unproven.cluster else { return };
        self.unproven.unpublished = cluster.read(|state| {
            let others = state.members.values().filter(|member| member.id() != self.member);
            // A member that was added later has no name before its first start, and a new ID.
            let unpublished = others.filter(|member| member.client_urls.is_empty() && !member.name.is_empty());
            unpublished.map(|member| member.id).collect()
        });
        if self.applied >= FIRST_COMPACTION && self.unproven.unpublished.iter().any(|id| self.is_unproven(*id)) {
            self.shorten_log(self.applied);
        }
    }

    pub(super) fn receive_or_hold_proposal(&mut self, message: Message, effects: &mut Effects) {
        let is_leader = self.role == raft::Role::Leader;
        if is_leader && self.is_unproven(message.from()) && message.entries.iter().any(is_publication) {
            self.unproven.held.insert(message.from(), message);
        } else {
            self.receive_proposal(message, effects);
        }
    }

    pub(super) fn release_publication(&mut self, member: u64, effects: &mut Effects) {
        if !self.is_unproven(member)
            && let Some(message) = self.unproven.held.remove(&member)
        {
            self.receive_proposal(message, effects);
        }
    }

    /// Call it when the role changes. The members repeat their proposals at the next leader.
    pub(super) fn drop_publications(&mut self) {
        self.unproven.held.clear();
    }
}
