//! A member from start to stop, told by [`live`]: its data directory is opened, its parts are put together, the others
//! hear of it, it serves once it knows all that is committed, and it leaves in order.

mod assemble;
mod doors;
mod open;
mod work;

use std::io;

use config::discovery::DiscoveryError;
use config::startup::{Prepared, Refusal};
use member::bootstrap::OpenError;
use telemetry::log;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::peers::join;
use doors::Doors;
use open::Sockets;
use work::Working;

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
    /// This member's data is not that of the others.
    #[error("{0}")]
    Corrupt(String),
    #[error("--memory-mlock: cannot lock memory: {0}; raise the limit (ulimit -l) or grant CAP_IPC_LOCK")]
    Memory(io::Error),
    #[error("{0}")]
    Backup(String),
    #[error("{0}")]
    System(#[from] io::Error),
}

/// Runs a member until it is told to stop.
///
/// # Errors
/// When it cannot start.
pub fn run(prepared: &Prepared) -> Result<(), RunError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(live(prepared))
}

async fn live(prepared: &Prepared) -> Result<(), RunError> {
    let mut signals = Signals::new()?;
    // Sockets first: a second member on the same addresses must not touch a data directory.
    let sockets = Sockets::open(&prepared.config)?;
    if prepared.config.memory_mlock {
        host::lock_memory().map_err(RunError::Memory)?;
    }
    log::info("starting an etcd server", &config::describe(prepared));
    let opened = tokio::select! {
        opened = open::open(prepared) => opened?,
        // The others may never come, and whoever holds the database may never go.
        _ = signals.next() => return Ok(()),
    };
    let places = open::places_for_connections();
    let assembled = assemble::assemble(opened)?;
    let member = Working::begin(assembled, sockets.peers, &places).await?;
    let doors = Doors::new(&member, places)?;
    // Whoever looks after a member wants to see it while it waits for the others, too.
    doors.open_to_watchmen(sockets.metrics);
    let told_to_stop = tokio::select! {
        () = member.is_ready() => false,
        _ = signals.next() => true,
        () = member.removed() => true,
    };
    if told_to_stop {
        member.stop();
        return Ok(());
    }
    member.defragment_first().await;
    log::info("ready to serve client requests", &[]);
    doors.open_to_clients(sockets.clients, sockets.http_clients);
    if let Err(error) = host::notify_ready() {
        log::warn("failed to notify systemd for readiness", &[log::error_field(&error)]);
    }
    tokio::select! {
        signal = signals.next() => member.hand_over(signal).await,
        () = member.removed() => member.say_farewell().await,
    }
    member.leave(doors).await;
    Ok(())
}

/// What tells a member to stop.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> io::Result<Signals> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for the next one; its name, as etcd says it.
    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "terminated",
            _ = self.interrupt.recv() => "interrupt",
        }
    }
}
