//! The leader's view of each member: its match index, its appends in flight, and whether it is active.
//!
//! This is the state for flow control. The replication code queries and updates it, and sends the messages. Followers
//! keep a [`Tracker`] too, but use only its configuration and votes.

mod inflights;
mod tracker;

use std::collections::BTreeMap;
use std::fmt;

pub(crate) use inflights::Inflights;
pub(crate) use tracker::Config;
pub use tracker::Tracker;

/// The progress of every voter and learner, by ID. It is ordered because the order of messages follows it, and test
/// scripts compare that.
pub(crate) type ProgressMap = BTreeMap<u64, Progress>;

/// How the leader replicates to a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum ProgressState {
    /// The member's last matching index is unknown. The leader sends one append at a time, until one is accepted.
    #[default]
    Probe,
    /// The leader pipelines appends, up to the in-flight limits.
    Replicate,
    /// The member needs compacted entries. A snapshot is in flight, and the leader sends no appends.
    Snapshot,
}

impl fmt::Display for ProgressState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ProgressState::Probe => "StateProbe",
            ProgressState::Replicate => "StateReplicate",
            ProgressState::Snapshot => "StateSnapshot",
        })
    }
}

/// A member's replication progress, as the leader knows it.
///
/// `matched < next` always; entries strictly between them are in flight.
#[derive(Debug, Clone)]
pub struct Progress {
    /// The highest index at which the member's Raft log is known to match the leader's.
    pub matched: u64,
    /// The next entry to send.
    pub next: u64,
    pub state: ProgressState,
    /// The index of the snapshot in flight in [`ProgressState::Snapshot`], otherwise 0. That state ends when the member
    /// acknowledges an index from which the leader's Raft log continues, whichever snapshot it applied. The transport's
    /// report also ends it, in case that response was lost.
    pub pending_snapshot: u64,
    /// Whether the member has responded to an append or a heartbeat since the last quorum check.
    pub recent_active: bool,
    /// Appends are paused until the member responds, because a probe is in flight or `inflights` is full.
    pub flow_paused: bool,
    pub inflights: Inflights,
    pub is_learner: bool,
    /// The highest commit index sent to the member. It decreases with `next` when appends are lost, so that it is sent
    /// again.
    sent_commit: u64,
}

impl Progress {
    /// An inactive member, to be probed from `next`.
    pub(crate) fn new(next: u64, inflights: Inflights, is_learner: bool) -> Self {
        assert!(next > 0, "next must be above matched");
        Progress {
            matched: 0,
            next,
            state: ProgressState::Probe,
            pending_snapshot: 0,
            recent_active: false,
            flow_paused: false,
            inflights,
            is_learner,
            sent_commit: 0,
        }
    }

    fn reset_state(&mut self, state: ProgressState) {
        self.flow_paused = false;
        self.pending_snapshot = 0;
        self.state = state;
        self.inflights.clear();
    }

    /// Probes from `matched + 1`, or from the entry after a snapshot that was just delivered.
    pub(crate) fn become_probe(&mut self) {
        let delivered = if self.state == ProgressState::Snapshot {
            self.pending_snapshot
        } else {
            0
        };
        self.reset_state(ProgressState::Probe);
        self.next = self.matched.max(delivered) + 1;
        self.sent_commit = self.sent_commit.min(self.next - 1);
    }

    pub(crate) fn become_replicate(&mut self) {
        self.reset_state(ProgressState::Replicate);
        self.next = self.matched + 1;
    }

    /// Pauses appends while the snapshot at `index` is in flight.
    pub(crate) fn become_snapshot(&mut self, index: u64) {
        self.reset_state(ProgressState::Snapshot);
        self.pending_snapshot = index;
        self.next = index + 1;
        self.sent_commit = index;
    }

    /// Records a sent append of `entries` entries from `next` on, with `bytes` of payload.
    ///
    /// # Panics
    /// In state [`ProgressState::Snapshot`], where no append may be sent.
    pub(crate) fn sent_entries(&mut self, entries: usize, bytes: u64) {
        match self.state {
            ProgressState::Replicate => {
                if entries > 0 {
                    self.next += entries as u64;
                    self.inflights.add(self.next - 1, bytes);
                }
                // With a full window, the leader sends only an empty append for each heartbeat response.
                self.flow_paused = self.inflights.is_full();
            }
            // An empty append may only be carrying the commit index, so it does not pause probing.
            ProgressState::Probe => self.flow_paused |= entries > 0,
            ProgressState::Snapshot => panic!("sending append in unhandled state {}", self.state),
        }
    }

    /// Whether sending the commit index `index` can advance the member's own.
    pub(crate) fn can_bump_commit(&self, index: u64) -> bool {
        // The member cannot commit beyond `next - 1`, the last entry sent to it.
        index > self.sent_commit && self.sent_commit < self.next - 1
    }

    pub(crate) fn sent_commit(&mut self, commit: u64) {
        self.sent_commit = commit;
    }

    /// Records that the member acknowledged `index`. Returns false if the response is stale.
    pub(crate) fn maybe_update(&mut self, index: u64) -> bool {
        if index <= self.matched {
            return false;
        }
        self.matched = index;
        self.next = self.next.max(index.saturating_add(1));
        self.flow_paused = false;
        true
    }

    /// Handles the rejection of an append whose previous index was `rejected`. `match_hint` is where the member's Raft
    /// log may match. Returns false if the rejection is ignored; otherwise lowers `next`, and the caller sends again.
    pub(crate) fn maybe_decr_to(&mut self, rejected: u64, match_hint: u64) -> bool {
        if self.state == ProgressState::Replicate {
            if rejected <= self.matched {
                return false;
            }
            // The hint may belong to any of the appends in flight, so only `matched` is reliable.
            self.next = self.matched + 1;
            self.sent_commit = self.sent_commit.min(self.next - 1);
            return true;
        }
        // Only one probe is in flight, so a rejection of any other index is stale.
        if self.next - 1 != rejected {
            return false;
        }
        // The member has lost entries that it acknowledged. Sending again would loop on the same rejection without a
        // pause. The member detects the loss from the next heartbeat's commit index.
        if rejected > 0 && rejected <= self.matched {
            return false;
        }
        self.next = rejected.min(match_hint.saturating_add(1)).max(self.matched + 1);
        self.sent_commit = self.sent_commit.min(self.next - 1);
        self.flow_paused = false;
        true
    }

    /// Whether entries may not be sent now.
    pub fn is_paused(&self) -> bool {
        self.flow_paused || self.state == ProgressState::Snapshot
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} match={} next={}", self.state, self.matched, self.next)?;
        if self.is_learner {
            f.write_str(" learner")?;
        }
        if self.is_paused() {
            f.write_str(" paused")?;
        }
        if self.pending_snapshot > 0 {
            write!(f, " pendingSnap={}", self.pending_snapshot)?;
        }
        if !self.recent_active {
            f.write_str(" inactive")?;
        }
        if self.inflights.count() > 0 {
            write!(f, " inflight={}", self.inflights.count())?;
            if self.inflights.is_full() {
                f.write_str("[full]")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
