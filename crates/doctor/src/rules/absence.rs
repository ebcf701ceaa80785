//! Members that are down, cut off or do not respond, and why.

use lifecycle::Remedy;

use api::pb::quorate::Event;

use super::connections::{Fault, Port, fault};
use super::network::peer_fault;
use super::{Explanation, Findings, finding, split, urls_for_shell, warning};
use crate::cluster::{Cluster, Member, State};
use crate::render::time;
use crate::{Finding, Severity};

/// Twice the longest pause between the kubelet's restarts of a container.
const FAILED_START_MS: u64 = 600_000;
const EXIT_NOTICED_MS: u64 = 5000;

/// What the connections to a member that does not respond show, and what to check.
fn why_absent(cluster: &Cluster<'_>, member: &Member<'_>) -> Explanation {
    if member.is_waiting {
        let meaning = "Its process runs, but is starting, joining or repairing itself.";
        return Explanation::new(meaning, "Read the finding member-waiting.");
    }
    let of_peers = fault(cluster.responding().filter_map(|other| other.dial_error(member)));
    let own = fault(member.errors.iter().map(String::as_str));
    let is_specific = |fault: &&Fault| fault.has_response() || fault.is_about_names();
    if let Some(fault) = of_peers.filter(is_specific) {
        return Explanation::new(fault.meaning(), fault.advice(Port::Peer));
    }
    // A process that exits during the examination also closes connections, which looks like a TLS or proxy fault. So
    // the doctor's own errors count only if nothing shows an exit.
    let has_exited =
        member.is_refused || of_peers.is_some_and(Fault::is_refusal) && member.accepts_connections.is_none();
    if !has_exited && let Some(fault) = own.filter(is_specific) {
        return Explanation::new(fault.meaning(), fault.advice(Port::Client));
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
    Explanation::new(meaning, check)
}

/// A member in a crash loop is down most of the time, so the doctor rarely finds it running. The other members record
/// each lost connection to it. Those events show the loop, but restarts and partitions cause them too.
fn repeated_exits(cluster: &Cluster<'_>, member: &Member<'_>) -> Option<String> {
    let losses = |other: &Member<'_>| {
        let is_loss = |it: &&Event| it.kind == "peer-lost" && it.detail == member.id && it.age_ms < FAILED_START_MS;
        Some(other.report()?.events.iter().filter(is_loss).count())
    };
    let count = cluster.responding().filter_map(losses).max().filter(|count| *count >= 3)?;
    Some(format!(
        " It has come and gone {count} times in 10 min: it keeps exiting, was restarted, or its network fails."
    ))
}

const STALLED: &str = "Check the process with `top`: its state, its share of the CPU, and swapping. Then read its log.";

/// What to check, if the connections to a member that does not respond fail for a reason that is not its absence.
pub(super) fn obstacle(cluster: &Cluster<'_>, member: &Member<'_>) -> Option<Explanation> {
    let fault = fault(cluster.responding().filter_map(|other| other.dial_error(member)))?;
    if fault.has_response() || fault.is_about_names() {
        Some(why_absent(cluster, member))
    } else {
        None
    }
}

/// A sentence about one absent member, for a finding about the quorum.
pub(super) fn reason(cluster: &Cluster<'_>, member: &Member<'_>) -> Option<String> {
    let meaning = match member.state {
        State::Down | State::Unknown => failed_start(cluster, member).unwrap_or_else(|| {
            format!(
                " {}{}",
                why_absent(cluster, member).meaning,
                repeated_exits(cluster, member).unwrap_or_default()
            )
        }),
        State::Partitioned => format!(" {}", peer_fault(cluster.responding(), member)?.meaning()),
        _ => return None,
    };
    Some(format!(" About {}:{meaning}", member.name))
}

/// What the member told the others when it last failed to start.
pub(super) fn failed_start(cluster: &Cluster<'_>, member: &Member<'_>) -> Option<String> {
    let events = cluster.responding().filter_map(Member::report).flat_map(|report| &report.events);
    let own = events.clone().filter_map(|event| {
        if event.kind != "peer-failed" {
            return None;
        }
        let reason = event.detail.strip_prefix(&member.id)?.strip_prefix(' ')?;
        Some((event.age_ms, reason))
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
    cluster.voters().filter_map(|member| absent(cluster, member)).collect()
}

/// A learner is in no quorum, so its absence explains no other finding. This rule therefore runs later than [`voters`].
pub(super) fn learners(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let learners = cluster.members.iter().filter(|member| member.is_learner);
    learners.filter_map(|member| absent(cluster, member)).collect()
}

fn absent(cluster: &Cluster<'_>, member: &Member<'_>) -> Option<Finding> {
    match member.state {
        State::Responding | State::Heard | State::Unknown => None,
        State::Down => Some(down(cluster, member)),
        State::Stray => Some(in_other_cluster(cluster, member)),
        State::NeverStarted => Some(never_started(cluster, member)),
        State::Partitioned => Some(partitioned(cluster, member)),
    }
}

fn peer_urls(member: &Member<'_>) -> String {
    member.info.map(|info| info.peer_urls.join(",")).unwrap_or_default()
}

/// The errors of the connections to and from a member, in parentheses. Empty if there are none.
fn connection_errors(cluster: &Cluster<'_>, member: &Member<'_>) -> String {
    let dialled = cluster
        .responding()
        .find_map(|other| Some(format!("from {}: {}", other.name, other.dial_error(member)?)));
    let dials = cluster
        .members
        .iter()
        .find_map(|other| Some(format!("to {}: {}", other.name, member.dial_error(other)?)));
    let errors: Vec<String> = member.errors.iter().cloned().chain(dialled).chain(dials).collect();
    if errors.is_empty() {
        String::new()
    } else {
        format!(" ({})", errors.join("; "))
    }
}

/// Whether to suggest removing or replacing an absent member. A membership change needs a quorum. It cures no failing
/// connection, and a member that keeps exiting may do so because it alone has the data.
fn is_dispensable(cluster: &Cluster<'_>, member: &Member<'_>) -> bool {
    let is_trying = repeated_exits(cluster, member).is_some() && failed_start(cluster, member).is_none();
    let is_blocked = member.state == State::Down && obstacle(cluster, member).is_some();
    cluster.serves_reads() && !is_trying && !is_blocked
}

/// A sentence on how to replace the member, which begins with the condition `when`. Empty unless it is dispensable.
fn how_to_replace(cluster: &Cluster<'_>, member: &Member<'_>, when: &str) -> String {
    let id = &member.id;
    if !is_dispensable(cluster, member) {
        String::new()
    } else if member.is_learner {
        format!(
            " {when}, run `{}`, and add it again with an empty data directory.",
            Remedy::Remove { member: id }
        )
    } else {
        format!(
            " {when}, keep a copy of its directory, and run `{}`.",
            Remedy::Replace {
                member: id,
                peer_urls: urls_for_shell(&peer_urls(member))
            }
        )
    }
}

fn down(cluster: &Cluster<'_>, member: &Member<'_>) -> Finding {
    let errors = connection_errors(cluster, member);
    let silence = format!("It does not respond, and no other member hears from it{errors}.");
    if let Some(failure) = failed_start(cluster, member) {
        // Only the member has assessed its files.
        if let Some((error, step)) = failure.rsplit_once(api::NEXT_STEP) {
            let has = if cluster.serves_reads() { "have a" } else { "have no" };
            let advice = format!("The other members {has} quorum. The member itself advises, for its own host: {step}");
            return warning("member-down", member, &(silence + error), &advice);
        }
        let replace = how_to_replace(cluster, member, "If its data is lost or corrupt");
        let advice = format!("Correct the cause of that error, and start it.{replace}");
        return warning("member-down", member, &(silence + &failure), &advice);
    }
    let why = why_absent(cluster, member);
    let exits = repeated_exits(cluster, member).unwrap_or_default();
    let slot = if member.is_learner {
        " As a learner, it cannot be promoted, and can keep another member from joining."
    } else if cluster.voters().count().is_multiple_of(2) {
        " With it, the number of voters is even, so it may have been replaced but never removed."
    } else {
        ""
    };
    let remove = if is_dispensable(cluster, member) && member.accepts_connections != Some(true) {
        format!(" If its host is gone for good, run `{}`.", Remedy::Remove { member: &member.id })
    } else {
        String::new()
    };
    let replace = how_to_replace(cluster, member, "If only its data is lost");
    let evidence = format!("{silence} {}{exits}{slot}", why.meaning);
    let advice = format!("{}{remove}{replace}", why.advice);
    warning("member-down", member, &evidence, &advice)
}

fn in_other_cluster(cluster: &Cluster<'_>, member: &Member<'_>) -> Finding {
    let errors = connection_errors(cluster, member);
    let mut evidence = format!(
        "Another cluster responds at its URL{errors}, as after a recovery, a restore, or a start with an empty data \
         directory and other bootstrap flags.{} It does not vote here.{}",
        if cluster.is_split() { " Clients there get other data." } else { "" },
        split::describe(cluster)
    );
    evidence.extend(failed_start(cluster, member));
    let advice = format!(
        "Check which process serves that URL. {}{}",
        split::advice(cluster),
        how_to_replace(cluster, member, "Only if this member left by mistake, and its earlier data is lost")
    );
    finding("member-in-other-cluster", Severity::Critical, Some(member), &evidence, &advice)
}

fn never_started(cluster: &Cluster<'_>, member: &Member<'_>) -> Finding {
    let id = &member.id;
    let urls = peer_urls(member);
    let errors = connection_errors(cluster, member);
    let mut evidence = format!(
        "It was added with the peer URL {urls}, and has never joined{errors}.{}{}",
        peer_fault(cluster.responding(), member)
            .map(|it| format!(" {}", it.meaning()))
            .unwrap_or_default(),
        if member.is_learner {
            " As a learner, it can keep another member from joining."
        } else {
            ""
        }
    );
    evidence.extend(failed_start(cluster, member));
    let advice = if cluster.serves_reads() {
        format!(
            "Start it with that peer URL. If it was added by mistake, run `{}`.",
            Remedy::Remove { member: id }
        )
    } else if !cluster.has_formed() {
        "Start it with that peer URL and the same --initial-cluster.".to_owned()
    } else {
        "Start it with that peer URL and --initial-cluster-state=existing.".to_owned()
    };
    warning("member-never-started", member, &evidence, &advice)
}

fn partitioned(cluster: &Cluster<'_>, member: &Member<'_>) -> Finding {
    let urls = peer_urls(member);
    let errors = connection_errors(cluster, member);
    let starting = match member.report().is_some_and(|report| report.is_starting) {
        true => " It serves no client until it has reached them.",
        false => "",
    };
    let fault = peer_fault(cluster.responding(), member);
    let evidence = format!(
        "It runs, but has no leader and receives no messages from the other members{errors}.{}{starting}",
        fault.map(|fault| format!(" {}", fault.meaning())).unwrap_or_default()
    );
    let advice = format!(
        "{} Its peer URL is {urls}.",
        fault.map_or("Check the routes, firewalls and peer certificates.", |it| it.advice(Port::Peer))
    );
    warning("member-partitioned", member, &evidence, &advice)
}

/// A member accepts the doctor's connection, but does not respond. The other members hear it, or cannot tell, so it
/// does not count as down.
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
