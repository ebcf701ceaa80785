//! Membership changes: adding voters and learners, promoting, removing, and updating peer URLs.
//!
//! The operator makes one change at a time, and without `--strict-reconfig-check` starts none while a member is down.
//! It ignores responses: it reads the membership from a running member, and repeats the request until the change
//! appears.

use api::MemberId;
use lifecycle::ExistingCluster;
use member::{Member, MemberChange};

use super::SECOND;
use super::events::Event;
use super::host::{other_peer_url, peer_url, unix_ms};
use super::incarnation::Incarnation;
use super::run::Cluster;

/// How long a member keeps running after its removal.
const REMOVED_GRACE: super::Micros = SECOND;

/// A membership change in progress.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Remove(MemberId),
    /// The new member's host, and whether it joins as a learner.
    Add(usize, bool),
    Promote(MemberId),
    /// Moves the member to its host's other peer URL.
    Move(MemberId, usize),
}

impl Cluster {
    pub(super) fn change_members(&mut self) {
        let Some(change) = self.change else {
            let is_safe = self.options.policies.strict_reconfig || self.all_members_ready();
            if self.faults_ended_at.is_none() && self.rng.one_in(3) && is_safe {
                self.change = self.next_change();
            }
            return;
        };
        if self.is_done(change) {
            self.change = None;
        } else {
            self.request_change(self.obstacle(change).map_or(change, Change::Remove));
        }
    }

    /// A late duplicate of an addition can take the URL that a member has left, and now returns to.
    fn obstacle(&self, change: Change) -> Option<MemberId> {
        let Change::Move(moved, host) = change else { return None };
        let members = self.most_advanced()?.parts.cluster.members();
        let has_url = |member: &&Member| member.id() != moved && member.peer_urls == self.hosts[host].config.peer_urls;
        members.iter().find(has_url).map(Member::id)
    }

    fn is_done(&self, change: Change) -> bool {
        let known = |id: MemberId| self.most_advanced().and_then(|incarnation| incarnation.parts.cluster.member(id));
        match change {
            Change::Remove(member) => !self.member_hosts.contains_key(&member.0),
            Change::Add(host, _) => self.hosts[host]
                .incarnation
                .as_ref()
                .is_some_and(|incarnation| incarnation.parts.duties.is_published()),
            Change::Promote(member) => known(member).is_some_and(|member| !member.is_learner),
            Change::Move(member, host) => {
                known(member).is_some_and(|member| member.peer_urls == self.hosts[host].config.peer_urls)
            }
        }
    }

    /// The running member with the highest applied index.
    pub(super) fn most_advanced(&self) -> Option<&Incarnation> {
        let running = self.hosts.iter().filter_map(|host| host.incarnation.as_ref());
        running.max_by_key(|incarnation| incarnation.applied())
    }

    /// Whether every member is running, has published its attributes and knows a leader.
    pub(super) fn all_members_ready(&self) -> bool {
        let is_ready =
            |incarnation: &Incarnation| incarnation.parts.duties.is_published() && incarnation.leader().1 != 0;
        let mut members = self.hosts.iter().filter(|host| host.is_member);
        members.all(|host| host.incarnation.as_ref().is_some_and(is_ready))
    }

    fn next_change(&mut self) -> Option<Change> {
        let members = self.most_advanced()?.parts.cluster.members();
        let voters: Vec<MemberId> = members.iter().filter(|member| !member.is_learner).map(Member::id).collect();
        if let Some(learner) = members.iter().find(|member| member.is_learner) {
            // A late duplicate of an earlier request may have added a learner that never starts.
            let is_unwanted = self.rng.one_in(4) || !self.member_hosts.contains_key(&learner.id);
            let change = if is_unwanted { Change::Remove } else { Change::Promote };
            return Some(change(learner.id()));
        }
        let spare = self.hosts.iter().position(|host| !host.is_member);
        // With two voters, one alone may know of a removal, and a fault could lose it before it tells the other.
        let has_faults = self.options.fault_every > 0 || self.options.has_gray_faults;
        let min_voters = if has_faults { 2 } else { 1 };
        if let Some(host) = spare.filter(|_| voters.len() <= min_voters || self.rng.one_in(2)) {
            return Some(Change::Add(host, self.rng.one_in(2)));
        }
        let leader = voters.iter().position(|id| self.leads(*id)).filter(|_| self.rng.one_in(2));
        let member = voters[leader.unwrap_or(self.rng.below(voters.len() as u64) as usize)];
        if self.rng.one_in(4) {
            let host = *self.member_hosts.get(&member.0)?;
            let (own, other) = (peer_url(host), other_peer_url(host));
            let is_moved = self.hosts[host].config.peer_urls[0] == other;
            self.hosts[host].config.peer_urls = vec![if is_moved { own } else { other }];
            return Some(Change::Move(member, host));
        }
        // A forced cluster lists its former members until it has applied their removal.
        (voters.len() > min_voters && self.member_hosts.len() > 1).then_some(Change::Remove(member))
    }

    fn leads(&self, member: MemberId) -> bool {
        let mut running = self.hosts.iter().filter_map(|host| host.incarnation.as_ref());
        running.any(|incarnation| incarnation.member == member && incarnation.leads())
    }

    /// Proposes the change through some member. Starts an added member once it appears in the membership.
    fn request_change(&mut self, change: Change) {
        let mut via = self.rng.below(self.hosts.len() as u64) as usize;
        let request = match change {
            Change::Remove(member) if self.is_removed(member) => return,
            Change::Remove(member) => MemberChange::Remove(member.0),
            Change::Promote(member) => {
                match self
                    .hosts
                    .iter()
                    .position(|host| host.incarnation.as_ref().is_some_and(Incarnation::leads))
                {
                    Some(leader) => {
                        via = leader;
                        MemberChange::Promote(member.0)
                    }
                    None => return,
                }
            }
            Change::Move(member, host) => MemberChange::Update(Member {
                id: member.0,
                peer_urls: self.hosts[host].config.peer_urls.clone(),
                ..Member::default()
            }),
            Change::Add(host, is_learner) => {
                let url = peer_url(host);
                let known = self
                    .most_advanced()
                    .map(|incarnation| (incarnation.parts.cluster_id, incarnation.parts.cluster.members()));
                // A lagging member may still list the previous owner of this URL, and the new member would refuse to
                // start as that one.
                let is_unstarted = |member: &Member| !member.is_started() && member.peer_urls.contains(&url);
                match known {
                    Some((cluster_id, members)) if members.iter().any(is_unstarted) => {
                        let mut running = self.hosts.iter().filter_map(|host| host.incarnation.as_ref());
                        let birth = running.find_map(|running| running.parts.birth);
                        return self.join(
                            host,
                            ExistingCluster {
                                cluster_id,
                                birth,
                                members,
                                is_restored: false,
                            },
                        );
                    }
                    _ => add_request(url, is_learner, unix_ms(self.now)),
                }
            }
        };
        let template = match change {
            Change::Remove(_) => "is asked to remove a member: {x}",
            Change::Add(..) => "is asked to add a member: {x}",
            Change::Promote(_) => "is asked to promote a learner: {x}",
            Change::Move(..) => "is asked to update a peer URL: of member {x}",
        };
        self.trace.mark(self.now, via, template, [request.member_id(), 0, 0, 0]);
        self.with_member(via, None, |incarnation, out| incarnation.change_members(&request, out));
    }

    fn join(&mut self, host: usize, existing: ExistingCluster) {
        if self.hosts[host].is_member {
            return;
        }
        self.trace
            .mark(self.now, host, "joins: {} members", [existing.members.len() as u64, 0, 0, 0]);
        self.hosts[host].join(existing);
        self.joined += 1;
        self.schedule(10_000, Event::Start(host));
        if self.faults_ended_at.is_some() {
            self.schedule(SECOND, Event::Client(self.options.clients as usize + host));
        }
    }

    /// Whether any other running member has applied this member's removal.
    pub(super) fn is_removed(&self, member: MemberId) -> bool {
        let mut running = self.hosts.iter().filter_map(|host| host.incarnation.as_ref());
        running.any(|incarnation| incarnation.member != member && incarnation.parts.cluster.is_removed(member))
    }

    /// Starts the grace period of a member that has applied its removal, or learned of it from its peers.
    pub(super) fn schedule_decommission(&mut self, host: usize, incarnation: u64) {
        self.schedule(REMOVED_GRACE, Event::Decommission(host, incarnation));
    }

    /// Schedules the operator's stop of a removed member, which keeps running if too few peers can tell it of its
    /// removal.
    pub(super) fn stop_by_operator(&mut self, host: usize, incarnation: u64) {
        self.schedule(3 * SECOND, Event::Decommission(host, incarnation));
    }

    pub(super) fn decommission(&mut self, host: usize, incarnation: u64) {
        let Some(member) = self.hosts[host]
            .incarnation
            .as_ref()
            .filter(|running| running.number == incarnation)
            .map(|incarnation| incarnation.member)
        else {
            return;
        };
        if self.is_removed(member) {
            self.free_host(host, member);
        } else {
            // No other member knows of the removal yet, so stopping this one would cost a cluster of two its quorum.
            self.schedule_decommission(host, incarnation);
        }
    }

    /// Wipes the host, so that another member can use it.
    pub(super) fn free_host(&mut self, host: usize, member: MemberId) {
        self.trace.mark(self.now, host, "is removed: member {x}", [member.0, 0, 0, 0]);
        self.member_hosts.remove(&member.0);
        self.hosts[host].clear(host);
        self.removed += 1;
    }
}

pub(super) fn add_request(url: String, is_learner: bool, unix_ms: u64) -> MemberChange {
    let urls = vec![url];
    let id = member::derive_member_id(&urls, "etcd-cluster", Some(unix_ms));
    MemberChange::Add(Member {
        id: id.0,
        peer_urls: urls,
        is_learner,
        ..Member::default()
    })
}
