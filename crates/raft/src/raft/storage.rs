//! The messages to and from the local append and apply threads.
//!
//! A `MsgStorageAppendResp` carries the last entry's ID and the term in which the write was requested. It marks entries
//! stable only in that term, to avoid an ABA problem: while a write is in flight, a second leader can replace its
//! entries, and a third can restore them. Index and entry term then match again, but the second write is still in
//! flight and will overwrite the first. This cannot happen within one term. Every term change causes a write, so a
//! response in the new term always follows, and no entry stays unstable forever.

use api::pb::raftpb::{Entry, Message, MessageType, Snapshot};

use super::Raft;
use crate::log::size::{encoded_size, payload_size};
use crate::log::{EntryId, Storage};
use crate::message::{last_index, message};
use crate::{LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, Ready};

impl<S: Storage> Raft<S> {
    /// Builds the `MsgStorageAppend` for the entries, hard state and snapshot of `ready`. Its `responses` are to be
    /// delivered after the write. Returns `None` if there is nothing to write and no waiting response.
    pub(crate) fn storage_append(&mut self, ready: &Ready) -> Option<Message> {
        let is_needed = !ready.entries.is_empty()
            || ready.hard_state.is_some()
            || ready.snapshot.is_some()
            || !self.messages_after_append.is_empty();
        if !is_needed {
            return None;
        }
        let mut responses = std::mem::take(&mut self.messages_after_append);
        // This follows the node's own `MsgAppResp`, so that handling it finds the entries' terms in the unstable log.
        responses.extend(self.storage_append_response(ready));
        let hard_state = ready.hard_state.unwrap_or_default();
        Some(Message {
            from: Some(self.id),
            entries: ready.entries.clone(),
            term: hard_state.term,
            vote: hard_state.vote,
            commit: hard_state.commit,
            snapshot: ready.snapshot.clone(),
            responses,
            ..message(MessageType::MsgStorageAppend, LOCAL_APPEND_THREAD)
        })
    }

    /// The response to a write. If any entries are unstable, even a write without entries has one: see the module
    /// documentation.
    pub(crate) fn storage_append_response(&self, ready: &Ready) -> Option<Message> {
        let unstable = self.log.unstable.len() > 0;
        if !unstable && ready.snapshot.is_none() {
            return None;
        }
        let last = if unstable { self.log.last_id() } else { EntryId::default() };
        Some(Message {
            from: Some(LOCAL_APPEND_THREAD),
            term: Some(self.term),
            index: Some(last.index),
            log_term: Some(last.term),
            snapshot: ready.snapshot.clone(),
            ..message(MessageType::MsgStorageAppendResp, self.id)
        })
    }

    /// Builds the `MsgStorageApply` for committed entries.
    pub(crate) fn storage_apply(&self, committed: &[Entry]) -> Option<Message> {
        (!committed.is_empty()).then(|| Message {
            from: Some(self.id),
            entries: committed.to_vec(),
            responses: vec![self.storage_apply_response(committed)],
            ..message(MessageType::MsgStorageApply, LOCAL_APPLY_THREAD)
        })
    }

    /// The response to `MsgStorageApply`. It has no term, because committed entries stay committed in every term.
    pub(crate) fn storage_apply_response(&self, committed: &[Entry]) -> Message {
        Message {
            from: Some(LOCAL_APPLY_THREAD),
            entries: committed.to_vec(),
            ..message(MessageType::MsgStorageApplyResp, self.id)
        }
    }

    pub(super) fn handle_storage_append_response(&mut self, response: Message) {
        if response.index() != 0 {
            self.log.unstable.stable_to(EntryId {
                term: response.log_term(),
                index: response.index(),
            });
        }
        if let Some(snapshot) = &response.snapshot {
            self.applied_snapshot(snapshot);
        }
    }

    pub(super) fn handle_storage_apply_response(&mut self, response: &Message) {
        if let Some(index) = last_index(&response.entries) {
            self.applied_to(index, encoded_size(&response.entries));
            self.shrink_uncommitted(payload_size(&response.entries));
        }
    }

    pub(super) fn applied_snapshot(&mut self, snapshot: &Snapshot) {
        let index = EntryId::of_snapshot(snapshot).index;
        self.log.unstable.stable_snapshot_to(index);
        self.applied_to(index, 0);
    }

    fn applied_to(&mut self, index: u64, size: u64) {
        self.log.applied_to(index.max(self.log.applied), size);
        self.leave_joint_if_due();
    }
}
