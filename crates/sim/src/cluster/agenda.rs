//! What is going to happen, in the order of its times.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use api::pb::raftpb;
use member::removal::Probe;

use super::Micros;
use super::life::{Image, Work};
use super::requests::{Reply, Request};

pub(super) enum Event {
    Start(usize),
    Tick(usize, u64),
    Work(usize, u64, Work),
    Message(usize, usize, Box<raftpb::Message>),
    /// The state of one member on its way to another: from whom, in which life.
    Image(usize, u64, usize, Box<Image>),
    /// A message to this member was lost, and the transport noticed.
    Unreachable(usize, u64, u64),
    /// A proposal that was not sent.
    Unsent(usize, u64, Box<raftpb::Message>),
    /// Whether a snapshot was received by this member.
    SnapshotSent(usize, u64, u64, bool),
    /// A removal detector's probe reaches its address.
    Probe(usize, u64, Probe),
    /// The peers hash their data for a round of a corruption check, up to a revision.
    Hashes(usize, u64, u64, i64),
    Request(usize, u64, Request),
    Reply(u64, Reply),
    Client(usize),
    GiveUp(u64),
    Poll(usize),
    Operate,
    /// The time of a removed member is over.
    Gone(usize, u64),
    Fault,
    /// A member has just voted or taken a snapshot, and is killed.
    Restart(usize, u64),
    Mend,
    Calm,
    Look,
}

struct Planned {
    at: Micros,
    number: u64,
    /// In its own place: the heap moves what it holds, again and again.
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

    /// Drops what is not to happen any more.
    pub fn retain(&mut self, keep: impl Fn(&Event) -> bool) {
        self.heap.retain(|Reverse(planned)| keep(&planned.event));
    }

    pub fn next(&mut self) -> Option<(Micros, Event)> {
        self.heap.pop().map(|Reverse(planned)| (planned.at, *planned.event))
    }
}
