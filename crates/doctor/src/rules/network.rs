//! The links between members, and replication over them.

use std::collections::BTreeSet;

use super::connections::{Fault, Port, fault, is_local};
use super::{Findings, LARGE_PING, finding, names, urls_for_shell, warning};
use crate::cluster::{Cluster, Member, State};
use crate::evidence::{ADVERTISED_PEER_URLS, LISTEN_PEER_URLS};
use crate::metrics::{APPLIED, COMMITTED};
use crate::render::time;
use crate::{Finding, Severity};

/// etcd's tuning guide asks for an election timeout of ten round trips.
const ROUND_TRIPS_PER_ELECTION: f64 = 10.0;
/// A link is also slow at a quarter of that, if the fastest link is this many times faster.
const OUTLIER_FACTOR: f64 = 5.0;

/// TCP also retransmits a few segments that were only late.
const MIN_RETRANSMISSIONS: f64 = 5.0;
const LOSSY_SHARE: f64 = 0.03;
/// The last bound of the request histogram below Linux's shortest retransmission timeout, 0.2 s.
const DELAYED_SECONDS: f64 = 0.128;

fn set<'u>(urls: impl Iterator<Item = &'u str>) -> BTreeSet<&'u str> {
    urls.map(|url| url.trim().trim_end_matches('/')).collect()
}

/// The most telling error between a member and the others. The side that rejects a handshake knows the most.
pub(super) fn peer_fault<'c, 'e: 'c>(
    others: impl Iterator<Item = &'c Member<'e>>,
    member: &'c Member<'e>,
) -> Option<&'static Fault> {
    let mut errors = Vec::new();
    let mut rejections = Vec::new();
    for other in others.filter(|other| other.id != member.id) {
        errors.extend([other.dial_error(member), member.dial_error(other)].into_iter().flatten());
        rejections.extend([member, other].into_iter().filter_map(|it| it.rejected_handshake("peer")));
    }
    let dialled = fault(errors.iter().copied())?;
    if !dialled.has_response() {
        return Some(dialled);
    }
    let rejections = rejections.iter().map(|failure| &*failure.error);
    fault(errors.into_iter().chain(rejections))
}

pub(super) fn wrong_peer_urls(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let mut found = links(cluster, earlier);
    found.retain(|finding| finding.id == "wrong-peer-url");
    found
}

/// In a cluster that has a leader, a link is more often down because of its member's disk or CPU. So links are
/// reported before those causes only if there is no leader.
pub(super) fn links_without_leader(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    if cluster.has_leader() {
        Vec::new()
    } else {
        links(cluster, earlier)
    }
}

pub(super) fn links(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    cluster
        .members
        .iter()
        .filter(|member| member.is_up() || member.state == State::Partitioned)
        .filter_map(|member| failing_links_to(cluster, member))
        .collect()
}

/// The finding for a member to which other members cannot connect.
fn failing_links_to(cluster: &Cluster<'_>, member: &Member<'_>) -> Option<Finding> {
    let is_on_one_host =
        |member: &&Member<'_>| member.info.is_none_or(|info| info.peer_urls.iter().all(|it| is_local(it)));
    let failing: Vec<&Member<'_>> = cluster
        .responding()
        .filter(|other| other.id != member.id && other.is_up() && other.cannot_reach(member))
        // A broken link between a voter and a learner is reported once, at the learner.
        .filter(|other| !other.is_learner || member.is_learner || !member.cannot_reach(other))
        .collect();
    let first_failing = *failing.first()?;
    let error = failing
        .iter()
        .find_map(|other| other.dial_error(member))
        .map(|error| format!(" ({error})"));
    let registered = member.info.map_or(&[][..], |info| &info.peer_urls);
    let failure = format!(
        "{} cannot connect to it at {}{}",
        names(failing.iter().copied()),
        registered.join(","),
        error.unwrap_or_default()
    );
    if let Some(found) = wrong_peer_url(cluster, member, registered, &failure) {
        return Some(found);
    }
    if member.state == State::Partitioned {
        return None;
    }
    let is_mutual = member.cannot_reach(first_failing);
    let listens = member
        .flag(LISTEN_PEER_URLS)
        .map(|urls| format!(" It listens at {urls}."))
        .unwrap_or_default();
    let (id, reverse) = if is_mutual {
        ("link-down", "also fails")
    } else {
        ("one-way-link", "works")
    };
    let (meaning, advice) = match peer_fault(failing.iter().copied(), member) {
        _ if registered.iter().all(|url| is_local(url)) && !failing.iter().all(is_on_one_host) => (
            " That URL leads each member to its own host.".to_owned(),
            "Register a URL that the others reach, with `etcdctl member update ID --peer-urls=URL`.",
        ),
        Some(fault) => (format!(" {}", fault.meaning()), fault.advice(Port::Peer)),
        None => (
            String::new(),
            "Check firewalls, DNS and peer certificates for that URL, with `curl -v PEER-URL/version` on the hosts that fail.",
        ),
    };
    let evidence = format!("{failure}, and the opposite direction {reverse}.{meaning}{listens}");
    Some(warning(id, member, &evidence, advice))
}

/// The finding if a member's flags disagree with its `registered` peer URLs, which explains the `failure` to connect.
fn wrong_peer_url(cluster: &Cluster<'_>, member: &Member<'_>, registered: &[String], failure: &str) -> Option<Finding> {
    let own = member
        .flag(ADVERTISED_PEER_URLS)
        .filter(|own| member.info.is_some() && set(own.split(',')) != set(registered.iter().map(String::as_str)));
    if let Some(own) = own {
        let mut advice = format!(
            "If its flag is right, run `etcdctl member update {} --peer-urls={}`.",
            member.id,
            urls_for_shell(own)
        );
        if !cluster.has_leader() {
            advice += " That needs a quorum. If most hosts have new addresses, see \"Recover from lost addresses\" in the manual.";
        }
        return Some(warning(
            "wrong-peer-url",
            member,
            &format!("{failure}. Its --{ADVERTISED_PEER_URLS} is {own}."),
            &advice,
        ));
    }
    let listens = member.flag(LISTEN_PEER_URLS);
    let is_loopback = |url: &str| is_local(url) && !url.contains("0.0.0.0") && !url.contains("[::]");
    if let Some(listens) = listens.filter(|urls| urls.split(',').all(is_loopback))
        && !registered.iter().any(|url| is_local(url))
    {
        let evidence = format!("{failure}, because it listens only at {listens}.");
        return Some(warning(
            "wrong-peer-url",
            member,
            &evidence,
            "Correct its --listen-peer-urls, and restart it.",
        ));
    }
    None
}

/// The counters cover the member's network namespace, so they cannot name the peer, and need a delayed request as a sign
/// that the loss concerns the cluster.
pub(super) fn packet_loss(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    // Whatever is sent over a link that is down is retransmitted too. So while a member or a link is down, the
    // counters prove no packet loss.
    let is_absent = |member: &Member<'_>| {
        !member.is_up()
            || cluster
                .responding()
                .any(|other| other.id != member.id && other.cannot_reach(member))
    };
    let lossy = |member: &Member<'_>| {
        let sent = member.change("quorate_tcp_sent_segments_total")?;
        let repeated = member.change("quorate_tcp_retransmitted_segments_total")?;
        (repeated >= MIN_RETRANSMISSIONS.max(LOSSY_SHARE * sent))
            .then(|| format!("{repeated} of {} at {}", sent + repeated, member.name))
    };
    let (members, counts): (Vec<_>, Vec<_>) =
        cluster.responding().filter_map(|member| Some((member, lossy(member)?))).unzip();
    let has_delays = |member: &Member<'_>| {
        let mut reads = member.probes.iter().flat_map(|probe| &probe.reads);
        reads.any(|read| read.took_us as f64 / 1e6 > DELAYED_SECONDS)
            || member.window().is_some_and(|(first, last)| {
                last.histogram("etcd_server_request_duration_seconds", Some(first))
                    .above(DELAYED_SECONDS)
                    > 0.0
            })
    };
    if members.is_empty() || cluster.members.iter().any(is_absent) || !cluster.responding().any(has_delays) {
        return Vec::new();
    }
    let evidence = format!(
        "Packets are lost: TCP has just retransmitted segments ({}). That includes other programs on the same host network.",
        counts.join(", ")
    );
    let advice = &format!("Find the path with `ss -ti` on those hosts. Test it with `mtr`, and with {LARGE_PING}.");
    let member = if members.len() == 1 { Some(members[0]) } else { None };
    vec![finding("packet-loss", Severity::Warning, member, &evidence, advice)]
}

struct Link<'c, 'e> {
    from: &'c Member<'e>,
    to: &'c Member<'e>,
    /// In seconds.
    round_trip: f64,
}

/// Blames the member that the most slow links have in common, until none is left.
pub(super) fn slow_links(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let pairs = cluster
        .responding()
        .flat_map(|from| cluster.members.iter().filter(|to| to.is_up()).map(move |to| (from, to)));
    let mut links: Vec<_> = pairs
        .filter_map(|(from, to)| {
            Some(Link {
                from,
                to,
                round_trip: from.round_trip_to(to)?,
            })
        })
        .collect();
    let fastest = links.iter().map(|link| link.round_trip).fold(f64::INFINITY, f64::min);
    links.retain(|link| {
        let limit = link.from.election_timeout() / ROUND_TRIPS_PER_ELECTION;
        link.round_trip > limit.min((limit / 4.0).max(OUTLIER_FACTOR * fastest))
    });
    let has_near_quorum = |member: &&Member<'_>| {
        let is_slow = |other: &Member<'_>| {
            let is_between = |from: &Member<'_>, to: &Member<'_>| from.id == member.id && to.id == other.id;
            links
                .iter()
                .any(|link| is_between(link.from, link.to) || is_between(link.to, link.from))
        };
        let near = cluster.voters().filter(|other| other.serves_reads() && !is_slow(other));
        member.serves_reads() && near.count() >= cluster.quorum()
    };
    let is_leader_far = cluster.leader().is_some_and(|leader| !has_near_quorum(&leader));
    let nearer_leader = if is_leader_far {
        cluster.voters().find(has_near_quorum)
    } else {
        None
    };
    let mut findings = Vec::new();
    while !links.is_empty() {
        let involvement = |member: &&Member<'_>| {
            let to = links.iter().filter(|link| link.to.id == member.id).count();
            (to + links.iter().filter(|link| link.from.id == member.id).count(), to)
        };
        let Some(member) = cluster.members.iter().max_by_key(involvement) else {
            break;
        };
        let own = links.extract_if(.., |link| link.from.id == member.id || link.to.id == member.id);
        let own: Vec<String> = own
            .map(|link| format!("{} to {}: {}", link.from.name, link.to.name, time(link.round_trip)))
            .collect();
        let evidence = format!(
            "Round trips are slow ({}). The election timeout is {}.",
            own.join("; "),
            time(member.election_timeout())
        );
        let leads = cluster.leader().is_some_and(|leader| leader.id == member.id);
        let meanwhile = match nearer_leader {
            Some(other) if leads => {
                format!(" Every write waits for this distance: run `etcdctl move-leader {}`.", other.id)
            }
            _ => String::new(),
        };
        let advice = &format!(
            "Check the path to its peer URL with `ping` or `mtr`. If the distance is intended, raise \
             --heartbeat-interval and --election-timeout on all members.{meanwhile}"
        );
        findings.push(warning("slow-link", member, &evidence, advice));
    }
    findings
}

/// Under load, a healthy follower is always some entries behind. So it lags only if, at the end of the examination, it
/// has not applied what the leader had committed at the start.
pub(super) fn lagging(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        if !member.is_up() {
            return None;
        }
        let leader = cluster.leader()?;
        let start = leader.scrapes().first()?;
        let end = member.scrapes().last()?;
        let applied = end.sum(APPLIED)?;
        let waited = end.at_ms.checked_sub(start.at_ms).filter(|ms| *ms >= 1000)?;
        if applied >= start.sum(COMMITTED)? {
            return None;
        }
        let lag = leader.last(COMMITTED)? - applied;
        let unapplied = end.sum(COMMITTED)? - applied;
        let trend = if member.change(APPLIED)? > leader.change(COMMITTED)? {
            "catching up"
        } else {
            "not catching up"
        };
        let waited = time(waited as f64 / 1e3);
        let behind = format!("It is {lag} entries and over {waited} behind the leader, and {trend}.");
        let snapshots = |name: &str| leader.last(&format!("etcd_network_snapshot_send_{name} To={}", member.id));
        let (cause, check) = if let Some(failed) = snapshots("failures").filter(|failed| *failed >= 2.0) {
            let cause = format!(" The leader has failed {failed} times to send it a snapshot.");
            (
                cause,
                "its bandwidth and disk space, and the leader's log for \"snapshot\"".to_owned(),
            )
        } else if snapshots("inflights_total") > Some(0.0) {
            let sent = snapshots("success").unwrap_or(0.0);
            let cause = format!(" It is receiving a snapshot of the whole database, after {sent} earlier ones.");
            (
                cause,
                "its bandwidth: a transfer must end before --snapshot-catchup-entries more are written".to_owned(),
            )
        } else if unapplied > 0.0 {
            (
                format!(" {unapplied} entries have arrived, and wait to be applied."),
                "its disk and CPU".to_owned(),
            )
        } else if member.change(APPLIED)? > 0.0 {
            (" Entries arrive slowly.".to_owned(), "its bandwidth and disk".to_owned())
        } else if earlier.is_about(&["member-quarantined"], leader) {
            (
                " It commits no entry: it probably needs a snapshot, which the quarantined leader cannot send."
                    .to_owned(),
                "the other voters, and bring back any that is down, so that it can lead".to_owned(),
            )
        } else {
            let cause = " It commits no entry: unless its disk hangs, large packets are probably lost.";
            (cause.to_owned(), format!("the MTU between it and the leader with {LARGE_PING}"))
        };
        let advice = format!("Unless it catches up, check {check}. Find heavy writers with `etcdctl top`.");
        Some(warning("lagging-follower", member, &(behind + &cause), &advice))
    };
    cluster
        .responding()
        .filter(|member| cluster.leader().is_some_and(|leader| leader.id != member.id))
        .filter_map(describe)
        .collect()
}
