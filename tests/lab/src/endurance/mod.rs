//! A random schedule: one cluster runs through overlapping faults and procedures, in windows. The seed gives the `plan`
//! of each window, and the `progress` is saved after each.

mod plan;
mod progress;

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use progress::Progress;
use serde::{Deserialize, Serialize};
use testkit::member::Signal;

use crate::checks::history::{Baseline, Window};
use crate::checks::resources::Usage;
use crate::checks::{Check, restraint};
use crate::faults::catalogue::Kind;
use crate::faults::procedures;
use crate::faults::schedule::{HEALING_TIMEOUT, run_steps};
use crate::hosts::host::Release;
use crate::hosts::journal::{Effect, Span, Time};
use crate::hosts::site::Site;
use crate::trial::{Outcome, Trial};

/// The usual time for healing and checks after a window's faults.
const CHECK_TIME: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Random {
    /// For how many seconds each window starts faults.
    pub window: u64,
    /// The run ends after this many windows, or before one that would end after this many minutes.
    pub windows: u64,
    pub minutes: u64,
    /// The number of a new cluster's first window, to repeat its schedule.
    pub from_window: u64,
    /// The steps among which it chooses; empty means all.
    pub only: Vec<String>,
    /// Continue after violations of liveness and restraint.
    pub keep_going: bool,
}

impl Default for Random {
    fn default() -> Random {
        Random {
            window: 180,
            windows: u64::MAX,
            minutes: 60,
            from_window: 1,
            only: Vec::new(),
            keep_going: false,
        }
    }
}

struct Run<'a> {
    site: &'a Site,
    random: &'a Random,
    kinds: Vec<Kind>,
    progress: Progress,
    outcome: Outcome,
}

pub(crate) fn run(trial: &Trial, dir: &Path) -> anyhow::Result<Outcome> {
    let random = trial.scenario.random.as_ref().context("no random schedule")?;
    let saved = Progress::load(dir)?;
    let is_new = saved.is_none();
    let progress = saved.unwrap_or_else(|| Progress {
        next_window: random.from_window,
        roster: (1..=trial.scenario.size()).collect(),
        ..Progress::default()
    });
    let size = progress.roster.len();
    ensure!(
        size == trial.scenario.members.len(),
        "the run in {} has {size} members",
        dir.display()
    );
    let site = Site::open(trial, dir, progress.roster.clone())?;
    let mut run = Run {
        site: &site,
        random,
        kinds: kinds(trial, random),
        progress,
        outcome: Outcome::default(),
    };
    site.run(|| run.run_windows(is_new))?;
    println!("{}", run.progress.totals);
    Ok(run.outcome)
}

fn kinds(trial: &Trial, random: &Random) -> Vec<Kind> {
    let is_possible = |kind: &Kind| {
        let (flag, value) = match kind {
            Kind::Clock => ("--faketime", &trial.paths.faketime),
            Kind::SwapForEtcd => ("--etcd", &trial.paths.etcd),
            Kind::SwapForPrevious => ("--previous", &trial.paths.previous),
            _ => return true,
        };
        if value.is_none() {
            println!("{} is left out: it needs {flag}", kind.name());
        }
        value.is_some()
    };
    let is_wanted = |kind: &Kind| random.only.is_empty() || random.only.iter().any(|name| name == kind.name());
    Kind::random().filter(is_wanted).filter(is_possible).collect()
}

impl Run<'_> {
    fn length(&self) -> Duration {
        Duration::from_secs(self.random.window)
    }

    fn run_windows(&mut self, is_new: bool) -> anyhow::Result<()> {
        let site = self.site;
        // A repeated later window ran on an upgraded cluster.
        let mut is_upgrade_due = is_new && site.trial.paths.previous.is_some() && self.progress.next_window == 1;
        if is_upgrade_due {
            site.roster()
                .into_iter()
                .for_each(|host| site.host(host).release = Release::Previous);
        }
        site.start_members()?;
        if is_new {
            site.prepare_cluster()?;
            self.progress.baseline = Baseline::take(site)?;
            self.progress.first_usage = Usage::highest(site)?;
            println!("at first: {}", self.progress.first_usage);
        }
        check_exits(site, Duration::ZERO)?;
        let (stop_file, limit) = (site.dir.join("stop"), Duration::from_secs(60 * self.random.minutes));
        for _ in 0..self.random.windows {
            self.progress.is_in_window = true;
            self.progress.save(&site.dir)?;
            if !self.run_window(std::mem::take(&mut is_upgrade_due))? {
                return Ok(());
            }
            self.progress.is_in_window = false;
            self.progress.next_window += 1;
            self.progress.roster = site.roster();
            self.progress.save(&site.dir)?;
            if std::fs::remove_file(&stop_file).is_ok() || site.now() + self.length() + CHECK_TIME > limit {
                break;
            }
        }
        let from = site.now();
        for host in site.roster() {
            site.host(host).is_enabled = false;
            site.stop(host, Signal::TERM)?;
        }
        check_exits(site, from)
    }

    /// Runs and checks one window, and prints its result. Returns whether the run can continue.
    fn run_window(&mut self, is_upgrade_due: bool) -> anyhow::Result<bool> {
        let (site, length, number) = (self.site, self.length(), self.progress.next_window);
        let from = site.now();
        site.journal().forget_before(from.saturating_sub(length));
        site.set_deadline(from + HEALING_TIMEOUT);
        let mut window = Window::open(site, &self.progress.baseline)?;

        let old_hosts = site.roster().into_iter().filter(|_| is_upgrade_due);
        let old: Vec<_> = old_hosts
            .map(|host| (host, site.begin(Span::new(Effect::OtherRelease, &[host]))))
            .collect();
        let steps = plan::plan(site.trial.seed, number, length, &self.kinds);
        window.run(site, site.trial.seed ^ number << 48, |history| {
            site.set_deadline(site.now() + length + HEALING_TIMEOUT);
            std::thread::scope(|scope| {
                scope.spawn(|| site.sleep(length));
                // The upgrade is the operator's first procedure.
                if is_upgrade_due {
                    scope.spawn(|| site.report("upgrade", procedures::upgrade(site, old)));
                }
                run_steps(site, history, &steps, length, &|| {});
            });
            Ok(())
        });
        let writes = window.writes();
        let (pause, mut violations) = window.check(site, &mut self.progress.baseline);
        let usage = self.check_resources(is_upgrade_due);
        violations.splice(..0, site.take_failures());
        violations.extend(restraint::check(&site.journal(), from, site.now()));

        let totals = &mut self.progress.totals;
        let faults_before = totals.faults;
        totals.count(&site.journal(), from);
        totals.writes += writes;
        totals.violations += violations.len() as u64;
        totals.longest_pause_seconds = totals.longest_pause_seconds.max(pause.as_secs_f64());
        let oldest = site.roster().into_iter().map(|host| site.host(host).started_at.elapsed()).max();
        println!(
            "window {number} ended at {} s: {} faults, {writes} writes, longest pause {:.2} s; up to {}; oldest process {} s",
            site.now().as_secs(),
            totals.faults - faults_before,
            pause.as_secs_f64(),
            usage.map_or(String::from("an unknown use of resources"), |usage| usage.to_string()),
            oldest.unwrap_or_default().as_secs(),
        );
        let can_continue = !site.is_aborted() && (violations.is_empty() || self.random.keep_going);
        self.record(number, from, violations)?;
        Ok(can_continue)
    }

    fn check_resources(&mut self, was_upgraded: bool) -> Option<Usage> {
        let site = self.site;
        if site.is_aborted() || !site.scenario().has(&Check::Resources) {
            return None;
        }
        let mut check = || {
            if was_upgraded {
                // The first values were those of the previous release.
                self.progress.first_usage = site.retry("the use of resources", || Usage::highest(site))?;
            }
            Usage::await_flat(site, self.progress.first_usage)
        };
        check().map_err(|error| site.report("resources", Err(error))).ok()
    }

    /// Appends the window's timeline to a file. After a violation, it also prints it.
    fn record(&mut self, window: u64, from: Time, violations: Vec<String>) -> anyhow::Result<()> {
        let site = self.site;
        let epoch = std::time::UNIX_EPOCH.elapsed()? - site.now();
        let timeline = format!(
            "timeline of window {window}, in seconds after the Unix time {:.2}:\n{}",
            epoch.as_secs_f64(),
            site.journal().timeline(from)
        );
        let mut file = std::fs::File::options().create(true).append(true).open(site.dir.join("timeline"))?;
        file.write_all(timeline.as_bytes())?;
        if !violations.is_empty() {
            print!("{timeline}");
            self.outcome.window = Some(window);
        }
        self.outcome
            .violations
            .extend(violations.iter().map(|violation| format!("window {window}: {violation}")));
        Ok(())
    }
}

/// For the time before the first window, and after the last.
fn check_exits(site: &Site, from: Duration) -> anyhow::Result<()> {
    let exits = crate::checks::unexplained_exits(site, from);
    anyhow::ensure!(exits.is_empty(), "{}", exits.join("; "));
    Ok(())
}
