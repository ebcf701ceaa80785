//! What keeps a cluster without a known problem from being called healthy.

use super::connections::{Port, fault, is_local};
use super::{Explanation, Findings, finding, names};
use crate::cluster::{Cluster, Member, State};
use crate::servers::has_uncompared_endpoints;
use crate::{Finding, Probe, Severity};

/// A part of a member's health that the evidence does not show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    Everything,
    Reads,
    Hash,
    Requests,
    /// That its endpoints lead to one server.
    OneServer,
}

pub(crate) fn missing_proof(cluster: &Cluster<'_>, member: &Member<'_>) -> Vec<Gap> {
    match member.state {
        State::Heard | State::Unknown => vec![Gap::Everything],
        State::Responding => {
            // An examination without a window takes one scrape.
            let is_scraped = |probe: &&Probe| {
                probe.scrapes.len() > usize::from(probe.errors.contains_key("/metrics") || probe.is_intermediary())
            };
            let gaps = [
                (Gap::Reads, !member.is_learner && member.read.is_none()),
                (Gap::Hash, member.serves_reads() && !cluster.is_compared(member)),
                (Gap::Requests, !member.probes.iter().any(is_scraped)),
                (
                    Gap::OneServer,
                    has_uncompared_endpoints(member) && cluster.separate_servers(member).is_none(),
                ),
            ];
            gaps.into_iter().filter_map(|(gap, is_missing)| is_missing.then_some(gap)).collect()
        }
        State::Partitioned | State::Stray | State::Down | State::NeverStarted => Vec::new(),
    }
}

pub(super) fn kind(probe: &Probe) -> &'static str {
    if probe.is_proxy { "a gRPC proxy" } else { "a load balancer" }
}

/// One finding for all members with this gap.
fn about(
    cluster: &Cluster<'_>,
    gap: Gap,
    id: &'static str,
    describe: impl Fn(&[&Member<'_>]) -> String,
    advice: &str,
) -> Option<Finding> {
    let members: Vec<_> = cluster
        .members
        .iter()
        .filter(|member| missing_proof(cluster, member).contains(&gap))
        .collect();
    let member = match members[..] {
        [] => return None,
        [only] => Some(only),
        _ => None,
    };
    Some(finding(id, Severity::Warning, member, &describe(&members), advice))
}

/// What is wrong with the client URL of a member that the others hear, and what to check.
fn why_unreached(member: &Member<'_>) -> Option<Explanation> {
    if member.state != State::Heard {
        return None;
    }
    let info = member.info?;
    if info.client_urls.iter().all(|url| is_local(url)) && !info.peer_urls.iter().any(|url| is_local(url)) {
        return Some(Explanation::new(
            "The advertised client URL is a loopback or wildcard address, which leads clients to their own host.",
            "If clients on other hosts sync their endpoints, correct --advertise-client-urls.",
        ));
    }
    if member.accepts_connections == Some(false) {
        return Some(Explanation::new(
            "The client port accepts no connection: a firewall drops the packets, or the advertised address is wrong.",
            "Check the firewalls for the client port, and --advertise-client-urls.",
        ));
    }
    let fault = fault(member.errors.iter().map(String::as_str))?;
    if fault.is_refusal() {
        return Some(Explanation::new(
            "The process runs, so it listens for clients at another address, or a firewall rejects them.",
            "Compare its --listen-client-urls with its --advertise-client-urls.",
        ));
    }
    Some(Explanation::new(fault.meaning(), fault.advice(Port::Client)))
}

pub(super) fn unreached(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let why = cluster.members.iter().find_map(why_unreached);
    let describe = |members: &[&Member<'_>]| {
        let mut text = format!("The doctor cannot reach {}", names(members.iter().copied()));
        let errors: Vec<&str> = members.iter().flat_map(|member| &member.errors).map(String::as_str).collect();
        text += &if errors.is_empty() {
            ".".to_owned()
        } else {
            format!(" ({}).", errors.join("; "))
        };
        let heard = names(members.iter().copied().filter(|member| member.state == State::Heard));
        if !heard.is_empty() {
            text += &format!(" Other members are in contact with {heard}, but clients may not be.");
        }
        if let Some(Explanation { meaning, .. }) = &why {
            text += &format!(" {meaning}");
        }
        for probe in cluster.evidence.probes.iter().filter(|probe| probe.is_intermediary()) {
            text += &format!(" {} is {}.", probe.endpoint, kind(probe));
        }
        text
    };
    let advice = format!(
        "{} To examine it, run the doctor on its host, or add a client or metrics URL that reaches it to the endpoints.",
        why.as_ref()
            .map_or("If it responds on no host, check its log and its firewall.", |why| why.advice)
    );
    Vec::from_iter(about(cluster, Gap::Everything, "member-unknown", describe, &advice))
}

pub(super) fn unverified(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    const ROOT: &str = "Run the doctor with client URLs and, if authentication is on, the role root.";
    let reason = match &cluster.evidence.hash_error {
        None => String::new(),
        Some(error) => format!(" ({error})"),
    };
    let by_hand = "At a quiet time, `etcdctl endpoint hashkv --cluster -w table` compares them.";
    let no_hash = match crate::plan_hashes(cluster.evidence) {
        Ok(_) => format!("{ROOT} {by_hand}"),
        // The doctor chose not to ask, so no permission would help.
        Err(_) => by_hand.to_owned(),
    };
    let describe = |gap: Gap, before: &str, after: &str, advice: &str| {
        let text = |members: &[&Member<'_>]| format!("{before} {}{after}.", names(members.iter().copied()));
        about(cluster, gap, "not-verified", text, advice)
    };
    let gaps = [
        describe(Gap::Reads, "No linearizable read was tested at", "", ROOT),
        describe(Gap::Hash, "No hash was compared for", &reason, &no_hash),
        describe(
            Gap::Requests,
            "No metrics show whether clients' requests succeed at",
            "",
            "Add each member's --listen-metrics-urls or --listen-client-http-urls to the endpoints.",
        ),
        describe(
            Gap::OneServer,
            "Several endpoints respond as",
            ", and no metrics show that they lead to one server",
            "Run the doctor again. If this remains, check that those endpoints are one server, and pass only one.",
        ),
    ];
    let is_unlisted = cluster.evidence.members.is_empty() && !cluster.members.is_empty();
    let unlisted = finding("not-verified", Severity::Warning, None, "No member returned the member list.", ROOT);
    gaps.into_iter().flatten().chain(is_unlisted.then_some(unlisted)).collect()
}
