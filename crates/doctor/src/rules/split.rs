//! Two clusters at the examined endpoints, as after a recovery whose old members have returned.
//!
//! The examined one is merely that of most endpoints. Either may hold the only copy of a write, so no advice takes sides.

use std::collections::BTreeSet;

use super::{Findings, finding, is_local, urls_for_shell};
use crate::cluster::{Cluster, Member, State};
use crate::{Finding, Probe, Severity};

/// Unrelated servers share this peer URL.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// The endpoints of the examined cluster, and those of the others.
fn sides<'e>(cluster: &Cluster<'e>) -> (Vec<&'e Probe>, Vec<&'e Probe>) {
    let probes = cluster.evidence.probes.iter();
    let servers = probes.filter(|probe| probe.member_id().is_some() && !probe.is_intermediary());
    servers.partition(|probe| probe.other_cluster(cluster.evidence).is_none())
}

fn revision(probe: &Probe) -> Option<i64> {
    probe.reads.iter().map(|read| read.revision).filter(|revision| *revision > 0).max()
}

/// The most up-to-date endpoint of each cluster, beginning with the examined one.
fn representatives<'e>(cluster: &Cluster<'e>) -> Vec<&'e Probe> {
    let (own, mut others) = sides(cluster);
    others.sort_by_key(|probe| std::cmp::Reverse(revision(probe)));
    let mut seen = BTreeSet::new();
    // Forced clusters share an ID.
    others.retain(|&probe| {
        seen.insert((probe.other_cluster(cluster.evidence), probe.report.as_ref().map(|it| &it.leader)))
    });
    own.into_iter()
        .max_by_key(|probe| revision(probe))
        .into_iter()
        .chain(others)
        .collect()
}

/// A sentence for each cluster.
pub(super) fn describe(cluster: &Cluster<'_>) -> String {
    let sentence = |probe: &Probe| {
        let (id, members) = match probe.other_cluster(cluster.evidence) {
            Some(id) => (id, probe.report.as_ref().map_or(&[][..], |report| &report.members)),
            None => (&*cluster.evidence.cluster_id, &cluster.evidence.members[..]),
        };
        let mut names: Vec<&str> = members
            .iter()
            .map(|it| if it.name.is_empty() { &*it.id } else { &*it.name })
            .collect();
        names.sort_unstable();
        let names = if names.is_empty() {
            String::new()
        } else {
            format!(" ({})", names.join(", "))
        };
        let state = match revision(probe) {
            Some(revision) => format!("serves revision {revision}"),
            None if probe.serves_reads() => "serves reads".to_owned(),
            None => "served no read".to_owned(),
        };
        format!(" Cluster {id}{names} {state} at {}.", probe.endpoint)
    };
    representatives(cluster).into_iter().map(sentence).collect()
}

pub(super) fn advice(cluster: &Cluster<'_>) -> String {
    let save = |(probe, number): (&Probe, u32)| {
        format!(
            "`ETCDCTL_ENDPOINTS={} etcdctl snapshot save cluster{number}.db`",
            urls_for_shell(&probe.endpoint)
        )
    };
    let commands: Vec<String> = representatives(cluster).into_iter().zip(1..).map(save).collect();
    format!(
        "Delete no data: each cluster may hold writes that the other lacks. Save each that serves: {}. If one was \
         recovered or restored on purpose, keep that one, even if it is the smaller. Stop the other's members, disable \
         their services, and keep their data directories.",
        commands.join(", ")
    )
}

/// Whether another cluster serves at this endpoint, and shares an address or its ID with the examined one.
fn is_rival(cluster: &Cluster<'_>, probe: &Probe) -> bool {
    let is_listed =
        |url: &String| url != DEFAULT_PEER_URL && cluster.evidence.members.iter().any(|it| it.peer_urls.contains(url));
    let mut urls = probe.report.iter().flat_map(|report| &report.members).flat_map(|it| &it.peer_urls);
    let is_advertised = probe.advertised_by.is_some() && !is_local(&probe.endpoint);
    let is_forced = probe.other_cluster(cluster.evidence) == Some(&cluster.evidence.cluster_id);
    probe.serves_reads() && (is_advertised || is_forced || urls.any(is_listed))
}

pub(super) fn has_rival(cluster: &Cluster<'_>) -> bool {
    sides(cluster).1.into_iter().any(|probe| is_rival(cluster, probe))
}

/// The examined cluster is the recovered one, or has no leader that could miss the member. Otherwise
/// `member-in-other-cluster` shows both.
pub(super) fn two_clusters(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let is_stray = |member: &Member<'_>| member.state == State::Stray;
    if !has_rival(cluster) || cluster.members.iter().any(is_stray) {
        return Vec::new();
    }
    let evidence = format!(
        "Separate clusters share an address or an ID, as after a recovery or a restore.{}",
        describe(cluster)
    );
    vec![finding("two-clusters", Severity::Critical, None, &evidence, &advice(cluster))]
}
