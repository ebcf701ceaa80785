//! The rules, in the order of cause and effect. docs/reference/doctor.md lists their thresholds.

mod absence;
mod audit;
mod backups;
mod clients;
mod connections;
mod damage;
mod errors;
mod findings;
mod fitness;
mod host;
mod load;
mod membership;
mod network;
mod peer_ports;
mod proof;
mod quotas;
mod resources;
mod rotation;
mod settings;
mod shadow;
mod split;
mod stalls;
mod storage;
mod symptoms;

use compat::strconv::printable;

use crate::cluster::{Cluster, Member, State};
use crate::diagnosis::Cause;
use crate::{Finding, Severity};

pub(crate) use connections::is_local;
pub(crate) use findings::Findings;
pub(crate) use fitness::zone_summary;
pub(crate) use proof::{Gap, missing_proof};

/// On a network with jumbo frames, a ping of a fixed size could pass although full packets are lost. So the advice
/// derives the size from the MTU.
const LARGE_PING: &str = "`ping -M do -s SIZE HOST`, with the MTU from `ip link` less 28 as SIZE";

type Rule = fn(&Cluster<'_>, &Findings) -> Vec<Finding>;

/// What an observation means, and what the operator should do about it.
struct Explanation {
    meaning: String,
    advice: &'static str,
}

impl Explanation {
    fn new(meaning: impl Into<String>, advice: &'static str) -> Explanation {
        Explanation {
            meaning: meaning.into(),
            advice,
        }
    }
}

/// A rule sees the findings of those before it, which can be its causes. A condition that is a cause only in some
/// situations has a second rule for those, further up. Past events and lasting risks come last.
const RULES: &[Rule] = &[
    membership::shared_ids,
    split::two_clusters,
    membership::quorum_of_absent_voters,
    settings::expired_certificates,
    network::wrong_peer_urls,
    absence::voters,
    membership::mixed_endpoints,
    damage::quarantined,
    damage::members_differ,
    storage::corrupt,
    settings::rejected_certificates,
    errors::handshakes,
    resources::descriptors,
    network::links_without_leader,
    absence::waiting,
    membership::unreachable,
    absence::unresponsive,
    storage::defragmenting,
    host::hung_disk,
    resources::disk_space,
    storage::alarm,
    clients::exhausting,
    resources::memory,
    host::cpu,
    resources::restarts,
    network::links,
    network::packet_loss,
    network::slow_links,
    host::slow_disk,
    membership::quorum,
    absence::learners,
    stalls::applies,
    storage::no_compaction,
    storage::quota,
    quotas::nearly_full,
    clients::expensive_ranges,
    network::lagging,
    fitness::unfit,
    fitness::lagging_standby,
    clients::watches_ahead,
    clients::leaks,
    clients::slow_watchers,
    symptoms::writes,
    symptoms::reads,
    errors::requests,
    settings::local_client_urls,
    resources::several_crashes,
    proof::unreached,
    backups::unhealthy,
    backups::stopped,
    audit::gaps,
    host::clock,
    resources::unclean_stop,
    stalls::past,
    symptoms::slowness,
    membership::elections,
    damage::repaired,
    shadow::promoted,
    rotation::unequal_cas,
    settings::untrusted_clients,
    settings::expiring_certificates,
    quotas::not_enforced,
    quotas::covering_kubernetes,
    settings::unequal_flags,
    settings::unequal_versions,
    settings::version_above_limit,
    membership::foreign_endpoints,
    membership::waiting_learners,
    membership::even_count,
    backups::ephemeral,
    backups::retirable,
    proof::unverified,
    load::delays,
    shadow::trial,
    peer_ports::exposed,
];

pub(crate) fn run(cluster: &Cluster<'_>) -> Findings {
    let mut findings = Findings::default();
    for rule in RULES {
        let mut found = rule(cluster, &findings);
        // A busy cluster that works is healthy. So heavy load is reported here only if it explains the first finding,
        // and then comes before it. The rule runs again, because its advice depends on the earlier findings.
        if findings.is_empty()
            && let Some(load) = found.first().and_then(|first| load::cause(cluster, first))
        {
            findings.add(vec![load]);
            found = rule(cluster, &findings);
        }
        findings.add(found);
    }
    findings
}

fn finding(id: &'static str, severity: Severity, member: Option<&Member<'_>>, evidence: &str, advice: &str) -> Finding {
    Finding {
        id,
        severity,
        member: member.map(|member| member.name.clone()).unwrap_or_default(),
        evidence: printable(evidence),
        advice: printable(advice),
        cause: Cause::Named,
    }
}

fn warning(id: &'static str, member: &Member<'_>, evidence: &str, advice: &str) -> Finding {
    finding(id, Severity::Warning, Some(member), evidence, advice)
}

/// URLs as an argument of a command, or a placeholder if a shell would interpret them.
fn urls_for_shell(urls: &str) -> &str {
    let is_plain = urls.chars().all(|c| c.is_ascii_alphanumeric() || "-.,:/_".contains(c));
    if is_plain && !urls.is_empty() { urls } else { "URL" }
}

pub(crate) fn names<'m, 'e: 'm>(members: impl IntoIterator<Item = &'m Member<'e>>) -> String {
    members.into_iter().map(|member| &*member.name).collect::<Vec<_>>().join(", ")
}

/// What the evidence does not cover. Members with the same gap share a line.
pub(crate) fn unchecked(cluster: &Cluster<'_>) -> Vec<String> {
    let mut groups: Vec<(String, Vec<&Member<'_>>)> = Vec::new();
    for member in &cluster.members {
        let others = cluster.separate_servers(member).map(|_| {
            "each of its servers alone, because the other rules assume one. Run the doctor on each endpoint.".to_owned()
        });
        for gap in gaps(member).into_iter().chain(others).chain(peer_ports::gap(cluster, member)) {
            match groups.iter_mut().find(|(known, _)| *known == gap) {
                Some((_, members)) => members.push(member),
                None => groups.push((gap, vec![member])),
            }
        }
    }
    let mut lines: Vec<String> = groups
        .into_iter()
        .map(|(gap, members)| format!("{}: {gap}", names(members)))
        .collect();
    let is_stored = crate::plan_hashes(cluster.evidence).is_ok_and(|plan| plan.is_some_and(|it| it.scanned_bytes == 0));
    if is_stored && let Some(hash) = cluster.evidence.hashes.first() {
        lines.push(format!("The hash of writes after revision {}, the last compaction.", hash.revision));
    }
    if cluster.evidence.members.is_empty() && !cluster.members.is_empty() {
        lines.push(
            "The member list, and so names and learners: no client URL returned it in time, with these credentials."
                .to_owned(),
        );
    }
    let failed = cluster
        .evidence
        .probes
        .iter()
        .filter(|probe| probe.member_id().is_none() && probe.advertised_by.is_none());
    if !cluster.members.is_empty() {
        lines.extend(failed.map(crate::Probe::failure));
    }
    let intermediaries = cluster.evidence.probes.iter().filter(|probe| probe.is_intermediary());
    lines.extend(intermediaries.map(|probe| {
        format!(
            "{}: it is {}, whose own health is not examined.",
            probe.endpoint,
            proof::kind(probe)
        )
    }));
    lines
}

fn gaps(member: &Member<'_>) -> Vec<String> {
    if matches!(member.state, State::Heard | State::Unknown) {
        let heard = if member.state == State::Heard {
            " but its Raft traffic"
        } else {
            ""
        };
        let reason = if member.errors.is_empty() {
            "its client URL is unknown".to_owned()
        } else {
            member.errors.join("; ")
        };
        return vec![format!("everything{heard} ({reason}). Add a URL that reaches it to the endpoints.")];
    }
    let Some(probe) = member.probes.first() else { return Vec::new() };
    let error_at = |probe: &crate::Probe, request: &str| probe.errors.get(request).map(ToString::to_string);
    // `None` if the request succeeded at any of its endpoints.
    let error = |request: &str| member.probes.iter().map(|probe| error_at(probe, request)).min().flatten();
    let mut gaps = Vec::new();
    if member.is_learner {
        gaps.push("its hash and linearizable reads, which a learner does not serve.".to_owned());
    }
    if member.window().is_none() {
        let reason = error("/metrics")
            .or_else(|| error_at(probe, "/metrics"))
            .unwrap_or_else(|| "no response".to_owned());
        gaps.push(format!(
            "most rules, for lack of /metrics ({reason}). Add its metrics URL to the endpoints."
        ));
    }
    if member.report().is_none() {
        gaps.push("disk space, memory and CPU limits, packet loss, stalls after its first hour, causes of elections, rejected, peer and CA certificates, and which prefix or client is at fault. These need Quorate, and with authentication the root role.".to_owned());
    } else if let Some(reason) = error("Report") {
        gaps.push(format!(
            "key names and client addresses ({reason}). These need a member that serves clients, and the root role."
        ));
    }
    let is_unread =
        |probe: &&crate::Probe| probe.endpoint.starts_with("https") && probe.certificate_expiry_seconds.is_none();
    if member.report().is_none() && member.probes.iter().all(is_unread) {
        gaps.push("its certificate, for lack of a TLS handshake in time.".to_owned());
    }
    if member.flag("election-timeout").is_none() {
        gaps.push("flags, which etcd shows only if they are on its command line.".to_owned());
    }
    if member.probes.iter().all(|probe| probe.clock_offset_ms.is_none()) {
        gaps.push("the clock.".to_owned());
    }
    gaps
}
