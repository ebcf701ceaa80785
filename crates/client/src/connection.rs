//! The connection to the cluster. It is opened on first use, and reopened at the next endpoint when it fails.

use std::sync::Arc;
use std::time::Duration;

use api::{Code, Status};
use http2::client::Client as Connection;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::channel::status;
use crate::{ConnectionInfo, Connector, Endpoint, Options};

const USER_AGENT: &str = concat!("quorate/", env!("CARGO_PKG_VERSION"));
/// The minimum keepalive interval, as in grpc-go: servers disconnect clients that ping too often. If a server does so
/// anyway, the interval is doubled for later connections.
const MIN_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The delay before also dialing the next endpoint, because a host that is down never responds.
const DIAL_STAGGER: Duration = Duration::from_millis(300);
/// The delay after a round in which no endpoint was reachable. It doubles up to `MAX_BACKOFF`.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
const DEADLINE_EXCEEDED: &str = "context deadline exceeded";

/// An established connection and its addresses.
pub(crate) struct Link {
    pub connection: Connection,
    pub info: Option<ConnectionInfo>,
}

pub(crate) struct ConnectionManager {
    options: Options,
    connector: Arc<dyn Connector>,
    /// The index of the endpoint to try next. Locked while connecting, so that concurrent callers share one attempt.
    next: tokio::sync::Mutex<usize>,
    current: Mutex<Option<Arc<Link>>>,
    keepalive_interval: Mutex<Option<Duration>>,
    /// Why the last endpoint could not be reached.
    failure: Mutex<Option<Status>>,
}

impl ConnectionManager {
    pub(crate) fn new(options: Options, connector: Arc<dyn Connector>) -> ConnectionManager {
        ConnectionManager {
            keepalive_interval: Mutex::new(
                options.keepalive_interval.map(|interval| interval.max(MIN_KEEPALIVE_INTERVAL)),
            ),
            options,
            connector,
            next: tokio::sync::Mutex::new(0),
            current: Mutex::default(),
            failure: Mutex::default(),
        }
    }

    /// Returns the current connection, or dials a new one.
    ///
    /// # Errors
    /// `Unavailable` if no endpoint is reachable, or `DeadlineExceeded` if `deadline` passes first.
    pub(crate) async fn get(&self, deadline: Option<Instant>) -> Result<Arc<Link>, Status> {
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

    pub(crate) fn forget(&self) {
        *self.current.lock() = None;
    }

    fn live_connection(&self) -> Option<Arc<Link>> {
        self.current.lock().clone().filter(|link| !link.connection.is_closed())
    }

    async fn reconnect(&self) -> Result<Arc<Link>, Status> {
        let mut next = self.next.lock().await;
        let mut backoff = INITIAL_BACKOFF;
        loop {
            if let Some(link) = self.live_connection() {
                return Ok(link);
            }
            if self
                .current
                .lock()
                .take()
                .is_some_and(|link| link.connection.has_pinged_too_often())
            {
                let mut interval = self.keepalive_interval.lock();
                *interval = interval.map(|interval| interval * 2);
            }
            match self.dial_all(*next).await {
                Ok((link, at)) => {
                    *next = at + 1;
                    let link = Arc::new(link);
                    *self.current.lock() = Some(link.clone());
                    return Ok(link);
                }
                Err(failure) if self.options.wait_for_connection => *self.failure.lock() = Some(failure),
                Err(failure) => return Err(failure),
            }
            sleep(backoff).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    /// Dials each endpoint once, starting at `first`, and returns the first connection with its endpoint's index. The
    /// next dial starts when one fails, or after `DIAL_STAGGER`.
    async fn dial_all(&self, first: usize) -> Result<(Link, usize), Status> {
        let options = Options {
            keepalive_interval: *self.keepalive_interval.lock(),
            ..self.options.clone()
        };
        let endpoints = &options.endpoints;
        let mut untried = (0..endpoints.len()).map(|i| (first + i) % endpoints.len()).peekable();
        let mut failure = Status::new(Code::Unavailable, "no endpoints");
        let mut dials = JoinSet::new();
        loop {
            if let Some(at) = untried.next() {
                let (options, connector, endpoint) = (options.clone(), self.connector.clone(), endpoints[at].clone());
                dials.spawn(async move { dial(&options, connector.as_ref(), &endpoint).await.map(|link| (link, at)) });
            }
            tokio::select! {
                ended = dials.join_next() => match ended {
                    None => return Err(failure),
                    Some(Ok(Ok(connected))) => return Ok(connected),
                    Some(Ok(Err(error))) => failure = error,
                    Some(Err(error)) => failure = Status::new(Code::Internal, error.to_string()),
                },
                () = sleep(DIAL_STAGGER), if untried.peek().is_some() => {}
            }
        }
    }
}

async fn dial(options: &Options, connector: &dyn Connector, endpoint: &Endpoint) -> Result<Link, Status> {
    let timed_out = |_| Status::new(Code::Unavailable, format!("cannot connect to {endpoint}: timed out"));
    timeout(options.dial_timeout, establish(options, connector, endpoint))
        .await
        .map_err(timed_out)?
}

async fn establish(options: &Options, connector: &dyn Connector, endpoint: &Endpoint) -> Result<Link, Status> {
    let io = connector.connect(endpoint).await;
    let io = io.map_err(|error| Status::new(Code::Unavailable, error.to_string()))?;
    let info = io.ends();
    let (connection, task) = http2::client::connect(
        io,
        http2::client::Options {
            scheme: if endpoint.is_tls { "https" } else { "http" },
            authority: endpoint.authority(),
            user_agent: String::from(USER_AGENT),
            max_receive_message_bytes: options.max_receive_message_bytes,
            max_send_message_bytes: options.max_send_message_bytes,
            keepalive_interval: options.keepalive_interval,
            keepalive_timeout: options.keepalive_timeout,
            keepalive_without_streams: options.keepalive_without_streams,
            ..http2::client::Options::default()
        },
    );
    tokio::spawn(task);
    connection.wait_for_preface().await.map_err(status)?;
    Ok(Link { connection, info })
}
