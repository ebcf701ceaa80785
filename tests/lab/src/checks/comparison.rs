//! Summarizes the harm of all runs, and compares it with etcd's.

use super::harm::{Harm, KINDS, Kind};
use crate::runner::Series;

fn harms<'a>(series: &'a Series, client: &str) -> Vec<&'a Harm> {
    series.outcomes.iter().filter_map(|outcome| outcome.harm.get(client)).collect()
}

/// One count of each run, in ascending order.
fn sample(harms: &[&Harm], kind: Kind) -> Vec<usize> {
    let mut counts: Vec<usize> = harms.iter().map(|harm| harm.counts[kind as usize]).collect();
    counts.sort_unstable();
    counts
}

fn median<T: Copy>(sorted: &[T]) -> T {
    sorted[sorted.len() / 2]
}

/// Whether our median exceeds etcd's highest run by more than the spread of etcd's runs.
fn is_worse(ours: &[usize], etcd: &[usize]) -> bool {
    let (lowest, highest) = (etcd[0], etcd[etcd.len() - 1]);
    median(ours) > highest + (highest - lowest)
}

/// The same for any count of any client. Both systems lose a race in some runs, so a few runs prove little.
pub(crate) fn seems_worse(ours: &Series, etcd: &Series) -> bool {
    ours.first.scenario.clients.iter().any(|client| {
        let (ours, etcd) = (harms(ours, client), harms(etcd, client));
        let is_worse = |(kind, _): &(Kind, &str)| is_worse(&sample(&ours, *kind), &sample(&etcd, *kind));
        !ours.is_empty() && !etcd.is_empty() && KINDS.iter().any(is_worse)
    })
}

/// Prints a line for each schedule and client. Returns the counts that are worse than etcd's.
pub(crate) fn report(all: &[Series]) -> Vec<String> {
    let (mut worse, mut compared) = (Vec::new(), 0);
    for (index, series) in all.iter().enumerate().filter(|(_, series)| !series.first.is_control) {
        for client in &series.first.scenario.clients {
            let (label, ours) = (format!("{}, {client}", series.first), harms(series, client));
            let control = all.get(index + 1).filter(|next| next.first.is_control);
            match control.map(|control| harms(control, client)) {
                _ if ours.is_empty() => worse.push(format!("{label}: no result")),
                None => println!("{label}: {}", summary(&ours)),
                Some(etcd) if etcd.is_empty() => worse.push(format!("{label}: no result on etcd")),
                Some(etcd) => {
                    compared += KINDS.len();
                    worse.extend(compare(&label, &ours, &etcd));
                }
            }
        }
    }
    if compared > 0 {
        println!("{} of {compared} counts are worse than etcd's", worse.len());
    }
    worse
}

fn summary(harms: &[&Harm]) -> String {
    let mut pauses: Vec<u128> = harms.iter().map(|harm| harm.longest_pause.as_millis()).collect();
    pauses.sort_unstable();
    let last = harms.iter().filter_map(|harm| harm.last_disruption.as_ref()).max();
    format!(
        "{} of {} calls failed; longest pause: median {} ms, maximum {} ms{}",
        sample(harms, Kind::FailedCalls).iter().sum::<usize>(),
        harms.iter().map(|harm| harm.calls).sum::<usize>(),
        median(&pauses),
        pauses[pauses.len() - 1],
        last.map(|(_, what)| format!("; last: {what}")).unwrap_or_default()
    )
}

/// Prints the counts unless all are zero.
fn compare(label: &str, ours: &[&Harm], etcd: &[&Harm]) -> Vec<String> {
    let mut worse = Vec::new();
    for (kind, name) in KINDS {
        let (our, their) = (sample(ours, kind), sample(etcd, kind));
        let line = format!("{label}, {name}: ours {our:?}, etcd {their:?}");
        if is_worse(&our, &their) {
            let example = ours.iter().map(|harm| &harm.examples[kind as usize]).max();
            worse.push(format!("{line} ({})", example.expect("a run")));
        } else if our.iter().chain(&their).any(|count| *count > 0) {
            println!("{line}");
        }
    }
    worse
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_is_worse_only_in_most_runs_and_beyond_the_spread() {
        assert!(is_worse(&[0, 1, 1], &[0, 0, 0]));
        assert!(!is_worse(&[0, 0, 9], &[0, 0, 0]));
        assert!(!is_worse(&[7, 7, 7], &[3, 4, 5]));
        assert!(is_worse(&[7, 8, 8], &[3, 4, 5]));
    }
}
