//! Peer traffic other than Raft: connection state, removal claims, forwarded lease requests, and hashes for corruption
//! checks.

use api::MemberId;
use lifecycle::{Probe, ProbeKind, ProbeResult, Reception, RemovalStep};
use member::{Input, PeerHash};

use super::Micros;
use super::events::Event;
use super::incarnation::{Forward, Incarnation, Work};
use super::injected::InjectedBug;
use super::policies::FastFailover;
use super::run::Cluster;

impl Cluster {
    /// The member on `to`, if a request from `from` and its response get through.
    fn reachable(&self, from: usize, to: usize) -> Option<&Incarnation> {
        let is_cut = self.network.is_cut(from, to) || self.network.is_cut(to, from);
        let is_awake = self.hosts[to].pause_remaining(self.now) == 0;
        self.hosts[to].incarnation.as_ref().filter(|_| from != to && !is_cut && is_awake)
    }

    pub(super) fn latency(&mut self) -> Micros {
        self.rng.between(self.options.delay.0, self.options.delay.1)
    }

    /// Makes a member's address respond like a `--force-new-cluster` copy, which tells all other members that they were
    /// removed. Lasts until the partitions heal. It tests that a claim alone stops no member, so it offers no proof
    /// of a recovery; `succession` has the runs with that proof.
    pub(super) fn start_impostor(&mut self) {
        let Some(host) = self.options.policies.impostor.filter(|_| self.options.fault_every > 0) else {
            return;
        };
        if self.faults_ended_at.is_none() && self.impostor.is_none() && self.rng.one_in(6) {
            self.trace
                .mark(self.now, host, "is replaced by a copy with --force-new-cluster", [0; 4]);
            self.impostor = Some(host);
            self.partition(&[host]);
        }
    }

    /// Some members find that `host` refuses connections, whether or not it is still running.
    pub(super) fn refuse_connections(&mut self, host: usize) {
        let members = self.member_hosts.iter().filter(|(_, peer_host)| **peer_host == host);
        let members: Vec<MemberId> = members.map(|(id, _)| MemberId(*id)).collect();
        if self.options.policies.fast_failover == FastFailover::None {
            return;
        }
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            let incarnation = self.hosts[other].incarnation.as_ref().map(|incarnation| incarnation.number);
            let Some(incarnation) = incarnation.filter(|_| !self.rng.one_in(5)) else {
                continue;
            };
            let after = 2 * self.latency();
            for member in &members {
                self.schedule(after, Event::Work(other, incarnation, Work::Step(Input::PeerGone(*member))));
            }
        }
    }

    /// Updates a member's connections. It runs at each tick, because the real transport keeps dialling all peers.
    pub(super) fn dial_peers(&mut self, host: usize) {
        let Some(member) = self.hosts[host].incarnation.as_ref().map(|incarnation| incarnation.member) else {
            return;
        };
        let reception = |(id, peer_host): (&u64, &usize)| {
            let reception = match self.reachable(host, *peer_host) {
                _ if self.impostor == Some(*peer_host) && *peer_host != host => Reception::Removed,
                Some(peer) if peer.parts.cluster.is_removed(member) => Reception::Removed,
                Some(_) => Reception::Accepted,
                None => return None,
            };
            Some((MemberId(*id), reception))
        };
        let receptions: Vec<_> = self.member_hosts.iter().filter_map(reception).collect();
        let Some(incarnation) = &mut self.hosts[host].incarnation else {
            return;
        };
        incarnation.links.retain(|id, _| receptions.contains(&(*id, Reception::Accepted)));
        for (id, reception) in &receptions {
            match reception {
                Reception::Accepted => drop(incarnation.links.entry(*id).or_insert(incarnation.now)),
                _ => incarnation.is_claimed_removed = true,
            }
        }
        if incarnation.is_claimed_removed {
            self.detect_removal(host, &receptions);
        }
    }

    fn detect_removal(&mut self, host: usize, receptions: &[(MemberId, Reception)]) {
        let Some(incarnation) = &mut self.hosts[host].incarnation else {
            return;
        };
        let members = incarnation.parts.cluster.members();
        let had_leader = incarnation.parts.progress.leader_seen_at().is_some();
        let reported = had_leader && self.options.planted != Some(InjectedBug::FirstClaimBelieved);
        for (id, reception) in receptions {
            for url in members
                .iter()
                .filter(|member| member.id() == *id)
                .flat_map(|member| &member.peer_urls)
            {
                let is_new = incarnation.detector.observe((*id, url.clone()), *reception, reported);
                incarnation.may_yield |= is_new && *reception == Reception::Removed && !had_leader;
            }
        }
        incarnation.may_yield |= members.iter().filter(|member| !member.is_learner).count() <= 2;
        if incarnation.is_probing {
            return;
        }
        let (member, number, may_yield) = (incarnation.member, incarnation.number, incarnation.may_yield);
        match incarnation.detector.step(incarnation.now, &members, incarnation.leader().1 != 0) {
            RemovalStep::Wait(_) => {}
            RemovalStep::Probe(probe) => {
                incarnation.is_probing = true;
                let after = 2 * self.latency();
                self.schedule(after, Event::Probe(host, number, probe));
            }
            RemovalStep::Stop(_) if self.was_removed.contains(&member) => {
                self.reach("a member learned of its removal from its peers");
                self.schedule_decommission(host, number);
            }
            RemovalStep::Stop(_) if may_yield => {
                self.reach("a member yielded to a forced cluster");
                self.restart_cleanly(host);
            }
            RemovalStep::Stop(by) => {
                self.fail(format!("m{host} stops as removed, but is still a member: claimed by {by:?}"))
            }
        }
    }

    pub(super) fn probe(&mut self, host: usize, number: u64, probe: &Probe) {
        let result = self.probe_result(host, probe).unwrap_or(ProbeResult::Inconclusive);
        self.with_member(host, Some(number), |incarnation, _| {
            incarnation.is_probing = false;
            incarnation.detector.probed(incarnation.now, probe, result);
            Ok(())
        });
    }

    fn probe_result(&self, host: usize, probe: &Probe) -> Option<ProbeResult> {
        let peer_host = *self.member_hosts.get(&probe.address.0.0)?;
        let is_impostor = self.impostor == Some(peer_host);
        let peer = if is_impostor {
            self.hosts[peer_host].incarnation.as_ref()
        } else {
            self.reachable(host, peer_host)
        }?;
        let holds = match probe.question {
            ProbeKind::Identity => return Some(ProbeResult::Identity(Some(peer.member))),
            ProbeKind::Serves => is_impostor || peer.leader().1 != 0,
            ProbeKind::HasAllData => {
                let own = self.hosts[host].incarnation.as_ref()?.parts.store.hash_kv(0).ok()?;
                peer.parts.store.hash_kv(own.revision).is_ok_and(|theirs| theirs == own)
            }
        };
        Some(if holds { ProbeResult::Yes } else { ProbeResult::No })
    }

    /// Delivers work to a member over the network. A lost request or response ends in its caller's timeout.
    fn deliver(&mut self, from: usize, to: MemberId, incarnation: Option<u64>, work: Work) -> bool {
        let peer_host = self
            .member_hosts
            .get(&to.0)
            .copied()
            .filter(|peer_host| !self.network.is_cut(from, *peer_host));
        let Some((peer_host, number)) =
            peer_host.and_then(|peer_host| Some((peer_host, self.hosts[peer_host].incarnation.as_ref()?.number)))
        else {
            return false;
        };
        let after = self.latency();
        self.schedule(after, Event::Work(peer_host, incarnation.unwrap_or(number), work));
        true
    }

    pub(super) fn forward(&mut self, host: usize, leader: MemberId, forward: Forward) {
        self.reach("a lease request was forwarded");
        if !self.deliver(host, leader, None, Work::Forwarded(forward)) {
            let (incarnation, token) = forward.token;
            self.schedule(
                1_000,
                Event::Work(host, incarnation, Work::Lease(token, member::LeaseEvent::Failed)),
            );
        }
    }

    pub(super) fn respond_to_forward(&mut self, host: usize, forward: Forward, event: member::LeaseEvent) {
        let (incarnation, token) = forward.token;
        self.deliver(host, forward.from, Some(incarnation), Work::Lease(token, event));
    }

    pub(super) fn request_hashes(&mut self, host: usize, incarnation: u64, (round, revision): (u64, i64)) {
        // Hashing takes a while on a large database.
        let after = self.latency() + self.rng.pick(&[0, 0, 700_000]);
        self.schedule(after, Event::Hashes(host, incarnation, round, revision));
    }

    pub(super) fn collect_hashes(&mut self, host: usize, number: u64, round: u64, revision: i64) {
        let Some(incarnation) = &self.hosts[host].incarnation else { return };
        let hash_of = |id: MemberId| {
            let store = &self.reachable(host, *self.member_hosts.get(&id.0)?)?.parts.store;
            let hash = store.hash_kv(revision).ok()?;
            let compact_revision = match self.options.planted {
                Some(InjectedBug::CompactionsConfused) => incarnation.parts.store.compact_revision(),
                _ => hash.compact_revision,
            };
            Some(PeerHash {
                hash: hash.hash,
                compact_revision,
                revision: store.revision(),
            })
        };
        let others = incarnation
            .parts
            .cluster
            .members()
            .into_iter()
            .filter(|member| member.id() != incarnation.member);
        let responses =
            member::CheckEvent::Responses(others.map(|member| (member.id(), hash_of(member.id()))).collect());
        let after = self.latency();
        self.schedule(after, Event::Work(host, number, Work::Check(round, responses)));
    }
}
