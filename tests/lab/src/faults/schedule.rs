//! Runs steps at their times, each in a thread of its own.

use std::ops::Range;
use std::time::Duration;

use super::catalogue::Kind;
use super::injection::Injection;
use super::procedures;
use super::step::{Aim, Step};
use crate::clients::history::History;
use crate::hosts::journal::Time;
use crate::hosts::site::Site;

/// For how long members may heal, and procedures run, after the last fault. Each later check gets as much.
pub(crate) const HEALING_TIMEOUT: Duration = Duration::from_secs(150);

/// Runs while a fault is still in place, at the end of its duration.
pub(crate) type BeforeHealing<'a> = &'a (dyn Fn() + Sync);

/// Runs each group once the cluster has recovered from the one before. The very last step calls `before_healing`.
pub(crate) fn run_groups(
    site: &Site,
    history: &History,
    groups: &[Vec<Step>],
    before_healing: BeforeHealing,
) -> anyhow::Result<()> {
    for (index, group) in groups.iter().enumerate() {
        if index > 0 {
            site.await_leader()?;
        }
        let length = group.iter().map(|step| step.at + step.duration).max().unwrap_or_default();
        let is_last = index + 1 == groups.len();
        site.set_deadline(site.now() + length + HEALING_TIMEOUT);
        run_steps(
            site,
            history,
            group,
            HEALING_TIMEOUT + length,
            if is_last { before_healing } else { &|| {} },
        );
        site.check_deadline("the next step")?;
    }
    Ok(())
}

/// Returns when all steps have ended. No fault lasts long beyond `length`.
pub(crate) fn run_steps(
    site: &Site,
    history: &History,
    steps: &[Step],
    length: Duration,
    before_healing: BeforeHealing,
) {
    let begin = site.now();
    std::thread::scope(|scope| {
        for (index, step) in steps.iter().copied().enumerate() {
            let before_healing: BeforeHealing = if index + 1 == steps.len() { before_healing } else { &|| {} };
            scope.spawn(move || {
                site.sleep(step.at);
                if !site.is_aborted() {
                    site.report(
                        step.kind.name(),
                        run_step(site, history, step, begin..begin + length, before_healing),
                    );
                }
            });
        }
    });
}

/// Repeats a required step until the journal shows its kind, because a step does nothing if it finds no target.
fn run_step(
    site: &Site,
    history: &History,
    mut step: Step,
    window: Range<Time>,
    before_healing: BeforeHealing,
) -> anyhow::Result<()> {
    let inject = |step| Injection::aim(site, history, step, window.end, before_healing).run();
    loop {
        if step.kind.is_procedure() {
            procedures::run(site, history, step, window.end)?;
        } else {
            inject(step)?;
        }
        let has_run = site
            .journal()
            .spans
            .iter()
            .any(|span| span.kind == Some(step.kind) && span.from >= window.start);
        if has_run || !step.is_required {
            return Ok(());
        }
        site.check_deadline("a target for this required step")?;
        site.sleep(Duration::from_millis(300));
        step.seed = step.seed.wrapping_add(1);
        step.aim = Aim::Any;
        // A member whose disk was full is no target for corruption until it restarts.
        if step.kind == Kind::CorruptDatabase && site.roster().into_iter().all(|host| site.host(host).was_full) {
            inject(Step { kind: Kind::Term, ..step })?;
        }
    }
}
