//! Measures how many runs the simulator needs to catch each injected bug.

use sim::cluster::{Planted, Settings, run};

/// A search for an injected bug stops after this many runs.
pub const MOST: u64 = 10_000;

pub struct Canary {
    pub name: &'static str,
    pub what: &'static str,
    /// The number of runs that each search took, sorted. `None` if the search did not catch the bug.
    pub lives: Vec<Option<u64>>,
    /// A summary of one of the failures.
    pub found: String,
}

impl Canary {
    pub fn is_caught(&self) -> bool {
        self.median().is_some()
    }

    pub fn median(&self) -> Option<u64> {
        self.lives.get(self.lives.len() / 2).copied().flatten()
    }
}

/// Searches `times` times for each injected bug. The searches for one bug use disjoint seeds, starting at `from`.
pub fn hunt(times: usize, from: u64, settings: &Settings) -> Vec<Canary> {
    let wanted = Planted::ALL
        .iter()
        .filter(|(_, planted, _)| settings.planted.is_none_or(|one| one == *planted));
    let mut all = Vec::new();
    for (name, planted, what) in wanted {
        let settings = Settings {
            planted: Some(*planted),
            ..settings.clone()
        };
        let (mut lives, mut found) = (Vec::new(), String::new());
        let mut seed = from;
        for _ in 0..times {
            let first = seed;
            let failure = (first..first + MOST).find_map(|seed| run(seed, &settings).err());
            let took = failure.as_ref().map(|failure| failure.options.seed + 1 - first);
            seed = first + took.unwrap_or(MOST);
            if let Some(failure) = failure {
                found = brief(&failure.what);
            }
            println!("{name}: {took:?} lives: {found}");
            lives.push(took);
        }
        lives.sort_unstable_by_key(|took| took.unwrap_or(u64::MAX));
        all.push(Canary { name, what, lives, found });
    }
    all
}

/// The start of a failure's first line, without the `Debug` output that follows it.
fn brief(what: &str) -> String {
    let line = what.lines().next().unwrap_or_default();
    let words = match line.find(['{', '[']) {
        // The word before a brace is a type name, so drop it too.
        Some(at) if line[at..].starts_with('{') => line[..at].trim_end().trim_end_matches(char::is_alphanumeric),
        Some(at) => &line[..at],
        None => line,
    };
    words.trim_end_matches([':', ' ']).chars().take(120).collect()
}
