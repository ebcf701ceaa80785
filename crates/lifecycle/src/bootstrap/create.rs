//! Bootstraps a new member: its IDs, its WAL, and the entries that add the initial members.

use std::path::Path;

use api::pb::raftpb;
use api::{ClusterId, MemberId};
use member::{Member, MemberChange};
use wal::{Opened, Wal, WalBatch};
use world::{DynDisk, OpenMode};

use super::database::{Database, exists};
use super::initial::{
    check_not_bootstrapped, check_not_restored, check_still_member, find_local_member, initial_members,
};
use super::{Config, OpenError, Owner, Unconfirmed, refuse};

/// A new member's IDs, and the members of the cluster that it bootstraps or joins.
pub(super) struct InitialMembership {
    owner: Owner,
    members: Vec<Member>,
}

/// Creates a new member's empty WAL, and returns the members that it must contact before its Raft log names any.
///
/// [`finish`] adds the first entries of a new cluster, also after a power loss between the two calls. A joining
/// member's WAL stays empty until the leader replicates to it.
pub(super) fn new_wal(disk: &DynDisk, config: &Config) -> Result<Vec<Member>, OpenError> {
    check_wal_dir(disk, config)?;
    let InitialMembership { owner, members } = initial_membership(config)?;
    // An operator may have emptied only `snap` and the WAL. The old files' quarantine is not the new member's.
    let files = config.repair_files(disk);
    if exists(disk, &files.quarantine_path())? {
        files.release().map_err(config.disk_error())?;
    }
    if !config.joins() && members.len() > 1 {
        Unconfirmed::new(disk, config).create().map_err(config.disk_error())?;
    }
    Wal::create(disk, &config.wal_dir(), &owner.encode(None), config.wal_options)?.close()?;
    Ok(members)
}

/// Fails if the flags or the running cluster do not allow this member to begin without data.
pub(super) fn initial_membership(config: &Config) -> Result<InitialMembership, OpenError> {
    if config.joins() { join(config) } else { new_cluster(config) }
}

/// Rejects a WAL directory that holds a member's data, and a second WAL for a member that already has one.
pub(super) fn check_wal_dir(disk: &DynDisk, config: &Config) -> Result<(), OpenError> {
    let wal_dir = config.wal_dir();
    if holds_data(disk, &wal_dir)? {
        return refuse(format!(
            "--wal-dir={}: the directory holds a member's data; use a dedicated directory for the WAL, or omit the \
             flag",
            wal_dir.display(),
        ));
    }
    let default_dir = config.default_wal_dir();
    if wal_dir != default_dir && wal::exists(disk, &default_dir)? {
        return refuse(format!(
            "--wal-dir={}: there is no WAL, but this member has one in {}: omit the flag, or move the files",
            wal_dir.display(),
            default_dir.display(),
        ));
    }
    Ok(())
}

/// Checks the contents instead of the path, because links and mounts give a directory many names.
fn holds_data(disk: &DynDisk, dir: &Path) -> Result<bool, OpenError> {
    // A `snap` directory is recognizable only by its database, and an unrelated file may be named `db` too. This
    // member's own database is locked by now, which identifies it.
    let database = disk.open(&dir.join("db"), OpenMode::Read);
    let is_locked = database.and_then(|file| file.try_flock(false)).is_ok_and(|free| !free);
    Ok(is_locked || exists(disk, &dir.join("member/snap/db"))? || exists(disk, &dir.join("snap/db"))?)
}

/// This member's ID, the cluster ID and the initial members of a new cluster.
fn new_cluster(config: &Config) -> Result<InitialMembership, OpenError> {
    let running = config.existing.as_ref();
    let formation = running.and_then(|it| formation_of(config, it.cluster_id, it.members.iter().map(Member::id)));
    let members = members_of_formation(config, formation.unwrap_or(config.formation))?;
    let own = own_id(config, &members);
    if let Some(existing) = &config.existing {
        check_not_bootstrapped(existing, own)?;
        check_still_member(existing, own, cluster_id(&members))?;
        check_not_restored(existing, own)?;
    }
    let cluster = cluster_id(&members);
    // Members that start without asking each other cannot agree on a label.
    let birth = match running {
        Some(running) if running.cluster_id == cluster => running.birth,
        _ if members.len() == 1 => Some(config.birth),
        _ => config.agreed_birth,
    };
    Ok(InitialMembership {
        owner: Owner {
            member: own,
            cluster,
            birth,
        },
        members,
    })
}

/// This member's ID, the cluster ID and the members of the running cluster that it joins.
fn join(config: &Config) -> Result<InitialMembership, OpenError> {
    let Some(existing) = &config.existing else {
        return refuse(
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs",
        );
    };
    let own = find_local_member(config, existing)?;
    Ok(InitialMembership {
        owner: Owner {
            member: own.id(),
            cluster: existing.cluster_id,
            birth: existing.birth,
        },
        members: existing.members.clone(),
    })
}

/// The IDs that the flags give this member and its cluster, if that is new.
///
/// # Errors
/// `--initial-cluster` is invalid.
pub fn derive_ids(config: &Config) -> Result<(MemberId, ClusterId), OpenError> {
    let members = initial_members(config)?;
    Ok((own_id(config, &members), cluster_id(&members)))
}

fn members_of_formation(config: &Config, formation: u32) -> Result<Vec<Member>, OpenError> {
    initial_members(&Config {
        formation,
        ..config.clone()
    })
}

/// The [`Config::formation`] with which these flags give this cluster ID, if any does. Unless it is 0, `ids` must
/// include an initial member's.
pub(crate) fn formation_of(config: &Config, cluster: ClusterId, ids: impl Iterator<Item = MemberId>) -> Option<u32> {
    let derived = members_of_formation(config, 0).ok()?;
    let differences = ids.flat_map(|id| derived.iter().map(move |member| id.0 ^ member.id));
    let mut candidates = differences.filter_map(|difference| u32::try_from(difference).ok()).chain([0]);
    candidates.find(|formation| members_of_formation(config, *formation).is_ok_and(|it| cluster_id(&it) == cluster))
}

pub(super) fn own_id(config: &Config, members: &[Member]) -> MemberId {
    let own = members.iter().find(|member| member.name == config.name);
    own.map_or(MemberId(0), Member::id)
}

pub(super) fn cluster_id(members: &[Member]) -> ClusterId {
    let ids: Vec<MemberId> = members.iter().map(Member::id).collect();
    member::derive_cluster_id(&ids)
}

/// Fills the empty WAL of a new cluster: one committed entry per initial member, in ID order, at term 1. All initial
/// members write the same bytes, so their Raft logs agree before the first election.
pub(super) fn finish(
    disk: &DynDisk,
    config: &Config,
    log: &mut Opened,
    member: MemberId,
    cluster: ClusterId,
    database: &Database,
) -> Result<(), OpenError> {
    // A power loss can leave some or all of the entries without their hard state, and so without a membership.
    let is_new =
        log.entries.iter().all(|entry| entry.term() == 1) && log.hard_state.term.unwrap_or(0) == 0 && log.start_found;
    if !is_new || database.backend.consistent_index().0 > 0 || config.joins() {
        return Ok(());
    }
    if config.initial_cluster.is_empty() {
        return Err(OpenError::NoInitialCluster);
    }
    let formation = formation_of(config, cluster, std::iter::once(member));
    let members = members_of_formation(config, formation.unwrap_or(config.formation))?;
    // A member that joined with the cluster's original flags, and stopped before it received an entry, also has an
    // empty WAL. Its ID is no initial member's, and the leader will send it the first entries.
    // Random IDs cannot be compared with the flags, but an initial member is either alone or has the marker. The
    // marker alone proves nothing: it can be left from an earlier attempt that created no WAL.
    let is_initial = member::derive_cluster_id(&[member]) == cluster
        || Unconfirmed::new(disk, config).exists().map_err(config.disk_error())?;
    let may_have_joined = !is_initial || config.auto_join || cluster_id(&members) == cluster || !log.entries.is_empty();
    if may_have_joined && members.iter().all(|initial| initial.id() != member) {
        return Ok(());
    }
    if own_id(config, &members) != member || cluster_id(&members) != cluster {
        return refuse(format!(
            "the WAL in {} is empty and was created for member {member} of cluster {cluster}, which does not match \
             --name, --initial-cluster, --initial-cluster-token and --initial-cluster-state: remove the data \
             directory, or start with the original flags",
            config.wal_dir().display(),
        ));
    }
    let entries: Vec<raftpb::Entry> = members
        .into_iter()
        .zip(1..)
        .map(|(member, index)| conf_entry(&MemberChange::Add(member), index, 1))
        .collect();
    if !entries.starts_with(&log.entries) {
        // An interrupted startup wrote some entries, and the flags have changed since. A leader will send the rest.
        return Ok(());
    }
    let hard_state = raftpb::HardState {
        term: Some(1),
        vote: Some(0),
        commit: Some(entries.len() as u64),
    };
    log.wal.append(&WalBatch {
        entries: &entries[log.entries.len()..],
        hard_state: Some(&hard_state),
    })?;
    log.wal.sync()?;
    log.entries = entries;
    log.hard_state = hard_state;
    Ok(())
}

/// A membership change that is written directly to the WAL, without a proposal.
pub(super) fn conf_entry(change: &MemberChange, index: u64, term: u64) -> raftpb::Entry {
    raftpb::Entry {
        r#type: Some(raftpb::EntryType::EntryConfChange as i32),
        term: Some(term),
        index: Some(index),
        data: Some(change.to_entry(0, None)),
    }
}
