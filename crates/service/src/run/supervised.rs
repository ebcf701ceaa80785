//! Runs a member for a supervisor, such as systemd.

use std::sync::atomic::AtomicBool;

use config::startup::Prepared;
use lifecycle::bootstrap::OpenError;
use telemetry::log;

use super::{Peers, RunError, Stage, announce, failed_start, run_members};

/// As [`super::run_until`]. It sets `is_healing` once the member has to repair itself or to join, so that a supervisor can
/// allow more time for the start.
pub fn run_supervised(
    prepared: &Prepared,
    stop: impl Future<Output = ()>,
    is_healing: &AtomicBool,
    mut report: impl FnMut(Stage),
) {
    let mut advice = None;
    let mut result = run_members(prepared, stop, is_healing, &mut report, &mut advice);
    if let Err(error) = &mut result {
        let reason = failed_start::with_advice(error.to_string(), advice.as_deref());
        match (error, advice) {
            (RunError::Open(OpenError::Lost(_, text)), Some(advice)) => *text += &format!(". Next step: {advice}"),
            // The other errors are etcd's, and must stay the last line of the log.
            (_, Some(advice)) => log::error("this member's data is damaged", &[log::field("advice", advice)]),
            (_, None) => {}
        }
        announce(&prepared.config, Peers::of(prepared), reason);
    }
    report(Stage::Stopped(result));
}
