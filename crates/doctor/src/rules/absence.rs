//! Members that are down, cut off or do not respond, and why.

use api::pb::quorate::Event;

use super::connections::{Fault, Port, fault};
use super::network::peer_fault;
use super::{Findings, finding, urls_for_shell, warning};
use crate::cluster::{Cluster, Member, State};
use crate::render::time;
use crate::{Finding, Severity};

/// Twice the longest pause between the kubelet's restarts of a container.
const FAILED_START_MS: u64 = 600_000;
const EXIT_NOTICED_MS: u64 = 5000;

/// What the connections to a member that does not respond show, and what to check.
fn why_absent(cluster: &Cluster<'_>, member: &Member<'_>) -> (String, &'static str) {
    if member.is_waiting {
        let meaning = "Its process runs, but is starting, joining or repairing itself.";
        return (meaning.to_owned(), "Read the finding member-waiting.");
    }
    let of_peers = fault(cluster.responding().filter_map(|other| other.dial_error(member)));
    let own = fault(member.errors.iter().map(String::as_str));
    let is_specific = |fault: &&Fault| fault.has_response || fault.is_about_names();
    if let Some(fault) = of_peers.filter(is_specific) {
        return (fault.meaning.to_owned(), fault.advice(Port::Peer));
    }
    // A process that exits during the examination also closes connections.
    let has_exited =
        member.is_refused || of_peers.is_some_and(Fault::is_refusal) && member.accepts_connections.is_none();
    if let Some(fault) = own.filter(is_specific).filter(|_| !has_exited) {
        return (fault.meaning.to_owned(), fault.advice(Port::Client));
    }
    let (meaning, check) = match member.accepts_connections {
        _ if has_exited => (
            "Its host refuses connections, so its process has probably exited.",
            "Read its last log lines, check its disk space, and start it. Delete nothing before that.",
        ),
        Some(true) if of_peers.is_some_and(|fault| !fault.is_timeout()) => (
            "Its client port accepts connections, but its peer URL does not: it listens elsewhere, or a firewall blocks it.",
            "Compare the URL in `etcdctl member list` with its --listen-peer-urls, and check its firewall.",
        ),
        Some(true) if cluster.responding().all(Member::is_quorate) => (
            "Its port accepts connections, so its process exists, but is frozen, gets no CPU, or still opens its data.",
            STALLED,
        ),
        Some(true) => (
            "Its port accepts connections, so its process exists. It is frozen, or has restarted and cannot reach its peers.",
            "Check the state of the process with `top`, and search its log for \"peer\".",
        ),
        _ => (
            "It accepts no connection, so its host is off, gone, cut off or has another address.",
            "Check its host, its address and the network.",
        ),
    };
    (meaning.to_owned(), check)
}

/// A member in a crash loop is down most of the time.
fn repeated_exits(cluster: &Cluster<'_>, member: &Member<'_>) -> Option<String> {
    let losses = |other: &Member<'_>| {
        let is_loss = |it: &&Event| it.kind == "peer-lost" && it.detail == member.id && it.age_ms < FAILED_START_MS;
        Some(other.report()?.events.iter().filter(is_loss).count())
    };
    let count = cluster.responding().filter_map(losses).max().filter(|count| *count >= 3)?;
    Some(format!(
        " It has come and gone {count} times in 10 min, so it keeps exiting or being killed, as for lack of memory."
    ))
}

const STALLED: &str = "Check the process with `top`: its state, its share of the CPU, and swapping. Then read its log.";

/// What to check, if the connections to a member that does not respond fail for a reason that is not its absence.
pub(super) fn obstacle(cluster: &Cluster<'_>, member: &Member<'_>) -> Option<(String, &'static str)> {
    let fault = fault(cluster.responding().filter_map(|other| other.dial_error(member)));
    fault
        .filter(|it| it.has_response || it.is_about_names())
        .map(|_| why_absent(cluster, member))
}

/// A sentence about one absent member, for a finding about the quorum.
pub(super) fn reason(cluster: &Cluster<'_>, member: &Member<'_>) -> Option<String> {
    let meaning = match member.state {
        State::Down | State::Unknown => failed_start(cluster, member).unwrap_or_else(|| {
            format!(
                " {}{}",
                why_absent(cluster, member).0,
                repeated_exits(cluster, member).unwrap_or_default()
            )
        }),
        State::Partitioned => format!(" {}", peer_fault(cluster.responding(), member)?.meaning),
        _ => return None,
    };
    Some(format!(" About {}:{meaning}", member.name))
}

/// What the member told the others when it last failed to start.
pub(super) fn failed_start(cluster: &Cluster<'_>, member: &Member<'_>) -> Option<String> {
    let events = cluster.responding().filter_map(Member::report).flat_map(|report| &report.events);
    let own = events.clone().filter_map(|event| {
        let reason = event.detail.strip_prefix(&member.id)?.strip_prefix(' ');
        Some((event.age_ms, reason?)).filter(|_| event.kind == "peer-failed")
    });
    let (age_ms, reason) = own.min().filter(|(age_ms, ..)| *age_ms < FAILED_START_MS)?;
    // A link that came up or went down well after that shows a later run.
    let mut links = events.filter(|event| event.kind.starts_with("peer-") && event.detail == member.id);
    if links.any(|event| event.age_ms.saturating_add(EXIT_NOTICED_MS) < age_ms) {
        return None;
    }
    Some(format!(
        " It failed to start {} ago: {}.",
        time(age_ms as f64 / 1e3),
        reason.trim_end_matches('.')
    ))
}

pub(super) fn voters(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    absent(cluster, cluster.voters())
}

/// The absence of a learner causes nothing.
pub(super) fn learners(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    absent(cluster, cluster.members.iter().filter(|member| member.is_learner))
}

fn absent<'c, 'e: 'c>(cluster: &Cluster<'e>, members: impl Iterator<Item = &'c Member<'e>>) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        let id = &member.id;
        let urls = member.info.map(|info| info.peer_urls.join(",")).unwrap_or_default();
        let dialled = cluster
            .responding()
            .find_map(|other| Some(format!("from {}: {}", other.name, other.dial_error(member)?)));
        let dials = cluster
            .members
            .iter()
            .find_map(|other| Some(format!("to {}: {}", other.name, member.dial_error(other)?)));
        let errors: Vec<String> = member.errors.iter().cloned().chain(dialled).chain(dials).collect();
        let errors = if errors.is_empty() {
            String::new()
        } else {
            format!(" ({})", errors.join("; "))
        };
        // A membership change needs a quorum. It cures no failing connection, and a member that keeps exiting may do so
        // because it alone has the data.
        let is_trying = repeated_exits(cluster, member).is_some() && failed_start(cluster, member).is_none();
        let is_blocked = member.state == State::Down && obstacle(cluster, member).is_some();
        let is_dispensable = cluster.serves_reads() && !is_trying && !is_blocked;
        let replace = |when: &str| match is_dispensable {
            true if member.is_learner => {
                format!(" {when}, run `etcdctl member remove {id}`, and add it again with an empty data directory.")
            }
            true => format!(
                " {when}, keep a copy of its directory, and run `etcdctl member replace {id} --peer-urls={}`.",
                urls_for_shell(&urls)
            ),
            false => String::new(),
        };
        let failure = failed_start(cluster, member).filter(|_| member.state != State::Partitioned);
        let (name, evidence, advice) = match member.state {
            State::Responding | State::Heard | State::Unknown => return None,
            State::Down if failure.is_some() => (
                "member-down",
                format!("It does not respond, and no other member hears from it{errors}."),
                format!(
                    "Correct the cause of that error, and start it.{}",
                    replace("If its data is lost or corrupt")
                ),
            ),
            State::Down => {
                let (mut meaning, check) = why_absent(cluster, member);
                meaning.extend(repeated_exits(cluster, member));
                let remove = match is_dispensable && member.accepts_connections != Some(true) {
                    true => format!(" If its host is gone for good, run `etcdctl member remove {id}`."),
                    false => String::new(),
                };
                let slot = if member.is_learner {
                    " As a learner, it cannot be promoted, and can keep another member from joining."
                } else if cluster.voters().count().is_multiple_of(2) {
                    " With it, the number of voters is even, so it may have been replaced but never removed."
                } else {
                    ""
                };
                (
                    "member-down",
                    format!("It does not respond, and no other member hears from it{errors}. {meaning}{slot}"),
                    format!("{check}{remove}{}", replace("If only its data is lost")),
                )
            }
            State::Stray => (
                "member-in-other-cluster",
                format!(
                    "Another cluster responds at its URL{errors}, as after a restore, or a start with an empty data directory \
                     and other bootstrap flags.{} It does not vote here.",
                    if cluster.is_split() { " Clients there get other data." } else { "" }
                ),
                format!(
                    "Check which process serves that URL. If it is this member, stop it, keep its data directory, and \
                     never recover from it.{}",
                    replace("If its data of this cluster is lost")
                ),
            ),
            State::NeverStarted => (
                "member-never-started",
                format!(
                    "It was added with the peer URL {urls}, and has never joined{errors}.{}{}",
                    peer_fault(cluster.responding(), member)
                        .map(|it| format!(" {}", it.meaning))
                        .unwrap_or_default(),
                    if member.is_learner {
                        " As a learner, it can keep another member from joining."
                    } else {
                        ""
                    }
                ),
                match cluster.serves_reads() {
                    true => format!(
                        "Start it with that peer URL. If it was added by mistake, run `etcdctl member remove {id}`."
                    ),
                    false if !cluster.has_formed() => {
                        "Start it with that peer URL and the same --initial-cluster.".to_owned()
                    }
                    false => "Start it with that peer URL and --initial-cluster-state=existing.".to_owned(),
                },
            ),
            State::Partitioned => {
                let starting = match member.report().is_some_and(|report| report.is_starting) {
                    true => " It serves no client until it has reached them.",
                    false => "",
                };
                let fault = peer_fault(cluster.responding(), member);
                (
                    "member-partitioned",
                    format!(
                        "It runs, but has no leader and receives no messages from the other members{errors}.{}{starting}",
                        fault.map(|fault| format!(" {}", fault.meaning)).unwrap_or_default()
                    ),
                    format!(
                        "{} Its peer URL is {urls}.",
                        fault.map_or("Check the routes, firewalls and peer certificates.", |it| it.advice(Port::Peer))
                    ),
                )
            }
        };
        let severity = if member.state == State::Stray {
            Severity::Critical
        } else {
            Severity::Warning
        };
        Some(finding(
            name,
            severity,
            Some(member),
            &(evidence + &failure.unwrap_or_default()),
            &advice,
        ))
    };
    members.filter_map(describe).collect()
}

/// The others hear such a member, or cannot tell, so it does not count as down.
pub(super) fn unresponsive(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        let is_silent = matches!(member.state, State::Heard | State::Unknown) && member.accepts_connections?;
        let (evidence, advice) = match cluster.serves_reads() && member.state == State::Heard {
            true => (
                "It takes part in Raft, and its client port accepts connections, but it responds to none. It has no free \
                 file descriptors, gets too little CPU, or is still catching up after a start. Or the path from this host \
                 loses large packets.",
                "Count its connections with `ss -tn`, check its CPU with `top`, and read its log.",
            ),
            false => (
                "Its port accepts connections, but it responds to none: the process is frozen, gets almost no CPU, or has not \
                 finished starting.",
                STALLED,
            ),
        };
        (is_silent && !member.is_waiting).then(|| warning("member-unresponsive", member, evidence, advice))
    };
    cluster.members.iter().filter_map(describe).collect()
}

pub(super) fn waiting(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |probe: &crate::Probe| {
        let reason = compat::strconv::printable(probe.waiting_reason()?);
        let member = cluster
            .members
            .iter()
            .find(|member| probe.advertised_by.as_ref() == Some(&member.id));
        let evidence = format!("The process at {} has no running member, and reports: {reason}.", probe.endpoint);
        let advice = "If that lasts, take the step that it names. A restart only makes it begin again.";
        Some(finding("member-waiting", Severity::Warning, member, &evidence, advice))
    };
    let quote = |member: &Member<'_>| {
        let reason = compat::strconv::printable(&member.report()?.waiting_reason);
        let advice = "If that lasts, take the step that it names.";
        (!reason.is_empty()).then(|| warning("member-waiting", member, &format!("It reports: {reason}."), advice))
    };
    let without_member = cluster.evidence.probes.iter().filter_map(describe);
    without_member.chain(cluster.responding().filter_map(quote)).collect()
}
