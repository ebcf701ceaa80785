//! Checks that every automatic action and every exit has an injected cause.

use std::time::Duration;

use super::liveness::majorities;
use crate::hosts::journal::{Effect, Event, Journal, Observation, Span, Time};

/// For how long after its end a fault still explains an action. TCP backs off, and a member has entries to catch up on.
const AFTERMATH: Duration = Duration::from_secs(20);
/// For how long a member may stop to install a copy. It has fetched and verified the copy before.
const MAX_INSTALL_TIME: Duration = Duration::from_secs(10);
/// A transfer from a former leader can still arrive, and so a member can need a second one.
const MAX_SNAPSHOTS: usize = 2;
/// Members purge every 30 s, and a leader retries a snapshot's part for 60 s after its receiver has exited.
pub(crate) const MAX_PURGE_TIME: Duration = Duration::from_secs(95);

const DISK_FAULTS: [Effect; 3] = [Effect::SlowDisk, Effect::Frozen, Effect::MachineStall];
const DAMAGE: [Effect; 3] = [Effect::DatabaseDamage, Effect::WalDamage, Effect::ChecksumDamage];

/// Describes each action from `from` to `until` that has no cause.
pub(crate) fn check(journal: &Journal, from: Time, until: Time) -> Vec<String> {
    let unexplained = journal.observed_since(from).filter_map(|seen| {
        let missing = Context { journal, seen, until }.missing_cause()?;
        Some(format!(
            "restraint: at {:.2} s, m{} {:?} {missing}",
            seen.at.as_secs_f64(),
            seen.host,
            seen.event
        ))
    });
    unexplained.collect()
}

struct Context<'a> {
    journal: &'a Journal,
    seen: &'a Observation,
    until: Time,
}

impl Context<'_> {
    fn missing_cause(&self) -> Option<&'static str> {
        if self.has(&[Effect::OtherRelease]) {
            return None;
        }
        let (is_explained, missing) = match &self.seen.event {
            Event::Crashed(_) => (false, "must never happen"),
            Event::Exited { .. } => (
                self.has(&DAMAGE) || self.has(&[Effect::NoSpace, Effect::NoData, Effect::Joining, Effect::Leaving]),
                "without damage, a full disk or a membership change",
            ),
            Event::Quarantined { evidence, .. } if evidence == "wal" => {
                (self.has(&[Effect::WalDamage]), "without damage to its WAL")
            }
            Event::Quarantined { .. } | Event::FetchesCopy { .. } => (
                self.has(&[Effect::DatabaseDamage, Effect::ChecksumDamage]),
                "without damage to its database",
            ),
            Event::Damaged(_) | Event::Repaired => (self.has(&DAMAGE), "without damage"),
            Event::StopsForRepair => (self.has_installed_promptly(), "and stayed out of its quorum for too long"),
            Event::ReceivesSnapshot => (self.undisturbed_snapshots() <= MAX_SNAPSHOTS, "again, without a new fault"),
            Event::KeepsWal => (self.may_keep_wal(), "although no member or backup waits for it"),
            Event::Replaced => (self.has(&[Effect::WalDamage, Effect::NoData]), "although it had its WAL"),
            Event::Removed => (self.has(&[Effect::Leaving, Effect::NoData]), "although it belongs to the cluster"),
            Event::Unfit { cause } | Event::Transfers { cause } => (self.explains(cause), "without such a fault"),
            _ => return None,
        };
        if is_explained { None } else { Some(missing) }
    }

    fn recent_spans(&self) -> impl Iterator<Item = &Span> {
        self.journal.spans_between(self.seen.at.saturating_sub(AFTERMATH), self.seen.at)
    }

    /// Whether the host has recently had one of these effects.
    fn has(&self, effects: &[Effect]) -> bool {
        let has_aftermath = |span: &Span| span.effect != Effect::OtherRelease || span.until > self.seen.at;
        self.recent_spans()
            .any(|span| effects.contains(&span.effect) && span.touches(self.seen.host) && has_aftermath(span))
    }

    fn was_impaired(&self, host: u8) -> bool {
        self.recent_spans().any(|span| span.impairs() && span.touches(host))
    }

    fn explains(&self, cause: &str) -> bool {
        let host = self.seen.host;
        match cause {
            "damaged" => self.has(&DAMAGE),
            "wal-stalled" | "database-stalled" | "stalled-disk" | "slow-disk" => self.has(&DISK_FAULTS),
            // A member that was down or cut off has a snapshot or a backlog to apply.
            "apply-stalled" => self.was_impaired(host) || self.has(&DISK_FAULTS) || self.has(&DAMAGE),
            "slow-cpu" | "slow" => self.has(&DISK_FAULTS) || self.has(&DAMAGE),
            "no-quorum" | "entries-lost" | "writes-lost" | "lagging" | "cannot-replicate" | "reach" => {
                let from = self.seen.at.saturating_sub(AFTERMATH);
                let leaders = self.journal.leaders_between(from, self.seen.at);
                let mut beginnings = self.recent_spans().map(|span| span.from.max(from));
                self.was_impaired(host)
                    || leaders.iter().any(|leader| self.was_impaired(*leader))
                    || beginnings.any(|at| majorities(self.journal, at).is_empty())
            }
            // No member has a priority, and a new cause needs a rule here.
            _ => false,
        }
    }

    /// The number of snapshots that the host has begun to receive since its start, the last election, and the last
    /// fault of it or its leader.
    fn undisturbed_snapshots(&self) -> usize {
        let Observation { at, host, .. } = *self.seen;
        let leader = self.journal.leaders_between(at, at).pop().unwrap_or(host);
        let disturbs = |span: &&Span| {
            let is_fault = span.impairs() && !matches!(span.effect, Effect::Joining | Effect::Leaving | Effect::NoData);
            is_fault && (span.touches(host) || span.touches(leader))
        };
        let calm_from = self
            .journal
            .spans_between(Time::ZERO, at)
            .filter(disturbs)
            .map(|span| span.until)
            .max();
        let observed = self
            .journal
            .observed_since(calm_from.unwrap_or_default())
            .filter(|seen| seen.at <= at);
        let resets =
            |seen: &Observation| seen.event == Event::Leads || seen.host == host && seen.event == Event::Started;
        let in_this_term = observed.rev().take_while(|seen| !resets(seen));
        in_this_term
            .filter(|seen| seen.host == host && seen.event == Event::ReceivesSnapshot)
            .count()
    }

    /// A slow link or disk can prolong a snapshot or a backup. A receiver without room is no reason.
    fn may_keep_wal(&self) -> bool {
        let from = self.seen.at.saturating_sub(MAX_PURGE_TIME);
        let delays = |span: &&Span| span.effect == Effect::Links || DISK_FAULTS.contains(&span.effect);
        let delayed = self.journal.spans_between(from, self.seen.at).filter(delays);
        let delay: Duration = delayed.map(|span| span.until.min(self.seen.at) - span.from.max(from)).sum();
        delay > MAX_PURGE_TIME / 3 || self.has(&DAMAGE) || self.has(&[Effect::NoSpace]) || self.has_slow_receiver()
    }

    /// A member with a nearly full disk may accept a small snapshot, and then catch up a little between its exits.
    fn has_slow_receiver(&self) -> bool {
        let earlier = self.journal.observed_since(Time::ZERO).filter(|seen| seen.at <= self.seen.at);
        let mut transfers = earlier.filter(|seen| matches!(seen.event, Event::ReceivesSnapshot | Event::SentSnapshot));
        transfers.next_back().is_some_and(|last| {
            let was_starved = |span: &Span| span.effect == Effect::NoSpace && span.from <= last.at;
            last.event == Event::SentSnapshot && last.host == self.seen.host && self.recent_spans().any(was_starved)
        })
    }

    /// Installing a copy needs no other member, so only a fault of this host may delay it.
    fn has_installed_promptly(&self) -> bool {
        let Observation { at, host, .. } = *self.seen;
        let deadline = at + MAX_INSTALL_TIME;
        let is_end = |seen: &Observation| {
            let ends = matches!(seen.event, Event::Repaired | Event::RepairFailed(_) | Event::Exited { .. });
            ends && seen.host == host && seen.at <= deadline
        };
        let is_local = |span: &Span| span.effect == Effect::Down || DISK_FAULTS.contains(&span.effect);
        deadline > self.until
            || self.journal.observed_since(at).any(is_end)
            || self
                .journal
                .spans_between(at, deadline)
                .any(|span| is_local(span) && span.touches(host))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether m2 may do this at second 30, if `host` of five has had a fault from second 15 to second 20.
    fn allows(effect: Effect, host: u8, event: &Event) -> bool {
        let mut span = Span::new(effect, &[host]);
        if effect == Effect::Links {
            span.links.extend((1..=5).filter(|other| *other != host).map(|other| (host, other)));
        }
        let journal = Journal::of_cluster(5).with(span, 15..20);
        check(&journal.seeing(30, 2, event.clone()), Time::ZERO, Time::from_secs(100)).is_empty()
    }

    fn unfit(cause: &str) -> Event {
        Event::Unfit { cause: cause.to_owned() }
    }

    #[test]
    fn an_action_needs_a_fault_of_its_own_kind_at_its_own_host() {
        let quarantined = Event::Quarantined {
            evidence: "database".to_owned(),
            detail: String::new(),
        };
        let exited = Event::Exited {
            status: String::new(),
            last_words: String::new(),
        };
        let cases = [
            (quarantined, Effect::DatabaseDamage, Effect::Down),
            (Event::Replaced, Effect::WalDamage, Effect::DatabaseDamage),
            (exited, Effect::NoSpace, Effect::SlowDisk),
            (unfit("wal-stalled"), Effect::SlowDisk, Effect::Links),
            (unfit("no-quorum"), Effect::Links, Effect::None),
            (unfit("apply-stalled"), Effect::Links, Effect::None),
        ];
        for (event, cause, no_cause) in cases {
            assert!(allows(cause, 2, &event), "{event:?}");
            assert!(!allows(cause, 3, &event), "{event:?}");
            assert!(!allows(no_cause, 2, &event), "{event:?}");
        }
    }

    #[test]
    fn a_fault_of_the_leader_explains_a_stall_but_no_slow_disk() {
        assert!(allows(Effect::SlowDisk, 1, &unfit("writes-lost")));
        assert!(!allows(Effect::SlowDisk, 1, &unfit("slow-disk")));
    }

    #[test]
    fn an_old_fault_explains_nothing() {
        let journal = Journal::of_cluster(3).with(Span::new(Effect::Links, &[2]), 1..9);
        assert_eq!(check(&journal.seeing(30, 2, unfit("no-quorum")), Time::ZERO, Time::MAX).len(), 1);
    }

    #[test]
    fn a_snapshot_is_repeated_only_during_a_fault() {
        let violations = |fault_until| {
            let journal = Journal::of_cluster(3).with(Span::new(Effect::Links, &[2]), 0..fault_until);
            let journal = (10..13).fold(journal, |journal, at| journal.seeing(at, 2, Event::ReceivesSnapshot));
            check(&journal, Time::ZERO, Time::MAX).len()
        };
        assert_eq!((violations(9), violations(20)), (1, 0));
    }

    #[test]
    fn a_frozen_donor_must_not_keep_a_member_stopped() {
        let violations = |repaired_at| {
            let journal = Journal::of_cluster(3)
                .with(Span::new(Effect::DatabaseDamage, &[2]), 0..90)
                .with(Span::new(Effect::Frozen, &[3]), 10..40)
                .seeing(10, 2, Event::StopsForRepair)
                .seeing(repaired_at, 2, Event::Repaired);
            check(&journal, Time::ZERO, Time::from_secs(100)).len()
        };
        assert_eq!(violations(12), 0);
        assert_eq!(violations(41), 1);
    }

    #[test]
    fn a_leader_keeps_its_wal_for_a_full_member_only_if_its_last_snapshot_arrived() {
        let allows = |last: (u8, Event)| {
            let journal = Journal::of_cluster(3).with(Span::new(Effect::NoSpace, &[3]), 0..90);
            let journal = journal.seeing(10, 1, Event::SentSnapshot).seeing(11, last.0, last.1);
            check(&journal.seeing(80, 1, Event::KeepsWal), Time::ZERO, Time::from_secs(100)).is_empty()
        };
        assert!(allows((3, Event::Started)));
        assert!(!allows((3, Event::ReceivesSnapshot)));
    }
}
