//! WAL batches in flight, and the Raft messages that must wait until they are durable.
//!
//! Each of Raft's `MsgStorageAppend` requests carries the responses that depend on the write. This module keeps both in
//! order, and releases a response only after the WAL has synced its batch. A change of only the commit index causes no
//! write: it is included in the next batch.

use std::collections::VecDeque;

use api::pb::raftpb::{self, Message, MessageType};

use super::{LogAck, LogBatch};

/// A batch that was passed to the WAL, and is not durable yet.
#[derive(Debug)]
struct InFlight {
    ack: LogAck,
    snapshot: Option<raftpb::Snapshot>,
    responses: Vec<Message>,
    /// The batch's age in ticks.
    ticks: u32,
}

/// What a sync has released.
#[derive(Debug, Default)]
pub(super) struct Durable {
    /// The messages that waited for it, both to peers and to the local Raft node.
    pub responses: Vec<Message>,
    /// A received snapshot that the WAL has now recorded.
    pub snapshot: Option<raftpb::Snapshot>,
}

#[derive(Debug)]
pub(super) struct WalWrites {
    in_flight: VecDeque<InFlight>,
    next_ack: u64,
    /// Raft's current hard state. `written` is the last one that was passed to the WAL.
    current: raftpb::HardState,
    written: raftpb::HardState,
    /// Drop the MsgAppResp from the next request.
    suppress_response: bool,
}

impl WalWrites {
    /// `written` is the hard state found in the WAL. `commit` may be higher than its commit index.
    pub(crate) fn new(written: raftpb::HardState, commit: u64) -> WalWrites {
        let mut current = written;
        if commit > written.commit() {
            current.commit = Some(commit);
        }
        WalWrites {
            in_flight: VecDeque::new(),
            next_ack: 1,
            current,
            written,
            suppress_response: false,
        }
    }

    /// Suppresses the response to the append that Raft has just stepped.
    pub(crate) fn suppress_next_response(&mut self) {
        self.suppress_response = true;
    }

    /// Takes a `MsgStorageAppend`, and returns the batch to write. If there is nothing to write, `Err` holds the
    /// responses to deliver now; it is empty if they must wait for a batch in flight.
    pub(crate) fn prepare_batch(&mut self, mut request: Message) -> Result<LogBatch, Vec<Message>> {
        if std::mem::take(&mut self.suppress_response) {
            request.responses.retain(|response| response.r#type() != MessageType::MsgAppResp);
        }
        if request.term.unwrap_or(0) != 0 {
            self.current = raftpb::HardState {
                term: request.term,
                vote: Some(request.vote.unwrap_or(0)),
                commit: Some(request.commit.unwrap_or(0)),
            };
        }
        let term_or_vote_changed = self.current.term != self.written.term || self.current.vote != self.written.vote;
        if !term_or_vote_changed && request.entries.is_empty() && request.snapshot.is_none() {
            return match self.in_flight.back_mut() {
                // A response must not overtake the responses to earlier requests.
                Some(last) => {
                    for response in request.responses {
                        // Raft repeats its pending responses with each change of the commit index.
                        if !last.responses.contains(&response) {
                            last.responses.push(response);
                        }
                    }
                    Err(Vec::new())
                }
                None => Err(request.responses),
            };
        }
        let ack = self.next_ack();
        self.in_flight.push_back(InFlight {
            ack,
            snapshot: request.snapshot.clone(),
            responses: request.responses,
            ticks: 0,
        });
        Ok(LogBatch {
            snapshot: request.snapshot,
            entries: request.entries,
            hard_state: self.take_changed_hard_state(),
            must_sync: true,
            ack,
        })
    }

    /// A batch with only the hard state, if that has changed since the last batch. It needs no sync.
    pub(crate) fn flush_hard_state(&mut self) -> Option<LogBatch> {
        let hard_state = self.take_changed_hard_state()?;
        Some(LogBatch {
            snapshot: None,
            entries: Vec::new(),
            hard_state: Some(hard_state),
            must_sync: false,
            ack: self.next_ack(),
        })
    }

    /// A batch that writes the hard state again and syncs it, to measure the disk; `None` unless the WAL is idle.
    pub(crate) fn sync_hard_state(&mut self) -> Option<LogBatch> {
        if !self.in_flight.is_empty() {
            return None;
        }
        let ack = self.next_ack();
        self.in_flight.push_back(InFlight {
            ack,
            snapshot: None,
            responses: Vec::new(),
            ticks: 0,
        });
        self.written = self.current;
        Some(LogBatch {
            snapshot: None,
            entries: Vec::new(),
            hard_state: Some(self.current),
            must_sync: true,
            ack,
        })
    }

    /// Releases the batches up to `ack`, which the WAL has synced.
    pub(crate) fn synced(&mut self, ack: LogAck) -> Durable {
        assert!(ack.0 < self.next_ack, "the WAL acknowledged an unknown batch");
        let mut durable = Durable::default();
        while let Some(batch) = self.in_flight.pop_front_if(|batch| batch.ack <= ack) {
            // A newer snapshot supersedes an older one.
            durable.snapshot = batch.snapshot.or(durable.snapshot);
            durable.responses.extend(batch.responses);
        }
        durable
    }

    /// Counts a tick. Returns the age of the oldest batch in ticks.
    pub(crate) fn tick(&mut self) -> u32 {
        for batch in &mut self.in_flight {
            batch.ticks += 1;
        }
        self.oldest_ticks()
    }

    pub(crate) fn oldest_ticks(&self) -> u32 {
        self.in_flight.front().map_or(0, |batch| batch.ticks)
    }

    fn next_ack(&mut self) -> LogAck {
        let ack = LogAck(self.next_ack);
        self.next_ack += 1;
        ack
    }

    fn take_changed_hard_state(&mut self) -> Option<raftpb::HardState> {
        let has_changed = self.current != self.written;
        self.written = self.current;
        has_changed.then_some(self.current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_only_update_needs_no_sync_and_duplicates_no_response() {
        let mut log = WalWrites::new(raftpb::HardState::default(), 0);
        let stable = Message {
            index: Some(5),
            ..Message::default()
        };
        let write = |entries: Vec<raftpb::Entry>, commit| Message {
            term: Some(1),
            commit: Some(commit),
            entries,
            responses: vec![stable.clone()],
            ..Message::default()
        };
        let batch = log
            .prepare_batch(write(vec![raftpb::Entry::default()], 3))
            .expect("something to write");
        assert_eq!(
            log.prepare_batch(write(Vec::new(), 4)),
            Err(Vec::new()),
            "waits for the previous batch"
        );
        assert_eq!(
            log.flush_hard_state().expect("a commit index").hard_state.expect("it").commit,
            Some(4)
        );
        assert_eq!(log.flush_hard_state(), None, "told");
        assert_eq!(log.synced(batch.ack).responses, [stable]);
    }

    #[test]
    fn a_sync_releases_no_response_of_a_later_batch() {
        let mut log = WalWrites::new(raftpb::HardState::default(), 0);
        let write = Message {
            entries: vec![raftpb::Entry::default()],
            responses: vec![Message::default()],
            ..Message::default()
        };
        let batches = [write.clone(), write].map(|write| log.prepare_batch(write).expect("something to write"));
        assert_eq!(batches.map(|batch| log.synced(batch.ack).responses.len()), [1, 1]);
    }
}
