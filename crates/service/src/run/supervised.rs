//! Runs a member for a supervisor, such as systemd.

use std::sync::atomic::AtomicBool;

use config::startup::Prepared;

use super::{Peers, Stage, announce, run_members};

/// As [`super::run_until`]. It sets `is_healing` once the member has to repair itself or to join, so that a supervisor can
/// allow more time for the start.
pub fn run_supervised(
    prepared: &Prepared,
    stop: impl Future<Output = ()>,
    is_healing: &AtomicBool,
    mut report: impl FnMut(Stage),
) {
    let result = run_members(prepared, stop, is_healing, &mut report);
    if let Err(error) = &result {
        announce(&prepared.config, Peers::of(prepared), error.to_string());
    }
    report(Stage::Stopped(result));
}
