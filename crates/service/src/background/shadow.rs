//! Drives `member::shadow`: compares a shadow's hashes with the voters'.

use std::sync::Arc;
use std::time::Duration;

use lifecycle::{Evidence, Quarantine};
use member::{Comparisons, HashResponses, ShadowVerdict};
use mvcc::HashKv;
use telemetry::log::{self, field};

use super::corruption::fetch_hashes;
use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the member is promoted.
pub(crate) async fn monitor(node: Arc<Node>) {
    let metrics = node.metrics();
    metrics.shadow.set(1);
    for verdict in ShadowVerdict::ALL {
        metrics.shadow_comparisons_total.with(&[verdict.name()]);
    }
    let mut comparisons = Comparisons::default();
    while node.cluster().is_shadow() {
        for own in comparisons.due(node.store().compact_revision(), node.store().compaction_hashes()) {
            let mut voters = node.cluster().members();
            voters.retain(|member| !member.is_learner);
            let timeout = node.limits().request_timeout;
            let responses = fetch_hashes(node.peers(), node.cluster(), voters, own.revision, timeout, false).await;
            if let Some(verdict) = comparisons.judge(own, &responses) {
                report(&node, verdict, own, &responses);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    metrics.shadow.set(0);
    log::error(
        "this shadow was promoted, and now votes: remove it from the cluster, or restart it without --shadow",
        &[],
    );
}

fn report(node: &Node, verdict: ShadowVerdict, own: HashKv, responses: &HashResponses) {
    let hashes: Vec<String> = responses
        .iter()
        .filter_map(|(id, peer)| Some(format!("{id}={}", peer.as_ref()?.hash)))
        .collect();
    let fields = [
        field("compact-revision", own.compact_revision),
        field("revision", own.revision),
        field("local-member-hash", own.hash),
        field("voter-hashes", hashes),
    ];
    match verdict {
        ShadowVerdict::Agreed => log::info("the shadow's hash agrees with the voters'", &fields),
        ShadowVerdict::Disputed => log::error("the voters' hashes differ from each other", &fields),
        ShadowVerdict::Differed => {
            log::error("the shadow's hash differs from the voters'", &fields);
            // This outlasts a restart, and ends the backup of data that the cluster does not have.
            let detail = format!("a majority has another hash at revision {}", own.revision);
            node.quarantine(Quarantine::new(Evidence::Hash, detail));
        }
    }
    node.metrics().shadow_comparisons_total.with(&[verdict.name()]).inc();
}
