//! Logs and counts this member's changes of fitness, and its automatic leadership transfers.

use config::Config;
use member::{Cause, Transfer, TransferCause, Verdict};
use recorder::EventKind;
use telemetry::log::{self, field};
use telemetry::metrics::Metrics;

use crate::node::{Condition, Local};

/// Creates all series, because one that appears with its first increment would hide that increment from `increase()`.
pub(crate) fn register(metrics: &Metrics, config: &Config) {
    for cause in Cause::ALL {
        metrics.step_asides_total.with(&[cause.name()]);
    }
    for cause in TransferCause::ALL {
        metrics.leader_transfers_total.with(&[cause.name()]);
    }
    metrics.zone.with(&[&config.zone]).set(1);
    metrics.leader_priority.set(config.leader_priority as i64);
    metrics.standby.set(i64::from(config.standby));
}

pub(super) fn refresh(metrics: &Metrics, local: &Local, condition: &Condition) {
    let progress = &local.progress;
    let current = progress.condition.verdict().cause();
    for cause in Cause::ALL {
        metrics.unfit.with(&[cause.name()]).set(i64::from(current == Some(cause)));
    }
    let condition = condition.state().name();
    for state in lifecycle::State::named().filter(|state| state.phase.has_member()) {
        metrics.state.with(&[state.name()]).set(i64::from(state.name() == condition));
    }
    let lag = progress
        .condition
        .current_at()
        .map(|at| local.now().saturating_sub(at).as_secs_f64());
    metrics.replication_lag_seconds.set(lag.unwrap_or(f64::INFINITY));
}

pub(crate) fn verdict_changed(local: &Local, steps_aside: bool, before: Verdict, verdict: Verdict) {
    let id = field("local-member-id", local.member_id.to_string());
    let Some(cause) = verdict.cause() else {
        local.record_event(EventKind::Fit, "");
        return log::info("this member is fit again", &[id]);
    };
    // A recovery passes through other causes, which would read as new faults.
    if before.is_stalled() || before.cause() == Some(cause) {
        return;
    }
    local.record_event(EventKind::Unfit, cause.name());
    if before == Verdict::Fit && steps_aside && !local.cluster.is_local_learner() {
        local.metrics.step_asides_total.with(&[cause.name()]).inc();
    }
    let message = "this member is unfit; run etcdctl doctor";
    log::warn(message, &[id, field("cause", cause.name()), field("reason", cause.description())]);
}

pub(crate) fn transfer_started(local: &Local, transfer: Transfer) {
    local.metrics.leader_transfers_total.with(&[transfer.cause.name()]).inc();
    local.record_event(EventKind::Transfer, transfer.cause.name());
    log::warn(
        "transferring leadership automatically",
        &[
            field("local-member-id", local.member_id.to_string()),
            field("transferee-member-id", transfer.target.to_string()),
            field("cause", transfer.cause.name()),
        ],
    );
}
