//! Checks which members have led.

use std::time::Duration;

use super::Check;
use crate::hosts::journal::{Effect, Event, Journal, Time};

/// A minute, less the delay with which a log line may be read.
const MIN_TRANSFER_INTERVAL: Duration = Duration::from_secs(59);

/// Describes the violation, if there is one.
pub(crate) fn check(check: &Check, journal: &Journal) -> Option<String> {
    let first = journal.spans.iter().find(|span| span.kind.is_some())?;
    let elected_since = |from: Time| journal.observed_since(from).filter(|seen| seen.event == Event::Leads);
    let holds = match check {
        Check::NoElection => elected_since(first.from).next().is_none(),
        Check::TargetYields => !journal
            .leaders_between(first.until, first.until)
            .iter()
            .any(|host| first.touches(*host)),
        Check::RareTransfers => {
            let transfers = journal
                .observations
                .iter()
                .filter(|seen| matches!(seen.event, Event::Transfers { .. }));
            let times: Vec<Time> = transfers.map(|seen| seen.at).collect();
            times.windows(2).all(|pair| pair[1] - pair[0] >= MIN_TRANSFER_INTERVAL)
        }
        Check::LastLeader(hosts) => {
            elected_since(Time::ZERO).next_back().is_some_and(|seen| hosts.contains(&seen.host))
        }
        Check::NeverElected(host) => {
            let killed = journal.spans.iter().find(|span| span.effect == Effect::Down);
            killed.is_some_and(|span| elected_since(span.from).all(|seen| seen.host != *host))
        }
        _ => true,
    };
    (!holds).then(|| {
        format!(
            "{check:?} does not hold; the leaders were {:?}",
            journal.leaders_between(Time::ZERO, Time::MAX)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::catalogue::Kind;
    use crate::hosts::journal::Span;

    #[test]
    fn each_check_tells_a_calm_cluster_from_a_restless_one() {
        let kill = Span {
            kind: Some(Kind::Kill),
            ..Span::new(Effect::Down, &[1])
        };
        let calm = Journal::of_cluster(3).with(kill, 10..20);
        let transfer = || Event::Transfers { cause: String::new() };
        let restless = calm
            .clone()
            .seeing(11, 1, transfer())
            .seeing(12, 3, Event::Leads)
            .seeing(60, 3, transfer());
        for rule in [
            Check::NoElection,
            Check::RareTransfers,
            Check::LastLeader(vec![1, 2]),
            Check::NeverElected(3),
        ] {
            assert!(check(&rule, &calm).is_none() && check(&rule, &restless).is_some(), "{rule:?}");
        }
        assert!(check(&Check::TargetYields, &calm).is_some() && check(&Check::TargetYields, &restless).is_none());
    }
}
