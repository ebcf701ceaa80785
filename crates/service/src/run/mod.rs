//! Runs a member from its start to its end. `driver` follows the decisions of [`lifecycle::Lifecycle`].

mod actions;
mod assemble;
mod driver;
mod initial_auth;
mod listeners;
mod open;
mod running;
mod waiting;

use std::io;
use std::pin::pin;
use std::time::Duration;

use config::{Config, DiscoveryError, Prepared, Refusal};
use lifecycle::OpenError;
use net::{Dialler, TlsSettings, Trust};
use telemetry::log;

use crate::peer_client::{Peers, failed_start};
use driver::{Driver, Ended};
use open::Sockets;

/// How long a stopping member waits for background work such as a hash of the database.
const BLOCKING_TASK_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("{0}")]
    Open(#[from] OpenError),
    #[error("{0}")]
    Listen(String),
    #[error("{0}")]
    Refused(#[from] Refusal),
    #[error("{0}")]
    Discovery(#[from] DiscoveryError),
    #[error("incompatible with current running cluster")]
    Incompatible,
    #[error("{0}")]
    Peers(String),
    /// The initial corruption check found that this member's data differs from a peer's.
    #[error("{0}")]
    Corrupt(String),
    #[error("{0}")]
    Backup(String),
    #[error("the file descriptor limit ({0}) is too low; raise it above {min} (ulimit -n)", min = host::RESERVED_FILES)]
    FileLimit(u64),
    #[error("{0}")]
    System(#[from] io::Error),
}

/// The stages of a member's lifecycle, as reported by [`run_member`].
#[derive(Debug)]
pub enum Stage {
    /// All its addresses are bound.
    Listening,
    /// It serves clients.
    Ready,
    /// It has failed to start, was stopped, or was removed from the cluster. Its data is on disk.
    Stopped(Result<(), RunError>),
}

/// `Some` once a member has to repair itself, to found or to join, so that a supervisor can allow more time for its start.
/// The text says what it waits for, if anything.
pub type Delay = parking_lot::Mutex<Option<String>>;

/// Runs a member on this thread until `stop` completes. Its other threads may still be exiting when this returns. After a
/// repair, it reports `Ready` again.
pub fn run_member(prepared: &Prepared, stop: impl Future<Output = ()>, delay: &Delay, mut report: impl FnMut(Stage)) {
    let mut advice = None;
    let mut result = run_with_restarts(prepared, stop, delay, &mut report, &mut advice);
    if let Err(error) = &mut result {
        let reason = failed_start::with_advice(error.to_string(), advice.as_deref());
        match (error, advice) {
            (RunError::Open(OpenError::Lost(_, text)), Some(advice)) => {
                *text += &format!(".{}{advice}", api::NEXT_STEP)
            }
            // The other errors are etcd's, and must stay the last line of the log.
            (_, Some(advice)) => log::error("this member's data is damaged", &[log::field("advice", advice)]),
            (_, None) => {}
        }
        announce(&prepared.config, Peers::of(prepared), reason);
    }
    report(Stage::Stopped(result));
}

/// If it fails because of damaged data, it sets `advice`.
fn run_with_restarts(
    prepared: &Prepared,
    stop: impl Future<Output = ()>,
    delay: &Delay,
    report: &mut impl FnMut(Stage),
    advice: &mut Option<String>,
) -> Result<(), RunError> {
    // Binds first, so that a second process with the same addresses fails before it touches a data directory.
    let sockets = Sockets::open(&prepared.config)?;
    report(Stage::Listening);
    log::info("starting an etcd server", &config::describe(prepared));
    if !world::can_tell_cold_pages() {
        log::info(
            "mincore is forbidden or untruthful on this host, so all reads of the database use the disk threads",
            &[],
        );
    }
    if prepared.config.force_new_cluster {
        // A force is complete by the time that the member reads these keys.
        crate::auth::AuthConfig::new(&prepared.config)?;
    }
    let (mut driver, mut stop) = (Driver::new(prepared, sockets, delay), pin!(stop));
    loop {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(async {
            let result = driver.run(stop.as_mut(), report).await;
            if !matches!(result, Ok(Ended::Member)) {
                driver.close();
            }
            result
        });
        runtime.shutdown_timeout(BLOCKING_TASK_TIMEOUT);
        if let Ended::Process = result.inspect_err(|error| *advice = driver.advice(error))? {
            return Ok(());
        }
    }
}

/// Reads the files that the settings name, as far as [`config::prepare`] has not.
///
/// # Errors
/// A start would fail because of one, or the member would then reject every client or peer.
pub fn check_files(config: &Config) -> Result<(), String> {
    crate::auth::AuthConfig::new(config).map_err(|refusal| refusal.to_string())?;
    let auth = initial_auth::InitialAuth::read(config).and_then(|auth| auth.map_or(Ok(()), |it| it.check_password()));
    auth.map_err(|reason| format!("--bootstrap-auth-dir: {reason}"))?;
    let of_backup = config.backup_target().ok().and_then(|target| target.directory());
    let of_audit = std::path::absolute(&config.audit_log)
        .ok()
        .and_then(|file| Some(file.parent()?.to_owned()));
    if let Some(directory) = of_backup.as_ref().filter(|directory| directory.is_dir())
        && let Err(error) = rustix::fs::access(directory, rustix::fs::Access::WRITE_OK)
    {
        return Err(format!("--backup-to: this user cannot write to {}: {error}", directory.display()));
    }
    for (flag, directory) in [("backup-to", of_backup), ("audit-log", of_audit)] {
        if let Some(directory) = directory.filter(|directory| !directory.is_dir()) {
            return Err(format!("--{flag}: {} is no directory: create or mount it", directory.display()));
        }
    }
    for file in [&config.trusted_ca_file, &config.peer_trusted_ca_file] {
        // A start skips what it cannot read, as etcd does. `prepare` has refused a missing file.
        let Ok(text) = std::fs::read(file) else { continue };
        if !x509::pem::is_whole(&text) {
            return Err(format!(
                "{file} has no certificate, or one that would be skipped: each BEGIN and END must start its own line"
            ));
        }
    }
    let lists = [&config.client_crl_file, &config.peer_crl_file];
    let mut lists = lists.into_iter().filter(|file| !file.is_empty());
    lists.try_for_each(|file| net::read_revoked(file).map(drop).map_err(|error| error.to_string()))
}

/// Tells the other members why the settings were refused. That fails if the peer certificate is the reason.
pub fn announce_refusal(config: &Config, reason: String) {
    let trust = if config.peer_auto_tls { Trust::Anybody } else { Trust::Authorities };
    let dialler = Dialler::new(TlsSettings::peer(config), trust).from_address(config.member_local_address());
    announce(config, Peers::new(dialler), reason);
}

fn announce(config: &Config, peers: Peers, reason: String) {
    if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() {
        runtime.block_on(failed_start::announce(config, peers, reason));
        // A DNS lookup may still be running.
        runtime.shutdown_background();
    }
}
