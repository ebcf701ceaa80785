//! Drives `member::fitness::redirect` for the client connections, and tells handlers of this member's fitness.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::{Code, Status};
use gateway::Peer;
use http2::BoxFuture;
use member::fitness::redirect::{Call, Connection, Decision, MAX_RETRIED_BYTES, Redirector};
use member::fitness::{Cause, Verdict};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Node;
use crate::auth::Caller;

/// How often a call that waits for a decision asks again.
const DECISION_POLL: Duration = Duration::from_millis(10);
/// How often an unfit member reconsiders the streams that it still serves.
const UNFIT_POLL: Duration = Duration::from_secs(1);

pub(super) struct Redirects {
    /// The feature gate `StepAside`.
    is_enabled: bool,
    /// The verdict is not `Fit`. It is all that a fit member's calls read here.
    is_unfit: AtomicBool,
    verdict: watch::Sender<Verdict>,
    redirector: Mutex<Redirector>,
}

impl Redirects {
    pub(super) fn new(is_enabled: bool) -> Redirects {
        Redirects {
            is_enabled,
            is_unfit: AtomicBool::new(false),
            verdict: watch::Sender::default(),
            redirector: Mutex::default(),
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

/// Tells the redirector when a connection has closed.
struct OpenConnection(Arc<Node>, Connection);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.redirects.redirector.lock().close(self.1);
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
        if self.progress().is_quorum_gone() {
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
    pub(crate) fn hold_connection(self: &Arc<Node>, connection: &http2::Connection) -> BoxFuture<BoxFuture<()>> {
        let open = OpenConnection(self.clone(), identify(connection));
        let hold = self
            .is_redirecting()
            .then(|| self.redirects.redirector.lock().connect(self.now(), open.1));
        Box::pin(async move {
            let hold = hold.flatten();
            if let Some(hold) = hold {
                let mut verdict = open.0.redirects.verdict.subscribe();
                let _ = tokio::time::timeout(hold.delay, verdict.wait_for(|verdict| *verdict == Verdict::Fit)).await;
            }
            let drained: BoxFuture<()> = Box::pin(async move {
                let OpenConnection(node, connection) = &open;
                if let Some(hold) = hold {
                    tokio::time::sleep(hold.window).await;
                    if node.redirects.redirector.lock().expire(node.now(), *connection) {
                        return;
                    }
                }
                std::future::pending().await
            });
            drained
        })
    }

    /// Describes a gRPC call to the redirector. `None` for other callers, which cannot be told to retry.
    fn describe(&self, caller: &Caller, method: &str, message: &[u8]) -> Option<(Connection, Call)> {
        let Caller::Grpc(context) = caller else { return None };
        let call = Call {
            digest: BuildHasherDefault::<DefaultHasher>::default().hash_one((method, message)),
            deadline: caller
                .deadline()
                .map(|at| self.now() + at.saturating_duration_since(Instant::now())),
            can_be_held: context.metadata.is_grpc_go(),
            is_retried: message.len() <= MAX_RETRIED_BYTES,
        };
        Some((identify(&context.connection), call))
    }

    /// The refusal that a decision calls for, if any.
    fn refusal(&self, decision: Decision) -> Option<Status> {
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
    pub(crate) async fn admit(&self, caller: &Caller, method: &str, message: &[u8]) -> Result<(), Status> {
        let Some((connection, call)) = self.describe(caller, method, message) else {
            return Ok(());
        };
        let mut decision = self.redirects.redirector.lock().call(self.now(), connection, call);
        while let Decision::WaitUntil(at) = decision {
            tokio::time::sleep(at.saturating_sub(self.now()).min(DECISION_POLL)).await;
            decision = self.redirects.redirector.lock().reconsider(self.now(), connection, call);
        }
        self.refusal(decision).map_or(Ok(()), Err)
    }

    /// Notes that an unfit member serves a call that needs no quorum.
    pub(crate) fn admit_local(&self, caller: &Caller) {
        if let Caller::Grpc(context) = caller {
            let (mut redirector, connection) = (self.redirects.redirector.lock(), identify(&context.connection));
            if !context.metadata.is_grpc_go() {
                redirector.release(connection);
            }
            redirector.serve(connection);
        }
    }

    /// Completes when a running call must end so that its client repeats it elsewhere. It must have had no effect.
    pub(crate) async fn displaced(
        &self,
        caller: &Caller,
        (method, message): (&str, &[u8]),
        applies: impl Fn(Verdict) -> bool,
    ) -> Status {
        self.watch_fitness(|| {
            let verdict = *self.redirects.verdict.borrow();
            let cause = verdict.cause().filter(|_| self.is_redirecting() && applies(verdict))?;
            let Some((connection, call)) = self.describe(caller, method, message) else {
                return Some(unfit_error(cause));
            };
            let decision = self.redirects.redirector.lock().reconsider(self.now(), connection, call);
            self.refusal(decision)
        })
        .await
    }
}
