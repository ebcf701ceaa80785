//! Runs a member as a process: it notifies systemd, and stops on a signal.

use std::time::Duration;

use config::Prepared;
use lifecycle::OpenError;
use quorate::Server;
use telemetry::log::{self, error_field, field};
use tokio::signal::unix::{SignalKind, signal};

pub(crate) use service::RunError;

/// While a starting member heals, systemd is asked this often to wait for [`EXTENSION`] more.
const EXTENSION_INTERVAL: Duration = Duration::from_secs(1);
const EXTENSION: Duration = Duration::from_secs(30);

/// Runs a member until it receives SIGTERM or SIGINT, or is removed from the cluster.
///
/// # Errors
/// When it cannot start.
pub(crate) fn run(prepared: &Prepared) -> Result<(), RunError> {
    if cfg!(debug_assertions) {
        let advice = field("advice", "install a package, or build with cargo build --release -p etcd");
        log::warn("this is a development build: do not use it for production or benchmarks", &[advice]);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    host::survive_read_errors()?;
    runtime.block_on(async {
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
            host::signals::take_over(kind.as_raw_value());
        }
        let server = Server::start_prepared(prepared.clone())?;
        let serving = async {
            if wait_ready(&server).await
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

/// Returns false if the member stops instead. A timeout would only make its repair or its join begin again.
async fn wait_ready(server: &Server) -> bool {
    let mut has_warned = false;
    loop {
        if let Ok(ready) = tokio::time::timeout(EXTENSION_INTERVAL, server.ready()).await {
            return ready.is_ok();
        }
        if let Some(reason) = server.delay()
            && let Err(error) = host::extend_start_timeout(EXTENSION, &reason)
            && !std::mem::replace(&mut has_warned, true)
        {
            log::warn("failed to extend systemd's start timeout", &[error_field(&error)]);
        }
    }
}
