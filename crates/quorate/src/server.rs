//! The handle of a running member.

use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use config::Prepared;
use host::{AbortOnPanic, ThreadGroup};
use parking_lot::Mutex;
use service::{Delay, RunError, Stage, run_member};
use tokio::sync::{oneshot, watch};

use crate::{Config, Error};

/// How long a stopped member's threads may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Starting,
    Ready,
    Stopped,
}

/// A running member. Dropping it blocks until it has shut down.
#[derive(Debug)]
pub struct Server {
    client_urls: Vec<String>,
    /// Closes when the member's threads have exited.
    phase: watch::Receiver<Phase>,
    failure: Arc<Mutex<Option<RunError>>>,
    delay: Arc<Delay>,
    /// The member stops when this is dropped.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<(), Vec<String>>>>,
    resources: Option<(Config, LogUser)>,
}

impl Server {
    /// Checks the configuration, binds the addresses, and continues the startup in the background.
    ///
    /// # Errors
    /// The configuration is invalid, or an address cannot be bound.
    pub fn start(config: Config) -> Result<Server, Error> {
        let log = LogUser::new();
        let logger = telemetry::log::current();
        let start = |prepared| Server::start_prepared(prepared).map_err(|error| Error::Startup(error.to_string()));
        // Preparing installs this member's logger, which must not stay with the other members if this one fails.
        let mut server = config.prepare().and_then(start).inspect_err(|_| telemetry::log::install(logger))?;
        server.resources = Some((config, log));
        Ok(server)
    }

    /// For the `etcd` binary, which reads its own command line and reports errors as etcd does.
    #[doc(hidden)]
    pub fn start_prepared(prepared: Prepared) -> Result<Server, RunError> {
        let client_urls = prepared.config.advertise_client_urls.iter().map(ToString::to_string).collect();
        let ((stop, stopped), (phases, phase)) = (oneshot::channel(), watch::channel(Phase::Starting));
        let (listening, is_listening) = mpsc::channel();
        let failure = Arc::new(Mutex::new(None));
        let failed = failure.clone();
        let delay = Arc::new(Delay::default());
        let delayed = delay.clone();
        let run = move || {
            let _abort = AbortOnPanic;
            let threads = ThreadGroup::enter();
            run_member(&prepared, async { drop(stopped.await) }, &delayed, |stage| match stage {
                Stage::Listening => drop(listening.send(())),
                Stage::Ready => drop(phases.send_replace(Phase::Ready)),
                Stage::Stopped(result) => {
                    *failed.lock() = result.err();
                    phases.send_replace(Phase::Stopped);
                }
            });
            threads.join(EXIT_TIMEOUT)
        };
        let server = Server {
            client_urls,
            phase,
            failure,
            delay,
            stop: Some(stop),
            thread: Some(std::thread::Builder::new().name("member".to_owned()).spawn(run)?),
            resources: None,
        };
        match is_listening.recv() {
            Ok(()) => Ok(server),
            Err(_) => Err(server.failure.lock().take().expect("a member that does not listen has failed")),
        }
    }

    /// For the `etcd` binary: see [`Delay`].
    #[doc(hidden)]
    pub fn delay(&self) -> Option<String> {
        self.delay.lock().clone()
    }

    /// The advertised client URLs.
    pub fn client_urls(&self) -> &[String] {
        &self.client_urls
    }

    /// Completes when the member serves clients. That takes a quorum, and has no timeout.
    ///
    /// # Errors
    /// The member failed to start, or has stopped.
    pub async fn ready(&self) -> Result<(), Error> {
        if self.wait_for_phase(Phase::Ready).await == Phase::Ready {
            return Ok(());
        }
        Err(self.startup_error().unwrap_or(Error::Stopped))
    }

    /// Completes when the member stops without a call to [`Server::shutdown`]: it failed to start, or was removed from
    /// the cluster.
    pub async fn stopped(&self) {
        self.wait_for_phase(Phase::Stopped).await;
    }

    /// Stops the member gracefully, as SIGTERM stops `etcd`: it transfers leadership, drains its clients and closes its
    /// data directory. Its threads and file descriptors are gone when this completes. If this future is dropped
    /// after its first poll, the shutdown continues in the background.
    ///
    /// # Errors
    /// The member had failed to start, or some of its threads do not exit.
    pub async fn shutdown(mut self) -> Result<(), Error> {
        self.stop = None;
        while self.phase.changed().await.is_ok() {}
        self.thread.take().map_or(Ok(()), join)?;
        self.startup_error().map_or(Ok(()), Err)
    }

    /// For the `etcd` binary: as [`Server::shutdown`], without waiting for memory and threads to be released.
    #[doc(hidden)]
    pub async fn shutdown_for_exit(mut self) -> Result<(), RunError> {
        (self.stop, self.thread) = (None, None);
        self.stopped().await;
        self.failure.lock().take().map_or(Ok(()), Err)
    }

    async fn wait_for_phase(&self, target: Phase) -> Phase {
        let mut phase = self.phase.clone();
        phase
            .wait_for(|phase| *phase >= target)
            .await
            .map_or(Phase::Stopped, |phase| *phase)
    }

    fn startup_error(&self) -> Option<Error> {
        self.failure.lock().as_ref().map(|error| Error::Startup(error.to_string()))
    }
}

fn join(thread: JoinHandle<Result<(), Vec<String>>>) -> Result<(), Error> {
    thread.join().expect("a panic aborts").map_err(Error::ThreadsRunning)
}

impl Drop for Server {
    fn drop(&mut self) {
        let was_cancelled = self.stop.take().is_none();
        let Some(thread) = self.thread.take() else { return };
        let resources = self.resources.take();
        let finish = move || {
            if let Err(error) = join(thread) {
                telemetry::log::warn("failed to shut down", &[telemetry::log::error_field(&error)]);
            }
            drop(resources);
        };
        // A timeout around `shutdown` must not block its executor.
        if was_cancelled {
            drop(std::thread::spawn(finish))
        } else {
            finish()
        }
    }
}

/// Members share the log. The last one to stop closes its outputs, and stops their threads.
#[derive(Debug)]
struct LogUser;

static LOG_USERS: Mutex<usize> = Mutex::new(0);

impl LogUser {
    fn new() -> LogUser {
        *LOG_USERS.lock() += 1;
        LogUser
    }
}

impl Drop for LogUser {
    fn drop(&mut self) {
        let mut users = LOG_USERS.lock();
        *users -= 1;
        if *users == 0 {
            telemetry::log::uninstall();
        }
    }
}
