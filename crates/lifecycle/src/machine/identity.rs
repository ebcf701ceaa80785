//! Whether the process that responds at a peer URL is the one that a joining member was meant to find.
//!
//! Addresses are reused and names lag, so a response proves nothing by its URL alone.

use api::ClusterId;
use member::Member;

use super::{Status, token_hash};
use crate::bootstrap::{Config, derive_ids, formation_of, is_late};
use crate::survey::ExistingCluster;

/// The cluster ID that etcd derives from these flags. It covers the token, and all peer URLs.
pub(super) fn listing(config: &Config) -> Option<u64> {
    let config = Config {
        formation: 0,
        ..config.clone()
    };
    derive_ids(&config).ok().map(|(_, cluster)| cluster.0)
}

/// The formation of a cluster that was formed from exactly these flags.
pub(super) fn formation(config: &Config, cluster: &ExistingCluster) -> Option<u32> {
    formation_of(config, cluster.cluster_id, cluster.members.iter().map(Member::id))
}

pub(super) fn is_at_own_url(config: &Config, member: &Member) -> bool {
    member.peer_urls.iter().any(|url| config.peer_urls.contains(url))
}

/// Checks a process without data, which responds at the URL that `--initial-cluster` has for `name`.
///
/// # Errors
/// Why it does not count.
pub(super) fn check_empty(config: &Config, name: &str, status: &Status) -> Result<(), String> {
    if status.name != name {
        Err(format!(
            "{:?} responds at the peer URL of {name}; check DNS and the addresses",
            status.name
        ))
    } else if status.empty_for != listing(config) {
        Err(format!(
            "{name} has another --initial-cluster or --initial-cluster-token; make them equal"
        ))
    } else {
        Ok(())
    }
}

/// What is known about a responder besides its status.
#[derive(Clone, Copy)]
pub(super) struct Context {
    /// Its URL is in `--initial-cluster`. Otherwise it has only tried to connect.
    pub is_listed: bool,
    /// A cluster that has passed this check before. Its membership may have changed since, for this very member.
    pub accepted: Option<ClusterId>,
}

/// Checks that a running member belongs to the cluster that this process is meant for.
///
/// # Errors
/// Why it does not, as the end of a sentence about the responder.
pub(super) fn check_cluster(
    config: &Config,
    status: &Status,
    cluster: &ExistingCluster,
    context: Context,
) -> Result<(), String> {
    match &config.invitation {
        Some(invitation) if invitation.cluster() == cluster.cluster_id => return Ok(()),
        Some(_) => return Err(format!("belongs to cluster {}, which is not the recovered one", cluster.cluster_id)),
        None => {}
    }
    // An operator has added a member at this very URL. `etcdctl member add` prints no token.
    let is_invited = context.is_listed && (cluster.awaits(&config.peer_urls) || is_late(config, cluster));
    if is_invited || context.accepted == Some(cluster.cluster_id) || formation(config, cluster).is_some() {
        return Ok(());
    }
    let Some(token) = status.token else {
        return Err(
            "runs etcd, or Quorate before 0.3.0, and cannot show its --initial-cluster-token; upgrade it \
             (Quorate to 0.4.0 first), or add this member yourself (etcdctl member add or replace)"
                .to_owned(),
        );
    };
    let id = cluster.cluster_id;
    if token != token_hash(&config.initial_cluster_token) {
        return Err(format!(
            "belongs to cluster {id}, and has another --initial-cluster-token; correct the token or --initial-cluster"
        ));
    }
    // Many clusters have the default token, so the members must match too.
    let others: Vec<&String> = config
        .initial_cluster
        .iter()
        .filter(|(name, _)| *name != config.name)
        .map(|(_, url)| url)
        .collect();
    let is_listed = |member: &&Member| member.peer_urls.iter().any(|url| others.contains(&url));
    let voters = cluster.members.iter().filter(|member| !member.is_learner);
    let listed_voters = voters.clone().filter(is_listed).count();
    let has_listed_member = cluster.members.iter().any(|member| is_listed(&member));
    let is_replacement = lists_this_member(config, cluster) && (others.is_empty() || has_listed_member);
    if is_replacement || 2 * listed_voters > voters.count() {
        return Ok(());
    }
    Err(format!(
        "belongs to cluster {id}, and --initial-cluster lacks most of its voters; list them all if this member is to join it"
    ))
}

pub(super) fn lists_this_member(config: &Config, cluster: &ExistingCluster) -> bool {
    cluster
        .members
        .iter()
        .any(|member| member.name == config.name && is_at_own_url(config, member))
}
