//! The service `quorate.v1.Backup`.

use std::sync::Arc;

use api::pb::quorate::BackupStatusResponse;
use api::{Code, Error, Status};
use http2::Encoded;

use crate::node::Node;

pub(crate) async fn status(node: Arc<Node>) -> Result<Encoded, Status> {
    let response = node
        .diagnostics
        .backup()
        .map_or_else(BackupStatusResponse::default, |backup| backup.report());
    Ok(Encoded::message(&response))
}

pub(crate) async fn snapshot(node: Arc<Node>) -> Result<Encoded, Status> {
    let disabled = || Status::new(Code::FailedPrecondition, "this member has no --backup-to");
    let backup = node.diagnostics.backup().ok_or_else(disabled)?;
    // The snapshot must include every write that the caller has seen acknowledged.
    node.reads.read_index().await?;
    tokio::select! {
        taken = backup.snapshot() => taken.map_err(|error| Status::new(Code::Aborted, error))?,
        () = node.departure.wait_leaving() => return Err(Error::Stopped.into()),
    }
    Ok(Encoded::message(&backup.report()))
}
