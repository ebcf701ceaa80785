//! The Lease service: grant, revoke, keep-alive, time-to-live and list.

use std::sync::Arc;

use api::pb::etcdserverpb as pb;
use api::{Code, LeaseId, Status};
use bytes::Bytes;
use futures_util::stream::{FuturesOrdered, StreamExt};
use http2::Encoded;
use member::{Auth, AuthInfo, Body, Request, Response};
use parking_lot::Mutex;

use super::kv::unexpected_response;
use super::redirect;
use super::streams::{Requests, Responses};
use super::{Method, decode};
use crate::auth::Caller;
use crate::node::{Node, encode};

/// The maximum number of renewals in flight on one stream.
const MAX_RENEWALS: usize = 4096;

/// Handles LeaseGrant. For ID 0, this member chooses the ID before it proposes, so that all members apply the same one.
pub(crate) async fn grant(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let mut request: pb::LeaseGrantRequest = decode(message.clone())?;
    node.callers.require_user(&caller).await?;
    node.proposer.check_quota(member::lease_cost(&request)).await?;
    let raw = if request.id == 0 {
        request.id = node.ids.next_lease().0;
        encode(&request)
    } else {
        message
    };
    match node.proposer.propose_for(&caller, Body::LeaseGrant, &raw).await? {
        Response::LeaseGrant(mut response) => {
            node.fill_header(&mut response.header);
            Ok(Encoded::message(&response))
        }
        other => Err(unexpected_response(&other)),
    }
}

/// Handles LeaseRevoke. It deletes the lease's keys, so it takes the path of a write.
pub(crate) async fn revoke(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let request = decode(message.clone())?;
    node.callers.require_user(&caller).await?;
    match node.writes.write(&caller, Request::LeaseRevoke(request), message).await? {
        Response::LeaseRevoke(mut response) => {
            node.fill_header(&mut response.header);
            Ok(Encoded::message(&response))
        }
        other => Err(unexpected_response(&other)),
    }
}

/// Handles a LeaseKeepAlive stream: one response per request, in order, with TTL 0 for an unknown lease. Renewals run
/// concurrently, so that they share a leadership confirmation or a call to the leader.
pub(crate) async fn keep_alive(
    node: Arc<Node>,
    caller: Caller,
    mut requests: Requests,
    responses: Responses,
) -> Result<(), Status> {
    let mut renewals = FuturesOrdered::new();
    let mut end = None;
    // Since when renewals have been in flight without a response.
    let waiting_since = Mutex::new(None);
    let is_overdue = || {
        waiting_since
            .lock()
            .is_some_and(|since| node.now() > since + node.limits.election / 4)
    };
    let mut displaced = std::pin::pin!(redirect::displaced_renewals(&node, &caller, is_overdue));
    loop {
        tokio::select! {
            biased;
            request = requests.next(), if end.is_none() && renewals.len() < MAX_RENEWALS => match request {
                Ok(Some(message)) => {
                    waiting_since.lock().get_or_insert_with(|| node.now());
                    renewals.push_back(renew(&node, &caller, message));
                }
                Ok(None) => end = Some(Ok(())),
                Err(status) => {
                    if status.code != Code::Canceled {
                        let failures = &node.metrics.network_server_stream_failures_total;
                        failures.with(&["receive", "lease-keepalive"]).inc();
                    }
                    end = Some(Err(status));
                }
            },
            Some(response) = renewals.next() => {
                // Renewals hold connection slots that other streams need, so they are polled even while this client is
                // slow.
                let mut done = vec![response];
                while !responses.is_ready() && let Some(response) = renewals.next().await {
                    done.push(response);
                }
                for response in done {
                    responses.send(response?).await?;
                }
                *waiting_since.lock() = (!renewals.is_empty()).then(|| node.now());
            }
            status = &mut displaced, if !renewals.is_empty() => return Err(status),
            else => return end.unwrap_or(Ok(())),
        }
    }
}

async fn renew(node: &Node, caller: &Caller, message: Bytes) -> Result<Encoded, Status> {
    if let Some(tracer) = node.tracer.get() {
        tracer.trace_message(caller, Method::LeaseKeepAlive, &message);
    }
    let pb::LeaseKeepAliveRequest { id } = decode(message.clone())?;
    let auth_info = node.callers.require_user(caller).await;
    let permitted =
        auth_info.and_then(|auth_info| Ok(node.auth.check_lease_write(&auth_info, &node.lessor, LeaseId(id))?));
    if permitted.is_err() {
        node.auditor.record_stream(Method::LeaseKeepAlive, caller, &message, &permitted);
    }
    permitted?;
    // The header is taken before the renewal, so that the response is true at the header's revision.
    let header = Some(node.header(0));
    let ttl = node.leases.renew(LeaseId(id)).await?;
    Ok(Encoded::message(&pb::LeaseKeepAliveResponse { header, id, ttl }))
}

/// Handles LeaseTimeToLive. An unknown lease has TTL -1.
pub(crate) async fn time_to_live(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let request: pb::LeaseTimeToLiveRequest = decode(message)?;
    let id = LeaseId(request.id);
    let check = |auth: &Auth, auth_info: &AuthInfo| match request.keys {
        true => auth.check_lease_read(auth_info, &node.lessor, id),
        false => Ok(()),
    };
    let read = || async {
        let found = node.leases.time_to_live(id, request.keys).await?;
        // The check saw the keys before the read index, and only those that this member had applied.
        if let Some(found) = found.as_ref().filter(|found| !found.keys.is_empty()) {
            let auth_info = node.callers.identify(&caller).await?;
            found.keys.iter().try_for_each(|key| node.auth.check_read(&auth_info, key, b""))?;
        }
        Ok(found)
    };
    node.callers.require_user(&caller).await?;
    let found = node.callers.read_authorized(&caller, check, read).await?;
    let mut response = found.unwrap_or(pb::LeaseTimeToLiveResponse {
        id: request.id,
        ttl: -1,
        ..Default::default()
    });
    response.header = Some(node.header(0));
    Ok(Encoded::message(&response))
}

/// Handles LeaseLeases, as a linearizable read.
pub(crate) async fn leases(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let _: pb::LeaseLeasesRequest = decode(message)?;
    node.reads.read_index().await?;
    let auth_info = node.callers.require_user(&caller).await?;
    let pool = node.pools.reads.clone();
    pool.run(caller.client(), move || list_leases(&node, &auth_info)).await?
}

/// It sorts all leases and can visit all their keys, which takes too long for a connection's thread.
fn list_leases(node: &Node, auth_info: &AuthInfo) -> Result<Encoded, Status> {
    let leases = node.lessor.leases();
    if node.auth.is_enabled() {
        // The call fails unless the caller may read every key of every lease.
        let mut ids = leases.iter();
        ids.try_for_each(|id| node.auth.check_lease_read(auth_info, &node.lessor, *id))?;
    }
    let leases = leases.into_iter().map(|id| pb::LeaseStatus { id: id.0 }).collect();
    Ok(Encoded::message(&pb::LeaseLeasesResponse {
        header: Some(node.header(0)),
        leases,
    }))
}
