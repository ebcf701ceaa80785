//! The gRPC services: routes each method to its handler, for both the gRPC transport and the JSON gateway.
//!
//! Handlers take and return encoded messages, and are independent of the transport.

mod auth;
mod backup;
mod diagnostics;
mod downgrade;
mod election;
mod gateway;
mod health;
mod inner;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod membership;
mod rights;
mod session;
mod slow;
mod status;
mod streams;
mod tally;
mod watch;

use std::sync::Arc;

use api::{Code, Error, Status};
use bytes::Bytes;
use http2::{BoxFuture, CallEvent, Context, Encoded, MessageReceiver, MessageSender, MethodId, Reply, Route};
use prost::{Message, Name};

use crate::auth::Caller;
pub use crate::node::storage_version;
use crate::node::{AuditedCall, Node};
pub use ::gateway::grpc::{count, route};
use inner::Inner;
pub use member::methods::{Entry, METHODS, Method, Shape};
use slow::{TracedStream, Watched};
use status::to_transport;
use streams::{Answers, Requests};

/// All services of a member.
#[derive(Clone)]
pub struct Services {
    node: Arc<Node>,
}

impl Services {
    pub fn new(node: Arc<Node>) -> Arc<Services> {
        Arc::new(Services { node })
    }

    /// Handles a unary call. The reply is ready immediately if the handler does not have to wait.
    fn answer(&self, number: usize, caller: Caller, message: Bytes) -> Reply {
        let entry = &METHODS[number];
        if let Err(status) = self.admit(entry, &caller, Some(&message)) {
            self.node.record_call(entry, &caller, &message, Some(&status), None);
            return Reply::Ready(Err(to_transport(status)));
        }
        dispatch(&self.node, entry, caller, message)
    }

    /// Runs a streaming call until it ends, the leader that it requires is lost, or this member begins to stop.
    fn run(
        &self,
        number: usize,
        caller: Caller,
        requests: Requests,
        answers: Answers,
    ) -> BoxFuture<Result<(), http2::Status>> {
        let entry = &METHODS[number];
        let (node, method, admitted) = (self.node.clone(), entry.method, self.admit(entry, &caller, None));
        let needs_leader = caller.needs_leader();
        // A client cannot resume a RangeStream on another member, so it continues during the drain.
        let ends_soon = entry.method == Method::RangeStream;
        Box::pin(async move {
            admitted.map_err(to_transport)?;
            let mut traced = TracedStream::begin(&node, entry, &caller);
            let running = serve_stream(node.clone(), caller, method, requests, answers);
            let result = tokio::select! {
                result = running => result,
                () = node.leadership().lost(), if needs_leader => Err(Error::NoLeader.into()),
                // The client reconnects to another member, and resumes from what it has received.
                () = node.leaves(), if !ends_soon => Err(Status::from(Error::Stopped).unprocessed()),
            };
            traced.end(result.as_ref().err());
            result.map_err(to_transport)
        })
    }

    /// The checks that precede every handler, as in etcd's interceptors: the client API version, the learner's
    /// restrictions, and the leader requirement.
    fn admit(&self, entry: &Entry, caller: &Caller, message: Option<&Bytes>) -> Result<(), Status> {
        let version = match caller.client_version().map(std::str::from_utf8) {
            None => None,
            Some(Ok(version)) => Some(version),
            Some(Err(_)) => return Err(Error::InvalidClientAPIVersion.into()),
        };
        self.node.metrics().client_request(version, entry.shape.streaming());
        if self.node.cluster().is_local_learner() && !serves_as_learner(entry.method, message) {
            return Err(Error::NotSupportedForLearner.into());
        }
        if caller.needs_leader() && !self.node.progress().expects_leader() {
            return Err(Error::NoLeader.into());
        }
        Ok(())
    }
}

impl http2::Service for Services {
    fn route(&self, service: &str, method: &str) -> Route {
        route(service, method)
    }

    fn unary(&self, method: MethodId, cx: Context, message: Bytes) -> Reply {
        self.answer(method as usize, Caller::Grpc(cx), message)
    }

    fn stream(
        &self,
        method: MethodId,
        cx: Context,
        requests: MessageReceiver,
        answers: MessageSender,
    ) -> BoxFuture<Result<(), http2::Status>> {
        self.run(
            method as usize,
            Caller::Grpc(cx),
            Requests::Http2(requests),
            Answers::Http2(answers),
        )
    }

    fn observe(&self, method: MethodId, event: CallEvent) {
        count(self.node.metrics(), method as usize, event);
    }
}

/// Calls the handler of a unary method. The wrappers here require a user or root. Permissions on keys are checked by
/// the handlers or at apply.
fn dispatch(node: &Arc<Node>, entry: &'static Entry, caller: Caller, message: Bytes) -> Reply {
    let watched = Watched::new(node.clone(), entry, message.clone(), &caller);
    let own = || node.clone();
    let inner = |caller| Inner {
        node: node.clone(),
        caller,
    };
    match entry.method {
        Method::Range => kv::range(node, watched, caller, message),
        Method::Put => later(watched, kv::put(own(), caller, message)),
        Method::DeleteRange => later(watched, kv::delete_range(own(), caller, message)),
        Method::Txn => kv::txn(node, watched, caller, message),
        Method::Compact => later(watched, change_as_root(own(), caller, kv::compact(own(), message))),
        Method::LeaseGrant => later(watched, lease::grant(own(), caller, message)),
        Method::LeaseRevoke => later(watched, lease::revoke(own(), caller, message)),
        Method::LeaseTimeToLive => later(watched, lease::time_to_live(own(), caller, message)),
        Method::LeaseLeases => later(watched, lease::leases(own(), caller, message)),
        Method::MemberList => later(watched, for_users(own(), caller, membership::list(own(), message))),
        Method::MemberAdd => later(watched, change_as_root(own(), caller, membership::add(own(), message))),
        Method::MemberPromote => later(watched, membership::promote(own(), caller, message)),
        Method::MemberRemove => later(watched, change_as_root(own(), caller, membership::remove(own(), message))),
        Method::MemberUpdate => later(watched, change_as_root(own(), caller, membership::update(own(), message))),
        Method::MoveLeader => later(watched, change_as_root(own(), caller, maintenance::move_leader(own(), message))),
        Method::Downgrade => later(watched, change_as_root(own(), caller, downgrade::downgrade(own(), message))),
        Method::Status => later(watched, for_users(own(), caller, maintenance::status(own()))),
        Method::Alarm => later(watched, maintenance::alarm(own(), caller, message)),
        Method::Defragment => later(watched, maintain_as_root(own(), caller, maintenance::defragment(own()))),
        Method::Hash => later(watched, for_root(own(), caller.clone(), maintenance::hash(own(), caller))),
        Method::HashKv => later(
            watched,
            for_root(own(), caller.clone(), maintenance::hash_kv(own(), caller, message)),
        ),
        Method::Authenticate => later(watched, auth::authenticate(own(), caller, message)),
        Method::UserAdd => later(watched, auth::add_user(own(), caller, message)),
        Method::UserChangePassword => later(watched, auth::change_password(own(), caller, message)),
        Method::Auth(body) => later(watched, auth::propose(own(), caller, body, message)),
        Method::BackupStatus => later(watched, for_root(own(), caller, backup::status(own()))),
        Method::BackupSnapshot => later(watched, maintain_as_root(own(), caller, backup::snapshot(own()))),
        Method::Report => later(watched, for_root(own(), caller, diagnostics::report(own()))),
        Method::Traffic => later(watched, for_root(own(), caller, diagnostics::traffic(own(), message))),
        Method::Space => later(watched, for_root(own(), caller, diagnostics::space(own(), message))),
        Method::Quotas => later(watched, for_root(own(), caller, diagnostics::quotas(own(), message))),
        Method::HealthCheck => ready(watched, health::check(message)),
        Method::HealthList => ready(watched, health::list()),
        Method::Lock => later(watched, lock::lock(inner(caller), message)),
        Method::Unlock => later(watched, lock::unlock(inner(caller), message)),
        Method::Campaign => later(watched, election::campaign(inner(caller), message)),
        Method::Proclaim => later(watched, election::proclaim(inner(caller), message)),
        Method::Leader => later(watched, election::leader(inner(caller), message)),
        Method::Resign => later(watched, election::resign(inner(caller), message)),
        Method::RangeStream
        | Method::Watch
        | Method::LeaseKeepAlive
        | Method::Snapshot
        | Method::HealthWatch
        | Method::Observe => {
            let error = Status::new(Code::Internal, "a streaming method was called as a unary one");
            ready(watched, Err(error))
        }
    }
}

/// Runs `handler` if the caller has the root role, or if authentication is disabled.
async fn for_root(
    node: Arc<Node>,
    caller: Caller,
    answer: impl Future<Output = Result<Encoded, Status>>,
) -> Result<Encoded, Status> {
    node.require_root(&caller).await?;
    answer.await
}

/// As [`as_root`], for a call that needs a quorum anyway: a JWT is checked after a read index.
async fn change_as_root(
    node: Arc<Node>,
    caller: Caller,
    answer: impl Future<Output = Result<Encoded, Status>>,
) -> Result<Encoded, Status> {
    node.catch_up_for_jwt(&caller).await?;
    for_root(node, caller, answer).await
}

/// As [`as_root`], for costly work that must also run without a quorum: the read index is best effort.
async fn maintain_as_root(
    node: Arc<Node>,
    caller: Caller,
    answer: impl Future<Output = Result<Encoded, Status>>,
) -> Result<Encoded, Status> {
    node.try_catch_up_for_jwt(&caller).await;
    for_root(node, caller, answer).await
}

/// Runs `handler` for any authenticated user, or if authentication is disabled.
async fn for_users(
    node: Arc<Node>,
    caller: Caller,
    answer: impl Future<Output = Result<Encoded, Status>>,
) -> Result<Encoded, Status> {
    node.require_user(&caller).await?;
    answer.await
}

async fn serve_stream(
    node: Arc<Node>,
    caller: Caller,
    method: Method,
    requests: Requests,
    answers: Answers,
) -> Result<(), Status> {
    match method {
        Method::Watch => watch::serve(node, caller, requests, answers).await,
        Method::LeaseKeepAlive => {
            node.try_catch_up_for_jwt(&caller).await;
            lease::keep_alive(node, caller, requests, answers).await
        }
        Method::RangeStream => kv::range_stream(node, caller, requests, answers).await,
        Method::Snapshot => {
            node.try_catch_up_for_jwt(&caller).await;
            let permitted = node.require_root(&caller).await;
            node.audit_stream(method, &caller, &Bytes::new(), &permitted);
            permitted?;
            maintenance::snapshot(node, caller, requests, answers).await
        }
        Method::HealthWatch => health::watch(requests, answers).await,
        Method::Observe => election::observe(Inner { node, caller }, requests, answers).await,
        _ => Err(Status::new(Code::Internal, "a unary method was called as a streaming one")),
    }
}

/// A learner may lag far behind, so it serves only methods that do not need current data.
fn serves_as_learner(method: Method, message: Option<&Bytes>) -> bool {
    match method {
        Method::Status | Method::Snapshot | Method::BackupStatus | Method::BackupSnapshot => true,
        Method::Report | Method::Traffic | Method::Space | Method::Quotas => true,
        Method::HealthCheck | Method::HealthList | Method::HealthWatch => true,
        // A malformed request passes, so that the handler reports the decoding error.
        Method::Range => {
            let request = message.and_then(|message| api::pb::etcdserverpb::RangeRequest::decode(message.clone()).ok());
            request.is_none_or(|request| request.serializable)
        }
        _ => false,
    }
}

fn ready(watched: Watched, result: Result<Encoded, Status>) -> Reply {
    watched.done(&result);
    Reply::Ready(result.map_err(to_transport))
}

fn later(mut watched: Watched, future: impl Future<Output = Result<Encoded, Status>> + Send + 'static) -> Reply {
    Reply::later(AuditedCall::scope(watched.audited.take(), async move {
        let result = future.await;
        if result.as_ref().is_err_and(|status| status.unprocessed) {
            // Waits for the drain to begin. Otherwise the client would retry on this member immediately, over another
            // connection.
            watched.node().leaves().await;
        }
        watched.done(&result);
        result.map_err(to_transport)
    }))
}

/// Decodes a request. The error has grpc-go's code and text.
fn decode<M: Message + Name + Default>(message: Bytes) -> Result<M, Status> {
    api::wire::decode(message)
        .map_err(|error| Status::new(Code::Internal, format!("grpc: error unmarshalling request: {error}")))
}
