//! `--initial-cluster`: derives the initial members of a new cluster, and validates the flag against a running one.
//!
//! These are pure checks. The driver resolves names and queries the running members beforehand.

use api::{Birth, ClusterId, MemberId};
use member::Member;

use super::assessment::without_data;
use super::{Config, OpenError, refuse};
use crate::remedy::Remedy;
use crate::survey::{ExistingCluster, difference};

/// The members of `--initial-cluster`, without IDs.
fn configured_members(config: &Config) -> Result<Vec<Member>, OpenError> {
    let mut members: Vec<Member> = Vec::new();
    for (name, url) in &config.initial_cluster {
        if members.iter().any(|member| member.peer_urls.contains(url)) {
            let mut pairs: Vec<String> =
                config.initial_cluster.iter().map(|(name, url)| format!("{name}={url}")).collect();
            pairs.sort();
            return refuse(format!("initial cluster {} has duplicate url", pairs.join(",")));
        }
        match members.iter_mut().find(|member| member.name == *name) {
            Some(member) => member.peer_urls.push(url.clone()),
            None => members.push(Member {
                name: name.clone(),
                peer_urls: vec![url.clone()],
                ..Member::default()
            }),
        }
    }
    if !members.iter().any(|member| member.name == config.name) {
        return refuse(format!(
            "couldn't find local name {:?} in the initial cluster configuration",
            config.name
        ));
    }
    for member in &mut members {
        member.peer_urls.sort();
    }
    Ok(members)
}

/// The initial members of a new cluster, sorted by ID. Every member derives the same list.
pub(super) fn initial_members(config: &Config) -> Result<Vec<Member>, OpenError> {
    let mut members = configured_members(config)?;
    for member in &mut members {
        member.id = member::derive_member_id(&member.peer_urls, &config.initial_cluster_token, None).0
            ^ u64::from(config.formation);
        if member.id == 0 {
            return refuse(format!(
                "cannot use 0 as member id, which the peer URLs of {:?} result in: use other URLs, or another \
                 --initial-cluster-token",
                member.name
            ));
        }
    }
    members.sort_by_key(|member| member.id);
    Ok(members)
}

/// Refuses to bootstrap a member that has already run in this cluster: its WAL is elsewhere, or lost.
pub(super) fn check_not_bootstrapped(existing: &ExistingCluster, own: MemberId) -> Result<(), OpenError> {
    let known = existing.members.iter().find(|member| member.id() == own);
    if let Some(known) = known.filter(|known| known.has_run()) {
        return refuse(format!(
            "member {own} has already been bootstrapped: the running cluster knows it, but its data directory is \
             missing. {}",
            without_data(known)
        ));
    }
    Ok(())
}

/// Refuses the first start of a restored member beside a peer that knows its ID from before. A restore clears all client
/// URLs.
pub(super) fn check_restored_too(peer: MemberId, existing: &ExistingCluster, own: MemberId) -> Result<(), OpenError> {
    let Some(known) = existing.members.iter().find(|member| member.id() == own && member.has_run()) else {
        return Ok(());
    };
    refuse(format!(
        "member {own} has already been bootstrapped: its data directory was restored from a snapshot, but the running \
         member {peer} knows it from before that. To restore the cluster, stop all members, and restore the same \
         snapshot for each. To keep the cluster's data instead, stop this member, move its data and WAL \
         directories aside, run `{}`, and start it with the settings that this prints. If the others have no \
         quorum for that, stop them, and run etcdutl recover --in-place on one of them",
        Remedy::Replace {
            member: &own.to_string(),
            peer_urls: &known.peer_urls.join(",")
        }
    ))
}

/// Refuses to bootstrap an initial member that its cluster has removed. It could never start on that WAL.
pub(super) fn check_still_member(
    existing: &ExistingCluster,
    own: MemberId,
    cluster: ClusterId,
) -> Result<(), OpenError> {
    // Client URLs are published after the entries that add the initial members, so the list is not a partial one.
    let is_complete = existing.members.iter().any(Member::has_run);
    if existing.cluster_id == cluster && is_complete && existing.members.iter().all(|member| member.id() != own) {
        return refuse(format!(
            "the member has been permanently removed from the cluster: these flags give it the removed ID {own}, and \
             this data directory is empty. If a later member has run at its peer URL, put that member's directory back, \
             or replace it (etcdctl member replace). Otherwise add it again (etcdctl member add). Then start it again"
        ));
    }
    Ok(())
}

/// Refuses to bootstrap an initial member of a restored cluster. It would lack the restored keys.
pub(super) fn check_not_restored(existing: &ExistingCluster, own: MemberId) -> Result<(), OpenError> {
    if existing.is_restored && existing.members.iter().any(|member| member.id() == own) {
        return refuse(
            "the other members were restored from a snapshot, and this data directory is empty. Restore the same \
             snapshot for this member too (etcdutl snapshot restore); or, once they have a leader, start it with \
             --initial-cluster-state=existing",
        );
    }
    Ok(())
}

/// Validates `--initial-cluster` against the running cluster, and returns this member's entry there.
pub(super) fn find_local_member(config: &Config, existing: &ExistingCluster) -> Result<Member, OpenError> {
    let local = configured_members(config)?;
    let invalid = |text: String| {
        OpenError::Refused(format!(
            "error validating peerURLs {existing}: {text}. --initial-cluster must list exactly the members of the \
             running cluster (etcdctl member list), including this one: etcdctl member add prints the value"
        ))
    };
    let mut running: Vec<&Member> = existing.members.iter().collect();
    running.sort_by_key(|member| member.id);
    if running.len() != local.len() {
        return Err(invalid("member count is unequal".into()));
    }
    let mut own = None;
    for member in running {
        let mut last = String::new();
        let found = local.iter().find(|named| match difference(&member.peer_urls, &named.peer_urls) {
            None => true,
            Some(reason) => {
                last = reason;
                false
            }
        });
        let Some(found) = found else {
            return Err(invalid(format!(
                "PeerURLs: no match found for existing member ({}, [{}]), last resolver error ({last})",
                member.id(),
                member.peer_urls.join(" ")
            )));
        };
        if found.name == config.name {
            own = Some(member.clone());
        }
    }
    // The two lists have equal lengths, so this member is unmatched only if two running members share their URLs.
    let own = own.ok_or_else(|| invalid("two existing members have the same peer URLs".into()))?;
    let learners = existing.members.iter().filter(|member| member.is_learner).count();
    if learners > config.max_learners {
        return refuse(member::ChangeError::TooManyLearners.to_string());
    }
    check_never_started(config, existing, &own)?;
    Ok(own)
}

/// Whether the member's ID was derived from `--initial-cluster`, instead of being drawn by `member add`.
fn is_initial(config: &Config, existing: &ExistingCluster, member: &Member) -> bool {
    let derived = member::derive_member_id(&member.peer_urls, &config.initial_cluster_token, None);
    let differs_only_by_formation = u32::try_from(derived.0 ^ member.id).is_ok();
    // A member that joins needs no token. The cluster ID then shows whether all members are still the initial ones.
    let mut ids: Vec<MemberId> = existing.members.iter().map(Member::id).collect();
    ids.sort_unstable();
    // A restore derives that ID from the data too. A shadow is the only added member that could look initial.
    let is_restored_voter = existing.birth == Some(Birth(existing.cluster_id.0)) && !member.is_learner;
    differs_only_by_formation || is_restored_voter || member::derive_cluster_id(&ids) == existing.cluster_id
}

/// Whether this member says `existing`, and is an initial one that the cluster has never heard from. Its empty Raft log
/// can take any history, even a restored one.
pub(crate) fn is_late(config: &Config, existing: &ExistingCluster) -> bool {
    let is_own =
        |member: &&Member| member.name == config.name && difference(&member.peer_urls, &config.peer_urls).is_none();
    let own = existing.members.iter().find(is_own);
    config.join_existing && own.is_some_and(|own| check_never_started(config, existing, own).is_ok())
}

/// A member's WAL holds its votes and acknowledged entries. Rejoining under the same ID with an empty WAL would retract
/// both, and the leader would send a commit index beyond its Raft log.
fn check_never_started(config: &Config, existing: &ExistingCluster, own: &Member) -> Result<(), OpenError> {
    // A shadow, like any member without client URLs, publishes only its name. So a name counts as a sign of an earlier
    // run, unless the member has had it from the beginning and would have published more.
    let is_name_explained = is_initial(config, existing, own) && !config.client_urls.is_empty();
    let may_have_run = own.has_run() || (own.is_started() && !is_name_explained);
    if !may_have_run {
        return Ok(());
    }
    let id = own.id();
    refuse(format!(
        "member {id} ({:?}) of the running cluster has been started before, but its data directory is missing: its \
         votes and acknowledged entries are lost, so it cannot rejoin with this ID (in etcd: tocommit is out of range. \
         Was the raft log corrupted, truncated, or lost?). {}",
        own.name,
        without_data(own)
    ))
}
