//! What the log will bring: looked at before anything is started, so that a start that cannot go well does not begin.

use api::MemberId;
use api::pb::raftpb::{self, EntryType};
use api::pb::walpb;
use prost::Message;
use wal::Opened;
use world::recovery::{Way, takes};

use super::database::Database;
use super::{Config, OpenError, refuse};
use crate::cluster::{Member, MemberChange, State};
use crate::request;

/// Refuses a log that has lost what the database holds.
pub(super) fn check_complete(
    config: &Config,
    log: &Opened,
    snapshot: &walpb::Snapshot,
    database: &Database,
) -> Result<(), OpenError> {
    let start = snapshot.index.unwrap_or(0);
    let last = log.entries.last().map_or(start, |entry| entry.index.unwrap_or(0));
    let held = database.backend.consistent_index().0;
    if held > last {
        return refuse(format!(
            "{} has applied Raft entries up to index {held}, but the WAL in {} ends at index {last}: {} acknowledged \
             entries are lost from it (it was truncated or overwritten, or the directory mixes two different copies). \
             Starting would reuse those indexes and silently drop new writes. Put the matching WAL back; or save this \
             database ({}) and restore it into a new data directory with `etcdutl snapshot restore --skip-hash-check`",
            config.db_path().display(),
            config.wal_dir().display(),
            held - last,
            config.db_path().display(),
        ));
    }
    Ok(())
}

/// Refuses a log whose entries this version cannot apply, and one by whose committed entries this member is removed.
/// Gives the membership as those entries make it.
pub(super) fn check(config: &Config, log: &Opened, database: &Database, member: MemberId) -> Result<State, OpenError> {
    let held = database.backend.consistent_index().0;
    for entry in log.entries.iter().filter(|entry| entry.index.unwrap_or(0) > held) {
        let data = entry.data.clone().unwrap_or_default();
        if entry.r#type.unwrap_or(0) == EntryType::EntryNormal as i32 && !data.is_empty() {
            check_request(entry.index.unwrap_or(0), data)?;
        }
    }
    let commit = log.hard_state.commit.unwrap_or(0);
    let committed = log.entries.partition_point(|entry| entry.index.unwrap_or(0) <= commit);
    if held > 0 && log.entries[..committed].last().is_some_and(|entry| entry.index.unwrap_or(0) > held) {
        takes(Way::EntriesRepeated);
    }
    let members = membership(config, &log.entries[..committed], held, database)?;
    check_not_removed(&members, member)?;
    if held == 0 {
        check_own(config, &members, member)?;
    }
    Ok(members)
}

/// Refuses the log of another member, which `--wal-dir` of two members on one machine leads to: a member without a
/// database would take it over with the other's identity. Nobody who has lost a database starts it with another name
/// and other addresses.
fn check_own(config: &Config, members: &State, member: MemberId) -> Result<(), OpenError> {
    // One who has joined has no name before it first serves.
    let is_other = |found: &&Member| {
        let known = found.peer_urls.iter().any(|url| config.peer_urls.contains(url));
        config.wal_dir.is_some() && !found.name.is_empty() && found.name != config.name && !known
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

pub(super) fn check_not_removed(members: &State, member: MemberId) -> Result<(), OpenError> {
    if members.removed.contains(&member.0) {
        return refuse(format!(
            "member {member} has been permanently removed from the cluster, and member IDs are never reused. To \
             rejoin, add it again (etcdctl member add) and start it with an empty data directory"
        ));
    }
    Ok(())
}

/// The membership of the database, carried on by the entries behind `held`.
pub(super) fn membership(
    config: &Config,
    entries: &[raftpb::Entry],
    held: u64,
    database: &Database,
) -> Result<State, OpenError> {
    let mut state = database.state.clone();
    carry_on(&mut state, entries, held, config.max_learners)?;
    Ok(state)
}

/// Makes the membership changes of the entries behind `held` that the membership allows, as applying them does.
///
/// # Errors
/// `Refused` for a change that can't be read.
pub fn carry_on(state: &mut State, entries: &[raftpb::Entry], held: u64, max_learners: usize) -> Result<(), OpenError> {
    let conf_change = EntryType::EntryConfChange as i32;
    for entry in entries.iter().filter(|entry| entry.r#type == Some(conf_change)) {
        let index = entry.index.unwrap_or(0);
        if index <= held {
            continue;
        }
        let data = entry.data.clone().unwrap_or_default();
        let change = raftpb::ConfChange::decode(data).map_err(|e| OpenError::Refused(format!("entry {index}: {e}")))?;
        let max_learners = MemberChange::learner_limit(&change, max_learners);
        let change =
            MemberChange::read(&change).map_err(|text| OpenError::Refused(format!("entry {index}: {text}")))?;
        if change.check(state, max_learners).is_ok() {
            change.carry_out(state);
        }
    }
    Ok(())
}

fn check_request(index: u64, data: bytes::Bytes) -> Result<(), OpenError> {
    match request::decode(data) {
        Ok(_) => Ok(()),
        Err(error) => refuse(format!("WAL entry {index}: {error}")),
    }
}
