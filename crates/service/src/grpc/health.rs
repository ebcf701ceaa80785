//! The standard gRPC health service.

use std::collections::HashMap;

use api::pb::health::health_check_response::ServingStatus;
use api::pb::health::{HealthCheckRequest, HealthCheckResponse, HealthListResponse};
use api::{Code, Status};
use bytes::Bytes;
use http2::Encoded;
use member::Cause;

use super::decode;
use super::streams::{Requests, Responses};
use crate::node::Node;

/// As in etcd, the only known service name is the empty one, which stands for the whole server.
const SERVICES: [&str; 1] = [""];

/// As in etcd, a stall does not count: this status is a common liveness probe, and a client that follows it would not
/// use its only endpoint even for serializable reads.
fn status(node: &Node) -> HealthCheckResponse {
    let status = match node.redirects.unhealthy_cause() {
        Some(Cause::Damaged) => ServingStatus::NotServing,
        _ => ServingStatus::Serving,
    };
    HealthCheckResponse { status: status as i32 }
}

pub(crate) fn check(node: &Node, message: Bytes) -> Result<Encoded, Status> {
    let request: HealthCheckRequest = decode(message)?;
    if !SERVICES.contains(&request.service.as_str()) {
        return Err(Status::new(Code::NotFound, "unknown service"));
    }
    Ok(Encoded::message(&status(node)))
}

pub(crate) fn list(node: &Node) -> Result<Encoded, Status> {
    let statuses: HashMap<String, HealthCheckResponse> =
        SERVICES.iter().map(|name| ((*name).to_owned(), status(node))).collect();
    Ok(Encoded::message(&HealthListResponse { statuses }))
}

/// Sends the status, and then each change.
pub(crate) async fn watch(node: &Node, mut requests: Requests, responses: Responses) -> Result<(), Status> {
    let request: HealthCheckRequest = decode(requests.single().await?)?;
    let current = || match SERVICES.contains(&request.service.as_str()) {
        true => status(node),
        false => HealthCheckResponse {
            status: ServingStatus::ServiceUnknown as i32,
        },
    };
    loop {
        let sent = current();
        responses.send(Encoded::message(&sent)).await?;
        tokio::select! {
            () = responses.closed() => return Ok(()),
            () = node.redirects.watch_fitness(|| (current() != sent).then_some(())) => {}
        }
    }
}
