//! Whether the cluster keeps a working quorum without some members, for `etcdctl member ok-to-stop`.
//!
//! Only a voter that the doctor has proved to work counts, and only together with those that it is connected to.

use compat::strconv::quote;

use crate::cluster::{Cluster, Member};
use crate::headline::Headline;
use crate::render::count;
use crate::rules::{self, Gap, missing_proof, names};
use crate::{Evidence, plan_hashes};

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
        return Err(Refusal::NotNow(format!("the cluster does not work now. {}", headline.text())));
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
            other.id == candidate.id || candidate.is_connected_to(other) && other.is_connected_to(candidate)
        };
        working.iter().filter(is_linked).count() >= cluster.quorum()
    };
    let remain = names(working.iter().copied());
    if !working.iter().any(could_lead) {
        return Err(Refusal::NotNow(format!("{needed}, but {remain} are not connected to each other")));
    }
    let caveat = if working.iter().all(|member| cluster.is_compared(member)) {
        ""
    } else {
        "; their hashes could not be compared"
    };
    Ok(format!("{needed}, and {remain} work{caveat}"))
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
