//! Checks the WAL entries that are about to be replayed, so that a startup that cannot succeed fails early.

use api::MemberId;
use api::pb::raftpb::{self, EntryType};
use member::{Member, MemberChange, State};
use prost::Message;
use wal::Content;
use world::{RecoveryPath, mark};

use super::database::Database;
use super::{Config, OpenError, refuse};

/// Fails if this version cannot apply an entry of the WAL, or if its committed entries remove this member. `members` is
/// the membership as of `applied`. Returns that as of the commit index.
pub(super) fn check(
    config: &Config,
    log: Content<'_>,
    applied: u64,
    mut members: State,
    member: MemberId,
) -> Result<State, OpenError> {
    for entry in log.entries.iter().filter(|entry| entry.index() > applied) {
        let data = entry.data.clone().unwrap_or_default();
        if entry.r#type.unwrap_or(0) == EntryType::EntryNormal as i32 && !data.is_empty() {
            check_request(entry.index(), data)?;
        }
    }
    let committed = committed(log.entries, &log.hard_state);
    if applied > 0 && committed.last().is_some_and(|entry| entry.index() > applied) {
        mark(RecoveryPath::EntriesRepeated);
    }
    apply_conf_changes(&mut members, committed, applied, config.max_learners)?;
    check_not_removed(&members, member)?;
    if applied == 0 {
        check_wal_owner(config, &members, member)?;
    }
    Ok(members)
}

pub(super) fn committed<'a>(entries: &'a [raftpb::Entry], hard_state: &raftpb::HardState) -> &'a [raftpb::Entry] {
    &entries[..entries.partition_point(|entry| entry.index() <= hard_state.commit())]
}

/// Rejects another member's WAL. If two members on one host share a `--wal-dir`, the one without a database would
/// assume the other's identity. An operator who has only lost the database would not also change the name and the peer
/// URLs.
fn check_wal_owner(config: &Config, members: &State, member: MemberId) -> Result<(), OpenError> {
    // A member that joined has no name until it has published its attributes.
    let is_other = |found: &&Member| {
        let known = found.peer_urls.iter().any(|url| config.peer_urls.contains(url));
        // A tool has no name to compare.
        config.wal_dir.is_some()
            && !config.name.is_empty()
            && !found.name.is_empty()
            && found.name != config.name
            && !known
    };
    let Some(found) = members.members.get(&member.0).filter(is_other) else {
        return Ok(());
    };
    refuse(format!(
        "--wal-dir={}: this is the WAL of member {member} (name {:?}, peer URLs {}), whose database is not in {}: give \
         each member its own WAL directory, or start that member with its own --name",
        config.wal_dir().display(),
        found.name,
        found.peer_urls.join(", "),
        config.data_dir.display(),
    ))
}

fn check_not_removed(members: &State, member: MemberId) -> Result<(), OpenError> {
    if members.removed.contains(&member.0) {
        // Bitnami's scripts wait for etcd's words.
        return Err(OpenError::Removed(format!(
            "the member has been permanently removed from the cluster, and its ID {member} is never reused. To \
             rejoin, add it again (etcdctl member add) and start it with an empty data directory. If this is the \
             last copy of the data, keep it, and use etcdutl recover"
        )));
    }
    Ok(())
}

/// The database's membership, updated with the entries after `applied`.
pub(super) fn membership(
    config: &Config,
    entries: &[raftpb::Entry],
    applied: u64,
    database: &Database,
) -> Result<State, OpenError> {
    let mut state = database.state.clone();
    apply_conf_changes(&mut state, entries, applied, config.max_learners)?;
    Ok(state)
}

/// Applies the valid membership changes after index `applied` to `state`, as the applier would.
///
/// # Errors
/// `Refused` if a change cannot be decoded.
pub(crate) fn apply_conf_changes(
    state: &mut State,
    entries: &[raftpb::Entry],
    applied: u64,
    max_learners: usize,
) -> Result<(), OpenError> {
    let conf_change = EntryType::EntryConfChange as i32;
    for entry in entries.iter().filter(|entry| entry.r#type == Some(conf_change)) {
        let index = entry.index.unwrap_or(0);
        if index <= applied {
            continue;
        }
        let data = entry.data.clone().unwrap_or_default();
        let change = raftpb::ConfChange::decode(data).map_err(|e| OpenError::Refused(format!("entry {index}: {e}")))?;
        let max_learners = MemberChange::learner_limit(&change, max_learners);
        let change =
            MemberChange::read(&change).map_err(|text| OpenError::Refused(format!("entry {index}: {text}")))?;
        if change.check(state, max_learners).is_ok() {
            change.apply(state);
        }
    }
    Ok(())
}

fn check_request(index: u64, data: bytes::Bytes) -> Result<(), OpenError> {
    match member::decode_request(data) {
        Ok(_) => Ok(()),
        Err(error) => refuse(format!("WAL entry {index}: {error}")),
    }
}
