//! Monitors the cluster version: the leader polls the members' server versions, and proposes changes.
//!
//! `member::duties` has the rules. A single member needs no polling, so its duties propose the version themselves.

use std::sync::Arc;
use std::time::Duration;

use api::MemberId;
use member::{Body, Member, Version, VersionMonitor};
use telemetry::log::{self, error_field, field};
use tokio::task::JoinSet;

use crate::node::{Leadership, Local, Proposer};
use crate::peer_client::Peers;
use net::CallError;

/// The time between polls. A new leader also polls immediately.
const INTERVAL: Duration = Duration::from_secs(4);

/// Applies `--max-cluster-version`. A cluster that is beyond it is no reason to refuse to start: after a power cut, that
/// would stop every member.
pub(crate) fn limit(cluster: &member::Cluster, config: &config::Config) {
    let Ok(max) = format!("{}.0", config.max_cluster_version).parse::<Version>() else {
        return;
    };
    cluster.limit_version(max);
    if let Some(version) = cluster.version().filter(|version| *version > max) {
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

/// Asks the members for their versions.
#[derive(Clone)]
pub(super) struct VersionPoller {
    pub local: Arc<Local>,
    pub peers: Peers,
    pub leadership: Arc<Leadership>,
    pub proposer: Arc<Proposer>,
}

impl VersionPoller {
    /// Runs until the member stops.
    pub(crate) async fn monitor(self) {
        let mut agreement = VersionMonitor::default();
        loop {
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                () = self.leadership.wait_elected() => {}
            }
            if self.local.leads() && self.local.cluster.members().len() > 1 {
                self.update_cluster_version(&mut agreement).await;
            }
        }
    }

    async fn update_cluster_version(&self, agreement: &mut VersionMonitor) {
        let lowest = self
            .fetch_versions()
            .await
            .and_then(|all| all.into_iter().map(Version::without_patch).min());
        // This member may have lost leadership during the poll.
        if !self.local.leads() {
            return;
        }
        let Some(version) = agreement.poll(lowest, &self.local.cluster) else {
            return;
        };
        log::info("updating cluster version using v3 API", &[field("to", version.to_string())]);
        if let Err(status) = self.proposer.propose(Body::ClusterVersionSet, &member::set_version(version)).await {
            log::warn("failed to update cluster version", &[error_field(&status)]);
        }
    }

    /// Ends a downgrade once all members run its target version. It checks every `interval`, or never if that is 0.
    pub(crate) async fn end_downgrades(self, interval: Duration) {
        if interval.is_zero() {
            return;
        }
        loop {
            tokio::time::sleep(interval).await;
            if !self.local.leads() || !self.local.cluster.downgrade().enabled {
                continue;
            }
            let versions = self.fetch_versions().await;
            let downgrade = self.local.cluster.downgrade();
            if !versions.is_some_and(|versions| member::is_downgraded(&versions, &downgrade)) {
                continue;
            }
            log::info(
                "the cluster has been downgraded",
                &[field("cluster-version", &downgrade.target_version)],
            );
            if let Err(status) = self.proposer.propose(Body::DowngradeInfoSet, &member::set_downgrade(None)).await {
                log::warn("failed to cancel downgrade", &[error_field(&status)]);
            }
        }
    }

    /// The server versions of all members; `None` if any of them does not respond.
    async fn fetch_versions(&self) -> Option<Vec<Version>> {
        let mut requests = JoinSet::new();
        for member in self.local.cluster.members() {
            if member.id() != self.local.member_id {
                let poller = self.clone();
                requests.spawn(async move { poller.version_of(&member).await });
            }
        }
        let local = Some(self.local.cluster.offered_version());
        requests.join_all().await.into_iter().chain([local]).collect()
    }

    async fn version_of(&self, member: &Member) -> Option<Version> {
        for url in &member.peer_urls {
            match self.peers.version(url, self.local.limits.request_timeout).await {
                Ok(versions) => match versions.server() {
                    Some(version) => return Some(version),
                    None => warn(member.id(), &CallError::Answer(format!("{:?} is not a version", versions.server))),
                },
                Err(error) => warn(member.id(), &error),
            }
        }
        None
    }
}

fn warn(id: MemberId, error: &CallError) {
    log::warn(
        "failed to get version",
        &[field("remote-member-id", id.to_string()), error_field(error)],
    );
}
