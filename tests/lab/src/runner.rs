//! Runs the trials of the selected scenarios, several at a time, and decides which of them to repeat.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;

use anyhow::{Context, ensure};

use crate::checks::{Check, comparison, diagnosis};
use crate::clients::routes::Route;
use crate::hosts::host::Release;
use crate::hosts::site::lock;
use crate::options::Options;
use crate::trial::{Outcome, Trial};

/// How often a run is attempted while the machine, and not the cluster, spoils it.
const MAX_ATTEMPTS: usize = 6;
/// While a schedule seems worse than on etcd, both systems run it again, up to this multiple of the scenario's runs.
const MAX_BATCHES: u64 = 4;
/// The repetitions follow the other trials, with fewer at once, because those may have overloaded the machine.
const PARALLEL_REPETITIONS: usize = 2;

/// All trials of one schedule on one system.
pub(crate) struct Series {
    pub first: Trial,
    /// Without the attempts that were spoiled.
    pub outcomes: Vec<Outcome>,
    spoiled: Vec<String>,
    batches: u64,
}

impl Series {
    fn runs(&self) -> u64 {
        self.batches * self.first.scenario.runs
    }

    fn missing_runs(&self) -> u64 {
        let runs = self.runs();
        let wrong = self.outcomes.iter().filter(|outcome| outcome.misdiagnosis.is_some()).count();
        if self.spoiled.len() >= MAX_ATTEMPTS * runs as usize {
            return 0;
        }
        diagnosis::needed_runs(runs, wrong)
            .unwrap_or(0)
            .saturating_sub(self.outcomes.len() as u64)
    }

    fn failures(&self) -> Vec<String> {
        let mut failures: Vec<String> = self.outcomes.iter().flat_map(|outcome| outcome.violations.clone()).collect();
        let wrong: Vec<String> = self.outcomes.iter().filter_map(|outcome| outcome.misdiagnosis.clone()).collect();
        match diagnosis::needed_runs(self.runs(), wrong.len()) {
            None => failures.extend(wrong),
            Some(needed) if (self.outcomes.len() as u64) < needed => {
                failures.extend(
                    self.spoiled
                        .last()
                        .map(|reason| format!("too many attempts were spoiled: {reason}")),
                );
            }
            Some(_) => {}
        }
        failures
    }
}

pub(crate) fn run(options: &Options) -> anyhow::Result<ExitCode> {
    if options.only_lists {
        for (name, scenario) in &options.scenarios {
            println!("{name} ({:?}): {}", scenario.tier, scenario.schedules.join("; "));
        }
        return Ok(ExitCode::SUCCESS);
    }
    let mut all = plan(options)?;
    install_clients(options)?;
    let mut parallel = options.parallel;
    while all.iter().any(|series| series.missing_runs() > 0) {
        // The libraries of a comparison take seconds of CPU time to start, which would disturb the other trials.
        for is_compared in [false, true] {
            let trials = next_trials(&all, is_compared);
            for (index, outcome) in run_trials(options, trials, parallel)? {
                match outcome.spoiled {
                    Some(reason) => all[index].spoiled.push(reason),
                    None => all[index].outcomes.push(outcome),
                }
            }
        }
        extend_comparisons(&mut all);
        parallel = parallel.min(PARALLEL_REPETITIONS);
    }
    let mut failures = comparison::report(&all);
    for series in &all {
        failures.extend(series.failures().iter().map(|failure| format!("{}: {failure}", series.first)));
    }
    failures.iter().for_each(|failure| println!("FAILED {failure}"));
    let trials: usize = all.iter().map(|series| series.outcomes.len()).sum();
    println!("{trials} trials, {} failures", failures.len());
    Ok(if failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// A control follows the series that it belongs to.
fn extend_comparisons(all: &mut [Series]) {
    for index in 1..all.len() {
        let [ours, etcd] = &mut all[index - 1..=index] else { continue };
        let is_complete = etcd.first.is_control && ours.missing_runs() + etcd.missing_runs() == 0;
        if is_complete && ours.batches < MAX_BATCHES && comparison::seems_worse(ours, etcd) {
            println!(
                "{} seems worse than on etcd after {} runs, so both run again",
                ours.first,
                ours.runs()
            );
            ours.batches += 1;
            etcd.batches += 1;
        }
    }
}

fn plan(options: &Options) -> anyhow::Result<Vec<Series>> {
    let saved = match &options.control {
        Some(path) if path.exists() => std::fs::read_to_string(path)?,
        _ => String::new(),
    };
    let saved: Vec<(String, Outcome)> = saved.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let mut all = Vec::new();
    for (name, scenario) in &options.scenarios {
        let random = scenario.random.iter().map(|_| String::new());
        for schedule in scenario.schedules.iter().cloned().chain(random) {
            let ours = Trial {
                name: name.clone(),
                scenario: scenario.clone(),
                schedule,
                is_control: false,
                seed: options.seed,
                paths: options.paths.clone(),
                keep: options.keep.clone(),
                outcome_file: Default::default(),
            };
            let control = scenario.has(&Check::NoWorseThanEtcd).then(|| {
                let mut control = ours.clone();
                control.is_control = true;
                control.scenario.members.fill(Release::Etcd);
                control
            });
            for first in [ours].into_iter().chain(control) {
                let own = saved.iter().filter(|(label, _)| *label == first.to_string());
                let outcomes = own.map(|(_, outcome)| outcome.clone()).collect();
                all.push(Series {
                    first,
                    outcomes,
                    spoiled: Vec::new(),
                    batches: 1,
                });
            }
        }
    }
    for Series { first, .. } in all.iter().filter(|series| series.missing_runs() > 0) {
        let lacks_library = first.scenario.random.is_none() && first.steps_clocks() && first.paths.faketime.is_none();
        ensure!(!lacks_library, "{first} needs --faketime");
        for release in &first.scenario.members {
            first.paths.of(*release).with_context(|| first.to_string())?;
        }
    }
    Ok(all)
}

fn install_clients(options: &Options) -> anyhow::Result<()> {
    let mut libraries = BTreeSet::new();
    for name in options.scenarios.iter().flat_map(|(_, scenario)| &scenario.clients) {
        libraries.insert(Route::named(name)?.library);
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/install");
    ensure!(
        libraries.is_empty() || Command::new(script).arg(&options.paths.clients).args(libraries).status()?.success(),
        "failed to install the clients"
    );
    Ok(())
}

/// The runs of one schedule lie apart, so that one burst of load cannot affect them all.
fn next_trials(all: &[Series], is_compared: bool) -> Vec<(usize, Trial)> {
    let mut trials = Vec::new();
    for (index, series) in all.iter().enumerate() {
        if series.first.scenario.has(&Check::NoWorseThanEtcd) != is_compared {
            continue;
        }
        for run in 0..series.missing_runs() {
            let mut trial = series.first.clone();
            let attempt = (series.outcomes.len() + series.spoiled.len()) as u64 + run;
            trial.seed = trial.seed.wrapping_add(attempt);
            if all.len() > 1 || attempt > 0 {
                let name = format!("{trial} {attempt}").replace(|letter: char| !letter.is_alphanumeric(), "-");
                trial.keep = trial.keep.map(|dir| dir.join(name));
            }
            trials.push((run, index, trial));
        }
    }
    trials.sort_by_key(|(run, ..)| *run);
    trials.into_iter().map(|(_, index, trial)| (index, trial)).collect()
}

fn run_trials(
    options: &Options,
    trials: Vec<(usize, Trial)>,
    parallel: usize,
) -> anyhow::Result<Vec<(usize, Outcome)>> {
    let queue = Mutex::new(trials.into_iter());
    let next = || lock(&queue).next();
    let work = || -> anyhow::Result<Vec<(usize, Outcome)>> {
        std::iter::from_fn(next)
            .map(|(index, trial)| Ok((index, run_trial(options, trial)?)))
            .collect()
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..parallel).map(|_| scope.spawn(work)).collect();
        let results = workers.into_iter().map(|worker| worker.join().expect("no panic"));
        Ok(results.collect::<anyhow::Result<Vec<_>>>()?.concat())
    })
}

/// A trial is a process, because it needs namespaces of its own.
fn run_trial(options: &Options, mut trial: Trial) -> anyhow::Result<Outcome> {
    let (file, began) = (tempfile::NamedTempFile::new()?, std::time::Instant::now());
    trial.outcome_file = file.path().to_owned();
    // No trial may outlive this process.
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "TERM"]).arg(std::env::current_exe()?);
    command.arg("trial").arg(serde_json::to_string(&trial)?).stderr(Stdio::inherit());
    if trial.scenario.random.is_some() {
        command.stdout(Stdio::inherit());
    }
    let output = command.output()?;
    let outcome: Outcome = serde_json::from_slice(&std::fs::read(file.path())?).unwrap_or_else(|_| Outcome {
        violations: vec![format!("the trial has ended without an outcome ({})", output.status)],
        ..Outcome::default()
    });
    let mut out = std::io::stdout().lock();
    let problem = outcome
        .spoiled
        .iter()
        .chain(&outcome.misdiagnosis)
        .chain(&outcome.violations)
        .next();
    let result = problem.map_or("passed", String::as_str);
    writeln!(out, "{trial} ({} s): {result}", began.elapsed().as_secs())?;
    if outcome.spoiled.is_none() && problem.is_some() {
        out.write_all(&output.stdout)?;
        writeln!(out, "to repeat it: {}", trial.command(&options.shared_arguments, &outcome))?;
    }
    if let Some(path) = &options.control
        && trial.is_control
        && problem.is_none()
    {
        let mut file = std::fs::File::options().create(true).append(true).open(path)?;
        writeln!(file, "{}", serde_json::to_string(&(trial.to_string(), &outcome))?)?;
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::harm::Harm;

    /// The runs of each system, and the counts that are worse in the end. The functions give a run's failed calls.
    fn compare(ours: fn(usize) -> usize, etcd: fn(usize) -> usize) -> ([usize; 2], usize) {
        let arguments = ["--bin", "/", "--etcd", "/", "--set", r#"clients=["clientv3-one"]"#, "hiccups"];
        let mut all = plan(&Options::parse(arguments.into_iter().map(String::from)).unwrap()).unwrap();
        while let Some(index) = all.iter().position(|series| series.missing_runs() > 0) {
            let mut harm = Harm::default();
            harm.counts[0] = [ours, etcd][index](all[index].outcomes.len());
            all[index].outcomes.push(Outcome {
                harm: [("clientv3-one".to_owned(), harm)].into(),
                ..Outcome::default()
            });
            extend_comparisons(&mut all);
        }
        ([0, 1].map(|index| all[index].outcomes.len()), comparison::report(&all).len())
    }

    #[test]
    fn a_comparison_fails_only_if_further_runs_confirm_it() {
        assert_eq!(compare(|_| 5, |_| 5), ([3, 3], 0));
        assert_eq!(compare(|_| 13, |run| if run == 4 { 13 } else { 5 }), ([6, 6], 0));
        assert_eq!(compare(|_| 13, |_| 5), ([12, 12], 1));
    }
}
