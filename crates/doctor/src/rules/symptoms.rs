//! What clients experience, whatever the cause.

use super::membership::NO_QUORUM;
use super::{Findings, LARGE_PING, names};
use crate::cluster::{Cluster, Member, State};
use crate::metrics::{COMMITTED, REVISION, label};
use crate::render::time;
use crate::{Finding, Scrape, Severity};

const MIN_SLOW: f64 = 3.0;
const SLOW_SECONDS: f64 = 0.8;
const SLOW_SHARE: f64 = 0.1;

/// Calls that wait for another client or read the whole database, and the doctor's own.
const LONG_CALLS: [&str; 8] = [
    "Lock",
    "Campaign",
    "Compact",
    "Defragment",
    "Hash",
    "HashKV",
    "MoveLeader",
    "Status",
];

/// Whether an earlier finding already says that requests fail at this member.
pub(super) fn is_known_to_fail(earlier: &Findings, member: &Member<'_>) -> bool {
    earlier.has(&NO_QUORUM)
        || earlier.has(&["writes-stalled"])
        || earlier.is_about(&["writes-fail", "reads-fail"], member)
}

/// Heartbeats and reads are small, so they can succeed while no write does.
pub(super) fn writes(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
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
    let check = format!("check that large packets pass between the members in both directions: {LARGE_PING}.");
    if stuck.is_empty() || earlier.has(&NO_QUORUM) {
        Vec::new()
    } else if !has_progress && (is_leader_stuck || stuck.len() >= cluster.quorum()) {
        let evidence = format!("Writes waited or failed at {}, and none was applied anywhere.", names(stuck));
        vec![earlier.symptom("writes-stalled", Severity::Critical, None, &evidence, &check)]
    } else {
        let evidence = "Writes waited or failed there, and it applied none.";
        stuck
            .iter()
            .map(|member| earlier.symptom("writes-fail", Severity::Warning, Some(member), evidence, &check))
            .collect()
    }
}

pub(super) fn reads(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let severity = if cluster.serves_reads() {
        Severity::Warning
    } else {
        Severity::Critical
    };
    let describe = |member: &Member<'_>| {
        if member.state != State::Responding {
            return None;
        }
        let error = member.read_error()?;
        let evidence = format!("A linearizable read failed: {error}.");
        let check = "read its log, and check its links to the other members.";
        Some(earlier.symptom("reads-fail", severity, Some(member), &evidence, check))
    };
    if earlier.has(&NO_QUORUM) {
        return Vec::new();
    }
    cluster.responding().filter_map(describe).collect()
}

/// The request histogram covers only reads and the time in Raft. Every method's calls are counted, though, and by
/// Little's law their mean latency is the number in flight divided by their throughput.
fn waiting_calls(member: &Member<'_>) -> Option<String> {
    let (first, last) = member.window()?;
    let seconds = last.at_ms.saturating_sub(first.at_ms) as f64 / 1e3;
    let describe = |labels: &str| {
        let service = label(labels, "grpc_service")?;
        let method = label(labels, "grpc_method")?;
        if label(labels, "grpc_type")? != "unary" || service.starts_with("quorate") || LONG_CALLS.contains(&method) {
            return None;
        }
        let series = |name| format!("grpc_server_{name}_total grpc_service={service} grpc_method={method}");
        let calls = |scrape: &Scrape, name| scrape.sum(&series(name)).unwrap_or(0.0);
        let in_flight = |scrape: &Scrape| calls(scrape, "started") - calls(scrape, "handled");
        let waiting = in_flight(first).min(in_flight(last));
        let handled = calls(last, "handled") - calls(first, "handled");
        let latency = seconds * waiting / handled.max(1.0);
        let text = format!(
            "{waiting} {method} calls are waiting, and {handled} ended in the last {}.",
            time(seconds)
        );
        (waiting >= MIN_SLOW && latency > SLOW_SECONDS).then_some(text)
    };
    last.each("grpc_server_started_total").find_map(|(labels, _)| describe(labels))
}

pub(super) fn slowness(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let of_clients = |member: &Member<'_>| {
        let (first, last) = member.window()?;
        let times = last.histogram("etcd_server_request_duration_seconds", Some(first));
        let slow = times.above(SLOW_SECONDS);
        let evidence = format!("{slow} of {} requests took over {} just now.", times.count(), time(SLOW_SECONDS));
        (slow >= MIN_SLOW.max(SLOW_SHARE * times.count())).then_some(evidence)
    };
    let own = |member: &Member<'_>| {
        if !member.serves_reads() {
            return None;
        }
        if member.has_slow_login() {
            return Some(
                "The doctor's login timed out, as with a high --bcrypt-cost. Raise --command-timeout.".to_owned(),
            );
        }
        let reads = member.probes.iter().flat_map(|probe| &probe.reads);
        let fastest = reads.filter(|read| read.error.is_empty()).map(|read| read.took_us).min()? as f64 / 1e6;
        (fastest > SLOW_SECONDS).then(|| format!("The fastest linearizable read took {}.", time(fastest)))
    };
    let check = "look for heavy clients with `etcdctl top`, and at the host's load.";
    let describe = |member: &Member<'_>| {
        let evidence = of_clients(member).or_else(|| waiting_calls(member)).or_else(|| own(member))?;
        Some(earlier.symptom("requests-slow", Severity::Warning, Some(member), &evidence, check))
    };
    let members = cluster.responding().filter(|member| !is_known_to_fail(earlier, member));
    members.filter_map(describe).collect()
}
