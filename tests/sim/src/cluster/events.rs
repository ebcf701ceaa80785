//! The simulation's events, and the queue that orders them by virtual time.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use api::pb::raftpb;
use lifecycle::Probe;

use super::Micros;
use super::incarnation::{Image, Work};
use super::requests::{Reply, Request};

/// A variant that concerns one member starts with its host index and, if it must not outlive the process, the
/// incarnation number.
pub(super) enum Event {
    Start(usize),
    /// The next action of the process that started at this time.
    Lifecycle(usize, Micros, Box<lifecycle::Action>),
    Tick(usize, u64),
    Work(usize, u64, Work),
    /// A Raft message arrives: the sender's host, the receiver's host, and the message.
    Message(usize, usize, Box<raftpb::Message>),
    /// A snapshot arrives: the sender's host and incarnation, the receiver's host, and the snapshot.
    Image(usize, u64, usize, Box<Image>),
    /// The transport reports that a message to the peer with this ID was lost.
    Unreachable(usize, u64, u64),
    /// The transport returns a forwarded proposal as never sent.
    Unsent(usize, u64, Box<raftpb::Message>),
    /// The sender of a snapshot learns whether the peer with this ID received it.
    SnapshotSent(usize, u64, u64, bool),
    /// A removal detector's probe reaches its address.
    Probe(usize, u64, Probe),
    /// The peers hash their stores for this round of a corruption check, up to this revision.
    Hashes(usize, u64, u64, i64),
    /// The request of the call with this ID arrives at a host.
    Request(usize, u64, Request),
    Reply(u64, Reply),
    /// A client starts its next call.
    Client(usize),
    /// A client stops waiting for the call with this ID.
    CallTimeout(u64),
    /// A watcher polls its stream, or reconnects.
    Poll(usize),
    /// The operator takes its next step.
    Operate,
    /// A removed member's grace period ends.
    Decommission(usize, u64),
    Fault,
    GrayFault,
    /// A member is killed and restarted, right after it has voted or taken a snapshot.
    Restart(usize, u64),
    /// Partitions end, and full disks get free space.
    Heal,
    /// Fault injection ends, and the cluster must recover.
    EndFaults,
    CheckRecovery,
}

struct Scheduled {
    at: Micros,
    sequence: u64,
    /// Boxed, because the heap moves its elements often.
    event: Box<Event>,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Scheduled) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Scheduled) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Scheduled) -> Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

#[derive(Default)]
pub(super) struct EventQueue {
    heap: BinaryHeap<Reverse<Scheduled>>,
    last_sequence: u64,
}

impl EventQueue {
    pub(crate) fn push(&mut self, at: Micros, event: Event) {
        self.last_sequence += 1;
        let sequence = self.last_sequence;
        let event = Box::new(event);
        self.heap.push(Reverse(Scheduled { at, sequence, event }));
    }

    /// Cancels the events for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Event) -> bool) {
        self.heap.retain(|Reverse(scheduled)| keep(&scheduled.event));
    }

    /// Removes the earliest event. Events with equal times leave in the order in which they were pushed.
    pub(crate) fn pop(&mut self) -> Option<(Micros, Event)> {
        self.heap.pop().map(|Reverse(scheduled)| (scheduled.at, *scheduled.event))
    }
}
