//! Metrics that are read from the member's state at each scrape.

use std::sync::Arc;

use api::pb::etcdserverpb::AlarmType;
use config::{FeatureGates, GATES};
use member::ElectionCause;
use telemetry::metrics::{Metrics, RUNTIME_VERSION};

use crate::node::Node;

/// Sets the constant metrics, and registers a hook that refreshes the others before each scrape.
pub(crate) fn register(metrics: &Metrics, node: &Arc<Node>, gates: &FeatureGates) {
    for gate in GATES {
        let feature = config::Feature::ALL.iter().find(|feature| feature.name() == gate.name);
        let enabled = feature.map_or_else(|| gates.is_on(gate.name), |feature| gates.is_enabled(*feature));
        let labels = [gate.name, gate.stage.title()];
        metrics.server_feature_enabled.with(&labels).set(i64::from(enabled));
    }
    // A series that appears with its first increment would hide that increment from `increase()`.
    for cause in ElectionCause::ALL {
        metrics.elections_total.with(&[cause.name()]);
        if cause.has_known_start() {
            metrics.election_duration_seconds.with(&[cause.name()]);
        }
    }
    metrics.server_id.with(&[&node.member_id.to_string()]).set(1);
    metrics.build_info.with(&[api::release::commit(), api::release::VERSION]).set(1);
    metrics.server_version.with(&[api::SERVER_VERSION]).set(1);
    metrics.server_go_version.with(&[RUNTIME_VERSION]).set(1);
    metrics.server_quota_backend_bytes.set(node.quota.bytes() as i64);
    // The node owns the metrics, so a strong reference would form a cycle.
    let node = Arc::downgrade(node);
    metrics.before_scrape(move |metrics| node.upgrade().iter().for_each(|node| refresh(metrics, node)));
}

fn refresh(metrics: &Metrics, node: &Node) {
    let watch = node.store.watch_hub().metrics();
    metrics.watch_ahead_revisions.set(node.store.watch_hub().revisions_ahead());
    metrics.debugging_mvcc_watch_stream_total.set(watch.streams as i64);
    metrics.debugging_mvcc_watcher_total.set(watch.watchers as i64);
    metrics.debugging_mvcc_slow_watcher_total.set(watch.slow_watchers as i64);
    metrics.debugging_mvcc_pending_events_total.set(watch.pending_events as i64);
    metrics.debugging_mvcc_events_total.raise_to(watch.events_total);
    metrics.debugging_mvcc_keys_total.set(node.store.keys() as i64);
    metrics.debugging_mvcc_current_revision.set(node.store.revision());
    metrics.debugging_mvcc_compact_revision.set(node.store.compact_revision());
    metrics.debugging_mvcc_total_put_size_in_bytes.set(node.store.put_bytes() as i64);
    metrics.debugging_auth_revision.set(node.auth.revision() as i64);
    refresh_alarms(metrics, node);
    super::fitness::refresh(metrics, node, &node.condition);
    metrics.mvcc_db_open_read_transactions.set(node.backend.open_reads() as i64);
    metrics.mvcc_db_total_size_in_bytes.set(node.backend.size() as i64);
    metrics.mvcc_db_total_size_in_use_in_bytes.set(node.backend.size_in_use() as i64);
    let local = node.member_id.to_string();
    let known = |id: api::MemberId, value| metrics.network_known_peers.with(&[&local, &id.to_string()]).set(value);
    node.cluster.members().iter().for_each(|member| known(member.id(), 1));
    node.cluster.removed().into_iter().for_each(|id| known(id, 0));
    let progress = &node.progress;
    metrics.write_queue_bytes.set(progress.counters.queued_write_bytes.get() as i64);
    metrics.write_window_bytes.set(progress.counters.write_window_bytes.get() as i64);
    metrics.log_dropped_lines_total.raise_to(telemetry::log::dropped_lines());
    for listener in ["client", "peer"] {
        let (counts, streak) = net::rejected_certificates(listener);
        for (reason, count) in counts {
            metrics.rejected_certificates_total.with(&[listener, reason]).raise_to(count);
        }
        metrics
            .rejected_certificates_streak_seconds
            .with(&[listener])
            .set(streak.as_secs() as i64);
    }
    metrics.memory_limit_bytes.set(host::memory_limit().unwrap_or(0) as i64);
    super::quotas::refresh(metrics, &node.prefix_quotas.table(), node.auth.is_enabled());
    if let Some(counts) = node.audit.as_ref().map(|audit| audit.counts()) {
        metrics.audit_written_records_total.raise_to(counts.written);
        metrics.audit_dropped_records_total.raise_to(counts.dropped);
        metrics.audit_queued_records.set(counts.queued as i64);
    }
    let leader = progress.leader();
    metrics.server_has_leader.set(i64::from(leader != 0));
    metrics.server_is_leader.set(i64::from(leader == node.member_id.0));
    metrics.server_is_learner.set(i64::from(node.cluster.is_local_learner()));
    metrics
        .server_leader_changes_seen_total
        .raise_to(progress.counters.leader_changes.get());
    metrics.write_retries_total.raise_to(progress.counters.write_retries.get());
    metrics.server_proposals_committed_total.set(progress.committed().0 as i64);
    metrics.server_proposals_applied_total.set(progress.applied().0 as i64);
    metrics.server_proposals_pending.set(node.proposer.pending() as i64);
    metrics.debugging_server_lease_expired_total.raise_to(node.lessor.expired_total());
    if let Some(version) = node.cluster.version() {
        metrics.cluster_version.each(|_, former| former.set(0));
        let label = format!("{}.{}", version.major, version.minor);
        metrics.cluster_version.with(&[&label]).set(1);
    }
}

/// Sets 1 for active alarms, and 0 for disarmed ones.
fn refresh_alarms(metrics: &Metrics, node: &Node) {
    let alarms = &metrics.debugging_server_alarms;
    alarms.each(|_, alarm| alarm.set(0));
    for alarm in node.alarms.list(AlarmType::None) {
        let kind = AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
        alarms.with(&[&api::MemberId(alarm.member_id).to_string(), kind]).set(1);
    }
}
