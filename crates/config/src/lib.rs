//! Server configuration: flags, `ETCD_*` variables, the configuration file, defaults and validation.
//!
//! `load` turns arguments and variables into a validated `Config`. `startup::prepare` then checks the data directory
//! and the certificates. Both fail with etcd's messages. Nothing here runs after startup.

mod auditing;
mod cluster;
mod deprecated;
mod describe;
pub mod discovery;
pub mod feature_gates;
pub mod flags;
pub mod help;
mod listeners;
mod load;
mod retention;
mod settings;
mod srv;
pub mod startup;
mod validate;
mod variables;
mod yaml;

pub use crate::deprecated::root::*;
pub use cluster::{InitialCluster, RESOLVE_DEADLINE, log_resolving};
pub use describe::describe;
pub use listeners::Tls;
pub use load::{Exit, arguments, environment, from_flags, load, print_stderr, print_stdout};
pub use retention::Retention;
pub use settings::Config;
pub use validate::{check_tls_versions, tls_version};
pub use yaml::{FileError, parse as parse_file};

/// The command line for the log and `/debug/vars`, with the credentials in `--backup-to` redacted.
pub fn shown_arguments(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut follows_flag = false;
    let show = |word: String| {
        let is_url = std::mem::replace(&mut follows_flag, word.ends_with("-backup-to")) || word.contains("-backup-to=");
        if is_url { backup::target::redact(&word) } else { word }
    };
    arguments.map(show).collect()
}
