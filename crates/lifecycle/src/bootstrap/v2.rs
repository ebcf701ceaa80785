//! Reconciles the database's membership with the v2 store, which is authoritative in etcd 3.5. A difference is
//! corrected, or fails startup.
//!
//! From 3.6 on, only the database is used. A database of a release before 3.5.26 may still list a promoted member as a
//! learner, or list removed members. Members that disagree about the quorum could elect two leaders.

use api::pb::{raftpb, walpb};
use backend::schema::StorageVersion;
use member::{Member, State};
use wal::{SnapError, snap, v2store};
use world::{DynDisk, RecoveryPath, mark};

use super::database::Database;
use super::replay::apply_conf_changes;
use super::{Config, Note, OpenError, refuse};

/// Compares the two memberships as of the database's consistent index.
pub(super) fn reconcile(
    disk: &DynDisk,
    config: &Config,
    entries: &[raftpb::Entry],
    snapshot: &walpb::Snapshot,
    database: &mut Database,
    notes: &mut Vec<Note>,
) -> Result<(), OpenError> {
    let newer = |version: member::Version| {
        (version.major, version.minor) > (StorageVersion::V3_5.major, StorageVersion::V3_5.minor)
    };
    if database.state.storage_version.is_some_and(newer) {
        return Ok(());
    }
    let Some(V2Membership { mut state, index }) = newest_membership(disk, config, snapshot, notes)? else {
        return Ok(());
    };
    let applied = database.backend.consistent_index().0;
    let applied_count = entries.partition_point(|entry| entry.index.unwrap_or(0) <= applied);
    apply_conf_changes(&mut state, &entries[..applied_count], index, usize::MAX)?;
    for voter in state.members.values().filter(|member| !member.is_learner) {
        if let Some(member) = database.state.members.get(&voter.id).filter(|member| member.is_learner) {
            let member = Member {
                is_learner: false,
                ..member.clone()
            };
            mark(RecoveryPath::VoterCorrected);
            notes.push(Note::PromotedVoter(member.id()));
            database.put_member(member);
        }
    }
    // A file older than the WAL's newest snapshot still proves a promotion, but may lack later removals.
    if index == snapshot.index.unwrap_or(0) {
        check_equal(config, &state, &database.state)?;
    }
    Ok(())
}

/// The v2 store's membership as of a Raft index.
#[derive(Default)]
struct V2Membership {
    state: State,
    index: u64,
}

/// The membership in the newest `.snap` file, and its index. If the WAL starts at index 0, that is the empty
/// membership.
fn newest_membership(
    disk: &DynDisk,
    config: &Config,
    snapshot: &walpb::Snapshot,
    notes: &mut Vec<Note>,
) -> Result<Option<V2Membership>, OpenError> {
    if snapshot.index.unwrap_or(0) == 0 {
        return Ok(Some(V2Membership::default()));
    }
    let valid = wal::valid_snapshots(disk, &config.wal_dir())?;
    let loaded = match snap::load_newest(disk, &config.snap_dir(), &valid) {
        Ok(loaded) => loaded,
        Err(SnapError::NoSnapshot { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let index = loaded.snapshot.metadata.as_ref().and_then(|metadata| metadata.index).unwrap_or(0);
    let json = loaded.snapshot.data.unwrap_or_default();
    if v2store::has_keys(&json) {
        notes.push(Note::V2Keys(loaded.path.clone()));
    }
    let v2 =
        v2store::decode(&json).map_err(|error| OpenError::Refused(format!("{}: {error}", loaded.path.display())))?;
    Ok(Some(V2Membership {
        state: state_of(v2),
        index,
    }))
}

pub(super) fn state_of(v2: v2store::Membership) -> State {
    let members = v2.members.into_iter().map(|member| (member.id, Member::from(member)));
    State {
        members: members.collect(),
        removed: v2.removed.into_iter().collect(),
        ..State::default()
    }
}

fn check_equal(config: &Config, v2: &State, v3: &State) -> Result<(), OpenError> {
    let voters = |state: &State| -> Vec<(u64, bool)> {
        state.members.values().map(|member| (member.id, member.is_learner)).collect()
    };
    if voters(v2) == voters(v3) {
        return Ok(());
    }
    let list = |state: &State| {
        state
            .members
            .values()
            .map(|member| member.id().to_string())
            .collect::<Vec<_>>()
            .join(", ")
    };
    refuse(format!(
        "{}: the database has the members {}, but the v2 store, which is authoritative in etcd 3.5, has {}. Releases \
         of 3.5 before 3.5.26 can cause this; members that start on such databases may disagree about the quorum. To \
         fix it, start every member once with etcd 3.5.26 or a later 3.5, and stop it cleanly",
        config.db_path().display(),
        list(v3),
        list(v2),
    ))
}
