//! The connection to the cluster. It is opened on first use, and replaced when it fails or its member stops serving.

mod dialer;
mod link;
mod monitor;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::{Code, Status};
use dial::{Connector, Endpoint};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::Options;
use dialer::Dialer;
pub(crate) use link::{Carrier, Link, Probe};
use monitor::Tolerance;

/// The delay after a round in which no endpoint was reachable. It doubles up to `MAX_BACKOFF`.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
const DEADLINE_EXCEEDED: &str = "context deadline exceeded";

/// What the client has done or found without being asked.
#[derive(Clone, Copy, Debug)]
pub enum Failover<'a> {
    /// It has left a member for one that serves.
    Moved {
        from: &'a Endpoint,
        to: &'a Endpoint,
        cause: &'a str,
    },
    /// No endpoint is reachable, and calls wait. This is reported once per outage.
    Unreachable(&'a Status),
}

pub(crate) struct ConnectionManager {
    pub dialer: Arc<Dialer>,
    pub log: Mutex<fn(Failover<'_>)>,
    waits_for_connection: bool,
    /// Locked while connecting, so that concurrent callers share one attempt.
    connecting: tokio::sync::Mutex<()>,
    current: Mutex<Option<Current>>,
    is_monitored: AtomicBool,
    /// Why the last endpoint could not be reached.
    failure: Mutex<Option<Status>>,
}

struct Current {
    link: Arc<Link>,
    /// The next call needs another connection.
    is_rejected: bool,
    /// Holds at most one task, and aborts it when dropped.
    monitor: JoinSet<()>,
}

impl ConnectionManager {
    pub(crate) fn new(options: Options, connector: Arc<dyn Connector>) -> Arc<ConnectionManager> {
        Arc::new(ConnectionManager {
            waits_for_connection: options.wait_for_connection,
            is_monitored: AtomicBool::new(options.endpoints.len() > 1),
            dialer: Arc::new(Dialer::new(options, connector)),
            log: Mutex::new(|_| {}),
            connecting: tokio::sync::Mutex::default(),
            current: Mutex::default(),
            failure: Mutex::default(),
        })
    }

    /// Returns the current connection, or dials a new one.
    ///
    /// # Errors
    /// `Unavailable` if no endpoint is reachable, or `DeadlineExceeded` if `deadline` passes first.
    pub(crate) async fn get(self: &Arc<Self>, deadline: Option<Instant>) -> Result<Arc<Link>, Status> {
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(Status::new(Code::DeadlineExceeded, DEADLINE_EXCEEDED));
        }
        if let Some(link) = self.live_connection() {
            return Ok(link);
        }
        let Some(deadline) = deadline else { return self.reconnect().await };
        timeout_at(deadline, self.reconnect()).await.unwrap_or_else(|_| {
            let text = match self.failure.lock().as_ref() {
                Some(failure) => format!("latest balancer error: {}", failure.message),
                None => String::from(DEADLINE_EXCEEDED),
            };
            Err(Status::new(Code::DeadlineExceeded, text))
        })
    }

    /// Whether the client leaves a member that does not serve. With one endpoint, it stays by default.
    pub(crate) fn is_monitored(&self) -> bool {
        self.is_monitored.load(Ordering::Relaxed)
    }

    /// Monitors a single endpoint too, which may be a load balancer.
    pub(crate) fn enable_monitor(&self) {
        self.is_monitored.store(true, Ordering::Relaxed);
    }

    /// Makes the next call connect again. With a `link`, it does so only if that is still the current one, because many
    /// calls can fail at one member.
    pub(crate) fn reject(&self, link: Option<&Arc<Link>>) {
        if let Some(current) = &mut *self.current.lock() {
            current.is_rejected |= link.is_none_or(|link| Arc::ptr_eq(link, &current.link));
        }
    }

    fn live_connection(self: &Arc<Self>) -> Option<Arc<Link>> {
        let mut current = self.current.lock();
        let current = current.as_mut().filter(|it| !it.is_rejected && !it.link.connection.is_closed())?;
        self.start_monitor(current, Tolerance::default());
        Some(current.link.clone())
    }

    fn start_monitor(self: &Arc<Self>, current: &mut Current, tolerance: Tolerance) {
        if !self.is_monitored() || !current.monitor.is_empty() {
            return;
        }
        let (manager, dialer, link) = (Arc::downgrade(self), self.dialer.clone(), current.link.clone());
        current.monitor.spawn(async move {
            let started = Instant::now();
            let (next, cause) = monitor::find_replacement(&link, &dialer, tolerance).await;
            let Some(manager) = manager.upgrade() else { return };
            let next = manager.install(next, tolerance.after_move(started.elapsed()));
            (manager.log.lock())(Failover::Moved {
                from: &link.endpoint,
                to: &next.endpoint,
                cause: &cause,
            });
        });
    }

    fn install(self: &Arc<Self>, link: Link, tolerance: Tolerance) -> Arc<Link> {
        let link = Arc::new(link);
        let mut current = Current {
            link: link.clone(),
            is_rejected: false,
            monitor: JoinSet::new(),
        };
        self.start_monitor(&mut current, tolerance);
        *self.failure.lock() = None;
        let previous = self.current.lock().replace(current);
        if let Some(previous) = previous {
            previous.link.leave();
        }
        link
    }

    async fn reconnect(self: &Arc<Self>) -> Result<Arc<Link>, Status> {
        let _connecting = self.connecting.lock().await;
        let mut backoff = INITIAL_BACKOFF;
        loop {
            if let Some(link) = self.live_connection() {
                return Ok(link);
            }
            let previous = self.current.lock().as_ref().map(|current| current.link.clone());
            match self.dialer.connect(previous.as_deref()).await {
                // The monitor may have been faster.
                Ok(link) => {
                    return Ok(self.live_connection().unwrap_or_else(|| self.install(link, Tolerance::default())));
                }
                Err(failure) if self.waits_for_connection => {
                    if self.failure.lock().replace(failure.clone()).is_none() {
                        (self.log.lock())(Failover::Unreachable(&failure));
                    }
                }
                Err(failure) => return Err(failure),
            }
            sleep(backoff).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }
}
