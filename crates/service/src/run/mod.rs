//! A member's lifecycle, in [`run_member`]: bind the sockets, open the data directory, assemble the node, start the
//! threads and the peer listeners, serve clients once caught up, and shut down gracefully.

mod assemble;
mod auto_join;
mod listeners;
mod open;
mod repair;
mod running;
mod waiting;

use std::io;
use std::pin::pin;
use std::time::Duration;

use config::Config;
use config::discovery::DiscoveryError;
use config::startup::{Prepared, Refusal};
use member::bootstrap::OpenError;
use net::dial::Dialler;
use net::tls::{TlsSettings, Trust};
use telemetry::log;

use crate::peer_client::{Peers, failed_start};
use crate::peers::join;
use listeners::ClientListeners;
use open::Sockets;
use running::RunningMember;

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
    #[error("{0}")]
    Join(#[from] join::JoinError),
    #[error("{0}")]
    Peers(String),
    /// The initial corruption check found that this member's data differs from a peer's.
    #[error("{0}")]
    Corrupt(String),
    #[error("--memory-mlock: cannot lock memory: {0}; raise the limit (ulimit -l) or grant CAP_IPC_LOCK")]
    Memory(io::Error),
    #[error("{0}")]
    Backup(String),
    #[error("the file descriptor limit ({0}) is too low; raise it above {min} (ulimit -n)", min = host::RESERVED_FILES)]
    FileLimit(u64),
    #[error("{0}")]
    System(#[from] io::Error),
}

/// The stages of a member's lifecycle, as reported by [`run_until`].
#[derive(Debug)]
pub enum Stage {
    /// All its addresses are bound.
    Listening,
    /// It serves clients.
    Ready,
    /// It has failed to start, was stopped, or was removed from the cluster. Its data is on disk.
    Stopped(Result<(), RunError>),
}

/// How one run of a member has ended.
enum End {
    Stopped,
    /// It must open its data directory again, to repair it or to join under a new ID.
    Restart,
}

/// Runs a member on this thread until `stop` completes. Its other threads may still be exiting when this returns. After a
/// restart for a repair, it reports the first stages again.
pub fn run_until(prepared: &Prepared, stop: impl Future<Output = ()>, mut report: impl FnMut(Stage)) {
    let (mut stop, mut prepared, mut restarts) = (pin!(stop), prepared.clone(), 0);
    let result = loop {
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => break Err(error.into()),
        };
        let result = runtime.block_on(run_member(&prepared, &mut stop, &mut restarts, &mut report));
        if let Err(error) = &result {
            runtime.block_on(failed_start::announce(&prepared.config, Peers::of(&prepared), error.to_string()));
        }
        // The process may exit on the report, and the listeners' tasks still have to delete their socket files.
        runtime.shutdown_timeout(BLOCKING_TASK_TIMEOUT);
        match result {
            Ok(End::Restart) => restarts += 1,
            other => break other.map(drop),
        }
        (prepared.member_initialized, prepared.config.force_new_cluster) = (true, false);
    };
    report(Stage::Stopped(result));
}

/// Tells the other members why the settings were refused. That fails if the peer certificate is the reason.
pub fn announce_refusal(config: &Config, reason: String) {
    let trust = if config.peer_auto_tls { Trust::Anybody } else { Trust::Authorities };
    let dialler = Dialler::new(TlsSettings::peer(config), trust).from_address(config.member_local_address());
    if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() {
        runtime.block_on(async { failed_start::announce(config, Peers::new(dialler), reason).await });
        // A DNS lookup may still be running.
        runtime.shutdown_background();
    }
}

async fn run_member(
    prepared: &Prepared,
    stop: impl Future<Output = ()>,
    restarts: &mut u32,
    report: &mut impl FnMut(Stage),
) -> Result<End, RunError> {
    let mut stop = pin!(stop);
    // Binds first, so that a second process with the same addresses fails before it touches a data directory.
    let sockets = Sockets::open(&prepared.config)?;
    report(Stage::Listening);
    if prepared.config.memory_mlock {
        host::lock_memory().map_err(RunError::Memory)?;
    }
    log::info("starting an etcd server", &config::describe(prepared));
    let opened = tokio::select! {
        opened = open::open(prepared, &sockets) => opened?,
        // Opening can wait indefinitely: for discovery, for a cluster to join, or for another process's lock.
        () = &mut stop => return Ok(End::Stopped),
    };
    if opened.quarantine.is_none() {
        *restarts = 0;
    }
    let limiter = open::connection_limiter()?;
    let assembled = assemble::assemble(opened)?;
    let member = RunningMember::start(assembled, sockets.peers, &limiter, *restarts).await?;
    let mut listeners = ClientListeners::new(&member, limiter)?;
    // Metrics and health must be available while the member waits for a quorum.
    listeners.serve_metrics(sockets.metrics);
    listeners.accept_clients(sockets.clients, sockets.http_clients);
    let ready = tokio::select! {
        ready = member.wait_ready() => ready,
        () = &mut stop => return Ok(End::Stopped),
        () = member.removed() => return Ok(End::Stopped),
        () = member.node.restart_requested() => {
            member.shut_down(listeners).await;
            return Ok(End::Restart);
        }
    };
    if let Err(error) = ready {
        let unconfirmed = member.unconfirmed.clone();
        member.shut_down(listeners).await;
        unconfirmed.map_or(Ok(()), |(record, _)| record.discard_data())?;
        return if prepared.config.auto_join && matches!(error, RunError::Open(_)) {
            Ok(End::Restart)
        } else {
            Err(error)
        };
    }
    member.defragment_at_startup().await;
    log::info("ready to serve client requests", &[]);
    listeners.serve_clients();
    report(Stage::Ready);
    let (end, is_removed) = tokio::select! {
        () = stop => (End::Stopped, false),
        () = member.node.restart_requested() => (End::Restart, false),
        () = member.removed() => (End::Stopped, true),
    };
    if is_removed {
        member.drain_after_removal().await;
    } else {
        // Clients are still served during the transfer.
        member.node.retire().await;
    }
    member.shut_down(listeners).await;
    Ok(end)
}
