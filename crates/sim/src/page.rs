//! The Markdown report of a batch of runs: totals, failures and the code paths reached. It assumes knowledge of etcd,
//! but not of this project.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use sim::cluster::Report;
use sim::recovery::why_not;
use world::recovery::Way;

use crate::canaries::{Canary, MOST};

pub struct Page {
    from: u64,
    pub seeds: u64,
    pub took: Duration,
    sum: Report,
    /// Each failure's seed, description and replay command.
    pub failed: Vec<(u64, String, String)>,
    pub canaries: Vec<Canary>,
}

impl Page {
    pub fn new(from: u64) -> Page {
        Page {
            from,
            seeds: 0,
            took: Duration::ZERO,
            sum: Report::default(),
            failed: Vec::new(),
            canaries: Vec::new(),
        }
    }

    pub fn add(&mut self, report: &Report) {
        let sum = &mut self.sum;
        sum.events += report.events;
        sum.answered += report.answered;
        sum.unanswered += report.unanswered;
        sum.watched += report.watched;
        sum.entries += report.entries;
        sum.terms += report.terms;
        sum.restarts += report.restarts;
        sum.joined += report.joined;
        sum.removed += report.removed;
        sum.contradicted += report.contradicted;
        sum.took += report.took;
        add(&mut sum.reached, &report.reached);
        add(&mut sum.recoveries, &report.recoveries);
        add(&mut sum.happened, &report.happened);
    }

    pub fn progress(&self) -> String {
        let rate = self.seeds as f64 / self.took.as_secs_f64();
        format!("{} lives, {} failed, {rate:.1} a second", self.seeds, self.failed.len())
    }

    fn put_lives(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Page { seeds, sum, .. } = self;
        let (hours, took) = (sum.took as f64 / 3.6e9, self.took.as_secs_f64().max(1e-9));
        let rows = [
            ("lives", format!("{seeds}, from seeds {} to {}", self.from, self.from + seeds - 1)),
            ("failed", self.failed.len().to_string()),
            (
                "simulated time",
                format!(
                    "{hours:.1} hours; {:.0} hours in an hour of one processor core",
                    hours * 3_600.0 / took
                ),
            ),
            ("took", format!("{took:.0} s, {:.1} lives a second", *seeds as f64 / took)),
            ("answered calls of clients", sum.answered.to_string()),
            ("calls whose outcome no client knows", sum.unanswered.to_string()),
            ("events shown to watchers", sum.watched.to_string()),
            ("committed log entries", sum.entries.to_string()),
            ("terms with a leader", sum.terms.to_string()),
            ("restarts of members", sum.restarts.to_string()),
            ("members added, and removed", format!("{}, {}", sum.joined, sum.removed)),
            (
                "members that stopped because a disk was put back to an older copy",
                sum.contradicted.to_string(),
            ),
        ];
        writeln!(out, "| | |\n| --- | --- |")?;
        rows.iter().try_for_each(|(name, value)| writeln!(out, "| {name} | {value} |"))
    }

    fn put_failures(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.failed.is_empty() {
            return Ok(());
        }
        writeln!(
            out,
            "\n## Lives that failed\n\nEach command plays the same life again and tells its story.\n"
        )?;
        for (seed, what, command) in &self.failed {
            writeln!(out, "- seed {seed}: {}\n  `{command}`", what.lines().next().unwrap_or_default())?;
        }
        Ok(())
    }

    fn put_recoveries(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let times = |way: Way| self.sum.recoveries.get(&way).copied().unwrap_or(0);
        writeln!(
            out,
            "\n## How members recovered\n\nWhat the code does only because something went wrong before, each of these \
             in its own place.\n"
        )?;
        writeln!(out, "| times | crate | what is done |\n| ---: | --- | --- |")?;
        for (way, home, what) in Way::ALL {
            match (times(*way), why_not(*way)) {
                (0, Some(reason)) => writeln!(out, "| - | `{home}` | {what}. Not here: {reason} |")?,
                (times, _) => writeln!(out, "| {times} | `{home}` | {what} |")?,
            }
        }
        Ok(())
    }

    fn put_canaries(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.canaries.is_empty() {
            return Ok(());
        }
        writeln!(
            out,
            "\n## Whether faults would be noticed\n\nEach of these faults was built into the simulation, never into \
             the product, and lives were played until one failed.\n"
        )?;
        writeln!(
            out,
            "| fault | lives until it was noticed | median | how it showed |\n| --- | --- | ---: | --- |"
        )?;
        for canary in &self.canaries {
            let lives: Vec<String> = canary.lives.iter().map(|lives| told(*lives)).collect();
            writeln!(
                out,
                "| `{}`: {} | {} | {} | {} |",
                canary.name,
                canary.what,
                lives.join(", "),
                told(canary.median()),
                canary.found.replace('|', "/")
            )?;
        }
        Ok(())
    }
}

fn told(lives: Option<u64>) -> String {
    lives.map_or(format!("not in {MOST}"), |lives| lives.to_string())
}

fn add<K: Ord + Copy>(sum: &mut BTreeMap<K, u64>, more: &BTreeMap<K, u64>) {
    for (name, times) in more {
        *sum.entry(*name).or_default() += times;
    }
}

fn put_table(out: &mut fmt::Formatter<'_>, title: &str, rows: impl Iterator<Item = (String, u64)>) -> fmt::Result {
    writeln!(out, "\n## {title}\n\n| times | what |\n| ---: | --- |")?;
    for (what, times) in rows {
        writeln!(out, "| {times} | {what} |")?;
    }
    Ok(())
}

impl fmt::Display for Page {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "# Simulated clusters\n\nA life is a cluster of 1 to 7 members from its first start on: the product's own \
             consensus, log, database, leases and watches, on simulated disks, clocks and links. For some seconds \
             clients work, machines fail and operators change things; then all has to become well again. A life fails \
             if a client or a watcher was told anything that etcd may not say, if members differ, or if they do not \
             recover. Its seed decides everything: the same seed is the same life.\n"
        )?;
        if self.seeds > 0 {
            self.put_lives(out)?;
            self.put_failures(out)?;
            let happened = self.sum.happened.iter().map(|((is_member, what), times)| {
                let who = if *is_member { "a member " } else { "" };
                (format!("{who}{what}"), *times)
            });
            put_table(out, "What happened to them", happened)?;
            self.put_recoveries(out)?;
            let reached = self.sum.reached.iter().map(|(what, times)| ((*what).to_owned(), *times));
            put_table(out, "What else they came to", reached)?;
        }
        self.put_canaries(out)
    }
}
