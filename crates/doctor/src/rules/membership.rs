//! Quorum, the member list and elections.

use lifecycle::Remedy;

use std::collections::{BTreeMap, BTreeSet};

use super::connections::{Port, fault};
use super::{Explanation, Findings, absence, finding, names, split, warning};
use crate::cluster::{Cluster, Member, State};
use crate::render::{count, time};
use crate::{Finding, Probe, Severity};

pub(super) const NO_QUORUM: [&str; 2] = ["quorum-lost", "quorum-unreachable"];
/// A rolling restart of three members causes up to three.
const MAX_ELECTIONS: usize = 3;
const ELECTION_WINDOW_SECONDS: f64 = 900.0;
/// Below it, an ordinary delay of a disk or a CPU costs the leader its role.
const SHORT_ELECTION_TIMEOUT_SECONDS: f64 = 0.5;

const BESIDE_RIVAL: &str = "Another cluster serves at one of its addresses, and may have replaced it. Start and recover \
                            nothing until you have decided which one to keep, and stopped the other.";

/// Why no endpoint can be examined, and what to check.
fn why_unreachable(cluster: &Cluster<'_>) -> Explanation {
    let probes = &cluster.evidence.probes;
    let errors = probes.iter().filter_map(|probe| probe.errors.get("Status"));
    let errors = errors.map(|error| error.detail.as_str());
    let accepts = |answer| probes.iter().any(|probe| probe.accepts_connections == Some(answer));
    match fault(errors) {
        Some(fault) if fault.has_response() || !accepts(true) => {
            Explanation::new(fault.meaning(), fault.advice(Port::Client))
        }
        _ if probes.iter().filter(|probe| probe.accepts_connections == Some(true)).count() > 1 => Explanation::new(
            "Several members accept connections and respond to none, as etcd does until it has reached a quorum. So they \
             probably cannot reach each other's peer port: because of a firewall, DNS, peer certificates or wrong peer URLs.",
            "Search their logs for \"peer\", and try `curl -v PEER-URL/version` between their hosts. Their \
             --listen-metrics-urls also work as endpoints.",
        ),
        _ if accepts(true) => Explanation::new(
            "The port accepts connections, so a process exists. etcd responds there only once it has reached a quorum of its \
             peers. Otherwise the process is frozen, still opens its data, or has no free file descriptors.",
            "Run `ETCDCTL_ENDPOINTS=METRICS-URL etcdctl doctor` with its --listen-metrics-urls, or read its log.",
        ),
        _ if accepts(false) => Explanation::new(
            "No TCP connection is accepted: the hosts are off, or a firewall drops the packets.",
            "Check the endpoints, and run the doctor on a member's host.",
        ),
        _ => Explanation::new("", "Check the endpoints and the TLS flags."),
    }
}

pub(super) fn unreachable(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    if !cluster.members.is_empty() {
        return Vec::new();
    }
    let failures: Vec<String> = cluster.evidence.probes.iter().map(Probe::failure).collect();
    let Explanation { meaning, advice } = if earlier.has(&["member-waiting"]) {
        Explanation::new("A process that waits serves no client.", "Read the finding member-waiting.")
    } else {
        why_unreachable(cluster)
    };
    let evidence = format!("{}. {meaning}", failures.join("; "));
    vec![finding("unreachable", Severity::Critical, None, evidence.trim_end(), advice)]
}

/// With voters that are gone, the lost quorum comes first. Otherwise whatever keeps them from electing a leader does.
pub(super) fn quorum_of_absent_voters(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let is_gone = |voter: &Member<'_>| {
        matches!(voter.state, State::Down | State::Stray)
            || voter.state == State::Unknown && voter.accepts_connections == Some(false)
    };
    let mut found = quorum(cluster, earlier);
    found.retain(|finding| finding.id == "quorum-unreachable" || cluster.voters().any(is_gone));
    found
}

pub(super) fn quorum(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    if cluster.members.is_empty() || cluster.serves_reads() {
        return Vec::new();
    }
    let absent: Vec<_> = cluster.voters().filter(|member| !member.is_up()).collect();
    let is_unknown = |member: &&Member<'_>| member.state == State::Unknown && !member.is_waiting;
    let unknown: Vec<_> = absent.iter().copied().filter(is_unknown).collect();
    let up = cluster.voters().count() - absent.len();
    let needed = cluster.quorum();
    let fails = !cluster.has_leader() || cluster.responding().any(|member| member.read_error().is_some());
    if !fails && !unknown.is_empty() && up + unknown.len() >= needed {
        return Vec::new();
    }
    // The members that respond are in no quorum, so one would have to consist of the unknown members alone.
    if unknown.len() >= needed {
        return vec![quorum_unreachable(cluster, &unknown)];
    }
    let is_never_started = absent.iter().all(|member| member.state == State::NeverStarted);
    let waiting = absent.iter().filter(|member| member.is_waiting).count();
    let (evidence, advice) = if up < needed {
        (
            format!(
                "A quorum needs {}, and {up} can take part. Absent: {}.{} A firewall that rejects this host would look the same.",
                count(needed as u64, "voter"),
                names(absent.iter().copied()),
                absent
                    .iter()
                    .find_map(|member| absence::reason(cluster, member))
                    .unwrap_or_default()
            ),
            if !cluster.has_formed() {
                "The cluster has never formed, or the members that respond have lost their data. Start the other members \
                 with the same --initial-cluster."
            } else if up + waiting >= needed {
                "Enough voters for a quorum have a running process. Read the finding member-waiting, and recover \
                 nothing unless it says so. Start any member that has no process."
            } else if is_never_started {
                &format!(
                    "Start the member that was added. If that is impossible, stop a survivor and run \
                 `{}` there: removing a member needs a quorum.",
                    Remedy::Examine
                )
            } else {
                &format!(
                    "Start the absent members with their data directories, or restore the network to them. Only if you know \
                 that their hosts or their data are lost, stop a survivor and run `{}` there.",
                    Remedy::Examine
                )
            },
        )
    } else if !cluster.has_leader() {
        (
            format!("No member had a leader during the examination, although {up} voters are up."),
            "Fix the other findings. If there are none, search the members' logs for \"peer\" and \"slow fdatasync\".",
        )
    } else {
        return Vec::new();
    };
    let advice = if split::has_rival(cluster) { BESIDE_RIVAL } else { advice };
    vec![finding("quorum-lost", Severity::Critical, None, &evidence, advice)]
}

/// The voters whose state is `unknown` may have a quorum of their own.
fn quorum_unreachable(cluster: &Cluster<'_>, unknown: &[&Member<'_>]) -> Finding {
    let absent = names(unknown.iter().copied());
    let (reason, check) = match unknown.iter().find_map(|member| absence::obstacle(cluster, member)) {
        Some(why) => (format!("They cannot connect to {absent}. {}", why.meaning), why.advice),
        None => (
            format!(
                "There is no response from {absent}: either they are down, or this host is cut off from them.{}",
                unknown
                    .iter()
                    .find_map(|member| absence::reason(cluster, member))
                    .unwrap_or_default()
            ),
            "Check whether their hosts run. If they do, run `etcdctl doctor` on one, and check the network between the hosts.",
        ),
    };
    let evidence = format!("The members that respond have no quorum. {reason}");
    let advice = format!(
        "{check} Recover nothing while they may be running: that would create a second cluster. If they are lost for good, \
         stop a survivor and run `{}` there.",
        Remedy::Examine
    );
    let advice = if split::has_rival(cluster) { BESIDE_RIVAL } else { &advice };
    finding("quorum-unreachable", Severity::Critical, None, &evidence, advice)
}

fn provokes_elections(member: &Member<'_>) -> Option<String> {
    let name = &member.name;
    let timeout = member.election_timeout();
    if timeout < SHORT_ELECTION_TIMEOUT_SECONDS {
        return Some(format!(" The --election-timeout of {name} is only {}.", time(timeout)));
    }
    let deposes = format!(" {name} has --pre-vote=false, so it deposes the leader whenever it has lost contact.");
    (member.flag("pre-vote") == Some("false")).then_some(deposes)
}

pub(super) fn elections(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let advice = "Check the leaders' logs for restarts, and their CPU, disk and network. Keep --election-timeout at least ten \
                  times the round trip. `etcdctl console` shows what happened around each election.";
    let settings = cluster.responding().find_map(provokes_elections).unwrap_or_default();
    let mut terms = BTreeMap::new();
    for election in cluster.responding().filter_map(Member::report).flat_map(|report| &report.elections) {
        if !election.previous_leader.is_empty() && election.age_ms as f64 / 1e3 < ELECTION_WINDOW_SECONDS {
            let known = terms.entry(election.term).or_insert(election);
            // A member that noticed nothing does not know the cause.
            if known.cause == "higher-term" {
                *known = election;
            }
        }
    }
    if terms.len() > MAX_ELECTIONS {
        let mut causes = BTreeMap::<&str, u64>::new();
        terms.values().for_each(|election| *causes.entry(&election.cause).or_default() += 1);
        let causes: Vec<String> = causes.iter().map(|(cause, times)| format!("{times} {cause}")).collect();
        let deposed = |member: &&Member<'_>| {
            2 * terms.values().filter(|election| election.previous_leader == member.id).count() > terms.len()
        };
        let evidence = format!("{} elections in the last 15 min: {}.{settings}", terms.len(), causes.join(", "));
        return vec![finding(
            "frequent-elections",
            Severity::Warning,
            cluster.members.iter().find(deposed),
            &evidence,
            advice,
        )];
    }
    // etcd only counts them since it started, beginning with the first leader.
    let frequent = cluster.responding().filter(|member| member.report().is_none()).find_map(|member| {
        let changes = member.last("etcd_server_leader_changes_seen_total")? - 1.0;
        let uptime = cluster.uptime(member)?;
        let evidence = format!(
            "{} saw {changes} leader changes in its uptime of {}.{settings}",
            member.name,
            time(uptime)
        );
        (changes / (uptime / ELECTION_WINDOW_SECONDS).max(1.0) > MAX_ELECTIONS as f64).then_some(evidence)
    });
    Vec::from_iter(frequent.map(|evidence| finding("frequent-elections", Severity::Warning, None, &evidence, advice)))
}

pub(super) fn foreign_endpoints(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let foreign = |probe: &Probe| {
        let is_foreign = |id: &&str| cluster.member(id).is_none() || probe.other_cluster(cluster.evidence).is_some();
        let is_stray = |id: &str| cluster.member(id).is_some_and(|member| member.state == State::Stray);
        let is_reported = probe.advertised_by.as_deref().into_iter().chain(probe.member_id()).any(is_stray);
        if is_reported {
            return None;
        }
        let id = probe.member_id().filter(is_foreign)?;
        let mut evidence = format!("{} is served by {id}, which is not a member of this cluster.", probe.endpoint);
        if probe.other_cluster(cluster.evidence).is_some() && !earlier.has(&["two-clusters"]) {
            evidence += &split::describe(cluster);
        }
        let advice = "Find out which cluster your clients mean: compare `etcdctl member list` at each endpoint.";
        Some(finding("foreign-endpoint", Severity::Warning, None, &evidence, advice))
    };
    cluster.evidence.probes.iter().filter_map(foreign).collect()
}

pub(super) fn mixed_endpoints(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |probe: &Probe| {
        let ids = BTreeSet::from_iter(probe.responders.values().map(String::as_str).filter(|id| !id.is_empty()));
        let ids = Vec::from_iter(ids);
        let evidence = format!("{} leads to members of different clusters: {}.", probe.endpoint, ids.join(", "));
        let advice = "Compare `etcdctl endpoint status` at each backend of that name, and remove the other cluster's \
                      members from it. Keep their data: clients may have written there.";
        (ids.len() > 1).then(|| finding("endpoint-mixes-clusters", Severity::Critical, None, &evidence, advice))
    };
    cluster.evidence.probes.iter().filter_map(describe).collect()
}

pub(super) fn shared_ids(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let advice = "Delete no data: each server may hold acknowledged writes that the others lack. Stop the clients, and \
                  save each server's data with `ETCDCTL_ENDPOINTS=URL etcdctl snapshot save FILE`. Then follow the runbook \
                  \"Separate servers share an ID\". A restart with another --initial-cluster does not join them.";
    let describe = |member| {
        let parts: Vec<String> = cluster
            .separate_servers(member)?
            .into_iter()
            .map(|(fact, endpoints)| format!("{} returned {fact}", Vec::from_iter(endpoints).join(", ")))
            .collect();
        let evidence = format!(
            "Separate servers respond with the member ID {}: {}. They were probably started with default flags, \
             restored without --initial-cluster, or copied from one data directory.",
            member.id,
            parts.join("; ")
        );
        Some(finding("servers-share-id", Severity::Critical, Some(member), &evidence, advice))
    };
    cluster.members.iter().filter_map(describe).collect()
}

pub(super) fn waiting_learners(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    if earlier.has(&NO_QUORUM) {
        return Vec::new();
    }
    let describe = |member: &Member<'_>| {
        let keeps_up = member.state == State::Responding && !earlier.is_about(&["lagging-follower"], member);
        let advice = format!(
            "If it should vote, run `etcdctl member promote {}`. If it is a permanent copy, start it with Quorate's --standby.",
            member.id
        );
        (member.is_learner && keeps_up && member.window().is_some() && member.last("quorate_standby") != Some(1.0))
            .then(|| {
                warning(
                    "learner-not-promoted",
                    member,
                    "It is a learner that keeps up, and does not vote.",
                    &advice,
                )
            })
    };
    cluster.responding().filter_map(describe).collect()
}

pub(super) fn even_count(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let voters = cluster.voters().count();
    if cluster.evidence.members.is_empty() || voters % 2 == 1 || voters == 0 || earlier.has(&NO_QUORUM) {
        return Vec::new();
    }
    let evidence = format!(
        "{voters} voters survive no more failures than {}, and need a larger quorum.",
        voters - 1
    );
    let is_candidate =
        |member: &&Member<'_>| member.is_learner && member.is_up() && member.last("quorate_standby") != Some(1.0);
    let down = cluster.voters().find(|member| member.state == State::Down);
    let advice = match (cluster.members.iter().find(is_candidate), down) {
        (Some(learner), _) => {
            &format!("Once {} has caught up, run `etcdctl member promote {}`.", learner.name, learner.id)
        }
        (None, Some(down)) => &format!(
            "Resolve the absence of {} first: it may have been replaced, but not removed.",
            down.name
        ),
        (None, None) => {
            "Add a member with `etcdctl member add NAME --learner --peer-urls=URL` and promote it, or remove one."
        }
    };
    vec![finding("even-member-count", Severity::Warning, None, &evidence, advice)]
}
