//! What clients experience, whatever the cause.

use super::{LARGE_PING, finding, names, warning};
use crate::cluster::{Cluster, Member, State};
use crate::metrics::{COMMITTED, REVISION};
use crate::render::time;
use crate::{Finding, Severity};

pub(super) const FIX_CAUSES: &str = "Fix the findings above. If there are none,";
const MIN_SLOW: f64 = 3.0;
const SLOW_SECONDS: f64 = 0.8;
const SLOW_SHARE: f64 = 0.1;

pub(super) fn is_unexplained(finding: &Finding) -> bool {
    finding.advice.starts_with(FIX_CAUSES)
}

/// For the first finding, above which there is none.
pub(super) fn omit_reference_to_causes(finding: &mut Finding) {
    if let Some(rest) = finding.advice.strip_prefix(FIX_CAUSES) {
        finding.advice = format!("No rule knows the cause, so{rest}");
    }
}

/// Heartbeats and reads are small, so they can succeed while no write does.
pub(super) fn writes(cluster: &Cluster<'_>) -> Vec<Finding> {
    let stands_still = |member: &Member<'_>, name| member.change(name) == Some(0.0);
    let is_stuck = |member: &&Member<'_>| {
        let waits =
            member.always("etcd_server_proposals_pending", |count| count > 0.0) && stands_still(member, COMMITTED);
        let fails = member.change("etcd_server_proposals_failed_total") >= Some(2.0) && stands_still(member, REVISION);
        member.state == State::Responding && (waits || fails)
    };
    let stuck: Vec<&Member<'_>> = cluster.responding().filter(is_stuck).collect();
    let has_progress = cluster.responding().any(|member| member.change(REVISION) > Some(0.0));
    let is_leader_stuck = cluster
        .leader()
        .is_none_or(|leader| stuck.iter().any(|member| member.id == leader.id));
    let advice =
        format!("{FIX_CAUSES} check that large packets pass between the members in both directions: {LARGE_PING}.");
    if stuck.is_empty() || !super::membership::quorum(cluster).is_empty() {
        Vec::new()
    } else if !has_progress && (is_leader_stuck || stuck.len() >= cluster.quorum()) {
        let evidence = format!("Writes waited or failed at {}, and none was applied anywhere.", names(stuck));
        vec![finding("writes-stalled", Severity::Critical, None, &evidence, &advice)]
    } else {
        let evidence = "Writes waited or failed there, and it applied none.";
        stuck
            .iter()
            .map(|member| warning("writes-fail", member, evidence, &advice))
            .collect()
    }
}

pub(super) fn reads(cluster: &Cluster<'_>) -> Vec<Finding> {
    let severity = if cluster.serves_reads() {
        Severity::Warning
    } else {
        Severity::Critical
    };
    let describe = |member: &Member<'_>| {
        let error = member.read_error().filter(|_| member.state == State::Responding)?;
        let advice = format!("{FIX_CAUSES} read its log, and check its links to the other members.");
        Some(finding(
            "reads-fail",
            severity,
            Some(member),
            &format!("A linearizable read failed: {error}."),
            &advice,
        ))
    };
    let has_quorum = super::membership::quorum(cluster).is_empty();
    cluster.responding().filter(|_| has_quorum).filter_map(describe).collect()
}

pub(super) fn slowness(cluster: &Cluster<'_>) -> Vec<Finding> {
    let of_clients = |member: &Member<'_>| {
        let (first, last) = member.window()?;
        let times = last.histogram("etcd_server_request_duration_seconds", Some(first));
        let slow = times.above(SLOW_SECONDS);
        let evidence = format!("{slow} of {} requests took over {} just now.", times.count(), time(SLOW_SECONDS));
        (slow >= MIN_SLOW.max(SLOW_SHARE * times.count())).then_some(evidence)
    };
    let own = |member: &Member<'_>| {
        let reads = member
            .probes
            .iter()
            .flat_map(|probe| &probe.reads)
            .filter(|_| member.serves_reads());
        let fastest = reads.filter(|read| read.error.is_empty()).map(|read| read.took_us).min()? as f64 / 1e6;
        (fastest > SLOW_SECONDS).then(|| format!("The fastest linearizable read took {}.", time(fastest)))
    };
    let advice = format!("{FIX_CAUSES} look for heavy clients with `etcdctl top`, and at the host's load.");
    let describe = |member: &Member<'_>| {
        Some(warning(
            "requests-slow",
            member,
            &of_clients(member).or_else(|| own(member))?,
            &advice,
        ))
    };
    cluster.responding().filter_map(describe).collect()
}
