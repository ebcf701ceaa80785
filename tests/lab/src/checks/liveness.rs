//! Checks that writes resume while faults are still in place, whenever a connected, intact majority exists.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::hosts::journal::{Effect, Event, Journal, Span, Time};

pub(crate) const MAX_PAUSE: Duration = Duration::from_secs(10);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// A time without an acknowledged write, throughout which the same hosts were a connected, intact majority.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pause {
    pub from: Time,
    pub length: Duration,
    pub majority: Vec<u8>,
}

/// Returns the longest pause between `from` and `until`. `acknowledged` holds the times of acknowledgements, in order.
pub(crate) fn longest_pause(journal: &Journal, acknowledged: &[Time], from: Time, until: Time) -> Pause {
    let mut longest = Pause::default();
    let mut intact_since: BTreeMap<Vec<u8>, Time> = BTreeMap::new();
    let mut at = from;
    while at <= until {
        let since = |majority: Vec<u8>| {
            let since = intact_since.get(&majority).copied().unwrap_or(at);
            (majority, since)
        };
        intact_since = majorities(journal, at).into_iter().map(since).collect();
        let last_write = acknowledged[..acknowledged.partition_point(|time| *time <= at)].last();
        for (majority, since) in &intact_since {
            let from = last_write.map_or(*since, |last| *last.max(since));
            if at - from > longest.length {
                longest = Pause {
                    from,
                    length: at - from,
                    majority: majority.clone(),
                };
            }
        }
        at += SAMPLE_INTERVAL;
    }
    longest
}

/// All smallest majorities whose hosts have no fault, and no faulty link between them.
pub(crate) fn majorities(journal: &Journal, at: Time) -> Vec<Vec<u8>> {
    let spans: Vec<&Span> = journal.spans_between(at, at).collect();
    if has_half_working_stranger(&spans, &journal.leaders_between(at, at)) {
        return Vec::new();
    }
    let roster: Vec<u8> = journal.roster_at(at).iter().copied().collect();
    let quorum = roster.len() / 2 + 1;
    let spoils = |span: &&Span, hosts: &[u8]| match span.effect {
        Effect::Links => span.links.iter().any(|(from, to)| hosts.contains(from) && hosts.contains(to)),
        // The others can lead and serve with its vote.
        Effect::DatabaseDamage if votes_in_quarantine(journal, span, at) && are_current(journal, hosts, span, at) => {
            false
        }
        _ => span.impairs() && span.hosts.iter().any(|host| hosts.contains(host)),
    };
    let subset = |bits: u32| -> Vec<u8> {
        let indexes = (0..roster.len()).filter(|index| bits >> index & 1 == 1);
        indexes.map(|index| roster[index]).collect()
    };
    (0..1 << roster.len())
        .map(subset)
        .filter(|hosts| hosts.len() == quorum && !spans.iter().any(|span| spoils(span, hosts)))
        .collect()
}

/// Whether the member with this damage has found it while it runs, and has not announced a stop since.
fn votes_in_quarantine(journal: &Journal, damage: &Span, at: Time) -> bool {
    let own = journal
        .observed_since(damage.from)
        .filter(|seen| seen.at <= at && damage.touches(seen.host));
    let is_voting = own.rev().find_map(|seen| match seen.event {
        Event::Quarantined { .. } => Some(true),
        Event::Started | Event::Exited { .. } | Event::StopsForRepair => Some(false),
        _ => None,
    });
    is_voting == Some(true)
}

/// Whether the hosts have had no other fault since shortly before the damage. One that lags may need a snapshot, which a
/// quarantined member cannot send.
fn are_current(journal: &Journal, hosts: &[u8], damage: &Span, at: Time) -> bool {
    let mut spans = journal
        .spans_between(damage.from.saturating_sub(MAX_PAUSE), at)
        .filter(|span| span.impairs());
    !spans.any(|span| span.hosts.iter().any(|host| hosts.contains(host) && !damage.touches(*host)))
}

/// etcd keeps its leadership while it half works, and the previous release is not under test.
fn has_half_working_stranger(spans: &[&Span], leaders: &[u8]) -> bool {
    let strangers = spans
        .iter()
        .filter(|span| span.effect == Effect::OtherRelease)
        .flat_map(|span| &span.hosts);
    let half_works = |host: &u8| {
        let is_gray = |span: &&Span| matches!(span.effect, Effect::Links | Effect::SlowDisk) && span.touches(*host);
        spans.iter().any(is_gray)
    };
    strangers.filter(|host| leaders.contains(host)).any(half_works)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The longest pause in seconds, if no write is acknowledged from second 10 to second 40.
    fn pause(journal: &Journal) -> u64 {
        let acknowledged: Vec<Time> = (0..=10).chain(40..=60).map(Time::from_secs).collect();
        let pause = longest_pause(journal, &acknowledged, Time::ZERO, Time::from_secs(60));
        pause.length.as_secs_f64().round() as u64
    }

    fn cut(from: u8, to: u8) -> Span {
        Span {
            links: vec![(from, to)],
            ..Span::new(Effect::Links, &[from])
        }
    }

    #[test]
    fn a_fault_of_a_minority_excuses_no_pause() {
        let down = Span::new(Effect::Down, &[1, 2]);
        assert_eq!(pause(&Journal::of_cluster(5).with(down, 10..40)), 30);
        assert_eq!(pause(&Journal::of_cluster(3).with(cut(1, 2), 0..60).with(cut(1, 3), 0..60)), 30);
    }

    #[test]
    fn the_pause_counts_from_the_return_of_the_majority() {
        let journal = Journal::of_cluster(3).with(Span::new(Effect::Down, &[1]), 5..60);
        assert_eq!(pause(&journal.clone().with(Span::new(Effect::SlowDisk, &[2]), 10..28)), 12);
        assert_eq!(pause(&journal.with(cut(3, 2), 10..36)), 4);
    }

    #[test]
    fn each_majority_gets_its_own_time() {
        let down = |host| Span::new(Effect::Down, &[host]);
        assert_eq!(pause(&Journal::of_cluster(3).with(down(1), 10..25).with(down(2), 25..40)), 15);
    }

    #[test]
    fn a_quarantined_member_counts_until_it_stops() {
        let quarantined = Event::Quarantined {
            evidence: String::new(),
            detail: String::new(),
        };
        let journal = Journal::of_cluster(3)
            .with(Span::new(Effect::DatabaseDamage, &[2]), 0..60)
            .with(Span::new(Effect::Frozen, &[3]), 10..40)
            .seeing(5, 2, quarantined);
        assert_eq!(pause(&journal), 30);
        assert_eq!(pause(&journal.clone().with(Span::new(Effect::Down, &[1]), 1..9)), 1);
        assert_eq!(pause(&journal.seeing(14, 2, Event::StopsForRepair)), 4);
    }

    #[test]
    fn etcd_is_excused_only_as_a_leader_that_half_works() {
        let mixed = |host, effect| {
            let journal = Journal::of_cluster(3).with(Span::new(Effect::OtherRelease, &[host]), 0..60);
            pause(&journal.with(Span::new(effect, &[host]), 10..40))
        };
        assert_eq!(mixed(1, Effect::SlowDisk), 1);
        assert_eq!(mixed(1, Effect::Down), 30);
        assert_eq!(mixed(2, Effect::SlowDisk), 30);
    }
}
