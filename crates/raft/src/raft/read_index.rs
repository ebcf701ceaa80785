//! ReadIndex: linearizable reads without a Raft log entry (Raft thesis, section 6.4). The leader records its commit
//! index, and returns it once a quorum has confirmed its leadership.
//!
//! The leader counts read requests, and sends the count as the heartbeat context. A peer that echoes `n` confirms the
//! first `n` requests. The caller's context is not used for this, because it may repeat, and the echo of an earlier
//! request must not confirm a later one (etcd-io/raft#397).

use std::collections::{BTreeMap, VecDeque};

use api::pb::raftpb::{Message, MessageType};
use bytes::Bytes;

use super::Raft;
use crate::log::Storage;
use crate::logger::error;
use crate::message::message;
use crate::quorum::Joint;
use crate::{NONE, ReadOnlyOption, ReadState};

/// A read index request that waits for a quorum.
pub(super) struct PendingRead {
    request: Message,
    /// The commit index when the request arrived.
    index: u64,
}

/// The read index requests of one leader term, in order of arrival.
#[derive(Default)]
pub(super) struct ReadOnly {
    /// How many reads each member has confirmed.
    acks: BTreeMap<u64, u64>,
    waiting: VecDeque<PendingRead>,
    /// The number of confirmed requests, which all precede those in `waiting`.
    confirmed: u64,
}

impl ReadOnly {
    fn add(&mut self, index: u64, request: Message) {
        self.waiting.push_back(PendingRead { request, index });
    }

    /// How many reads there have been in this term.
    fn count(&self) -> u64 {
        self.confirmed + self.waiting.len() as u64
    }

    /// The heartbeat context whose echo confirms all waiting requests, or `None` if there are none.
    pub(crate) fn heartbeat_context(&self) -> Option<Bytes> {
        (!self.waiting.is_empty()).then(|| Bytes::copy_from_slice(&self.count().to_le_bytes()))
    }

    /// Records a member's echo. Ignores a context that is too short (Go raft panics) or has a count not yet reached.
    fn acknowledge(&mut self, from: u64, context: &[u8]) {
        let Some(bytes) = context.first_chunk::<8>() else {
            return;
        };
        let count = u64::from_le_bytes(*bytes);
        if count <= self.count() {
            let known = self.acks.entry(from).or_default();
            *known = count.max(*known);
        }
    }

    /// Removes and returns the requests that a quorum has confirmed.
    fn advance(&mut self, voters: &Joint) -> impl Iterator<Item = PendingRead> + use<> {
        let confirmed = voters
            .committed_index(|id| self.acks.get(&id).copied())
            .clamp(self.confirmed, self.count());
        let done = self.waiting.drain(..(confirmed - self.confirmed) as usize).collect::<Vec<_>>();
        self.confirmed = confirmed;
        done.into_iter()
    }
}

impl<S: Storage> Raft<S> {
    /// Handles a read index request on the leader, whether local or forwarded by a follower.
    pub(super) fn handle_read_index(&mut self, request: Message) {
        if self.is_only_voter() {
            self.respond_to_read(request, self.log.committed);
        } else if !self.committed_in_term() {
            // Until this leader commits an entry of its term, its commit index may lag writes that an earlier leader
            // has acknowledged.
            self.pending_reads.push(request);
        } else {
            self.begin_read(request);
        }
    }

    /// Whether this node alone is a quorum. Go raft only checks that there is one voter, so a removed leader would
    /// serve stale reads.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.tracker.is_singleton() && self.tracker.config.voters.contains(self.id)
    }

    fn committed_in_term(&self) -> bool {
        self.log.term_or_zero(self.log.committed) == self.term
    }

    fn begin_read(&mut self, request: Message) {
        let committed = self.log.committed;
        match self.config.read_only_option {
            ReadOnlyOption::Safe => {
                self.read_only.add(committed, request);
                let count = self.read_only.count();
                self.read_only.acknowledge(self.id, &count.to_le_bytes());
                self.broadcast_heartbeat();
            }
            ReadOnlyOption::LeaseBased => self.respond_to_read(request, committed),
        }
    }

    /// Starts the requests that waited for the first commit of this term.
    pub(super) fn release_pending_reads(&mut self) {
        if self.pending_reads.is_empty() {
            return;
        }
        if !self.committed_in_term() {
            error!(
                self.logger,
                "pending MsgReadIndex should be released only after first commit in current term"
            );
            return;
        }
        for request in std::mem::take(&mut self.pending_reads) {
            self.begin_read(request);
        }
    }

    /// Records a peer's echo of a heartbeat context, and responds to the requests that now have a quorum.
    pub(super) fn confirm_reads(&mut self, from: u64, context: &[u8]) {
        if self.config.read_only_option != ReadOnlyOption::Safe || context.is_empty() {
            return;
        }
        self.read_only.acknowledge(from, context);
        for read in self.read_only.advance(&self.tracker.config.voters) {
            self.respond_to_read(read.request, read.index);
        }
    }

    /// Returns the read index to the local application, or to the follower that forwarded the request.
    fn respond_to_read(&mut self, mut request: Message, index: u64) {
        let from = request.from();
        if from == NONE || from == self.id {
            let context = request.entries.first_mut().and_then(|entry| entry.data.take());
            self.read_states.push(ReadState {
                index,
                request_ctx: context.unwrap_or_default(),
            });
        } else {
            self.send(Message {
                index: Some(index),
                entries: request.entries,
                ..message(MessageType::MsgReadIndexResp, from)
            });
        }
    }
}
