//! The version that all members agree on: the leader asks the others what they are, and proposes what follows.
//!
//! What follows is the member crate's rule; a member alone knows without asking (its duties propose).

use std::sync::Arc;
use std::time::Duration;

use api::MemberId;
use member::cluster::{Member, Version};
use member::duties::{self, Agreement};
use member::propose::Body;
use telemetry::log::{self, error_field, field};
use tokio::task::JoinSet;

use crate::node::Node;
use net::fetch::CallError;

/// Between two rounds.
const INTERVAL: Duration = Duration::from_secs(4);

/// Runs as long as the process.
pub async fn monitor(node: Arc<Node>) {
    let mut agreement = Agreement::default();
    loop {
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            () = node.leadership().wait_begun() => {}
        }
        if node.leads() && node.cluster().members().len() > 1 {
            agree(&node, &mut agreement).await;
        }
    }
}

async fn agree(node: &Arc<Node>, agreement: &mut Agreement) {
    let lowest = versions(node).await.and_then(|all| all.into_iter().map(Version::whole_minor).min());
    // Leadership may have gone meanwhile.
    if !node.leads() {
        return;
    }
    let Some(version) = agreement.look(lowest, node.cluster()) else {
        return;
    };
    log::info("updating cluster version using v3 API", &[field("to", version.to_string())]);
    if let Err(status) = node.propose(Body::ClusterVersionSet, &duties::set_version(version)).await {
        log::warn("failed to update cluster version", &[error_field(&status)]);
    }
}

/// Ends a downgrade once all members run the version that it was for. Runs as long as the process; looks at this
/// interval, 0 for never.
pub async fn end_downgrades(node: Arc<Node>, interval: Duration) {
    if interval.is_zero() {
        return;
    }
    loop {
        tokio::time::sleep(interval).await;
        if !node.leads() || !node.cluster().downgrade().enabled {
            continue;
        }
        let versions = versions(&node).await;
        let downgrade = node.cluster().downgrade();
        if !versions.is_some_and(|versions| duties::is_downgraded(&versions, &downgrade)) {
            continue;
        }
        log::info(
            "the cluster has been downgraded",
            &[field("cluster-version", &downgrade.target_version)],
        );
        if let Err(status) = node.propose(Body::DowngradeInfoSet, &duties::set_downgrade(None)).await {
            log::warn("failed to cancel downgrade", &[error_field(&status)]);
        }
    }
}

/// The versions of all members; `None` while one of them does not answer.
async fn versions(node: &Arc<Node>) -> Option<Vec<Version>> {
    let mut asked = JoinSet::new();
    for member in node.cluster().members() {
        if member.id() != node.member_id() {
            let node = node.clone();
            asked.spawn(async move { version_of(&node, &member).await });
        }
    }
    let own = api::SERVER_VERSION.parse().ok();
    asked.join_all().await.into_iter().chain([own]).collect()
}

async fn version_of(node: &Node, member: &Member) -> Option<Version> {
    for url in &member.peer_urls {
        match node.peers().version(url, node.limits().request_timeout).await {
            Ok(versions) => match versions.server() {
                Some(version) => return Some(version),
                None => warn(member.id(), &CallError::Answer(format!("{:?} is not a version", versions.server))),
            },
            Err(error) => warn(member.id(), &error),
        }
    }
    None
}

fn warn(id: MemberId, error: &CallError) {
    log::warn(
        "failed to get version",
        &[field("remote-member-id", id.to_string()), error_field(error)],
    );
}
