//! The simulation's events, and the queue that orders them by virtual time.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use api::pb::raftpb;
use member::removal::Probe;

use super::Micros;
use super::life::{Image, Work};
use super::requests::{Reply, Request};

/// A variant that concerns one member starts with its host index and, if it must not outlive the process, the
/// incarnation number.
pub(super) enum Event {
    Start(usize),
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
    GiveUp(u64),
    /// A watcher polls its stream, or reconnects.
    Poll(usize),
    /// The operator takes its next step.
    Operate,
    /// A removed member's grace period ends.
    Gone(usize, u64),
    Fault,
    /// A member is killed and restarted, right after it has voted or taken a snapshot.
    Restart(usize, u64),
    /// Partitions end, and full disks get free space.
    Mend,
    /// Fault injection ends, and the cluster must recover.
    Calm,
    Look,
}

struct Planned {
    at: Micros,
    number: u64,
    /// Boxed, because the heap moves its elements often.
    event: Box<Event>,
}

impl PartialEq for Planned {
    fn eq(&self, other: &Planned) -> bool {
        self.number == other.number
    }
}

impl Eq for Planned {}

impl PartialOrd for Planned {
    fn partial_cmp(&self, other: &Planned) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Planned {
    fn cmp(&self, other: &Planned) -> Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

#[derive(Default)]
pub(super) struct Agenda {
    heap: BinaryHeap<Reverse<Planned>>,
    planned: u64,
}

impl Agenda {
    pub fn add(&mut self, at: Micros, event: Event) {
        self.planned += 1;
        let number = self.planned;
        let event = Box::new(event);
        self.heap.push(Reverse(Planned { at, number, event }));
    }

    /// Cancels the events for which `keep` returns false.
    pub fn retain(&mut self, keep: impl Fn(&Event) -> bool) {
        self.heap.retain(|Reverse(planned)| keep(&planned.event));
    }

    /// Removes the earliest event. Events with equal times leave in the order in which they were pushed.
    pub fn next(&mut self) -> Option<(Micros, Event)> {
        self.heap.pop().map(|Reverse(planned)| (planned.at, *planned.event))
    }
}
