//! One cluster's run through one schedule, in a sandbox.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use production::workload::Workload;
use serde::{Deserialize, Serialize};
use testkit::sandbox;

use crate::checks::harm::Harm;
use crate::checks::history::{Baseline, Window};
use crate::checks::{self, Check, diagnosis};
use crate::clients::history::History;
use crate::clients::sessions::Sessions;
use crate::faults::catalogue::Kind;
use crate::faults::injection::Injection;
use crate::faults::schedule::{HEALING_TIMEOUT, run_groups};
use crate::faults::step::Step;
use crate::hosts::site::Site;
use crate::options::Paths;
use crate::scenario::Scenario;

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Trial {
    /// The scenario's.
    pub name: String,
    pub scenario: Scenario,
    /// Empty for a random one.
    pub schedule: String,
    /// All members run etcd, for a comparison.
    pub is_control: bool,
    pub seed: u64,
    pub paths: Paths,
    pub keep: Option<PathBuf>,
    pub outcome_file: PathBuf,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Outcome {
    pub violations: Vec<String>,
    /// Why the trial says nothing about the cluster, and is to be repeated.
    pub spoiled: Option<String>,
    /// It is no violation yet, because the doctor need not be right in every run.
    pub misdiagnosis: Option<String>,
    /// By client.
    pub harm: BTreeMap<String, Harm>,
    /// The last window of a random schedule that had a violation.
    pub window: Option<u64>,
}

impl fmt::Display for Trial {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.name)?;
        if !self.schedule.is_empty() {
            write!(out, "/{}", self.schedule)?;
        }
        write!(out, "{}", if self.is_control { " on etcd" } else { "" })
    }
}

impl Trial {
    /// libfaketime slows a member down, so only these trials load it.
    pub(crate) fn steps_clocks(&self) -> bool {
        let steps = self.scenario.groups(&self.schedule, 0).unwrap_or_default().concat();
        self.scenario.random.is_some() || steps.iter().any(|step| step.kind == Kind::Clock)
    }

    /// The command that runs this schedule on a new cluster.
    pub(crate) fn command(&self, shared_arguments: &[String], outcome: &Outcome) -> String {
        let quoted: Vec<String> = shared_arguments.iter().map(|word| format!("'{word}'")).collect();
        let selection = match outcome.window {
            Some(window) => format!("--set random.from-window={window} --set random.windows=1 {}", self.name),
            None => format!("--set runs=1 '{}'", self.to_string().trim_end_matches(" on etcd")),
        };
        format!("faults run {} --seed {} --keep DIR {selection}", quoted.join(" "), self.seed)
    }
}

pub(crate) async fn run(trial: Trial) -> anyhow::Result<ExitCode> {
    let Some(dir) = sandbox::work_dir() else {
        return sandbox::run(trial.keep.as_deref()).await;
    };
    sandbox::prepare()?;
    if trial.keep.is_none() {
        // The hiccups of a real disk would be faults that nobody has injected.
        sandbox::command("mount", &["-t", "tmpfs", "none", &dir.display().to_string()])?;
    }
    let file = trial.outcome_file.clone();
    let outcome = tokio::task::spawn_blocking(move || match trial.scenario.random {
        Some(_) => crate::endurance::run(&trial, &dir),
        None => run_schedule(&trial, &dir),
    });
    std::fs::write(file, serde_json::to_vec(&outcome.await??)?)?;
    Ok(ExitCode::SUCCESS)
}

fn run_schedule(trial: &Trial, dir: &Path) -> anyhow::Result<Outcome> {
    let groups = trial.scenario.groups(&trial.schedule, trial.seed)?;
    let site = Site::open(trial, dir, (1..=trial.scenario.size()).collect())?;
    let mut outcome = Outcome::default();
    site.run(|| site.report("the trial", start_and_run(&site, &groups, &mut outcome)));
    outcome.violations.extend(site.take_failures());
    outcome.violations.extend(checks::of_journal(&site));
    // An overloaded machine excuses no crash, and no wrong result.
    let is_unsafe = outcome.violations.iter().any(|violation| violation.starts_with("safety"));
    if is_unsafe || !checks::unexplained_exits(&site, Duration::ZERO).is_empty() {
        outcome.spoiled = None;
    }
    print!("{}", site.journal().timeline(Duration::ZERO));
    Ok(outcome)
}

fn start_and_run(site: &Site, groups: &[Vec<Step>], outcome: &mut Outcome) -> anyhow::Result<()> {
    site.start_members()?;
    site.prepare_cluster()?;
    let first = groups.iter().flatten().next().context("no step")?;
    let target = Injection::first_target(site, *first);
    let scenario = site.scenario();
    if scenario.checks.iter().any(|check| matches!(check, Check::Diagnosis { .. })) {
        return diagnosis::run(site, groups, target, outcome);
    }
    if scenario.has(&Check::KubernetesWorkload) {
        const UPDATES_PER_SECOND: u32 = 100;
        let clients = site.application_endpoints().clients(HEALING_TIMEOUT);
        let workload = site.block_on(Workload::start(clients, UPDATES_PER_SECOND))?;
        run_with_clients(site, &History::default(), groups, target, outcome)?;
        site.await_leader()?;
        return site.block_on(workload.stop()).map(drop);
    }
    if !scenario.has(&Check::History) {
        return run_with_clients(site, &History::default(), groups, target, outcome);
    }
    let mut baseline = Baseline::take(site)?;
    let mut window = Window::open(site, &baseline)?;
    window.run(site, site.trial.seed, |history| {
        run_with_clients(site, history, groups, target, outcome)
    });
    outcome.violations.extend(window.check(site, &mut baseline).1);
    Ok(())
}

fn run_with_clients(
    site: &Site,
    history: &History,
    groups: &[Vec<Step>],
    target: u8,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    let run_faults = || run_groups(site, history, groups, &|| {});
    if site.scenario().clients.is_empty() {
        return run_faults();
    }
    let leader = site.leader();
    let mut sessions = Sessions::open(site, target)?;
    if let Err(error) = sessions.warm_up(history, leader) {
        if !site.trial.is_control {
            sessions.check_defects()?;
        }
        outcome.spoiled = Some(format!("before the fault: {error:#}"));
        return Ok(());
    }
    let counted = sessions.count_harm(run_faults);
    if !site.trial.is_control {
        outcome.violations.extend(sessions.wrong_responses());
    }
    if site.scenario().checks.iter().any(Check::judges_clients) {
        outcome.spoiled = sessions.overload();
    }
    outcome.harm = counted?;
    let harmed = checks::harm::check(&site.scenario().checks, &outcome.harm);
    if !harmed.is_empty() && outcome.spoiled.is_none() {
        outcome.spoiled = sessions.starvation();
    }
    outcome.violations.extend(harmed);
    Ok(())
}
