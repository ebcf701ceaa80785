//! Peer traffic other than Raft: connection state, removal claims, forwarded lease requests, and hashes for corruption
//! checks.

use api::MemberId;
use member::lessor::call;
use member::maintenance::corruption::{self, PeerHash};
use member::removal::{Probe, ProbeResult, Question, Reception, Step};
use member::replicate::Input;

use super::Micros;
use super::agenda::Event;
use super::life::{Forward, Life, Work};
use super::planted::Planted;
use super::policies::FastFailover;
use super::run::Cluster;

impl Cluster {
    /// The member on `to`, if a request from `from` and its response get through.
    fn reachable(&self, from: usize, to: usize) -> Option<&Life> {
        let is_cut = self.network.is_cut(from, to) || self.network.is_cut(to, from);
        let is_awake = self.hosts[to].still_paused(self.now) == 0;
        self.hosts[to].life.as_ref().filter(|_| from != to && !is_cut && is_awake)
    }

    fn latency(&mut self) -> Micros {
        self.chance.between(self.options.delay.0, self.options.delay.1)
    }

    /// Makes a member's address respond like a `--force-new-cluster` copy, which tells all other members that they were
    /// removed. Lasts until the partitions heal.
    pub(super) fn start_impostor(&mut self) {
        let Some(host) = self.options.policies.impostor.filter(|_| self.options.fault_every > 0) else {
            return;
        };
        if self.calm_since.is_none() && self.impostor.is_none() && self.chance.one_in(6) {
            self.trace
                .mark(self.now, host, "is replaced by a copy with --force-new-cluster", [0; 4]);
            self.impostor = Some(host);
            self.cut_off(&[host]);
        }
    }

    /// Some members find that `host` refuses connections, whether or not it is still running.
    pub(super) fn refuse_connections(&mut self, host: usize) {
        let members = self.places.iter().filter(|(_, at)| **at == host);
        let members: Vec<MemberId> = members.map(|(id, _)| MemberId(*id)).collect();
        if self.options.policies.fast_failover == FastFailover::None {
            return;
        }
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            let life = self.hosts[other].life.as_ref().map(|life| life.number);
            let Some(life) = life.filter(|_| !self.chance.one_in(5)) else {
                continue;
            };
            let after = 2 * self.latency();
            for member in &members {
                self.plan(after, Event::Work(other, life, Work::Step(Input::PeerGone(*member))));
            }
        }
    }

    /// Updates a member's connections. It runs at each tick, because the real transport keeps dialling all peers.
    pub(super) fn dial_peers(&mut self, host: usize) {
        let Some(member) = self.hosts[host].life.as_ref().map(|life| life.member) else {
            return;
        };
        let reception = |(id, at): (&u64, &usize)| {
            let reception = match self.reachable(host, *at) {
                _ if self.impostor == Some(*at) && *at != host => Reception::Removed,
                Some(there) if there.parts.cluster.is_removed(member) => Reception::Removed,
                Some(_) => Reception::Accepted,
                None => return None,
            };
            Some((MemberId(*id), reception))
        };
        let receptions: Vec<_> = self.places.iter().filter_map(reception).collect();
        let Some(life) = &mut self.hosts[host].life else { return };
        life.links.retain(|id, _| receptions.contains(&(*id, Reception::Accepted)));
        for (id, reception) in &receptions {
            match reception {
                Reception::Accepted => drop(life.links.entry(*id).or_insert(life.now)),
                _ => life.is_doubted = true,
            }
        }
        if life.is_doubted {
            self.detect_removal(host, &receptions);
        }
    }

    fn detect_removal(&mut self, host: usize, receptions: &[(MemberId, Reception)]) {
        let Some(life) = &mut self.hosts[host].life else { return };
        let members = life.parts.cluster.members();
        let had_leader = life.parts.progress.leader_seen_at().is_some();
        let reported = had_leader && self.options.planted != Some(Planted::FirstClaimBelieved);
        for (id, reception) in receptions {
            for url in members
                .iter()
                .filter(|member| member.id() == *id)
                .flat_map(|member| &member.peer_urls)
            {
                let is_new = life.detector.observe((*id, url.clone()), *reception, reported);
                life.may_yield |= is_new && *reception == Reception::Removed && !had_leader;
            }
        }
        life.may_yield |= members.iter().filter(|member| !member.is_learner).count() <= 2;
        if life.is_probing {
            return;
        }
        let (member, number, may_yield) = (life.member, life.number, life.may_yield);
        match life.detector.step(life.now, &members, life.leader().1 != 0) {
            Step::Wait(_) => {}
            Step::Probe(probe) => {
                life.is_probing = true;
                let after = 2 * self.latency();
                self.plan(after, Event::Probe(host, number, probe));
            }
            Step::Stop(_) if self.was_removed.contains(&member) => {
                self.reach("a member learned of its removal from its peers");
                self.goes(host, number);
            }
            Step::Stop(_) if may_yield => {
                self.reach("a member yielded to a forced cluster");
                self.leave(host);
            }
            Step::Stop(by) => self.fail(format!("m{host} stops as removed, and is not: claimed by {by:?}")),
        }
    }

    pub(super) fn probe(&mut self, host: usize, number: u64, probe: &Probe) {
        let result = self.probe_result(host, probe).unwrap_or(ProbeResult::Inconclusive);
        self.at(host, Some(number), |life, _| {
            life.is_probing = false;
            life.detector.probed(life.now, probe, result);
            Ok(())
        });
    }

    fn probe_result(&self, host: usize, probe: &Probe) -> Option<ProbeResult> {
        let at = *self.places.get(&probe.address.0.0)?;
        let is_impostor = self.impostor == Some(at);
        let there = if is_impostor {
            self.hosts[at].life.as_ref()
        } else {
            self.reachable(host, at)
        }?;
        let holds = match probe.question {
            Question::Identity => return Some(ProbeResult::Identity(Some(there.member))),
            Question::Serves => is_impostor || there.leader().1 != 0,
            Question::HasAllData => {
                let own = self.hosts[host].life.as_ref()?.parts.store.hash_kv(0).ok()?;
                there.parts.store.hash_kv(own.revision).is_ok_and(|theirs| theirs == own)
            }
        };
        Some(if holds { ProbeResult::Yes } else { ProbeResult::No })
    }

    /// Delivers work to a member over the network. A lost request or response ends in its caller's timeout.
    fn deliver(&mut self, from: usize, to: MemberId, life: Option<u64>, work: Work) -> bool {
        let at = self.places.get(&to.0).copied().filter(|at| !self.network.is_cut(from, *at));
        let Some((at, number)) = at.and_then(|at| Some((at, self.hosts[at].life.as_ref()?.number))) else {
            return false;
        };
        let after = self.latency();
        self.plan(after, Event::Work(at, life.unwrap_or(number), work));
        true
    }

    pub(super) fn forward(&mut self, host: usize, leader: MemberId, forward: Forward) {
        self.reach("a lease request was forwarded");
        if !self.deliver(host, leader, None, Work::Forwarded(forward)) {
            let (life, token) = forward.token;
            self.plan(1_000, Event::Work(host, life, Work::Lease(token, call::Event::Failed)));
        }
    }

    pub(super) fn respond(&mut self, host: usize, forward: Forward, event: call::Event) {
        let (life, token) = forward.token;
        self.deliver(host, forward.from, Some(life), Work::Lease(token, event));
    }

    pub(super) fn ask_for_hashes(&mut self, host: usize, life: u64, (round, revision): (u64, i64)) {
        // Hashing takes a while on a large database.
        let after = self.latency() + self.chance.pick(&[0, 0, 700_000]);
        self.plan(after, Event::Hashes(host, life, round, revision));
    }

    pub(super) fn collect_hashes(&mut self, host: usize, number: u64, round: u64, revision: i64) {
        let Some(life) = &self.hosts[host].life else { return };
        let hash_of = |id: MemberId| {
            let store = &self.reachable(host, *self.places.get(&id.0)?)?.parts.store;
            let hash = store.hash_kv(revision).ok()?;
            let compact_revision = match self.options.planted {
                Some(Planted::CompactionsConfused) => life.parts.store.compact_revision(),
                _ => hash.compact_revision,
            };
            Some(PeerHash {
                hash: hash.hash,
                compact_revision,
                revision: store.revision(),
            })
        };
        let others = life.parts.cluster.members().into_iter().filter(|member| member.id() != life.member);
        let responses =
            corruption::Event::Responses(others.map(|member| (member.id(), hash_of(member.id()))).collect());
        let after = self.latency();
        self.plan(after, Event::Work(host, number, Work::Check(round, responses)));
    }
}
