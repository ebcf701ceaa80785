//! Drives `member::fitness::redirect` for the client connections, and tells handlers of this member's fitness.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::methods::Method;
use api::{Code, Status};
use gateway::Peer;
use http2::BoxFuture;
use member::fitness::redirect::{Call, Connection, Decision, MAX_RETRIED_BYTES, Redirector, Retries};
use member::fitness::{Cause, Outlook, Verdict};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use super::Node;
use crate::auth::Caller;

/// How often a call that waits for a decision asks again.
const DECISION_POLL: Duration = Duration::from_millis(20);
/// How often an unfit member reconsiders the streams that it still serves.
const UNFIT_POLL: Duration = Duration::from_secs(1);

pub(super) struct Redirects {
    /// The feature gate `StepAside`.
    is_enabled: bool,
    /// The verdict is not `Fit`. It is all that a fit member's calls read here.
    is_unfit: AtomicBool,
    verdict: watch::Sender<Verdict>,
    redirector: Mutex<Redirector>,
    /// For each open connection, the signal to send GOAWAY.
    drains: Mutex<BTreeMap<Connection, Arc<Notify>>>,
}

impl Redirects {
    pub(super) fn new(is_enabled: bool, request_timeout: Duration) -> Redirects {
        Redirects {
            is_enabled,
            is_unfit: AtomicBool::new(false),
            verdict: watch::Sender::default(),
            redirector: Mutex::new(Redirector::new(request_timeout)),
            drains: Mutex::default(),
        }
    }
}

fn identify(connection: &http2::Connection) -> Connection {
    let (hasher, peer) = (BuildHasherDefault::<DefaultHasher>::default(), connection.downcast_ref::<Peer>());
    let address = peer.and_then(|peer| peer.address);
    Connection {
        client: hasher.hash_one((address.map(|address| address.ip()), peer.map(|peer| &peer.common_name))),
        id: hasher.hash_one((address, Arc::as_ptr(connection).cast::<()>())),
    }
}

/// An HTTP proxy passes its client's user agent on, but does not retry like that client.
fn is_grpc_go(caller: &Caller) -> bool {
    let Caller::Grpc(context) = caller else { return false };
    let metadata = &context.metadata;
    metadata.is_grpc_go() && !metadata.iter().any(|(name, _)| name == "via" || name.starts_with(b"x-forwarded-"))
}

/// clientv3 fetches a new token for each stream. A stream that requires a leader has asked to end all the same.
fn logs_in_to_reopen(caller: &Caller, method: Method) -> bool {
    is_grpc_go(caller) && method != Method::Range && caller.token().is_some() && !caller.needs_leader()
}

/// A call, as far as it matters for sending it elsewhere.
#[derive(Clone, Copy)]
pub(crate) struct Redirectable<'a> {
    pub caller: &'a Caller,
    pub method: Method,
    /// Empty for a stream that begins without one.
    pub message: &'a [u8],
}

/// Tells the redirector when a connection has closed.
struct OpenConnection(Arc<Node>, Connection);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.redirects.redirector.lock().close(self.1);
        self.0.redirects.drains.lock().remove(&self.1);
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

impl Node {
    pub(crate) fn steps_aside(&self) -> bool {
        self.redirects.is_enabled
    }

    pub(crate) fn set_verdict(&self, verdict: Verdict) {
        let redirects = &self.redirects;
        if redirects.is_enabled {
            redirects.redirector.lock().set_verdict(verdict);
            redirects.is_unfit.store(verdict != Verdict::Fit, Ordering::Release);
            redirects.verdict.send_replace(verdict);
        }
    }

    /// Whether calls must pass [`Node::admit`]. A learner serves no call that needs a quorum.
    pub(crate) fn is_redirecting(&self) -> bool {
        self.redirects.is_unfit.load(Ordering::Acquire) && !self.cluster().is_local_learner()
    }

    /// The verdict for health checks. If no member can have a quorum, they behave as in etcd.
    pub(crate) fn health_verdict(&self) -> Verdict {
        if self.progress().outlook() == Outlook::QuorumGone {
            Verdict::Fit
        } else {
            *self.redirects.verdict.borrow()
        }
    }

    /// Calls `check` now, whenever the verdict changes, and regularly while this member is unfit, until it has a result.
    pub(crate) async fn watch_fitness<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        let mut verdict = self.redirects.verdict.subscribe();
        loop {
            let is_fit = *verdict.borrow_and_update() == Verdict::Fit;
            if let Some(result) = check() {
                return result;
            }
            tokio::select! {
                _ = verdict.changed() => {}
                () = tokio::time::sleep(UNFIT_POLL), if !is_fit => {}
            }
        }
    }

    /// Implements [`http2::Service::connect`].
    #[expect(clippy::async_yields_async, reason = "the connection awaits the second future after its handshake")]
    pub(crate) fn hold_connection(self: &Arc<Node>, connection: &http2::Connection) -> BoxFuture<BoxFuture<()>> {
        let (open, drain) = (OpenConnection(self.clone(), identify(connection)), Arc::new(Notify::new()));
        self.redirects.drains.lock().insert(open.1, drain.clone());
        let hold = self
            .is_redirecting()
            .then(|| self.redirector().connect(self.now(), open.1))
            .flatten();
        Box::pin(async move {
            if let Some(hold) = hold {
                let mut verdict = open.0.redirects.verdict.subscribe();
                let was_stalled = verdict.borrow().is_stalled();
                let has_improved = |verdict: &Verdict| *verdict == Verdict::Fit || was_stalled && !verdict.is_stalled();
                let _ = tokio::time::timeout(hold.delay, verdict.wait_for(has_improved)).await;
            }
            let drained: BoxFuture<()> = Box::pin(async move {
                let OpenConnection(node, connection) = &open;
                if let Some(hold) = hold {
                    tokio::time::sleep(hold.window).await;
                    if node.redirector().expire(node.now(), *connection) {
                        return;
                    }
                }
                drain.notified().await;
            });
            drained
        })
    }

    fn redirector(&self) -> MutexGuard<'_, Redirector> {
        let are_others_fit = self.progress().outlook() == Outlook::OthersFit;
        let mut redirector = self.redirects.redirector.lock();
        redirector.set_others_fit(are_others_fit);
        redirector
    }

    /// Describes a gRPC call to the redirector. `None` for other callers, which cannot be told to retry.
    fn describe(&self, Redirectable { caller, method, message }: Redirectable<'_>) -> Option<(Connection, Call)> {
        let Caller::Grpc(context) = caller else { return None };
        let is_read = matches!(method, Method::Range | Method::RangeStream | Method::Watch | Method::LeaseKeepAlive);
        // Both clientv3 and our own client send their version. Only clientv3 uses grpc-go.
        let is_own_client = caller.client_version().is_some() && !context.metadata.is_grpc_go();
        let call = Call {
            digest: BuildHasherDefault::<DefaultHasher>::default().hash_one((format!("{method:?}"), message)),
            arrived: self.now(),
            deadline: caller
                .deadline()
                .map(|at| self.now() + at.saturating_duration_since(Instant::now())),
            can_be_held: is_grpc_go(caller),
            retries: match message.len() {
                _ if is_own_client => Retries::Many,
                bytes if bytes > MAX_RETRIED_BYTES => Retries::Never,
                _ if is_read => Retries::Many,
                _ => Retries::Once,
            },
        };
        Some((identify(&context.connection), call))
    }

    /// Peers that seem to have exited may only be rejecting this member's connections. That is too unlikely to risk an
    /// error for a client that might not retry.
    fn is_worth_moving(&self, caller: &Caller) -> bool {
        is_grpc_go(caller) || caller.client_version().is_some() || self.progress().outlook() != Outlook::QuorumGone
    }

    /// Carries out a decision. Returns the refusal that it calls for, if any.
    fn carry_out(&self, connection: Connection, decision: Decision) -> Option<Status> {
        if decision == Decision::ServeAndDrain {
            self.redirects.drains.lock().get(&connection)?.notify_one();
        }
        let cause = self.redirects.verdict.borrow().cause().unwrap_or(Cause::NoQuorum);
        (decision == Decision::Refuse).then(|| {
            self.metrics.redirected_calls_total.inc();
            unfit_error(cause).unprocessed()
        })
    }

    /// Decides whether an unfit member serves a new call that needs a quorum.
    ///
    /// # Errors
    /// The call is refused as unprocessed, so that the client retries it on another connection.
    pub(crate) async fn admit(&self, call: Redirectable<'_>) -> Result<(), Status> {
        let caller = call.caller;
        let Some((connection, mut call)) = self.describe(call).filter(|_| self.is_worth_moving(caller)) else {
            return Ok(());
        };
        let mut is_new = true;
        loop {
            // Such a call fails at once with etcd's error, unless its client hides a refusal and may find a leader.
            if caller.needs_leader() && !self.progress().expects_leader() {
                if !(is_grpc_go(caller) || caller.reopens_streams()) || self.progress().outlook() == Outlook::QuorumGone
                {
                    return Ok(());
                }
                if call.retries == Retries::Once {
                    call.retries = Retries::Many;
                }
            }
            let decide = if std::mem::take(&mut is_new) {
                Redirector::call
            } else {
                Redirector::reconsider
            };
            let decision = decide(&mut self.redirector(), self.now(), connection, call);
            let Decision::WaitUntil(at) = decision else {
                return self.carry_out(connection, decision).map_or(Ok(()), Err);
            };
            tokio::time::sleep(at.saturating_sub(self.now()).min(DECISION_POLL)).await;
        }
    }

    /// Notes that an unfit member serves a call that needs no quorum.
    pub(crate) fn admit_local(&self, caller: &Caller) {
        if let Caller::Grpc(context) = caller {
            let (mut redirector, connection) = (self.redirector(), identify(&context.connection));
            if !is_grpc_go(caller) {
                redirector.release(connection);
            }
            redirector.serve(connection);
        }
    }

    /// Completes when a running call must end so that its client repeats it elsewhere. It must have had no effect.
    pub(crate) async fn displaced(&self, call: Redirectable<'_>, applies: impl Fn(Verdict) -> bool) -> Status {
        let (caller, method) = (call.caller, call.method);
        self.watch_fitness(|| {
            let verdict = *self.redirects.verdict.borrow();
            let cause = verdict.cause().filter(|_| self.is_redirecting() && applies(verdict))?;
            if !self.is_worth_moving(caller) {
                return None;
            }
            let Some((connection, mut call)) = self.describe(call) else {
                return Some(unfit_error(cause));
            };
            if logs_in_to_reopen(caller, method) {
                call.retries = Retries::AfterLogin;
            }
            let decision = self.redirector().reconsider(self.now(), connection, call);
            self.carry_out(connection, decision)
        })
        .await
    }
}
