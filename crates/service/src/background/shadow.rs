//! Drives `member::shadow`: compares a shadow's hashes with the voters'.

use std::sync::Arc;
use std::time::Duration;

use lifecycle::{Evidence, Quarantine};
use member::{Comparisons, HashResponses, ShadowVerdict};
use mvcc::HashKv;
use telemetry::log::{self, field};

use super::corruption::fetch_hashes;
use crate::node::{Damage, Local};
use crate::peer_client::Peers;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the member is promoted.
pub(crate) async fn monitor(local: Arc<Local>, peers: Peers, damage: Arc<Damage>) {
    let metrics = &local.metrics;
    metrics.shadow.set(1);
    for verdict in ShadowVerdict::ALL {
        metrics.shadow_comparisons_total.with(&[verdict.name()]);
    }
    let mut comparisons = Comparisons::default();
    while local.cluster.is_shadow() {
        for own in comparisons.due(local.store.compact_revision(), local.store.compaction_hashes()) {
            let mut voters = local.cluster.members();
            voters.retain(|member| !member.is_learner);
            let timeout = local.limits.request_timeout;
            let responses = fetch_hashes(&peers, &local.cluster, voters, own.revision, timeout, false).await;
            if let Some(verdict) = comparisons.judge(own, &responses) {
                report(&local, &damage, verdict, own, &responses);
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

fn report(local: &Local, damage: &Damage, verdict: ShadowVerdict, own: HashKv, responses: &HashResponses) {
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
            damage.quarantine(Quarantine::new(Evidence::Hash, detail));
        }
    }
    local.metrics.shadow_comparisons_total.with(&[verdict.name()]).inc();
}
