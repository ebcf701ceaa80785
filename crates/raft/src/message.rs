//! Constructs and classifies messages, and validates those from peers.

use api::pb::raftpb::{Entry, Message, MessageType};

use crate::log::EntryId;
use crate::{LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, NONE, StepError};

/// No real cluster reaches this term or index, and arithmetic on smaller values cannot overflow.
const TERM_AND_INDEX_LIMIT: u64 = 1 << 62;

pub(crate) fn message(kind: MessageType, to: u64) -> Message {
    Message {
        r#type: Some(kind as i32),
        to: Some(to),
        ..Message::default()
    }
}

/// The message's type, or `None` if it is unknown. The generated accessor would return `MsgHup` instead.
pub(crate) fn kind_of(message: &Message) -> Option<MessageType> {
    MessageType::try_from(message.r#type.unwrap_or_default()).ok()
}

pub(crate) fn is_local_target(id: u64) -> bool {
    id == LOCAL_APPEND_THREAD || id == LOCAL_APPLY_THREAD
}

/// Types that never cross the network.
pub(crate) fn is_local(kind: MessageType) -> bool {
    use MessageType::*;
    matches!(
        kind,
        MsgHup
            | MsgBeat
            | MsgUnreachable
            | MsgSnapStatus
            | MsgCheckQuorum
            | MsgStorageAppend
            | MsgStorageAppendResp
            | MsgStorageApply
            | MsgStorageApplyResp
    )
}

/// Response types, which are accepted only from members of the configuration and from the local storage.
pub(crate) fn is_response(kind: MessageType) -> bool {
    use MessageType::*;
    matches!(
        kind,
        MsgAppResp
            | MsgVoteResp
            | MsgHeartbeatResp
            | MsgUnreachable
            | MsgReadIndexResp
            | MsgPreVoteResp
            | MsgStorageAppendResp
            | MsgStorageApplyResp
    )
}

/// Validates a peer's message before it is stepped, so that it cannot cause a panic or an overflow.
///
/// # Errors
/// `Malformed`. No correct node sends such a message. Go raft panics on some, and mishandles others.
pub(crate) fn validate(message: &Message, kind: MessageType, own_id: u64) -> Result<(), StepError> {
    use MessageType::*;
    let from = message.from();
    let snapshot = message.snapshot.as_ref().map_or(EntryId::default(), EntryId::of_snapshot);
    let numbers = [
        message.term(),
        message.log_term(),
        message.index(),
        message.commit(),
        message.reject_hint(),
        snapshot.term,
        snapshot.index,
    ];
    let is_valid = numbers.iter().all(|number| *number < TERM_AND_INDEX_LIMIT)
        && !is_local_target(from)
        && match kind {
            MsgApp => is_valid_request(message, own_id) && is_valid_log_slice(message),
            MsgVote | MsgPreVote | MsgHeartbeat | MsgSnap => is_valid_request(message, own_id),
            // A leader never rejects its own append.
            MsgAppResp if from == own_id => message.term() != 0 && !message.reject(),
            MsgAppResp | MsgVoteResp | MsgPreVoteResp | MsgHeartbeatResp => from != NONE && message.term() != 0,
            MsgProp => !message.entries.is_empty(),
            MsgReadIndex => message.entries.len() == 1,
            _ => true,
        };
    if is_valid { Ok(()) } else { Err(StepError::Malformed) }
}

/// A request must have a term, and a sender other than this node.
fn is_valid_request(message: &Message, own_id: u64) -> bool {
    let from = message.from();
    from != NONE && from != own_id && message.term() != 0
}

/// Whether the entries of a `MsgApp` continue from its previous entry without a gap, with terms that never decrease and
/// do not exceed the sender's.
fn is_valid_log_slice(message: &Message) -> bool {
    let mut prev = EntryId {
        term: message.log_term(),
        index: message.index(),
    };
    message.entries.iter().all(|entry| {
        let follows = entry.index() == prev.index + 1 && entry.term() >= prev.term.max(1);
        prev = EntryId {
            term: entry.term(),
            index: entry.index(),
        };
        follows
    }) && prev.term <= message.term()
}

pub(crate) fn last_index(entries: &[Entry]) -> Option<u64> {
    entries.last().map(Entry::index)
}
