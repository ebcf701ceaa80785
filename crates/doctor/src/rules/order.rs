//! Corrects the order of the rules where a finding that is usually a cause has an explanation.

use crate::Finding;
use crate::cluster::{Cluster, State};

/// What can keep running members from electing a leader, the most specific first.
const OBSTACLES: [&str; 13] = [
    "certificate-expired",
    "peer-certificates-rejected",
    "member-never-started",
    "wrong-peer-url",
    "link-down",
    "one-way-link",
    "member-waiting",
    "member-unresponsive",
    "hung-disk",
    "cpu-throttled",
    "cpu-starved",
    "slow-link",
    "slow-disk",
];
/// These slow a cluster down, but never raise an alarm.
const SLOWDOWNS: [&str; 5] = ["cpu-throttled", "cpu-starved", "packet-loss", "slow-link", "slow-disk"];

fn has(findings: &[Finding], id: &str) -> bool {
    findings.iter().any(|finding| finding.id == id)
}

/// Moves the findings with the IDs `causes`, in that order, in front of the first of `effects`. A learner causes nothing.
fn lift(cluster: &Cluster<'_>, findings: &mut [Finding], causes: &[&str], effects: &[&str]) {
    let Some(first) = findings.iter().position(|finding| effects.contains(&finding.id)) else {
        return;
    };
    let is_about_voters =
        |finding: &Finding| finding.member.is_empty() || cluster.voters().any(|voter| voter.name == finding.member);
    let rank = |finding: &Finding| causes.iter().position(|id| *id == finding.id && is_about_voters(finding));
    findings[first..].sort_by_key(|finding| rank(finding).unwrap_or(causes.len()));
}

pub(super) fn causes_first(cluster: &Cluster<'_>, findings: &mut [Finding]) {
    if cluster.members.is_empty() {
        findings.sort_by_key(|finding| finding.id != "member-waiting");
    }
    if has(findings, "quorum-lost") {
        if !cluster.voters().any(|voter| matches!(voter.state, State::Down | State::Stray)) {
            lift(cluster, findings, &OBSTACLES, &["quorum-lost"]);
        }
    } else if has(findings, "quota-full") {
        lift(cluster, findings, &["no-compaction", "quota-full"], &SLOWDOWNS);
    }
    lift(cluster, findings, &["wrong-peer-url"], &["member-partitioned"]);
    // A client can use up what the member then lacks.
    let abuses = ["expensive-ranges", "watchers-growing", "leases-growing"];
    lift(
        cluster,
        findings,
        &abuses,
        &["memory-nearly-used", "cpu-starved", "slow-link", "packet-loss"],
    );
    // Several recent crashes suggest that a member that cannot be examined is restarting too.
    if findings.iter().filter(|finding| finding.id == "unclean-stop").count() > 1 {
        lift(cluster, findings, &["unclean-stop"], &["member-unknown"]);
    }
}
