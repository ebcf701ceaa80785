//! `--force-new-cluster`: rewrites the end of the WAL so that this member forms a cluster of its own
//! (`docs/internals/data-directory.md#forced-new-clusters`).
//!
//! The other members must be permanently gone. The driver checks that first, and nothing is written before it has.
//! Their removals are written as committed although no quorum agreed, so a surviving member must never serve
//! again: it stops when it finds this one.
//!
//! Unlike etcd, this keeps the entries that are not known to be committed. They include the last writes that a lost
//! leader acknowledged, because a follower learns of a commit only from the next message. The exception is an
//! uncommitted removal of this member, which is dropped with all entries after it.

use api::MemberId;
use api::pb::raftpb::Entry;
use member::{Member, MemberChange, State};
use wal::{Opened, WalBatch};
use world::{DynDisk, RecoveryPath, mark};

use super::create::conf_entry;
use super::database::Database;
use super::lineage::{LineageFiles, Predecessor};
use super::{Config, Note, OpenError, ids_of, replay};

/// The peer URL that etcd gives a member that is missing from its own membership. `etcdctl member update` corrects it.
pub(super) const PLACEHOLDER_URL: &str = "http://localhost:2380";

/// How many of the WAL's entries stay, and the membership after them.
pub(super) struct Kept {
    entries: usize,
    state: State,
}

/// Decides without changing a file.
pub(super) fn prepare(config: &Config, metadata: &[u8], all: &[Entry], database: &Database) -> Result<Kept, OpenError> {
    let (member, cluster) = ids_of(metadata)?;
    let applied = database.backend.consistent_index().0;
    let (mut state, mut entries) = (database.state.clone(), 0);
    // Startup has already refused a committed removal.
    for entry in all {
        replay::apply_conf_changes(&mut state, std::slice::from_ref(entry), applied, config.max_learners)?;
        if state.removed.contains(&member.0) {
            mark(RecoveryPath::RemovalDropped);
            state = replay::membership(config, &all[..entries], applied, database)?;
            break;
        }
        entries += 1;
    }
    let others: Vec<Member> = state.members.values().filter(|other| other.id() != member).cloned().collect();
    if !others.is_empty() && !config.others_given_up {
        return Err(OpenError::Others(cluster, others));
    }
    Ok(Kept { entries, state })
}

/// Commits the WAL's entries, and appends the removals of all other members. Idempotent.
pub(super) fn new_cluster(
    disk: &DynDisk,
    config: &Config,
    log: &mut Opened,
    database: &Database,
    notes: &mut Vec<Note>,
) -> Result<(), OpenError> {
    let (member, cluster) = ids_of(&log.metadata)?;
    let mut commit = log.hard_state.commit().max(database.backend.consistent_index().0);
    let Kept { entries, state } = prepare(config, &log.metadata, &log.entries, database)?;
    log.entries.truncate(entries);
    let last = log.entries.last().and_then(|entry| entry.index).unwrap_or(0);
    let kept = last.saturating_sub(commit) as usize;
    commit = commit.max(last);
    let term = log.hard_state.term.unwrap_or(0);
    let mut entries = Vec::new();
    for change in changes(&state, member) {
        commit += 1;
        entries.push(conf_entry(&change, commit, term));
    }
    log.hard_state.commit = Some(commit);
    log.wal.append(&WalBatch {
        entries: &entries,
        hard_state: Some(&log.hard_state),
    })?;
    log.wal.sync()?;
    // After the WAL, so that no member that still belongs to its cluster has this record. If a crash loses it, the old
    // members recognize this one by its removals, as they do a forced etcd.
    LineageFiles::new(disk, &config.member_dir())
        .record_forced(cluster, Predecessor::new(Some(cluster), member, &state))
        .map_err(config.disk_error())?;
    mark(RecoveryPath::ClusterForced);
    let changed = entries.len();
    log.entries.append(&mut entries);
    notes.push(Note::ForcedNewCluster { kept, changed });
    Ok(())
}

/// The changes that leave `member` as the only member. It becomes a voter first, because Raft rejects a configuration
/// without voters.
fn changes(state: &State, member: MemberId) -> Vec<MemberChange> {
    let mut changes = Vec::new();
    match state.members.get(&member.0) {
        None => changes.push(MemberChange::Add(Member {
            id: member.0,
            peer_urls: vec![PLACEHOLDER_URL.into()],
            ..Member::default()
        })),
        Some(own) if own.is_learner => changes.push(MemberChange::Promote(member.0)),
        Some(_) => {}
    }
    let others = state.members.keys().filter(|id| **id != member.0);
    changes.extend(others.map(|id| MemberChange::Remove(*id)));
    changes
}
