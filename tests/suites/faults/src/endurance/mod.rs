//! The endurance mode: one cluster of the shipped binaries runs through overlapping faults and procedures, in windows.
//!
//! - Plan: `options` and `schedule`.
//! - Environment: `site`, `host`, `pki`, `proxy` and `tools`.
//! - Steps: `faults`, `data_loss`, `procedures` and `membership`. They and `log` write the `journal`.
//! - Checks: `window` for safety, `liveness`, `restraint` and `resources`.
//! - Results: `progress`.

mod data_loss;
mod faults;
mod host;
mod journal;
mod liveness;
mod log;
mod membership;
mod options;
mod pki;
mod procedures;
mod progress;
mod proxy;
mod resources;
mod restraint;
mod schedule;
mod site;
mod tools;
mod window;

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use api::pb::etcdserverpb as pb;
use host::Release;
use journal::{Effect, Span, Time};
pub use options::HELP;
use options::Options;
use progress::Progress;
use resources::Usage;
use schedule::Kind;
use sim::cluster::SimRng;
use site::Site;
use testkit::member::Signal;
use testkit::sandbox;
use window::{HEALING_TIMEOUT, Window, settle};

/// The keys that no client changes. They outlast every repair and snapshot, and do not compress.
const LASTING_KEYS: usize = 256;
const LASTING_VALUE_BYTES: usize = 32 << 10;
/// The usual time for healing and checks after a window's faults.
const CHECK_TIME: Duration = Duration::from_secs(20);

pub async fn run(arguments: impl Iterator<Item = String>) -> anyhow::Result<ExitCode> {
    let options = Options::parse(arguments)?;
    let Some(dir) = sandbox::work_dir() else {
        return sandbox::run(options.keep.as_deref()).await;
    };
    sandbox::prepare()?;
    if options.keep.is_none() {
        // The hiccups of a real disk would be faults that nobody has injected.
        sandbox::command("mount", &["-t", "tmpfs", "none", &dir.display().to_string()])?;
    }
    tokio::task::spawn_blocking(move || run_leg(&options, &dir)).await?
}

fn run_leg(options: &Options, dir: &Path) -> anyhow::Result<ExitCode> {
    for kind in Kind::all() {
        if let Some(flag) = options.missing_flag(kind) {
            println!("{} is left out: it needs {flag}", kind.name());
        }
    }
    let saved = Progress::load(dir)?;
    let is_new = saved.is_none();
    let mut progress = saved.unwrap_or_else(|| Progress {
        next_window: options.first_window,
        roster: (1..=options.members).collect(),
        ..Progress::default()
    });
    ensure!(
        progress.roster.len() == usize::from(options.members),
        "the run in {} has {} members",
        dir.display(),
        progress.roster.len()
    );
    let site = Site::open(options, dir, progress.roster.clone())?;
    let violations_before = progress.totals.violations;
    std::thread::scope(|scope| {
        let site = &site;
        scope.spawn(|| site.supervise());
        for host in site.all_hosts() {
            scope.spawn(move || site.follow_leadership(host));
            scope.spawn(move || resources::follow_purges(site, host));
        }
        let _shut_down = ShutDown(site);
        run_windows(site, &mut progress, is_new)
    })?;
    println!("{}", progress.totals);
    Ok(if progress.totals.violations == violations_before {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Ends the site's threads, also after a panic.
struct ShutDown<'a>(&'a Site);

impl Drop for ShutDown<'_> {
    fn drop(&mut self) {
        self.0.shut_down();
    }
}

fn run_windows(site: &Site, progress: &mut Progress, is_new: bool) -> anyhow::Result<()> {
    let options = &site.options;
    // A repeated later window ran on an upgraded cluster.
    let mut is_upgrade_due = is_new && options.previous.is_some() && progress.next_window == 1;
    site.set_deadline(HEALING_TIMEOUT);
    for host in site.roster() {
        let mut host = site.host(host);
        host.release = if is_upgrade_due { Release::Previous } else { Release::Current };
        host.is_enabled = true;
    }
    site.retry("the cluster to start", || settle(site))?;
    if is_new {
        populate(site, progress)?;
    }
    let stop_file = site.dir.join("stop");
    for _ in 0..options.windows {
        progress.is_in_window = true;
        progress.save(&site.dir)?;
        if !run_window(site, progress, std::mem::take(&mut is_upgrade_due))? {
            return Ok(());
        }
        progress.is_in_window = false;
        progress.next_window += 1;
        progress.roster = site.roster();
        progress.save(&site.dir)?;
        if std::fs::remove_file(&stop_file).is_ok() || site.now() + options.window + CHECK_TIME > options.limit {
            break;
        }
    }
    for host in site.roster() {
        site.host(host).is_enabled = false;
        site.stop(host, Signal::TERM)?;
    }
    Ok(())
}

fn populate(site: &Site, progress: &mut Progress) -> anyhow::Result<()> {
    procedures::enable_rbac(site)?;
    let mut rng = SimRng::new(site.options.seed);
    for number in 0..LASTING_KEYS {
        let put = pb::PutRequest {
            key: format!("lasting/{number}").into(),
            value: (0..LASTING_VALUE_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect(),
            ..Default::default()
        };
        site.retry("a put", || site.call_any(async |client| client.put(&put).await))?;
    }
    window::note_keys(site, progress)?;
    progress.first_usage = Usage::highest(site)?;
    println!("at first: {}", progress.first_usage);
    Ok(())
}

/// Runs and checks one window, and prints its result. Returns whether the run can continue.
fn run_window(site: &Site, progress: &mut Progress, is_upgrade_due: bool) -> anyhow::Result<bool> {
    let options = &site.options;
    let number = progress.next_window;
    let from = site.now();
    site.journal().forget_before(from.saturating_sub(options.window));
    site.set_deadline(from + HEALING_TIMEOUT);
    let mut window = Window::open(site, progress)?;

    // The upgrade is the operator's first procedure.
    let mut old = Vec::new();
    if is_upgrade_due {
        old.extend(
            site.roster()
                .into_iter()
                .map(|host| (host, site.begin(Span::new(Effect::OtherRelease, &[host])))),
        );
    }
    let upgrade = || if is_upgrade_due { procedures::upgrade(site, old) } else { Ok(()) };
    let steps = schedule::plan(options.seed, number, options.window, &options.kinds);
    window.run(site, options.seed ^ number << 48, &steps, upgrade);

    let pause = window.longest_pause(site);
    let writes = window.writes();
    let mut usage = None;
    if !site.is_aborted() {
        site.set_deadline(site.now() + HEALING_TIMEOUT);
        let checked = window.check_safety(site, progress).and_then(|()| {
            if is_upgrade_due {
                // The first values were those of the previous release.
                progress.first_usage = site.retry("the use of resources", || Usage::highest(site))?;
            }
            Ok(())
        });
        match checked {
            Err(error) => site.fail(format!("safety: {error:#}")),
            Ok(()) => match Usage::await_flat(site, progress.first_usage) {
                Err(error) => site.fail(format!("restraint: {error:#}")),
                Ok(flat) => usage = Some(flat),
            },
        }
    }
    let mut violations = site.take_failures();
    if pause.length > liveness::MAX_PAUSE {
        violations.push(format!(
            "liveness: from {:.2} s, no write was acknowledged for {:.2} s, although the hosts {:?} were an intact majority",
            pause.from.as_secs_f64(),
            pause.length.as_secs_f64(),
            pause.majority
        ));
    }
    let unexplained = restraint::check(&site.journal(), from, site.now());
    violations.extend(unexplained.into_iter().map(|action| format!("restraint: {action}")));

    let totals = &mut progress.totals;
    let faults_before = totals.faults;
    totals.count(&site.journal(), from);
    totals.writes += writes;
    totals.violations += violations.len() as u64;
    totals.longest_pause_seconds = totals.longest_pause_seconds.max(pause.length.as_secs_f64());
    let oldest = site.roster().into_iter().map(|host| site.host(host).started_at.elapsed()).max();
    println!(
        "window {number} ended at {} s: {} faults, {writes} writes, longest pause {:.2} s; up to {}; oldest process {} s",
        site.now().as_secs(),
        totals.faults - faults_before,
        pause.length.as_secs_f64(),
        usage.map_or(String::from("an unknown use of resources"), |usage| usage.to_string()),
        oldest.unwrap_or_default().as_secs(),
    );
    report(site, number, from, &violations)?;
    Ok(!site.is_aborted() && (violations.is_empty() || options.keeps_going))
}

/// Appends the window's timeline to a file. After a violation, it also prints it.
fn report(site: &Site, window: u64, from: Time, violations: &[String]) -> anyhow::Result<()> {
    let epoch = std::time::UNIX_EPOCH.elapsed()? - site.now();
    let timeline = format!(
        "timeline of window {window}, in seconds after the Unix time {:.2}:\n{}",
        epoch.as_secs_f64(),
        site.journal().timeline(from)
    );
    let mut file = std::fs::File::options().create(true).append(true).open(site.dir.join("timeline"))?;
    file.write_all(timeline.as_bytes())?;
    if violations.is_empty() {
        return Ok(());
    }
    print!("{timeline}");
    for violation in violations {
        println!("VIOLATION of seed {} in window {window}: {violation}", site.options.seed);
    }
    println!("to repeat the schedule: {}", site.options.command_for(window));
    Ok(())
}
