//! The Markdown report of a batch of runs: totals, failures and the code paths reached. It assumes knowledge of etcd,
//! but not of this project.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use sim::cluster::Report;
use sim::recovery::exemption;
use world::RecoveryPath;

use crate::canaries::{Canary, MAX_RUNS};

pub(crate) struct Summary {
    from: u64,
    pub seeds: u64,
    pub elapsed: Duration,
    totals: Report,
    /// Each failure's seed, description and replay command.
    pub failed: Vec<(u64, String, String)>,
    pub canaries: Vec<Canary>,
}

impl Summary {
    pub(crate) fn new(from: u64) -> Summary {
        Summary {
            from,
            seeds: 0,
            elapsed: Duration::ZERO,
            totals: Report::default(),
            failed: Vec::new(),
            canaries: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, report: &Report) {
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

    pub(crate) fn progress(&self) -> String {
        let rate = self.seeds as f64 / self.elapsed.as_secs_f64();
        format!("{} runs, {} failed, {rate:.1} runs/s", self.seeds, self.failed.len())
    }

    fn write_totals(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { seeds, totals, .. } = self;
        let (hours, elapsed) = (totals.took as f64 / 3.6e9, self.elapsed.as_secs_f64().max(1e-9));
        let rows = [
            ("runs", format!("{seeds}, seeds {} to {}", self.from, self.from + seeds - 1)),
            ("failed", self.failed.len().to_string()),
            (
                "simulated time",
                format!("{hours:.1} hours; {:.0} simulated hours per core-hour", hours * 3_600.0 / elapsed),
            ),
            ("elapsed time", format!("{elapsed:.0} s, {:.1} runs/s", *seeds as f64 / elapsed)),
            ("completed client calls", totals.answered.to_string()),
            ("calls with an unknown outcome", totals.unanswered.to_string()),
            ("watch events delivered", totals.watched.to_string()),
            ("committed Raft log entries", totals.entries.to_string()),
            ("terms with a leader", totals.terms.to_string()),
            ("member restarts", totals.restarts.to_string()),
            ("members added, removed", format!("{}, {}", totals.joined, totals.removed)),
            ("members that exited after a disk rollback", totals.contradicted.to_string()),
        ];
        writeln!(out, "| | |\n| --- | --- |")?;
        rows.iter().try_for_each(|(name, value)| writeln!(out, "| {name} | {value} |"))
    }

    fn write_failures(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.failed.is_empty() {
            return Ok(());
        }
        writeln!(out, "\n## Failed runs\n\nEach command replays the run and prints its trace.\n")?;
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
            "\n## Recovery paths\n\nEach row is a code path that runs only after an earlier failure.\n"
        )?;
        writeln!(out, "| count | crate | recovery path |\n| ---: | --- | --- |")?;
        for (path, crate_name, description) in RecoveryPath::ALL {
            match (count(*path), exemption(*path)) {
                (0, Some(reason)) => writeln!(out, "| - | `{crate_name}` | {description}. Exempt: {reason} |")?,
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
            "\n## Injected bugs\n\nEach bug was injected into the simulator, never into the product, and seeds were \
             run until one failed.\n"
        )?;
        writeln!(out, "| bug | runs until caught | median | symptom |\n| --- | --- | ---: | --- |")?;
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
    runs.map_or(format!("not caught in {MAX_RUNS}"), |runs| runs.to_string())
}

fn add<K: Ord + Copy>(totals: &mut BTreeMap<K, u64>, more: &BTreeMap<K, u64>) {
    for (name, count) in more {
        *totals.entry(*name).or_default() += count;
    }
}

fn write_table(out: &mut fmt::Formatter<'_>, title: &str, rows: impl Iterator<Item = (String, u64)>) -> fmt::Result {
    writeln!(out, "\n## {title}\n\n| count | event |\n| ---: | --- |")?;
    for (description, count) in rows {
        writeln!(out, "| {count} | {description} |")?;
    }
    Ok(())
}

impl fmt::Display for Summary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "# Simulated clusters\n\nEach run bootstraps a cluster of 1 to 7 members: the product's own Raft, WAL, \
             database, leases and watches, on simulated disks, clocks and links. For some seconds, clients send \
             requests while faults are injected and an operator changes the cluster; then the cluster must recover. \
             A run fails if a response or a watch event violates etcd's guarantees, if members diverge, or if they \
             do not recover. Runs are deterministic: the same seed reproduces the same run.\n"
        )?;
        if self.seeds > 0 {
            self.write_totals(out)?;
            self.write_failures(out)?;
            let happened = self.totals.happened.iter().map(|((is_member, description), count)| {
                let subject = if *is_member { "a member " } else { "" };
                (format!("{subject}{description}"), *count)
            });
            write_table(out, "Faults and operator actions", happened)?;
            self.write_recoveries(out)?;
            let reached = self
                .totals
                .reached
                .iter()
                .map(|(description, count)| ((*description).to_owned(), *count));
            write_table(out, "Rare code paths reached", reached)?;
        }
        self.write_canaries(out)
    }
}
