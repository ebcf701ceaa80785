//! Which calls a stalled member sends elsewhere. `node::redirects` decides for each client.

use std::time::Duration;

use api::{Error, Status};
use bytes::Bytes;
use lifecycle::{Recovery, Refusal, Rules, Treatment};
use member::Cause;

use super::{Method, is_serializable};
use crate::auth::Caller;
use crate::node::{Node, Redirectable};

/// Runs before the handler of a call whose request has arrived.
///
/// # Errors
/// The client must retry the call on another member.
pub(super) async fn admit(node: &Node, caller: &Caller, method: Method, message: &Bytes) -> Result<(), Status> {
    let is_learner = node.cluster.is_local_learner();
    let treatment =
        lifecycle::treatment(node.condition.state(), is_learner, method, || is_serializable(method, message));
    // Another member would also serve the call that this one must refuse.
    if matches!(treatment, Treatment::Redirect | Treatment::Refuse(Refusal::Distrusted)) {
        return node.redirects.admit(Redirectable { caller, method, message }).await;
    }
    node.redirects.admit_local(caller);
    Ok(())
}

/// Completes when a read that has `waited` for its read index must be retried on another member.
pub(super) async fn displaced_read(node: &Node, caller: &Caller, message: &[u8], waited: Duration) -> Status {
    let method = Method::Range;
    node.redirects
        .displaced_read(Redirectable { caller, method, message }, waited)
        .await
}

fn stream(caller: &Caller, method: Method) -> Redirectable<'_> {
    Redirectable {
        caller,
        method,
        message: &[],
    }
}

/// As [`admit`], for a new stream.
pub(super) async fn admit_stream(node: &Node, caller: &Caller, method: Method) -> Result<(), Status> {
    if Rules::of(method).recovery == Recovery::Resume && caller.reopens_streams() {
        return node.redirects.admit(stream(caller, method)).await;
    }
    node.redirects.admit_local(caller);
    Ok(())
}

/// Completes when a watch stream must end, also for lack of a leader.
///
/// A stalled member cannot know of a compaction that the others have run since, after which a moved watch would fail.
/// So it moves only watches that require a leader: their clients prefer an error to silence.
pub(super) async fn ended_watch(node: &Node, caller: &Caller, can_resume: impl Fn() -> bool) -> Status {
    let call = stream(caller, Method::Watch);
    // A gRPC library that does not reopen the stream would report an error where etcd gives none.
    let is_movable = |cause| {
        let may_end = if caller.reopens_streams() {
            caller.needs_leader() || cause == Cause::Damaged
        } else {
            caller.needs_leader() && (cause == Cause::Damaged || matches!(caller, Caller::Gateway(_)))
        };
        may_end && can_resume()
    };
    tokio::select! {
        status = node.redirects.displaced_stream(call, is_movable) => status,
        () = node.leadership.wait_lost(), if caller.needs_leader() => {
            let can_move = caller.reopens_streams() && can_resume();
            let moved = if can_move { node.redirects.redirect_leaderless(call) } else { None };
            moved.unwrap_or_else(|| Error::NoLeader.into())
        }
    }
}

/// Completes when a keep-alive stream must end. Renewals need no disk, so many stalled members still serve them.
pub(super) async fn displaced_renewals(node: &Node, caller: &Caller, is_overdue: impl Fn() -> bool) -> Status {
    let is_movable = |_| caller.reopens_streams() && is_overdue();
    node.redirects
        .displaced_stream(stream(caller, Method::LeaseKeepAlive), is_movable)
        .await
}
