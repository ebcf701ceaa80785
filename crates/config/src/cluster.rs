//! `--initial-cluster`, checked against the rest of the configuration.

use super::Config;
use compat::zap::{Field, Level};
use telemetry::log;

pub use compat::initial_cluster::{InitialCluster, RESOLVE_DEADLINE};

/// Checks that a cluster can begin or be joined, with this member as `config` describes it.
///
/// # Errors
/// The reason in etcd's words.
pub(super) fn check(cluster: &InitialCluster, config: &Config) -> Result<(), String> {
    let begins = config.initial_cluster_state == "new";
    let advertised = begins.then_some(config.initial_advertise_peer_urls.as_slice());
    cluster.check(&config.name, advertised, log_resolving)
}

/// Logs what happens to names that are being resolved.
pub fn log_resolving(level: Level, message: &str, fields: &[Field<'_>]) {
    match level {
        Level::Warn => log::warn(message, fields),
        _ => log::info(message, fields),
    }
}
