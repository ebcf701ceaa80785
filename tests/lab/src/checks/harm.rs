//! What one client has suffered in one trial, and the checks that need no comparison.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Check;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The application got an error or a timeout, after the library's own retries.
    FailedCalls,
    /// It got an error or the end of a stream, or the stream stayed silent after the fault.
    EndedStreams,
    /// A watch response without events that it did not ask for, a duplicate or a gap.
    UnexpectedResponses,
    /// The lease expired, or the library gave it up.
    LostLeases,
}

pub(crate) const KINDS: [(Kind, &str); 4] = [
    (Kind::FailedCalls, "failed calls"),
    (Kind::EndedStreams, "ended streams"),
    (Kind::UnexpectedResponses, "unexpected responses"),
    (Kind::LostLeases, "lost leases"),
];

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Harm {
    pub calls: usize,
    /// By [`Kind`], with the first case of each.
    pub counts: [usize; 4],
    pub examples: [String; 4],
    /// The call or event that failed or hung longest after the beginning of a fault, and how long after.
    pub last_disruption: Option<(Duration, String)>,
    /// The longest time without a successful call.
    pub longest_pause: Duration,
}

impl Harm {
    pub(crate) fn count(&mut self, kind: Kind, example: String) {
        self.counts[kind as usize] += 1;
        if self.counts[kind as usize] == 1 {
            self.examples[kind as usize] = example.chars().take(200).collect();
        }
    }

    pub(crate) fn note_disruption(&mut self, after: Duration, description: String) {
        self.last_disruption = self.last_disruption.take().max(Some((after, description)));
    }
}

pub(crate) fn check(checks: &[Check], harms: &BTreeMap<String, Harm>) -> Vec<String> {
    let mut violations = Vec::new();
    for (client, harm) in harms {
        for check in checks {
            match (check, &harm.last_disruption) {
                (Check::UndisturbedAfter(seconds), Some((after, what))) if after.as_secs() >= *seconds => {
                    violations.push(format!("{client}: {what}"));
                }
                (Check::StreamsSurvive, _) => {
                    let suffered = KINDS[1..].iter().filter(|(kind, _)| harm.counts[*kind as usize] > 0);
                    violations.extend(
                        suffered.map(|(kind, name)| format!("{client} has {name}: {}", harm.examples[*kind as usize])),
                    );
                }
                _ => {}
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_late_disruption_or_a_lasting_loss_is_a_violation() {
        let violations = |check_to_apply: Check, change: fn(&mut Harm)| {
            let mut harm = Harm::default();
            harm.count(Kind::FailedCalls, String::new());
            harm.note_disruption(Duration::from_millis(9900), String::new());
            change(&mut harm);
            check(&[check_to_apply], &[(String::new(), harm)].into()).len()
        };
        assert_eq!(violations(Check::UndisturbedAfter(0), |_| {}), 1);
        assert_eq!(violations(Check::UndisturbedAfter(10), |_| {}), 0);
        assert_eq!(
            violations(Check::UndisturbedAfter(10), |harm| harm
                .note_disruption(Duration::from_secs(10), String::new())),
            1
        );
        assert_eq!(violations(Check::StreamsSurvive, |_| {}), 0);
        assert_eq!(
            violations(Check::StreamsSurvive, |harm| harm.count(Kind::LostLeases, String::new())),
            1
        );
    }
}
