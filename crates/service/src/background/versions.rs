//! Monitors the cluster version: the leader polls the members' server versions, and proposes changes.
//!
//! `member::duties` has the rules. A single member needs no polling, so its duties propose the version themselves.

use std::sync::Arc;
use std::time::Duration;

use api::MemberId;
use member::{Body, Member, Version, VersionMonitor};
use telemetry::log::{self, error_field, field};
use tokio::task::JoinSet;

use crate::node::Node;
use net::CallError;

/// The time between polls. A new leader also polls immediately.
const INTERVAL: Duration = Duration::from_secs(4);

/// Applies `--max-cluster-version`. A cluster that is beyond it is no reason to refuse to start: after a power cut, that
/// would stop every member.
pub(crate) fn limit(node: &Node, config: &config::Config) {
    let Ok(max) = format!("{}.0", config.max_cluster_version).parse::<Version>() else {
        return;
    };
    node.cluster().limit_version(max);
    if let Some(version) = node.cluster().version().filter(|version| *version > max) {
        log::error(
            "the cluster version is already above --max-cluster-version: etcd of that version cannot replace a member \
             before a downgrade",
            &[
                field("cluster-version", version.to_string()),
                field("max-cluster-version", &config.max_cluster_version),
            ],
        );
    }
}

/// Runs until the member stops.
pub(crate) async fn monitor(node: Arc<Node>) {
    let mut agreement = VersionMonitor::default();
    loop {
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            () = node.leadership().wait_elected() => {}
        }
        if node.leads() && node.cluster().members().len() > 1 {
            update_cluster_version(&node, &mut agreement).await;
        }
    }
}

async fn update_cluster_version(node: &Arc<Node>, agreement: &mut VersionMonitor) {
    let lowest = fetch_versions(node)
        .await
        .and_then(|all| all.into_iter().map(Version::without_patch).min());
    // This member may have lost leadership during the poll.
    if !node.leads() {
        return;
    }
    let Some(version) = agreement.poll(lowest, node.cluster()) else {
        return;
    };
    log::info("updating cluster version using v3 API", &[field("to", version.to_string())]);
    if let Err(status) = node.propose(Body::ClusterVersionSet, &member::set_version(version)).await {
        log::warn("failed to update cluster version", &[error_field(&status)]);
    }
}

/// Ends a downgrade once all members run its target version. It checks every `interval`, or never if that is 0.
pub(crate) async fn end_downgrades(node: Arc<Node>, interval: Duration) {
    if interval.is_zero() {
        return;
    }
    loop {
        tokio::time::sleep(interval).await;
        if !node.leads() || !node.cluster().downgrade().enabled {
            continue;
        }
        let versions = fetch_versions(&node).await;
        let downgrade = node.cluster().downgrade();
        if !versions.is_some_and(|versions| member::is_downgraded(&versions, &downgrade)) {
            continue;
        }
        log::info(
            "the cluster has been downgraded",
            &[field("cluster-version", &downgrade.target_version)],
        );
        if let Err(status) = node.propose(Body::DowngradeInfoSet, &member::set_downgrade(None)).await {
            log::warn("failed to cancel downgrade", &[error_field(&status)]);
        }
    }
}

/// The server versions of all members; `None` if any of them does not respond.
async fn fetch_versions(node: &Arc<Node>) -> Option<Vec<Version>> {
    let mut requests = JoinSet::new();
    for member in node.cluster().members() {
        if member.id() != node.member_id() {
            let node = node.clone();
            requests.spawn(async move { version_of(&node, &member).await });
        }
    }
    let local = Some(node.cluster().offered_version());
    requests.join_all().await.into_iter().chain([local]).collect()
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
