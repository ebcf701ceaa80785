//! What a run has done so far. It is saved after each window, so that a later leg can resume on the same data.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use crate::checks::history::Baseline;
use crate::checks::resources::Usage;
use crate::faults::catalogue::Kind;
use crate::faults::injection::AIMED;
use crate::hosts::journal::{Effect, Event, Journal, Span, Time};

const FILE: &str = "progress.json";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub next_window: u64,
    /// The history of an interrupted window is lost, so nothing could be checked against it.
    pub is_in_window: bool,
    pub roster: BTreeSet<u8>,
    pub baseline: Baseline,
    pub first_usage: Usage,
    pub totals: Totals,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub faults: u64,
    /// Faults during which another one was in place.
    pub overlapping: u64,
    /// Faults that hit a repair, a join or a snapshot.
    pub aimed: u64,
    /// Acknowledged writes.
    pub writes: u64,
    pub longest_pause_seconds: f64,
    pub violations: u64,
    /// How often each fault, procedure and automatic action ran.
    pub counts: BTreeMap<String, u64>,
}

impl Progress {
    pub(crate) fn load(dir: &Path) -> anyhow::Result<Option<Progress>> {
        let path = dir.join(FILE);
        if !path.exists() {
            return Ok(None);
        }
        let progress: Progress =
            serde_json::from_slice(&std::fs::read(&path)?).with_context(|| path.display().to_string())?;
        ensure!(
            !progress.is_in_window,
            "the run in {} failed or was interrupted in window {}, so it cannot resume; choose another directory",
            dir.display(),
            progress.next_window
        );
        Ok(Some(progress))
    }

    pub(crate) fn save(&self, dir: &Path) -> anyhow::Result<()> {
        Ok(std::fs::write(dir.join(FILE), serde_json::to_vec_pretty(self)?)?)
    }
}

impl Totals {
    /// Counts the journal's entries from `from` on.
    pub(crate) fn count(&mut self, journal: &Journal, from: Time) {
        let spans = || journal.spans.iter().filter(|span| span.from >= from);
        let faults: Vec<&Span> = spans().filter(|span| span.kind.is_some_and(|kind| kind.is_fault())).collect();
        for fault in &faults {
            self.faults += 1;
            // It always overlaps itself.
            let simultaneous = faults.iter().filter(|other| other.overlaps(fault.from, fault.until));
            self.overlapping += u64::from(simultaneous.count() > 1);
            self.aimed += u64::from(fault.detail.starts_with(AIMED));
        }
        let steps = spans().filter_map(|span| match span.effect {
            Effect::MachineStall => Some(String::from("stall of the machine")),
            _ => Some(span.kind?.name().to_owned()),
        });
        let actions = journal.observed_since(from).filter_map(|seen| match &seen.event {
            Event::Unfit { cause } => Some(format!("unfit: {cause}")),
            Event::Transfers { cause } => Some(format!("transfer: {cause}")),
            Event::Quarantined { evidence, .. } => Some(format!("quarantine: {evidence}")),
            Event::Helped(step) => Some(format!("operator: {step}")),
            Event::Repaired => Some(String::from("member: repaired")),
            Event::Replaced => Some(String::from("member: replaced")),
            Event::Exited { .. } => Some(String::from("member: exited")),
            Event::Leads => Some(String::from("member: elected")),
            Event::ReceivesSnapshot => Some(String::from("member: receives a snapshot")),
            _ => None,
        });
        for name in steps.chain(actions) {
            *self.counts.entry(name).or_default() += 1;
        }
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<String> = self.counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
        writeln!(out, "{}", counts.join(", "))?;
        let missing: Vec<&str> = Kind::random()
            .map(Kind::name)
            .filter(|name| !self.counts.contains_key(*name))
            .collect();
        if !missing.is_empty() {
            writeln!(out, "not in this run: {}", missing.join(", "))?;
        }
        write!(
            out,
            "{} faults ({} overlapping, {} aimed), {} writes, longest pause with an intact majority {:.2} s, {} violations",
            self.faults, self.overlapping, self.aimed, self.writes, self.longest_pause_seconds, self.violations
        )
    }
}
