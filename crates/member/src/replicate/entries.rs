//! Conversions between Raft entries and this crate's proposals and committed entries.

use api::pb::raftpb::{self, ConfChangeType, EntryType};
use api::{RaftIndex, Term};
use prost::Message;

use super::{Committed, EntryKind, Proposal, ProposalId};

/// The position of an entry. Positions are ordered by term, then by index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub term: u64,
    pub index: u64,
}

pub(super) fn entry_kind(entry: &raftpb::Entry) -> Option<EntryKind> {
    match EntryType::try_from(entry.r#type.unwrap_or(0)) {
        Ok(EntryType::EntryNormal) => Some(EntryKind::Normal),
        Ok(EntryType::EntryConfChange) => Some(EntryKind::ConfChange),
        // No etcd version proposes a `ConfChangeV2`, and all of them crash on one.
        Ok(EntryType::EntryConfChangeV2) | Err(_) => None,
    }
}

pub(super) fn entry_of(proposal: &Proposal) -> raftpb::Entry {
    let kind = match proposal.kind {
        EntryKind::Normal => EntryType::EntryNormal,
        EntryKind::ConfChange => EntryType::EntryConfChange,
    };
    raftpb::Entry {
        r#type: Some(kind as i32),
        term: None,
        index: None,
        data: Some(proposal.data.clone()),
    }
}

/// The inverse of [`entry_of`]. An entry that cannot be decoded gets ID 0, for which no caller waits.
pub(super) fn proposal_of(entry: &raftpb::Entry, kind: EntryKind) -> Proposal {
    let data = entry.data.clone().unwrap_or_default();
    let id = match kind {
        EntryKind::Normal => crate::request::summarize(data.clone()).map_or(0, |request| request.id),
        EntryKind::ConfChange => raftpb::ConfChange::decode(data.clone()).map_or(0, |change| change.id()),
    };
    Proposal {
        id: ProposalId(id),
        kind,
        data,
        of_leader: false,
    }
}

pub(super) fn committed(entry: &raftpb::Entry, kind: EntryKind) -> Committed {
    Committed {
        index: RaftIndex(entry.index.unwrap_or(0)),
        term: Term(entry.term.unwrap_or(0)),
        kind,
        data: entry.data.clone().unwrap_or_default(),
    }
}

/// An entry that removes a member.
pub(super) struct Removal {
    pub index: u64,
    pub member: u64,
}

pub(super) fn removals(entries: &[raftpb::Entry]) -> impl Iterator<Item = Removal> {
    entries
        .iter()
        .filter(|entry| entry_kind(entry) == Some(EntryKind::ConfChange))
        .filter_map(|entry| {
            let change = raftpb::ConfChange::decode(entry.data.clone().unwrap_or_default()).ok()?;
            let removes = change.r#type() == ConfChangeType::ConfChangeRemoveNode;
            removes.then(|| Removal {
                index: entry.index(),
                member: change.node_id(),
            })
        })
}

/// The members that the entries up to index `commit` remove.
pub(super) fn removed(entries: &[raftpb::Entry], commit: u64) -> Vec<u64> {
    let committed = removals(entries).take_while(|removal| removal.index <= commit);
    committed.map(|removal| removal.member).collect()
}
