//! Runs a member as a process: it notifies systemd, and stops on a signal.

use config::startup::Prepared;
use member::bootstrap::OpenError;
use quorate::Server;
use telemetry::log::{self, error_field, field};
use tokio::signal::unix::{SignalKind, signal};

pub use service::run::RunError;

/// Runs a member until it receives SIGTERM or SIGINT, or is removed from the cluster.
///
/// # Errors
/// When it cannot start.
pub fn run(prepared: &Prepared) -> Result<(), RunError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    runtime.block_on(async {
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
            host::signals::take_over(kind.as_raw_value());
        }
        let server = Server::start_prepared(prepared.clone())?;
        let serving = async {
            if server.ready().await.is_ok()
                && let Err(error) = host::notify_ready()
            {
                log::warn("failed to notify systemd for readiness", &[error_field(&error)]);
            }
            server.stopped().await;
        };
        let received = tokio::select! {
            () = serving => None,
            _ = terminate.recv() => Some("terminated"),
            _ = interrupt.recv() => Some("interrupt"),
        };
        if let Some(name) = received {
            log::info("received signal; shutting down", &[field("signal", name)]);
        }
        let result = server.shutdown_for_exit().await;
        let is_removed = received.is_none() && matches!(result, Ok(()) | Err(RunError::Open(OpenError::Removed(_))));
        if is_removed && prepared.config.stay_when_removed {
            log::warn("this member was removed from the cluster: waiting to be stopped", &[]);
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        }
        result
    })
}
