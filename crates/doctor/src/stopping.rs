//! Whether the cluster keeps a working quorum without some members, for `etcdctl member ok-to-stop`.
//!
//! Only a voter that the doctor has proved to work counts, and only together with those that it is connected to.

use std::time::Duration;

use compat::strconv::quote;

use crate::cluster::{Cluster, Member, State};
use crate::headline::Headline;
use crate::render::count;
use crate::rules::{self, Gap, missing_proof, names};
use crate::{Evidence, Probe, Severity, plan_hashes};

/// How long to examine the cluster: three periods of the link heartbeats, and more than a dead link needs to time out.
pub const WINDOW: Duration = Duration::from_millis(5300);
const LINK_HEARTBEAT_MS: u64 = 1667;
/// The versions of etcd that can keep a dead link active for minutes, each with the size of its link heartbeat.
const WITHOUT_READ_TIMEOUT: [(&str, f64); 2] = [("3.5.", 30.0), ("3.6.", 20.0)];

/// Why the members must not stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// An argument does not name exactly one member.
    Argument(String),
    /// Too few voters would remain, however healthy they are.
    Never(String),
    NotNow(String),
}

/// `stopping` has names or IDs. Returns a sentence about the voters that remain.
///
/// # Errors
/// A working quorum without those members is not proved.
pub fn check(evidence: &Evidence, stopping: &[String]) -> Result<String, Refusal> {
    let cluster = Cluster::new(evidence);
    let findings = rules::run(&cluster);
    let headline = Headline {
        cluster: &cluster,
        findings: &findings,
    };
    if evidence.members.is_empty() {
        let errors: Vec<String> = evidence.probes.iter().map(|probe| probe.failure()).collect();
        let reason = format!("no endpoint returned the member list ({})", errors.join("; "));
        return Err(Refusal::NotNow(compat::strconv::printable(&reason)));
    }
    let stopping: Vec<&Member<'_>> = stopping.iter().map(|name| find(&cluster, name)).collect::<Result<_, _>>()?;
    let remaining: Vec<&Member<'_>> = cluster
        .voters()
        .filter(|voter| stopping.iter().all(|it| it.id != voter.id))
        .collect();
    let needed = format!(
        "a quorum needs {} of {}",
        cluster.quorum(),
        count(cluster.voters().count() as u64, "voter")
    );
    if remaining.len() < cluster.quorum() {
        return Err(Refusal::Never(format!("{needed}, and {} would remain", remaining.len())));
    }
    if headline.has_no_margin() {
        return Err(Refusal::NotNow("the cluster does not work now".to_owned()));
    }
    let obstacle = |member: &Member<'_>| why_not_working(&headline, member);
    let working: Vec<&Member<'_>> = remaining.iter().copied().filter(|member| obstacle(member).is_none()).collect();
    if working.len() < cluster.quorum() {
        let reasons: Vec<String> = remaining
            .iter()
            .filter_map(|member| Some(format!("{} {}", member.name, obstacle(member)?)))
            .collect();
        return Err(Refusal::NotNow(format!("{needed}, but {}", reasons.join("; "))));
    }
    // They work now, but perhaps only through a leader that is about to stop.
    let could_lead = |candidate: &&Member<'_>| {
        let is_linked = |other: &&&Member<'_>| {
            other.id == candidate.id || receives(&cluster, candidate, other) && receives(&cluster, other, candidate)
        };
        working.iter().filter(is_linked).count() >= cluster.quorum()
    };
    let remain = names(working.iter().copied());
    if !working.iter().any(could_lead) {
        return Err(Refusal::NotNow(format!(
            "{needed}, but {remain} have not proved to be connected to each other"
        )));
    }
    let mut text = format!("{needed}, and {remain} work");
    if !working.iter().all(|member| cluster.is_compared(member)) {
        text += "; their hashes could not be compared";
    }
    // With an expired certificate, for example, the member could not return.
    if let Some(critical) = findings.list.iter().find(|finding| finding.severity == Severity::Critical) {
        text += &format!("; but note that the doctor reports {} as critical", critical.id);
    }
    Ok(text)
}

/// Why an endpoint has not identified its member, unless that shows that no member runs there.
pub fn inconclusive_failure(probe: &Probe) -> Option<&str> {
    let failure = probe.errors.get("Status")?;
    let has_no_socket = failure == "no such file or directory";
    let has_no_member =
        probe.is_refused() || has_no_socket || probe.waiting_reason().is_some() || probe.is_intermediary();
    if has_no_member || probe.member_id().is_some() {
        None
    } else {
        Some(failure)
    }
}

/// Whether messages from `other` reach `member`. Followers send each other nothing but link heartbeats.
fn receives(cluster: &Cluster<'_>, member: &Member<'_>, other: &Member<'_>) -> bool {
    let is_active =
        |peer: &Member<'_>| member.last(&format!("etcd_network_active_peers Remote={}", peer.id)) > Some(0.0);
    if member.hears(other) {
        return true;
    }
    if member.cannot_reach(other) || !is_active(other) {
        return false;
    }
    let version = member.version().unwrap_or_default();
    let Some((_, bytes)) = WITHOUT_READ_TIMEOUT.iter().find(|(minor, _)| version.starts_with(minor)) else {
        return true;
    };
    // etcd counts all link heartbeats under the ID 0, so a lack of any puts every link in doubt. A peer has two streams.
    let peers = cluster
        .all()
        .filter(|peer| peer.id != member.id && peer.state != State::Down && is_active(peer));
    let ms = member.window().map_or(0, |(first, last)| last.at_ms.saturating_sub(first.at_ms));
    let periods = ms / LINK_HEARTBEAT_MS;
    let expected = (2 * periods * peers.count() as u64) as f64 * bytes;
    periods > 0 && member.change("etcd_network_peer_received_bytes_total From=0") >= Some(expected)
}

fn find<'c, 'e>(cluster: &'c Cluster<'e>, name: &str) -> Result<&'c Member<'e>, Refusal> {
    let is_named = |member: &&Member<'_>| member.id == name || member.info.is_some_and(|info| info.name == name);
    match cluster.all().filter(is_named).collect::<Vec<_>>()[..] {
        [member] if !name.is_empty() => Ok(member),
        [_, _, ..] => Err(Refusal::Argument(format!("several members are named {}; give an ID", quote(name)))),
        _ => Err(Refusal::Argument(format!(
            "there is no member {}; there are {}",
            quote(name),
            names(cluster.all())
        ))),
    }
}

/// Completes a sentence that begins with the member's name.
fn why_not_working(headline: &Headline<'_, '_>, member: &Member<'_>) -> Option<String> {
    let cluster = headline.cluster;
    let state = crate::state_name(cluster, member);
    if state != "up" {
        return Some(format!("has the state \"{state}\""));
    }
    if let Some(id) = headline.disabling_finding(member) {
        return Some(format!("has the finding {id}"));
    }
    if !member.serves_reads() {
        return Some("served no linearizable read".to_owned());
    }
    // A large etcd has no hash after a restart, and would never pass. Waiting does not grant a permission either.
    let has_no_hashes = !matches!(plan_hashes(cluster.evidence), Ok(Some(_)))
        || cluster.evidence.hash_error.contains("permission denied");
    missing_proof(cluster, member).into_iter().find_map(|gap| match gap {
        Gap::Hash if has_no_hashes => None,
        Gap::Hash => Some("returned no hash that could be compared".to_owned()),
        Gap::Requests => Some("returned no metrics (add its metrics URL to --endpoints)".to_owned()),
        Gap::Everything | Gap::Reads | Gap::OneServer => Some("could not be verified".to_owned()),
    })
}
