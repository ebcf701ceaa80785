//! The Markdown report of a batch of runs: totals, failures and the code paths reached. It assumes knowledge of etcd,
//! but not of this project.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use sim::cluster::Report;
use sim::recovery::exemption;
use world::recovery::RecoveryPath;

use crate::canaries::{Canary, MAX_RUNS};

pub struct Summary {
    from: u64,
    pub seeds: u64,
    pub elapsed: Duration,
    totals: Report,
    /// Each failure's seed, description and replay command.
    pub failed: Vec<(u64, String, String)>,
    pub canaries: Vec<Canary>,
}

impl Summary {
    pub fn new(from: u64) -> Summary {
        Summary {
            from,
            seeds: 0,
            elapsed: Duration::ZERO,
            totals: Report::default(),
            failed: Vec::new(),
            canaries: Vec::new(),
        }
    }

    pub fn add(&mut self, report: &Report) {
        let totals = &mut self.totals;
        totals.events += report.events;
        totals.answered += report.answered;
        totals.unanswered += report.unanswered;
        totals.watched += report.watched;
        totals.entries += report.entries;
        totals.terms += report.terms;
        totals.restarts += report.restarts;
        totals.joined += report.joined;
        totals.removed += report.removed;
        totals.contradicted += report.contradicted;
        totals.took += report.took;
        add(&mut totals.reached, &report.reached);
        add(&mut totals.recoveries, &report.recoveries);
        add(&mut totals.happened, &report.happened);
    }

    pub fn progress(&self) -> String {
        let rate = self.seeds as f64 / self.elapsed.as_secs_f64();
        format!("{} lives, {} failed, {rate:.1} a second", self.seeds, self.failed.len())
    }

    fn write_totals(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { seeds, totals, .. } = self;
        let (hours, elapsed) = (totals.took as f64 / 3.6e9, self.elapsed.as_secs_f64().max(1e-9));
        let rows = [
            ("lives", format!("{seeds}, from seeds {} to {}", self.from, self.from + seeds - 1)),
            ("failed", self.failed.len().to_string()),
            (
                "simulated time",
                format!(
                    "{hours:.1} hours; {:.0} hours in an hour of one processor core",
                    hours * 3_600.0 / elapsed
                ),
            ),
            ("took", format!("{elapsed:.0} s, {:.1} lives a second", *seeds as f64 / elapsed)),
            ("answered calls of clients", totals.answered.to_string()),
            ("calls whose outcome no client knows", totals.unanswered.to_string()),
            ("events shown to watchers", totals.watched.to_string()),
            ("committed log entries", totals.entries.to_string()),
            ("terms with a leader", totals.terms.to_string()),
            ("restarts of members", totals.restarts.to_string()),
            ("members added, and removed", format!("{}, {}", totals.joined, totals.removed)),
            (
                "members that stopped because a disk was put back to an older copy",
                totals.contradicted.to_string(),
            ),
        ];
        writeln!(out, "| | |\n| --- | --- |")?;
        rows.iter().try_for_each(|(name, value)| writeln!(out, "| {name} | {value} |"))
    }

    fn write_failures(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.failed.is_empty() {
            return Ok(());
        }
        writeln!(
            out,
            "\n## Lives that failed\n\nEach command plays the same life again and tells its story.\n"
        )?;
        for (seed, description, command) in &self.failed {
            writeln!(
                out,
                "- seed {seed}: {}\n  `{command}`",
                description.lines().next().unwrap_or_default()
            )?;
        }
        Ok(())
    }

    fn write_recoveries(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |path: RecoveryPath| self.totals.recoveries.get(&path).copied().unwrap_or(0);
        writeln!(
            out,
            "\n## How members recovered\n\nWhat the code does only because something went wrong before, each of these \
             in its own place.\n"
        )?;
        writeln!(out, "| times | crate | what is done |\n| ---: | --- | --- |")?;
        for (path, crate_name, description) in RecoveryPath::ALL {
            match (count(*path), exemption(*path)) {
                (0, Some(reason)) => writeln!(out, "| - | `{crate_name}` | {description}. Not here: {reason} |")?,
                (count, _) => writeln!(out, "| {count} | `{crate_name}` | {description} |")?,
            }
        }
        Ok(())
    }

    fn write_canaries(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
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
            let runs: Vec<String> = canary.runs.iter().map(|runs| format_runs(*runs)).collect();
            writeln!(
                out,
                "| `{}`: {} | {} | {} | {} |",
                canary.name,
                canary.description,
                runs.join(", "),
                format_runs(canary.median()),
                canary.symptom.replace('|', "/")
            )?;
        }
        Ok(())
    }
}

fn format_runs(runs: Option<u64>) -> String {
    runs.map_or(format!("not in {MAX_RUNS}"), |runs| runs.to_string())
}

fn add<K: Ord + Copy>(totals: &mut BTreeMap<K, u64>, more: &BTreeMap<K, u64>) {
    for (name, count) in more {
        *totals.entry(*name).or_default() += count;
    }
}

fn write_table(out: &mut fmt::Formatter<'_>, title: &str, rows: impl Iterator<Item = (String, u64)>) -> fmt::Result {
    writeln!(out, "\n## {title}\n\n| times | what |\n| ---: | --- |")?;
    for (description, count) in rows {
        writeln!(out, "| {count} | {description} |")?;
    }
    Ok(())
}

impl fmt::Display for Summary {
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
            self.write_totals(out)?;
            self.write_failures(out)?;
            let happened = self.totals.happened.iter().map(|((is_member, description), count)| {
                let subject = if *is_member { "a member " } else { "" };
                (format!("{subject}{description}"), *count)
            });
            write_table(out, "What happened to them", happened)?;
            self.write_recoveries(out)?;
            let reached = self
                .totals
                .reached
                .iter()
                .map(|(description, count)| ((*description).to_owned(), *count));
            write_table(out, "What else they came to", reached)?;
        }
        self.write_canaries(out)
    }
}
