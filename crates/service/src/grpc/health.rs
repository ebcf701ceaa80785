//! The standard gRPC health service.

use std::collections::HashMap;

use api::pb::health::health_check_response::ServingStatus;
use api::pb::health::{HealthCheckRequest, HealthCheckResponse, HealthListResponse};
use api::{Code, Status};
use bytes::Bytes;
use http2::Encoded;

use super::decode;
use super::streams::{Requests, Responses};

/// As in etcd, the only known service name is the empty one, which stands for the whole server.
const SERVICES: [&str; 1] = [""];

fn serving() -> HealthCheckResponse {
    HealthCheckResponse {
        status: ServingStatus::Serving as i32,
    }
}

pub fn check(message: Bytes) -> Result<Encoded, Status> {
    let request: HealthCheckRequest = decode(message)?;
    if !SERVICES.contains(&request.service.as_str()) {
        return Err(Status::new(Code::NotFound, "unknown service"));
    }
    Ok(Encoded::message(&serving()))
}

pub fn list() -> Result<Encoded, Status> {
    let statuses: HashMap<String, HealthCheckResponse> =
        SERVICES.iter().map(|name| ((*name).to_owned(), serving())).collect();
    Ok(Encoded::message(&HealthListResponse { statuses }))
}

/// Sends the status once and keeps the stream open. The status never changes.
pub async fn watch(mut requests: Requests, responses: Responses) -> Result<(), Status> {
    let request: HealthCheckRequest = decode(requests.single().await?)?;
    let known = SERVICES.contains(&request.service.as_str());
    let status = if known {
        ServingStatus::Serving
    } else {
        ServingStatus::ServiceUnknown
    };
    responses
        .send(Encoded::message(&HealthCheckResponse { status: status as i32 }))
        .await?;
    responses.closed().await;
    Ok(())
}
