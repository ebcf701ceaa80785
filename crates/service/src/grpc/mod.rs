//! The gRPC services: routes each method to its handler, for both the gRPC transport and the JSON gateway.
//!
//! Handlers take and return encoded messages, and are independent of the transport.

mod auth;
mod backup;
mod call_metrics;
mod diagnostics;
mod downgrade;
mod election;
mod gateway;
mod health;
mod internal_client;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod membership;
mod redirect;
mod resume_points;
mod session;
mod status;
mod streams;
mod tracker;
mod watch;
mod watch_permissions;

use std::sync::Arc;

use api::{Code, Error, Status};
use bytes::Bytes;
use http2::{BoxFuture, CallEvent, Context, Encoded, MessageReceiver, MessageSender, MethodId, Reply, Route};
use lifecycle::{Recovery, Refusal, Rules};
use prost::{Message, Name};

use crate::auth::Caller;
use crate::node::{AuditedCall, Node};
pub(crate) use ::gateway::{count_call, grpc_route};
pub(crate) use api::{METHODS, Method, MethodEntry};
use internal_client::InternalClient;
use status::to_transport;
use streams::{Requests, Responses};
use tracker::{RequestTracker, TracedStream};

/// All services of a member.
#[derive(Clone)]
pub(crate) struct Services {
    node: Arc<Node>,
}

impl Services {
    pub(crate) fn new(node: Arc<Node>) -> Arc<Services> {
        Arc::new(Services { node })
    }

    /// Handles a unary call. The reply is ready immediately if the handler does not have to wait.
    fn handle_unary(&self, index: usize, caller: Caller, message: Bytes) -> Reply {
        let entry = &METHODS[index];
        // Only a stall gives the redirector a reason to send a call elsewhere.
        if !self.node.redirects.is_stalled() {
            return self.serve_unary(entry, caller, message);
        }
        let services = self.clone();
        Reply::later(async move {
            redirect::admit(&services.node, &caller, entry.method, &message)
                .await
                .map_err(to_transport)?;
            match services.serve_unary(entry, caller, message) {
                Reply::Ready(result) => result,
                Reply::Later(future) => future.await,
            }
        })
    }

    fn serve_unary(&self, entry: &'static MethodEntry, caller: Caller, message: Bytes) -> Reply {
        if let Err(status) = self.precheck(entry, &caller, Some(&message)) {
            self.node.auditor.record_call(entry, &caller, &message, Some(&status), None);
            diagnostics::record_refusal(&self.node, entry.method, &message, &caller);
            diagnostics::record_failure(&self.node, entry, &message, caller.address(), &status);
            return Reply::Ready(Err(to_transport(status)));
        }
        dispatch(&self.node, entry, caller, message, true)
    }

    /// Runs a streaming call until it ends, the leader that it requires is lost, or this member is stalled or stopping.
    fn handle_stream(
        &self,
        index: usize,
        caller: Caller,
        requests: Requests,
        responses: Responses,
    ) -> BoxFuture<Result<(), http2::Status>> {
        let entry = &METHODS[index];
        let (services, method) = (self.clone(), entry.method);
        // A watch may be moved instead, which its handler decides.
        let ends_without_leader = caller.needs_leader() && method != Method::Watch;
        let must_finish = Rules::of(method).recovery == Recovery::MustFinish;
        Box::pin(async move {
            let node = &services.node;
            if node.redirects.is_stalled() && !must_finish {
                redirect::admit_stream(node, &caller, method).await.map_err(to_transport)?;
            }
            let address = caller.address();
            let record = |status: &Status| diagnostics::record_failure(node, entry, &[], address, status);
            services.precheck(entry, &caller, None).inspect_err(record).map_err(to_transport)?;
            let mut traced = TracedStream::begin(node, entry, &caller);
            let running = serve_stream(node.clone(), caller, method, requests, responses);
            let result = tokio::select! {
                result = running => result,
                () = node.leadership.wait_lost(), if ends_without_leader => Err(Error::NoLeader.into()),
                // The client reconnects to another member, and resumes from what it has received.
                () = node.departure.wait_leaving(), if !must_finish => Err(Status::from(Error::Stopped).unprocessed()),
            };
            traced.end(result.as_ref().err());
            result.inspect_err(record).map_err(to_transport)
        })
    }

    /// The checks that precede every handler, as in etcd's interceptors: the client API version, the learner's
    /// restrictions, and the leader requirement.
    fn precheck(&self, entry: &MethodEntry, caller: &Caller, message: Option<&Bytes>) -> Result<(), Status> {
        let version = match caller.client_version().map(std::str::from_utf8) {
            None => None,
            Some(Ok(version)) => Some(version),
            Some(Err(_)) => return Err(Error::InvalidClientAPIVersion.into()),
        };
        self.node.metrics.client_request(version, entry.shape.streaming());
        let (health, is_learner) = (self.node.condition.state().health, self.node.cluster.is_local_learner());
        let is_serializable = || message.is_some_and(|message| is_serializable(entry.method, message));
        match lifecycle::refusal(health, is_learner, entry.method, is_serializable) {
            Some(Refusal::Learner) => return Err(Error::NotSupportedForLearner.into()),
            Some(Refusal::Distrusted) => return Err(self.node.damage.distrust_error()),
            None => {}
        }
        if caller.needs_leader() && !self.node.progress.expects_leader() {
            return Err(Error::NoLeader.into());
        }
        Ok(())
    }
}

/// A malformed request counts as serializable, so that it reaches its handler, which reports the error.
fn is_serializable(method: Method, message: &Bytes) -> bool {
    use api::pb::etcdserverpb as pb;
    let asks_for_quorum = match method {
        Method::Txn => api::check_depth(message)
            .and_then(|()| decode::<pb::TxnRequest>(message.clone()))
            .map(|request| !kv::is_serializable(&request)),
        Method::MemberList => decode::<pb::MemberListRequest>(message.clone()).map(|request| request.linearizable),
        _ => decode::<pb::RangeRequest>(message.clone()).map(|request| !request.serializable),
    };
    !asks_for_quorum.unwrap_or(false)
}

impl http2::Service for Services {
    fn route(&self, service: &str, method: &str) -> Route {
        grpc_route(service, method)
    }

    fn unary(&self, method: MethodId, cx: Context, message: Bytes) -> Reply {
        self.handle_unary(method as usize, Caller::Grpc(cx), message)
    }

    fn stream(
        &self,
        method: MethodId,
        cx: Context,
        requests: MessageReceiver,
        responses: MessageSender,
    ) -> BoxFuture<Result<(), http2::Status>> {
        self.handle_stream(
            method as usize,
            Caller::Grpc(cx),
            Requests::Http2(requests),
            Responses::Http2(responses),
        )
    }

    fn connect(&self, connection: &http2::Connection) -> Option<BoxFuture<BoxFuture<()>>> {
        self.node
            .redirects
            .steps_aside()
            .then(|| self.node.redirects.hold_connection(connection))
    }

    fn refused(&self, connection: &http2::Connection, method: Option<MethodId>, error: &str) {
        let failed = recorder::Failed {
            method: method.map_or("client-connection", |method| METHODS[method as usize].name),
            error,
            key: &[],
            address: connection.downcast_ref::<::gateway::Peer>().and_then(|peer| peer.address),
            request_bytes: 0,
        };
        self.node.recorder.failures.add(self.node.now(), &failed);
    }

    fn observe(&self, method: MethodId, event: CallEvent) {
        count_call(&self.node.metrics, method as usize, event);
    }
}

/// Calls the handler of a unary method. The wrappers here require a user or root. Permissions on keys are checked by
/// the handlers or at apply. `is_direct` is false for one step of a larger call, which the client cannot repeat.
fn dispatch(node: &Arc<Node>, entry: &'static MethodEntry, caller: Caller, message: Bytes, is_direct: bool) -> Reply {
    let tracker = RequestTracker::new(node.clone(), entry, message.clone(), &caller);
    let own = || node.clone();
    let internal = |caller| InternalClient {
        node: node.clone(),
        caller,
    };
    match entry.method {
        Method::Range => kv::range(node, tracker, caller, message, is_direct),
        Method::Put => reply_later(tracker, kv::put(own(), caller, message)),
        Method::DeleteRange => reply_later(tracker, kv::delete_range(own(), caller, message)),
        Method::Txn => kv::txn(node, tracker, caller, message),
        Method::Compact => reply_later(tracker, change_as_root(own(), caller, kv::compact(own(), message))),
        Method::LeaseGrant => reply_later(tracker, lease::grant(own(), caller, message)),
        Method::LeaseRevoke => reply_later(tracker, lease::revoke(own(), caller, message)),
        Method::LeaseTimeToLive => reply_later(tracker, lease::time_to_live(own(), caller, message)),
        Method::LeaseLeases => reply_later(tracker, lease::leases(own(), caller, message)),
        Method::MemberList => reply_later(tracker, as_user(own(), caller, membership::list(own(), message))),
        Method::MemberAdd => reply_later(tracker, change_as_root(own(), caller, membership::add(own(), message))),
        Method::MemberPromote => reply_later(tracker, membership::promote(own(), caller, message)),
        Method::MemberRemove => reply_later(tracker, change_as_root(own(), caller, membership::remove(own(), message))),
        Method::MemberUpdate => reply_later(tracker, change_as_root(own(), caller, membership::update(own(), message))),
        Method::MoveLeader => {
            reply_later(tracker, change_as_root(own(), caller, maintenance::move_leader(own(), message)))
        }
        Method::Downgrade => reply_later(tracker, change_as_root(own(), caller, downgrade::downgrade(own(), message))),
        Method::Status => reply_later(tracker, as_user(own(), caller, maintenance::status(own()))),
        Method::Alarm => reply_later(tracker, maintenance::alarm(own(), caller, message)),
        Method::Defragment => reply_later(tracker, maintain_as_root(own(), caller, maintenance::defragment(own()))),
        Method::Hash => reply_later(tracker, as_root(own(), caller.clone(), maintenance::hash(own(), caller))),
        Method::HashKv => reply_later(
            tracker,
            as_root(own(), caller.clone(), maintenance::hash_kv(own(), caller, message)),
        ),
        Method::Authenticate => reply_later(tracker, auth::authenticate(own(), caller, message)),
        Method::UserAdd => reply_later(tracker, auth::add_user(own(), caller, message)),
        Method::UserChangePassword => reply_later(tracker, auth::change_password(own(), caller, message)),
        Method::Auth(body) => reply_later(tracker, auth::propose(own(), caller, body, message)),
        Method::BackupStatus => reply_later(tracker, as_root(own(), caller, backup::status(own()))),
        Method::BackupSnapshot => reply_later(tracker, maintain_as_root(own(), caller, backup::snapshot(own()))),
        Method::Report => reply_later(tracker, as_root(own(), caller, diagnostics::report(own()))),
        Method::Traffic => reply_later(tracker, as_root(own(), caller, diagnostics::traffic(own(), message))),
        Method::Space => reply_later(tracker, as_root(own(), caller, diagnostics::space(own(), message))),
        Method::Quotas => reply_later(tracker, as_root(own(), caller, diagnostics::quotas(own(), message))),
        Method::Metrics => reply_later(tracker, as_root(own(), caller, diagnostics::metrics(own()))),
        Method::HealthCheck => reply_now(tracker, health::check(node, message)),
        Method::HealthList => reply_now(tracker, health::list(node)),
        Method::Lock => reply_later(tracker, lock::lock(internal(caller), message)),
        Method::Unlock => reply_later(tracker, lock::unlock(internal(caller), message)),
        Method::Campaign => reply_later(tracker, election::campaign(internal(caller), message)),
        Method::Proclaim => reply_later(tracker, election::proclaim(internal(caller), message)),
        Method::Leader => reply_later(tracker, election::leader(internal(caller), message)),
        Method::Resign => reply_later(tracker, election::resign(internal(caller), message)),
        Method::RangeStream
        | Method::Watch
        | Method::LeaseKeepAlive
        | Method::Snapshot
        | Method::HealthWatch
        | Method::Observe => {
            let error = Status::new(Code::Internal, "a streaming method was called as a unary one");
            reply_now(tracker, Err(error))
        }
    }
}

/// Runs `handler` if the caller has the root role, or if authentication is disabled.
async fn as_root(
    node: Arc<Node>,
    caller: Caller,
    handler: impl Future<Output = Result<Encoded, Status>>,
) -> Result<Encoded, Status> {
    node.callers.require_root(&caller).await?;
    handler.await
}

/// As [`as_root`], for a call that needs a quorum anyway: a JWT is checked after a read index.
async fn change_as_root(
    node: Arc<Node>,
    caller: Caller,
    handler: impl Future<Output = Result<Encoded, Status>>,
) -> Result<Encoded, Status> {
    node.callers.catch_up_for_jwt(&caller).await?;
    as_root(node, caller, handler).await
}

/// As [`as_root`], for costly work that must also run without a quorum: the read index is best effort.
async fn maintain_as_root(
    node: Arc<Node>,
    caller: Caller,
    handler: impl Future<Output = Result<Encoded, Status>>,
) -> Result<Encoded, Status> {
    node.callers.try_catch_up_for_jwt(&caller).await;
    as_root(node, caller, handler).await
}

/// Runs `handler` for any authenticated user, or if authentication is disabled.
async fn as_user(
    node: Arc<Node>,
    caller: Caller,
    handler: impl Future<Output = Result<Encoded, Status>>,
) -> Result<Encoded, Status> {
    node.callers.require_user(&caller).await?;
    handler.await
}

async fn serve_stream(
    node: Arc<Node>,
    caller: Caller,
    method: Method,
    requests: Requests,
    responses: Responses,
) -> Result<(), Status> {
    match method {
        Method::Watch => watch::serve(node, caller, requests, responses, true).await,
        Method::LeaseKeepAlive => {
            node.callers.try_catch_up_for_jwt(&caller).await;
            lease::keep_alive(node, caller, requests, responses).await
        }
        Method::RangeStream => kv::range_stream(node, caller, requests, responses).await,
        Method::Snapshot => {
            node.callers.try_catch_up_for_jwt(&caller).await;
            let permitted = node.callers.require_root(&caller).await;
            node.auditor.record_stream(method, &caller, &Bytes::new(), &permitted);
            permitted?;
            maintenance::snapshot(node, caller, requests, responses).await
        }
        Method::HealthWatch => health::watch(&node, requests, responses).await,
        Method::Observe => election::observe(InternalClient { node, caller }, requests, responses).await,
        _ => Err(Status::new(Code::Internal, "a unary method was called as a streaming one")),
    }
}

fn reply_now(tracker: RequestTracker, result: Result<Encoded, Status>) -> Reply {
    tracker.finish(&result);
    Reply::Ready(result.map_err(to_transport))
}

fn reply_later(
    mut tracker: RequestTracker,
    future: impl Future<Output = Result<Encoded, Status>> + Send + 'static,
) -> Reply {
    Reply::later(AuditedCall::scope(tracker.audited.take(), async move {
        let result = future.await;
        if result.as_ref().is_err_and(|status| status.unprocessed && status.is(Error::Stopped)) {
            // Waits for the drain to begin. Otherwise the client would retry on this member immediately, over another
            // connection.
            tracker.node().departure.wait_leaving().await;
        }
        tracker.finish(&result);
        result.map_err(to_transport)
    }))
}

/// Decodes a request. The error has grpc-go's code and text.
fn decode<M: Message + Name + Default>(message: Bytes) -> Result<M, Status> {
    api::wire::decode(message)
        .map_err(|error| Status::new(Code::Internal, format!("grpc: error unmarshalling request: {error}")))
}
