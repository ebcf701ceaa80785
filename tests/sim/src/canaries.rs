//! Measures how many runs the simulator needs to catch each injected bug.

use sim::cluster::{InjectedBug, Settings, run};

/// A search for an injected bug stops after this many runs.
pub(crate) const MAX_RUNS: u64 = 10_000;

pub(crate) struct Canary {
    pub name: &'static str,
    pub description: &'static str,
    /// The number of runs that each search took, sorted. `None` if the search did not catch the bug.
    pub runs: Vec<Option<u64>>,
    /// A summary of one of the failures.
    pub symptom: String,
}

impl Canary {
    pub(crate) fn is_caught(&self) -> bool {
        self.median().is_some()
    }

    pub(crate) fn median(&self) -> Option<u64> {
        self.runs.get(self.runs.len() / 2).copied().flatten()
    }
}

/// Searches `times` times for each injected bug. The searches for one bug use disjoint seeds, starting at `from`.
pub(crate) fn measure(times: usize, from: u64, settings: &Settings) -> Vec<Canary> {
    let selected = InjectedBug::ALL
        .iter()
        .filter(|(_, bug, _)| settings.planted.is_none_or(|one| one == *bug));
    let mut all = Vec::new();
    for (name, bug, description) in selected {
        let settings = Settings {
            planted: Some(*bug),
            ..settings.clone()
        };
        let (mut runs, mut symptom) = (Vec::new(), String::new());
        let mut seed = from;
        for _ in 0..times {
            let first = seed;
            let failure = (first..first + MAX_RUNS).find_map(|seed| run(seed, &settings).err());
            let needed = failure.as_ref().map(|failure| failure.options.seed + 1 - first);
            seed = first + needed.unwrap_or(MAX_RUNS);
            if let Some(failure) = failure {
                symptom = summarize(&failure.what);
            }
            println!("{name}: {needed:?} runs: {symptom}");
            runs.push(needed);
        }
        runs.sort_unstable_by_key(|needed| needed.unwrap_or(u64::MAX));
        all.push(Canary {
            name,
            description,
            runs,
            symptom,
        });
    }
    all
}

/// The start of a failure's first line, without the `Debug` output that follows it.
fn summarize(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    let summary = match line.find(['{', '[']) {
        // The word before a brace is a type name, so drop it too.
        Some(at) if line[at..].starts_with('{') => line[..at].trim_end().trim_end_matches(char::is_alphanumeric),
        Some(at) => &line[..at],
        None => line,
    };
    summary.trim_end_matches([':', ' ']).chars().take(120).collect()
}
