//! Drives [`Redirector`] for the client connections, and tells handlers of this member's fitness.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::{Code, Method, Status};
use gateway::Peer;
use http2::BoxFuture;
use lifecycle::{Health, Recovery, Rules};
use member::{Call, Cause, Connection, Decision, MAX_RETRIED_BYTES, Outlook, Redirector, Retries, Verdict};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use super::{Condition, Local};
use crate::auth::Caller;

/// How often a call that waits for a decision asks again.
const DECISION_POLL: Duration = Duration::from_millis(20);
/// How often a stalled member reconsiders the streams that it still serves.
const STREAM_POLL: Duration = Duration::from_millis(250);
/// A request up to this size passes a link that loses large packets.
const SMALL_REQUEST_BYTES: usize = 512;

/// A verdict of `Stalled`.
#[derive(Clone, Copy, PartialEq)]
struct Stall {
    cause: Cause,
    /// Before this time, the member sends no client elsewhere.
    lasting_from: Duration,
}

pub(crate) struct Redirects {
    local: Arc<Local>,
    condition: Arc<Condition>,
    /// The feature gate `StepAside`.
    is_enabled: bool,
    /// Whether there is a stall. It is all that a working member's calls read here.
    is_stalled: AtomicBool,
    stall: watch::Sender<Option<Stall>>,
    redirector: Mutex<Redirector>,
    /// For each open connection, the signal to send GOAWAY.
    drains: Mutex<BTreeMap<Connection, Arc<Notify>>>,
}

fn identify(connection: &http2::Connection) -> Connection {
    let (hasher, peer) = (BuildHasherDefault::<DefaultHasher>::default(), connection.downcast_ref::<Peer>());
    let address = peer.and_then(|peer| peer.address);
    Connection {
        client: hasher.hash_one((address.map(|address| address.ip()), peer.map(|peer| &peer.common_name))),
        id: hasher.hash_one((address, Arc::as_ptr(connection).cast::<()>())),
    }
}

/// An HTTP proxy passes its client's user agent on, but does not retry like that client. It adds a header, or, unlike
/// grpc-go, does not wait for the server's handshake.
fn is_grpc_go(caller: &Caller) -> bool {
    let Caller::Grpc(context) = caller else { return false };
    let metadata = &context.metadata;
    let is_forwarded = || metadata.iter().any(|(name, _)| name == "via" || name.starts_with(b"x-forwarded-"));
    metadata.is_grpc_go() && !metadata.has_skipped_handshake() && !is_forwarded()
}

/// Both clientv3 and our own client send their version. Only clientv3 uses grpc-go.
fn is_own_client(caller: &Caller) -> bool {
    matches!(caller, Caller::Grpc(context) if !context.metadata.is_grpc_go()) && caller.client_version().is_some()
}

/// A call, as far as it matters for sending it elsewhere.
#[derive(Clone, Copy)]
pub(crate) struct Redirectable<'a> {
    pub caller: &'a Caller,
    pub method: Method,
    /// Empty for a stream that begins without one.
    pub message: &'a [u8],
}

impl Redirectable<'_> {
    fn retries(&self) -> Retries {
        if is_own_client(self.caller) {
            Retries::Many
        } else if !is_grpc_go(self.caller) || self.message.len() > MAX_RETRIED_BYTES {
            Retries::Never
        } else if matches!(Rules::of(self.method).recovery, Recovery::Repeat | Recovery::Resume) {
            Retries::Many
        } else {
            Retries::Once
        }
    }
}

/// Tells the redirector when a connection has closed.
struct OpenConnection(Arc<Redirects>, Connection);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.redirector.lock().close(self.1);
        self.0.drains.lock().remove(&self.1);
    }
}

/// The error for a client that cannot retry it elsewhere.
pub(crate) fn unfit_error(cause: Cause) -> Status {
    let text = format!(
        "etcdserver: this member is unfit, because {}; use another endpoint",
        cause.description()
    );
    Status::new(Code::Unavailable, text)
}

impl Redirects {
    pub(super) fn new(local: &Arc<Local>, condition: &Arc<Condition>, is_enabled: bool) -> Redirects {
        Redirects {
            local: local.clone(),
            condition: condition.clone(),
            is_enabled,
            is_stalled: AtomicBool::new(false),
            stall: watch::Sender::default(),
            redirector: Mutex::new(Redirector::new(local.limits.request_timeout)),
            drains: Mutex::default(),
        }
    }

    pub(crate) fn steps_aside(&self) -> bool {
        self.is_enabled
    }

    pub(crate) fn set_verdict(&self, verdict: Verdict) {
        self.condition.refresh_health();
        if !self.is_enabled {
            return;
        }
        let delay = verdict.redirect_delay(self.local.limits.request_timeout, self.local.limits.election);
        let earlier = self.stall.borrow().map_or(Duration::MAX, |stall| stall.lasting_from);
        let stall = verdict.cause().zip(delay).map(|(cause, delay)| Stall {
            cause,
            lasting_from: earlier.min(self.local.now() + delay),
        });
        self.redirector.lock().set_verdict(verdict);
        self.is_stalled.store(stall.is_some(), Ordering::Release);
        // Each change wakes all streams.
        self.stall.send_if_modified(|current| std::mem::replace(current, stall) != stall);
    }

    /// Whether calls must pass [`Redirects::admit`]. A learner serves no call that needs a quorum.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Acquire) && !self.local.cluster.is_local_learner()
    }

    /// The cause of a stall that has outlasted the request timeout, or of a quarantine.
    pub(crate) fn lasting_stall(&self) -> Option<Cause> {
        let stall = (*self.stall.borrow())?;
        // A very slow disk is always stalled, but completes each call in time.
        let times_out = stall.cause == Cause::Damaged
            || self.local.progress.condition.longest_wait() >= self.local.limits.request_timeout;
        (times_out && self.local.now() >= stall.lasting_from).then_some(stall.cause)
    }

    /// As [`Redirects::lasting_stall`], for health checks. If no member can have a quorum, they behave as in etcd. A
    /// member that refuses every key is unhealthy even if no other member could serve its clients.
    pub(crate) fn unhealthy_cause(&self) -> Option<Cause> {
        if self.condition.state().health == Health::Distrusted {
            Some(Cause::Damaged)
        } else if self.local.progress.condition.outlook() == Outlook::QuorumGone {
            None
        } else {
            self.lasting_stall()
        }
    }

    /// Calls `check` now, whenever a stall begins or ends, and regularly while it lasts, until it has a result.
    pub(crate) async fn watch_fitness<T>(&self, check: impl FnMut() -> Option<T>) -> T {
        self.watch_stall(STREAM_POLL, check).await
    }

    async fn watch_stall<T>(&self, interval: Duration, mut check: impl FnMut() -> Option<T>) -> T {
        let mut stall = self.stall.subscribe();
        loop {
            let lasting_from = stall.borrow_and_update().map(|stall| stall.lasting_from);
            if let Some(result) = check() {
                return result;
            }
            let until_lasting = lasting_from.and_then(|from| from.checked_sub(self.local.now()));
            tokio::select! {
                _ = stall.changed() => {}
                () = tokio::time::sleep(until_lasting.unwrap_or(interval)), if lasting_from.is_some() => {}
            }
        }
    }

    /// Implements [`http2::Service::connect`].
    #[expect(clippy::async_yields_async, reason = "the connection awaits the second future after its handshake")]
    pub(crate) fn hold_connection(self: &Arc<Self>, connection: &http2::Connection) -> BoxFuture<BoxFuture<()>> {
        let (open, drain) = (OpenConnection(self.clone(), identify(connection)), Arc::new(Notify::new()));
        self.drains.lock().insert(open.1, drain.clone());
        let hold = self
            .is_stalled()
            .then(|| self.redirector().connect(self.local.now(), open.1))
            .flatten();
        Box::pin(async move {
            if let Some(hold) = hold {
                let mut stall = open.0.stall.subscribe();
                let _ = tokio::time::timeout(hold.delay, stall.wait_for(Option::is_none)).await;
            }
            let drained: BoxFuture<()> = Box::pin(async move {
                let OpenConnection(redirects, connection) = &open;
                if let Some(hold) = hold {
                    tokio::time::sleep(hold.window).await;
                    if redirects.redirector().expire(redirects.local.now(), *connection) {
                        return;
                    }
                }
                drain.notified().await;
            });
            drained
        })
    }

    fn redirector(&self) -> MutexGuard<'_, Redirector> {
        let are_others_fit = self.local.progress.condition.outlook() == Outlook::OthersFit;
        let mut redirector = self.redirector.lock();
        redirector.set_others_fit(are_others_fit);
        redirector
    }

    /// Describes a gRPC call to the redirector. `None` for other callers, which cannot be told to retry.
    fn describe(&self, call: Redirectable<'_>, arrived: Duration) -> Option<(Connection, Call)> {
        let Redirectable { caller, method, message } = call;
        let Caller::Grpc(context) = caller else { return None };
        let described = Call {
            digest: BuildHasherDefault::<DefaultHasher>::default().hash_one((format!("{method:?}"), message)),
            arrived,
            deadline: caller
                .deadline()
                .map(|at| self.local.now() + at.saturating_duration_since(Instant::now())),
            can_be_held: is_grpc_go(caller),
            retries: call.retries(),
        };
        Some((identify(&context.connection), described))
    }

    /// Carries out a decision. Returns the refusal that it calls for, if any.
    fn carry_out(&self, connection: Connection, decision: Decision) -> Option<Status> {
        if decision == Decision::ServeAndDrain {
            self.drains.lock().get(&connection)?.notify_one();
        }
        let cause = self.stall.borrow().map_or(Cause::NoQuorum, |stall| stall.cause);
        (decision == Decision::Refuse).then(|| {
            self.local.metrics.redirected_calls_total.inc();
            unfit_error(cause).unprocessed()
        })
    }

    /// Whether the call fails here for lack of a leader, while another member may have one.
    fn misses_leader(&self, caller: &Caller) -> bool {
        let progress = &self.local.progress;
        caller.needs_leader() && !progress.expects_leader() && progress.condition.outlook() != Outlook::QuorumGone
    }

    /// Whether a stalled member can complete this call all the same, as behind a wrong MTU.
    fn can_complete(&self, call: Redirectable<'_>, cause: Cause) -> bool {
        let is_recent = |at| self.local.now() < at + self.local.limits.election;
        let is_small = call.message.len() <= SMALL_REQUEST_BYTES;
        cause == Cause::WritesLost && is_small && self.local.progress.condition.current_at().is_some_and(is_recent)
    }

    /// Decides whether a stalled member serves a new call that needs a quorum.
    ///
    /// # Errors
    /// The call is refused as unprocessed, so that the client retries it on another connection.
    pub(crate) async fn admit(&self, call: Redirectable<'_>) -> Result<(), Status> {
        let Some((connection, described)) = self.describe(call, self.local.now()) else {
            return Ok(());
        };
        self.redirector().recognize(self.local.now(), connection, described);
        loop {
            let cause = self.lasting_stall();
            let decision = if self.misses_leader(call.caller) && (cause.is_some() || call.method == Method::Watch) {
                self.redirector().reconsider_failing(self.local.now(), connection, described)
            } else if cause.is_some_and(|cause| described.retries != Retries::Once || !self.can_complete(call, cause)) {
                self.redirector().reconsider(self.local.now(), connection, described)
            } else {
                self.admit_local(call.caller);
                Decision::Serve
            };
            let Decision::WaitUntil(at) = decision else {
                return self.carry_out(connection, decision).map_or(Ok(()), Err);
            };
            tokio::time::sleep(at.saturating_sub(self.local.now()).min(DECISION_POLL)).await;
        }
    }

    /// Notes that a stalled member serves a call in any case, such as one that needs no quorum.
    pub(crate) fn admit_local(&self, caller: &Caller) {
        if let Caller::Grpc(context) = caller {
            let (mut redirector, connection) = (self.redirector(), identify(&context.connection));
            if !is_grpc_go(caller) {
                redirector.release(connection);
            }
            redirector.serve(connection);
        }
    }

    /// Completes when a read that has waited for this long must end, so that its client repeats it elsewhere.
    pub(crate) async fn displaced_read(&self, call: Redirectable<'_>, waited: Duration) -> Status {
        let described = self.describe(call, self.local.now().saturating_sub(waited));
        let Some((connection, described)) = described.filter(|(_, call)| call.retries != Retries::Never) else {
            return std::future::pending().await;
        };
        self.watch_stall(DECISION_POLL, || {
            self.lasting_stall()?;
            let decision = self.redirector().reconsider(self.local.now(), connection, described);
            self.carry_out(connection, decision)
        })
        .await
    }

    /// Completes when a stream must end, so that its client reopens it elsewhere.
    pub(crate) async fn displaced_stream(&self, call: Redirectable<'_>, is_movable: impl Fn(Cause) -> bool) -> Status {
        let opened = self.local.now();
        self.watch_fitness(|| {
            let cause = self.lasting_stall().filter(|cause| self.is_stalled() && is_movable(*cause))?;
            // clientv3 fetches a new token for each stream, which needs a quorum. A failure ends the stream for good.
            let caller = call.caller;
            let needs_login = caller.reopens_streams() && caller.token().is_some() && !self.misses_leader(caller);
            let described = self.describe(call, opened).filter(|(_, call)| call.retries != Retries::Never);
            let Some((connection, mut described)) = described else {
                // This client may reopen the stream here, so it must not end at once again.
                if needs_login || self.local.now() < opened + self.local.limits.request_timeout {
                    return None;
                }
                self.local.metrics.redirected_calls_total.inc();
                return Some(unfit_error(cause));
            };
            if needs_login && described.can_be_held {
                described.retries = Retries::AfterLogin;
            }
            let decision = self.redirector().reconsider(self.local.now(), connection, described);
            self.carry_out(connection, decision)
        })
        .await
    }

    /// For a stream that ends for lack of a leader: a status with which its client reopens it elsewhere instead.
    pub(crate) fn redirect_leaderless(&self, call: Redirectable<'_>) -> Option<Status> {
        if !self.is_stalled() || !self.misses_leader(call.caller) || call.retries() == Retries::Never {
            return None;
        }
        let (connection, described) = self.describe(call, Duration::ZERO)?;
        let decision = self.redirector().reconsider_failing(self.local.now(), connection, described);
        self.carry_out(connection, decision)
    }
}
