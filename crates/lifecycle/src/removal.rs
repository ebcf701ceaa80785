//! Decides when a member stops because its peers say that it was removed.
//!
//! An address may be wrong, or a data directory copied. So one peer's claim alone never stops a member that has had a
//! leader in a cluster of three or more; `succession` verifies whether that peer was recovered. A member stops when:
//! - so many voters claim it that no quorum with this member is left;
//! - it has had no leader yet and the claimant serves without it, because two clusters must not serve side by side; or
//! - it is one of two, has lost its leader, and the claimant has all of its data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::MemberId;
use member::Member;

/// The delay before an inconclusive probe is repeated.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// A member and one of its peer URLs.
pub type Address = (MemberId, String);

/// How the process at a peer address responds to this member's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reception {
    Accepted,
    /// It does not know this member, or is not the member that was expected there.
    Unknown,
    /// It claims that this member was removed.
    Removed,
}

/// What a probe finds out about the process at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeKind {
    /// Which member is it?
    Identity,
    /// Does it serve a linearizable read?
    Serves,
    /// Is its hash at this member's revision equal to this member's?
    HasAllData,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub address: Address,
    pub reception: Reception,
    /// What to find out.
    pub question: ProbeKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// `None` for anything but another member of this cluster.
    Identity(Option<MemberId>),
    Yes,
    No,
    Inconclusive,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemovalStep {
    /// Run this probe, and pass its result to [`RemovalDetector::probed`].
    Probe(Probe),
    /// Step again after this time, or after a new reception; `None` means only after a new reception.
    Wait(Option<Duration>),
    /// Stop: these members, at these URLs, have removed this one.
    Stop(Vec<Address>),
}

#[derive(Debug)]
struct Observation {
    reception: Reception,
    /// Whether this member had already had a leader when it first got this response.
    had_leader: bool,
    /// The result of [`ProbeKind::Identity`].
    responder: Option<Option<MemberId>>,
    is_confirmed: bool,
    retry_at: Duration,
}

#[derive(Debug, Default)]
pub struct RemovalDetector {
    observations: BTreeMap<Address, Observation>,
    /// URLs whose lone claim turned out to be wrong.
    disproved: BTreeSet<String>,
}

impl RemovalDetector {
    /// Records how a peer responded to this member. Returns whether that has changed.
    pub fn observe(&mut self, address: Address, reception: Reception, had_leader: bool) -> bool {
        let is_new = self.observations.get(&address).is_none_or(|last| last.reception != reception);
        if is_new {
            let observation = Observation {
                reception,
                had_leader,
                responder: None,
                is_confirmed: false,
                retry_at: Duration::ZERO,
            };
            self.observations.insert(address, observation);
        }
        is_new
    }

    /// The addresses whose last response was a rejection.
    pub(crate) fn rejections(&self) -> impl Iterator<Item = (Address, Reception)> {
        let rejected = self.observations.iter().filter(|(_, last)| last.reception != Reception::Accepted);
        rejected.map(|(address, last)| (address.clone(), last.reception))
    }

    pub fn probed(&mut self, now: Duration, probe: &Probe, result: ProbeResult) {
        let observation = self.observations.get_mut(&probe.address);
        let Some(observation) = observation.filter(|observation| observation.reception == probe.reception) else {
            return;
        };
        match result {
            ProbeResult::Identity(responder) => observation.responder = Some(responder),
            ProbeResult::Yes => observation.is_confirmed = true,
            ProbeResult::No => drop(self.disproved.insert(probe.address.1.clone())),
            ProbeResult::Inconclusive => observation.retry_at = now + PROBE_INTERVAL,
        }
    }

    /// The caller runs one probe at a time.
    pub fn step(&mut self, now: Duration, members: &[Member], has_leader: bool) -> RemovalStep {
        let is_current = |(id, url): &Address| members.iter().any(|m| m.id() == *id && m.peer_urls.contains(url));
        self.observations.retain(|address, _| is_current(address));
        let voters = members.iter().filter(|member| !member.is_learner).count();
        let claims = self.claims(members);
        let named = |(id, address, _): &Claim<'_>| (*id, address.1.clone());
        if is_outvoted(voters, claims.len()) {
            return RemovalStep::Stop(claims.iter().map(named).collect());
        }
        if let Some(claim) = claims.iter().find(|(.., observation)| observation.is_confirmed) {
            return RemovalStep::Stop(vec![named(claim)]);
        }
        let unidentified = self.observations.iter().filter_map(|(address, observation)| {
            let is_open = observation.reception != Reception::Accepted && observation.responder.is_none();
            is_open.then_some((address, observation, ProbeKind::Identity))
        });
        let unverified = claims
            .iter()
            .filter_map(|&(claimant, address, observation)| match observation.had_leader {
                // A known member at another's address may be a forced learner or a copy.
                _ if claimant != address.0 && members.iter().any(|member| member.id() == claimant) => None,
                _ if self.disproved.contains(&address.1) => None,
                false => Some((address, observation, ProbeKind::Serves)),
                true => (voters <= 2).then_some((address, observation, ProbeKind::HasAllData)),
            });
        let mut wait = None;
        // The longest waiting goes first, so that an address that times out cannot starve the others.
        let mut open: Vec<_> = unidentified.chain(unverified).collect();
        open.sort_by_key(|(_, observation, _)| observation.retry_at);
        for (address, observation, question) in open {
            if now < observation.retry_at || question == ProbeKind::HasAllData && has_leader {
                wait = Some(PROBE_INTERVAL);
                continue;
            }
            return RemovalStep::Probe(Probe {
                address: address.clone(),
                reception: observation.reception,
                question,
            });
        }
        RemovalStep::Wait(wait)
    }

    /// Each claimant once, however many addresses lead to it. Learners' addresses do not count.
    fn claims(&self, members: &[Member]) -> Vec<Claim<'_>> {
        let mut seen = BTreeSet::new();
        let removed = self.observations.iter().filter(|(_, seen)| seen.reception == Reception::Removed);
        removed
            .filter(|((id, _), _)| members.iter().any(|member| member.id() == *id && !member.is_learner))
            .filter_map(|(address, observation)| Some((observation.responder??, address, observation)))
            .filter(|(claimant, ..)| seen.insert(*claimant))
            .collect()
    }
}

type Claim<'a> = (MemberId, &'a Address, &'a Observation);

fn is_outvoted(voters: usize, claims: usize) -> bool {
    claims > 1 && voters.saturating_sub(claims) < voters / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_claim_is_never_enough() {
        for (voters, needed) in [(1, 2), (2, 2), (3, 2), (4, 2), (5, 3), (6, 3), (7, 4)] {
            let fewest = (0..).find(|claims| is_outvoted(voters, *claims));
            assert_eq!(fewest, Some(needed), "of {voters}");
        }
    }

    #[test]
    fn a_claim_from_a_wrong_address_does_not_stop_a_starting_member() {
        let members = [1, 2, 3].map(|id| Member {
            id,
            peer_urls: vec![format!("url{id}")],
            ..Member::default()
        });
        let mut detector = RemovalDetector::default();
        detector.observe((MemberId(2), "url2".to_owned()), Reception::Removed, false);
        let RemovalStep::Probe(probe) = detector.step(Duration::ZERO, &members, false) else {
            panic!("the responder is not identified");
        };
        detector.probed(Duration::ZERO, &probe, ProbeResult::Identity(Some(MemberId(3))));
        assert_eq!(detector.step(Duration::ZERO, &members, false), RemovalStep::Wait(None));
    }

    #[test]
    fn one_process_at_two_addresses_counts_as_one_claim() {
        let member = |id: u64| Member {
            id,
            peer_urls: vec![format!("url{id}")],
            ..Member::default()
        };
        let members = [member(1), member(2), member(3)];
        for (responders, stops) in [([2, 2], false), ([2, 3], true)] {
            let mut detector = RemovalDetector::default();
            for (id, responder) in [2, 3].into_iter().zip(responders) {
                detector.observe((MemberId(id), format!("url{id}")), Reception::Removed, true);
                let RemovalStep::Probe(probe) = detector.step(Duration::ZERO, &members, true) else {
                    panic!("the responder is not identified");
                };
                detector.probed(Duration::ZERO, &probe, ProbeResult::Identity(Some(MemberId(responder))));
            }
            assert_eq!(matches!(detector.step(Duration::ZERO, &members, true), RemovalStep::Stop(_)), stops);
        }
    }
}
