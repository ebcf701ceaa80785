//! Whether the cluster keeps a working quorum without some members, for `etcdctl member ok-to-stop`.

use std::time::Duration;

use compat::strconv::quote;

use crate::cluster::{Cluster, Member};
use crate::headline::Headline;
use crate::margin::{has_linked_quorum, why_not_working};
use crate::render::count;
use crate::rules::{self, names};
use crate::{Evidence, FailureKind, Probe, RequestError, Severity};

/// How long to examine the cluster: three periods of the link heartbeats, and more than a dead link needs to time out.
pub const STOP_WINDOW: Duration = Duration::from_millis(5300);

/// Why the members must not stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopRefusal {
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
pub fn check_stop(evidence: &Evidence, stopping: &[String]) -> Result<String, StopRefusal> {
    let cluster = Cluster::new(evidence);
    let findings = rules::run(&cluster);
    let headline = Headline {
        cluster: &cluster,
        findings: &findings,
    };
    if evidence.members.is_empty() {
        let errors: Vec<String> = evidence.probes.iter().map(|probe| probe.failure()).collect();
        let reason = format!("no endpoint returned the member list ({})", errors.join("; "));
        return Err(StopRefusal::NotNow(compat::strconv::printable(&reason)));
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
        return Err(StopRefusal::Never(format!("{needed}, and {} would remain", remaining.len())));
    }
    if headline.has_no_margin() {
        return Err(StopRefusal::NotNow("the cluster does not work now".to_owned()));
    }
    if let Some((member, connections)) = stopping.iter().find_map(|it| Some((it, it.untrusted_connections()?))) {
        return Err(StopRefusal::NotNow(format!(
            "{} no longer accepts the certificate of {connections}, which could not be opened again; its log names \
             the clients",
            member.name
        )));
    }
    let obstacle = |member: &Member<'_>| why_not_working(&headline, member);
    let working: Vec<&Member<'_>> = remaining.iter().copied().filter(|member| obstacle(member).is_none()).collect();
    if working.len() < cluster.quorum() {
        let reasons: Vec<String> = remaining
            .iter()
            .filter_map(|member| Some(format!("{} {}", member.name, obstacle(member)?)))
            .collect();
        return Err(StopRefusal::NotNow(format!("{needed}, but {}", reasons.join("; "))));
    }
    let remain = names(working.iter().copied());
    if !has_linked_quorum(&cluster, &working) {
        return Err(StopRefusal::NotNow(format!(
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
pub fn inconclusive_failure(probe: &Probe) -> Option<&RequestError> {
    let failure = probe.errors.get("Status")?;
    let has_no_socket = failure.kind == FailureKind::NoSocket;
    let has_no_member =
        probe.is_refused() || has_no_socket || probe.waiting_reason().is_some() || probe.is_intermediary();
    if has_no_member || probe.member_id().is_some() {
        None
    } else {
        Some(failure)
    }
}

fn find<'c, 'e>(cluster: &'c Cluster<'e>, name: &str) -> Result<&'c Member<'e>, StopRefusal> {
    let is_named = |member: &&Member<'_>| member.id == name || member.info.is_some_and(|info| info.name == name);
    match cluster.all().filter(is_named).collect::<Vec<_>>()[..] {
        [member] if !name.is_empty() => Ok(member),
        [_, _, ..] => Err(StopRefusal::Argument(format!(
            "several members are named {}; give an ID",
            quote(name)
        ))),
        _ => Err(StopRefusal::Argument(format!(
            "there is no member {}; there are {}",
            quote(name),
            names(cluster.all())
        ))),
    }
}
