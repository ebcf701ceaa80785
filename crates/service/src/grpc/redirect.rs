//! Which calls an unfit member sends elsewhere. `node::redirects` decides for each client.

use api::pb::etcdserverpb as pb;
use api::{Error, Status};
use bytes::Bytes;
use member::fitness::Verdict;

use super::{Method, decode, kv};
use crate::auth::Caller;
use crate::node::{Node, Redirectable};

/// Whether a call is worth sending elsewhere. All others work without a quorum, or concern this very member. A malformed
/// request stays too, so that its handler reports it.
fn needs_quorum(method: Method, message: &Bytes) -> bool {
    match method {
        Method::Status | Method::Snapshot | Method::Hash | Method::HashKv | Method::Defragment => false,
        Method::MoveLeader | Method::BackupStatus | Method::BackupSnapshot => false,
        Method::Report | Method::Traffic | Method::Space | Method::Quotas | Method::Metrics => false,
        Method::HealthCheck | Method::HealthList | Method::HealthWatch => false,
        Method::Range | Method::RangeStream => {
            decode::<pb::RangeRequest>(message.clone()).is_ok_and(|request| !request.serializable)
        }
        Method::Txn => api::nested::check_depth(message)
            .and_then(|()| decode::<pb::TxnRequest>(message.clone()))
            .is_ok_and(|request| !kv::is_serializable(&request)),
        Method::MemberList => {
            decode::<pb::MemberListRequest>(message.clone()).is_ok_and(|request| request.linearizable)
        }
        _ => true,
    }
}

/// Runs before the handler of a call whose request has arrived.
///
/// # Errors
/// The client must retry the call on another member.
pub(super) async fn admit(node: &Node, caller: &Caller, method: Method, message: &Bytes) -> Result<(), Status> {
    if needs_quorum(method, message) {
        return node.admit(Redirectable { caller, method, message }).await;
    }
    node.admit_local(caller);
    Ok(())
}

/// Completes when a read that still waits for its read index must be retried on another member.
pub(super) async fn displaced_read(node: &Node, caller: &Caller, message: &[u8]) -> Status {
    let is_grpc = matches!(caller, Caller::Grpc(_));
    node.displaced(
        Redirectable {
            caller,
            method: Method::Range,
            message,
        },
        |verdict| is_grpc && verdict.is_stalled(),
    )
    .await
}

/// Whether to close a stream. A client that does not reopen it would report an error, so its stream closes only if it
/// requires a leader.
fn is_movable(method: Method, caller: &Caller, verdict: Verdict) -> bool {
    let resumes = caller.reopens_streams();
    match method {
        Method::Watch if resumes => true,
        // Renewals need no disk, and reopening their stream takes clientv3 half a second of the lease.
        Method::LeaseKeepAlive if resumes => verdict.is_stalled(),
        Method::Watch | Method::LeaseKeepAlive | Method::Observe => verdict.is_stalled() && caller.needs_leader(),
        _ => false,
    }
}

/// As [`admit`], for a new stream.
pub(super) async fn admit_stream(node: &Node, caller: &Caller, method: Method) -> Result<(), Status> {
    if is_movable(method, caller, node.progress().verdict()) {
        return node
            .admit(Redirectable {
                caller,
                method,
                message: &[],
            })
            .await;
    }
    node.admit_local(caller);
    Ok(())
}

/// Completes when a running stream must end, so that its client reopens it on another member.
pub(super) async fn displaced_stream(node: &Node, caller: &Caller, method: Method) -> Status {
    let stream = Redirectable {
        caller,
        method,
        message: &[],
    };
    let status = node.displaced(stream, |verdict| is_movable(method, caller, verdict)).await;
    // Other clients know this error from etcd. clientv3 would report it instead of reopening the stream.
    if !caller.reopens_streams() && node.progress().leader() == 0 {
        return Status {
            unprocessed: status.unprocessed,
            ..Error::NoLeader.into()
        };
    }
    status
}
