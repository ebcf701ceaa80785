//! `--initial-cluster`, checked against the rest of the configuration.

use super::Config;
use compat::zap::{Field, Level};
use telemetry::log;

pub use compat::initial_cluster::{InitialCluster, RESOLVE_DEADLINE};

/// Checks this member's entry in `cluster`. Its advertised peer URLs are compared only for a new cluster.
///
/// # Errors
/// etcd's message for the failed check.
pub(super) fn check(cluster: &InitialCluster, config: &Config) -> Result<(), String> {
    let is_new = config.initial_cluster_state == "new";
    let advertised = is_new.then_some(config.initial_advertise_peer_urls.as_slice());
    cluster.check(&config.name, advertised, log_resolving)
}

/// Writes the messages of name resolution in `compat::initial_cluster` to the log.
pub fn log_resolving(level: Level, message: &str, fields: &[Field<'_>]) {
    match level {
        Level::Warn => log::warn(message, fields),
        _ => log::info(message, fields),
    }
}
