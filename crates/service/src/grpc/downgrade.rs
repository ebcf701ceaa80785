//! The Downgrade RPC: validates, enables or cancels a downgrade by one minor version.
//!
//! The members then lower the cluster and storage versions and end the downgrade automatically: see
//! `background::versions`.

use std::sync::Arc;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::downgrade_request::DowngradeAction;
use api::{Code, Error, Status};
use bytes::Bytes;
use http2::Encoded;
use member::{Body, Version, set_downgrade};
use telemetry::log::{self, error_field};

use super::decode;
use crate::node::Node;

pub(crate) async fn downgrade(node: Arc<Node>, message: Bytes) -> Result<Encoded, Status> {
    let request: pb::DowngradeRequest = decode(message)?;
    match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate) => drop(validate(&node, &request.version).await?),
        Ok(DowngradeAction::Enable) => {
            let target = validate(&node, &request.version).await?;
            node.proposer.propose(Body::DowngradeInfoSet, &set_downgrade(Some(target))).await?;
        }
        // As in etcd, a failure is only logged: the client gets a success even if there was nothing to cancel.
        Ok(DowngradeAction::Cancel) => {
            if let Err(status) = cancel(&node).await {
                log::error("failed to cancel downgrade", &[error_field(&status.message)]);
            }
        }
        Err(_) => return Err(Status::new(Code::Unknown, "etcdserver: unknown method")),
    }
    let version = node.cluster.version().ok_or(Error::ClusterVersionUnavailable)?;
    Ok(Encoded::message(&pb::DowngradeResponse {
        header: Some(node.header(0)),
        version: format!("{}.{}", version.major, version.minor),
    }))
}

/// Returns the target version, if it is one minor version below the cluster's and no downgrade is in progress.
async fn validate(node: &Node, text: &str) -> Result<Version, Status> {
    let parsed = text.parse().or_else(|_| format!("{text}.0").parse::<Version>());
    let target = parsed.map_err(|_| Error::WrongDowngradeVersionFormat)?.without_patch();
    node.reads.read_index().await?;
    let current = node.cluster.version().ok_or(Error::ClusterVersionUnavailable)?;
    if target.major != current.major || Some(target.minor) != current.minor.checked_sub(1) {
        return Err(Error::InvalidDowngradeTargetVersion.into());
    }
    if node.cluster.downgrade().enabled {
        return Err(Error::DowngradeInProcess.into());
    }
    Ok(target)
}

async fn cancel(node: &Node) -> Result<(), Status> {
    node.reads.read_index().await?;
    if !node.cluster.downgrade().enabled {
        return Err(Error::NoInflightDowngrade.into());
    }
    node.proposer.propose(Body::DowngradeInfoSet, &set_downgrade(None)).await.map(drop)
}
