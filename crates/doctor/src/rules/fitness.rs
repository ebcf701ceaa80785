//! What members report about their own fitness, and about their sites.

use std::collections::BTreeMap;

use compat::strconv::printable;

use super::{Findings, LARGE_PING, warning};
use crate::Finding;
use crate::cluster::{Cluster, Member};
use crate::metrics::label;
use crate::render::time;

/// As in the alert `EtcdStandbyLagging`.
pub(super) const MAX_STANDBY_LAG_SECONDS: f64 = 30.0;
/// With these, a member is degraded and not stalled: its calls still complete.
const SLOW_CAUSES: [&str; 4] = ["database-stalled", "slow-disk", "slow-cpu", "lagging"];

/// The evidence and the advice for each cause of `quorate_unfit`.
fn explain(cause: &str, is_leader_quarantined: bool) -> (&'static str, String) {
    const NETWORK: &str = "Check the routes, firewalls and peer certificates between it and the other members.";
    let mtu = format!("Check that large packets pass in both directions between it and the leader: {LARGE_PING}.");
    const DISK: &str = "Check its volume and the kernel log, and compare `iostat -x 1` with the other hosts.";
    const CPU: &str = "Compare its CPU limit and its host's load with the other members'.";
    let (evidence, advice) = match cause {
        "no-quorum" => ("no leader confirms its reads", NETWORK),
        "entries-lost" if is_leader_quarantined => (
            "it probably needs a snapshot, which the quarantined leader cannot send",
            "Bring back any other voter that is down, so that it can lead.",
        ),
        "entries-lost" => (
            "the leader's entries do not reach it, probably because large packets are lost",
            &*mtu,
        ),
        "writes-lost" => (
            "its writes do not reach the other members, probably because large packets are lost",
            &*mtu,
        ),
        "wal-stalled" | "database-stalled" => ("a write to its disk does not complete", DISK),
        "slow-disk" => ("its disk is far slower than the others'", DISK),
        "slow-cpu" => ("it waits far longer for a CPU than the others", CPU),
        "apply-stalled" | "lagging" => ("it is far behind in applying entries", CPU),
        _ => ("see its log", "Search its log for \"this member is unfit\"."),
    };
    (evidence, advice.to_owned())
}

pub(super) fn unfit(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let is_leader_quarantined = cluster
        .leader()
        .is_some_and(|leader| earlier.is_about(&["member-quarantined"], leader));
    let describe = |member: &Member<'_>| {
        let (labels, _) = member.scrapes().last()?.each("quorate_unfit").find(|(_, value)| *value > 0.0)?;
        // A quarantine has its own finding.
        let cause = label(labels, "cause").filter(|cause| *cause != "damaged")?;
        let (reason, advice) = explain(cause, is_leader_quarantined);
        let action = match member.last("etcd_server_feature_enabled name=StepAside") {
            _ if member.is_learner => "falls behind the voters",
            _ if SLOW_CAUSES.contains(&cause) => "keeps its clients",
            Some(0.0) => "keeps its clients, because StepAside is off",
            _ => "sends Go clients to other members once the stall has outlasted the request timeout",
        };
        Some(warning(
            "member-unfit",
            member,
            &format!("It is unfit ({cause}: {reason}), and {action}."),
            &advice,
        ))
    };
    // Without a leader, any member may be unfit for that reason alone, and the quorum rules report it.
    if !cluster.has_leader() {
        return Vec::new();
    }
    cluster.responding().filter_map(describe).collect()
}

pub(super) fn lagging_standby(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        let evidence = match member.last("quorate_replication_lag_seconds") {
            Some(lag) if lag <= MAX_STANDBY_LAG_SECONDS => return None,
            Some(lag) => format!("A failover to this standby would lose up to {} of writes.", time(lag)),
            None => "This standby has not caught up since it started.".to_owned(),
        };
        Some(warning(
            "standby-lagging",
            member,
            &evidence,
            "Check the link between the sites, and the standby's disk.",
        ))
    };
    let standbys = cluster.responding().filter(|member| member.last("quorate_standby") == Some(1.0));
    standbys.filter_map(describe).collect()
}

/// Says which zones the working voters' quorum depends on. Empty unless all of them report a zone.
pub(crate) fn zone_summary<'m, 'e: 'm>(working: impl Iterator<Item = &'m Member<'e>>, quorum: usize) -> String {
    let mut zones = BTreeMap::<&str, usize>::new();
    for member in working {
        match member.scrapes().last().and_then(|scrape| scrape.label("quorate_zone", "zone")) {
            None | Some("") => return String::new(),
            Some(zone) => *zones.entry(zone).or_default() += 1,
        }
    }
    let total: usize = zones.values().sum();
    let needed = zones.iter().filter(|(_, voters)| total - **voters < quorum);
    match needed.map(|(zone, _)| printable(zone)).collect::<Vec<_>>().join(" or ") {
        needed if needed.is_empty() => " It survives the loss of any one zone.".to_owned(),
        needed => format!(" The loss of zone {needed} would end the quorum."),
    }
}
