//! Which voters form a working quorum, for both the doctor's margin and `etcdctl member ok-to-stop`.
//!
//! Only a voter that the doctor has proved to work counts, and only together with those that it is connected to.

use crate::FailureKind;
use crate::cluster::{Cluster, Member, State};
use crate::headline::Headline;
use crate::plan_hashes;
use crate::rules::{Gap, missing_proof};

const LINK_HEARTBEAT_MS: u64 = 1667;
/// The versions of etcd that can keep a dead link active for minutes, each with the size of its link heartbeat.
const WITHOUT_READ_TIMEOUT: [(&str, f64); 2] = [("3.5.", 30.0), ("3.6.", 20.0)];
/// The margin tries every subset of the voters. Further ones count as failed.
const MAX_VOTERS: usize = 15;

/// For each voter, the indexes of those that it is connected to, including its own.
fn links(cluster: &Cluster<'_>, voters: &[&Member<'_>]) -> Vec<Vec<usize>> {
    let receives = |a: usize, b: usize| receives(cluster, voters[a], voters[b]);
    let of = |a| {
        (0..voters.len())
            .filter(|b| a == *b || receives(a, *b) && receives(*b, a))
            .collect()
    };
    (0..voters.len()).map(of).collect()
}

/// Voters that work now may do so only through a leader that is about to stop. So one of them must reach a quorum.
fn has_candidate(links: &[Vec<usize>], remains: impl Fn(usize) -> bool, quorum: usize) -> bool {
    let reach = |voter: usize| links[voter].iter().filter(|other| remains(**other)).count();
    (0..links.len()).any(|voter| remains(voter) && reach(voter) >= quorum)
}

pub(crate) fn has_linked_quorum(cluster: &Cluster<'_>, working: &[&Member<'_>]) -> bool {
    has_candidate(&links(cluster, working), |_| true, cluster.quorum())
}

/// How many of these voters may fail, whichever they are.
pub(crate) fn spare_voters(cluster: &Cluster<'_>, working: &[&Member<'_>]) -> usize {
    let (links, quorum) = (links(cluster, &working[..working.len().min(MAX_VOTERS)]), cluster.quorum());
    let is_fatal = |failed: &u32| !has_candidate(&links, |voter| failed >> voter & 1 == 0, quorum);
    let fewest = (0..1 << links.len()).filter(is_fatal).map(u32::count_ones).min();
    fewest.unwrap_or(0).saturating_sub(1) as usize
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
    // etcd counts all link heartbeats under the ID 0, so a lack of any puts every link in doubt. A peer has two
    // streams.
    let peers = cluster
        .all()
        .filter(|peer| peer.id != member.id && peer.state != State::Down && is_active(peer));
    let ms = member.window().map_or(0, |(first, last)| last.at_ms.saturating_sub(first.at_ms));
    let periods = ms / LINK_HEARTBEAT_MS;
    let expected = (2 * periods * peers.count() as u64) as f64 * bytes;
    periods > 0 && member.change("etcd_network_peer_received_bytes_total From=0") >= Some(expected)
}

/// Completes a sentence that begins with the member's name.
pub(crate) fn why_not_working(headline: &Headline<'_, '_>, member: &Member<'_>) -> Option<String> {
    let cluster = headline.cluster;
    let state = crate::diagnosis::state_name(cluster, member);
    if state != "up" {
        return Some(format!("has the state \"{state}\""));
    }
    if let Some(id) = headline.disabling_finding(member) {
        return Some(format!("has the finding {id}"));
    }
    if !member.serves_reads() {
        return Some("served no linearizable read".to_owned());
    }
    let hash_error = cluster.evidence.hash_error.as_ref();
    let is_denied = hash_error.is_some_and(|error| error.kind == FailureKind::PermissionDenied);
    // A large etcd has no hash after a restart, and would never pass. Waiting does not grant a permission either.
    let has_no_hashes = !matches!(plan_hashes(cluster.evidence), Ok(Some(_))) || is_denied;
    missing_proof(cluster, member).into_iter().find_map(|gap| match gap {
        Gap::Hash if has_no_hashes => None,
        Gap::Hash => Some("returned no hash that could be compared".to_owned()),
        Gap::Requests => Some("returned no metrics (add its metrics URL to the endpoints)".to_owned()),
        Gap::Everything | Gap::Reads | Gap::OneServer => Some("could not be verified".to_owned()),
    })
}
