//! The simulated cluster: its network, fault injection and invariant checks.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use ::world::{Rng, SplitMix};
use api::pb::raftpb::{ConfChange, ConfChangeType, ConfState, Entry, Message, MessageType, Snapshot, SnapshotMetadata};
use bytes::Bytes;
use raft::{Config, MemoryStorage, Role};

use super::node::{Disk, Node, Outcome};

/// Everything a run depends on.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    seed: u64,
    voters: u64,
    pre_vote: bool,
    check_quorum: bool,
    step_down_on_removal: bool,
    membership: bool,
    max_size_per_msg: u64,
    max_committed_size: u64,
    max_inflight_msgs: usize,
    /// The percentages of messages that are lost and duplicated.
    loss_percent: u64,
    duplicate_percent: u64,
}

impl Options {
    pub(crate) fn derive(seed: u64) -> Options {
        let mut rng = SplitMix(seed);
        Options {
            seed,
            voters: [3, 3, 4, 5][rng.below(4) as usize],
            pre_vote: rng.below(2) == 0,
            check_quorum: rng.below(2) == 0,
            step_down_on_removal: rng.below(2) == 0,
            membership: rng.below(2) == 0,
            max_size_per_msg: [0, 40, 1 << 20][rng.below(3) as usize],
            max_committed_size: [1, 60, 1 << 20][rng.below(3) as usize],
            max_inflight_msgs: [1, 3, 256][rng.below(3) as usize],
            loss_percent: [0, 5, 20][rng.below(3) as usize],
            duplicate_percent: [0, 10][rng.below(2) as usize],
        }
    }
}

/// Event counts, to detect a simulation that exercises nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    leaders: u64,
    applied: u64,
    reads: u64,
    snapshots: u64,
    restarts: u64,
    changes: u64,
}

impl Counts {
    pub(crate) fn all_happened(&self) -> bool {
        [self.leaders, self.applied, self.reads, self.snapshots, self.restarts, self.changes]
            .iter()
            .all(|count| *count >= 30)
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.leaders += other.leaders;
        self.applied += other.applied;
        self.reads += other.reads;
        self.snapshots += other.snapshots;
        self.restarts += other.restarts;
        self.changes += other.changes;
    }
}

pub(crate) struct World {
    options: Options,
    rng: SplitMix,
    nodes: BTreeMap<u64, Node>,
    network: Vec<Message>,
    /// The node that is partitioned from all others.
    isolated: Option<u64>,
    /// The leader of each term that had one.
    leaders: BTreeMap<u64, u64>,
    /// The entry that was first applied at each index, on any node.
    history: BTreeMap<u64, Entry>,
    /// The minimum valid read index of each request, by its context.
    reads: BTreeMap<u64, u64>,
    pub counts: Counts,
}

/// The number of nodes. Not all are initial members.
const NODES: u64 = 6;

impl World {
    pub(crate) fn new(options: Options) -> World {
        let voters: Vec<u64> = (1..=options.voters).collect();
        let members = ConfState {
            voters,
            ..ConfState::default()
        };
        let nodes = (1..=NODES)
            .map(|id| (id, Node::start(node_config(&options, id), initial_disk(&members, id))))
            .collect();
        World {
            rng: SplitMix(options.seed ^ 0x5eed),
            options,
            nodes,
            network: Vec::new(),
            isolated: None,
            leaders: BTreeMap::new(),
            history: BTreeMap::new(),
            reads: BTreeMap::new(),
            counts: Counts::default(),
        }
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("ids are 1 to NODES")
    }

    /// Performs one random action or fault, and checks election safety.
    pub(crate) fn random_step(&mut self) {
        let id = 1 + self.rng.below(NODES);
        match self.rng.below(100) {
            0..40 => self.deliver_random(),
            40..80 => self.work(id),
            80..83 => self.node(id).raft.tick(),
            83..89 => self.propose(id),
            89..93 => self.read(id),
            93 if self.rng.below(3) == 0 => {
                self.node(id).restart();
                self.counts.restarts += 1;
            }
            94 => self.isolated = (self.isolated.is_none()).then_some(id),
            95 => {
                let keep = self.rng.below(4);
                self.node(id).compact(keep);
            }
            96 if self.options.membership => self.propose_conf_change(id),
            97 => {
                let to = 1 + self.rng.below(NODES);
                self.node(id).raft.transfer_leader(to);
            }
            98 => self.random_report(id),
            // Jump by an election timeout, or elections would be rare.
            99 if self.rng.below(3) == 0 => (0..10).for_each(|_| self.node(id).raft.tick()),
            _ => {}
        }
        self.check_election_safety(id);
    }

    fn propose(&mut self, id: u64) {
        let payload = self.rng.below(1 << 40).to_be_bytes();
        // Without a leader it is dropped.
        let _ = self.node(id).raft.propose(Bytes::copy_from_slice(&payload));
    }

    fn read(&mut self, id: u64) {
        let context = self.reads.len() as u64;
        // An entry that any node has applied may have been acknowledged, so a new read must see it.
        let min_index = self.history.keys().next_back().copied().unwrap_or(0);
        self.reads.insert(context, min_index);
        self.node(id).raft.read_index(Bytes::copy_from_slice(&context.to_be_bytes()));
    }

    fn propose_conf_change(&mut self, id: u64) {
        let kinds = [
            ConfChangeType::ConfChangeAddNode,
            ConfChangeType::ConfChangeAddLearnerNode,
            ConfChangeType::ConfChangeRemoveNode,
        ];
        let kind = kinds[self.rng.below(3) as usize];
        let target = 1 + self.rng.below(NODES);
        let members = &self.nodes[&id].raft.status().config;
        // Keep at least two voters: with only two, a removed leader may be the only node that knows of its removal.
        // Never demote a voter to a learner.
        if kind != ConfChangeType::ConfChangeAddNode && members.voters.contains(target) {
            let removal = kind == ConfChangeType::ConfChangeRemoveNode;
            if !removal || members.voters.ids().count() <= 2 {
                return;
            }
        }
        let change = ConfChange {
            r#type: Some(kind as i32),
            node_id: Some(target),
            ..ConfChange::default()
        };
        let _ = self.node(id).raft.propose_conf_change(&change);
    }

    /// Makes a random transport report about a peer, which may be false.
    fn random_report(&mut self, id: u64) {
        let peer = 1 + self.rng.below(NODES);
        match self.rng.below(3) {
            0 => self.node(id).raft.report_unreachable(peer),
            nth => self.node(id).raft.report_snapshot(peer, nth == 1),
        }
    }

    /// Delivers, drops or duplicates a random message in flight.
    fn deliver_random(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.rng.below(self.network.len() as u64) as usize;
        let message = if self.rng.below(100) < self.options.duplicate_percent {
            self.network[at].clone()
        } else {
            self.network.swap_remove(at)
        };
        let is_partitioned = self
            .isolated
            .is_some_and(|isolated| message.from() == isolated || message.to() == isolated);
        if !is_partitioned && self.rng.below(100) >= self.options.loss_percent {
            self.deliver(message);
        } else {
            self.report_if_snapshot(&message, false);
        }
    }

    /// Reports a snapshot's outcome, as the transport must: the leader pauses appends to its recipient until then.
    fn report_if_snapshot(&mut self, message: &Message, ok: bool) {
        if message.r#type() == MessageType::MsgSnap {
            self.node(message.from()).raft.report_snapshot(message.to(), ok);
        }
    }

    fn deliver(&mut self, message: Message) {
        let to = message.to();
        // Some errors are expected: responses from removed nodes, and proposals without a leader. A contradiction is
        // not, because these disks lose nothing.
        if let Err(error) = self.node(to).raft.step(message.clone()) {
            assert!(!error.is_contradiction(), "{to} rejects {message:?}: {error}");
        }
        self.check_election_safety(to);
        self.report_if_snapshot(&message, true);
    }

    fn work(&mut self, id: u64) {
        for work in [Node::take_ready, Node::write, Node::apply] {
            // Each stage may lag the others.
            if self.rng.below(3) != 0 {
                let outcome = work(self.node(id));
                self.record(outcome);
            }
        }
        // Bound the backlog, or old messages would crowd out all other activity.
        while self.network.len() > 60 {
            let at = self.rng.below(self.network.len() as u64) as usize;
            let message = self.network.swap_remove(at);
            self.report_if_snapshot(&message, false);
        }
    }

    fn record(&mut self, outcome: Outcome) {
        self.counts.snapshots += u64::from(outcome.snapshot);
        self.network.extend(outcome.messages);
        for entry in outcome.applied {
            self.counts.applied += 1;
            self.counts.changes += u64::from(entry.r#type.unwrap_or_default() != 0);
            // State Machine Safety: no node applies a different entry at the same index.
            let first = self.history.entry(entry.index()).or_insert_with(|| entry.clone());
            assert_eq!(*first, entry, "two entries were applied at index {}", entry.index());
        }
        for read in outcome.reads {
            let context = u64::from_be_bytes(read.request_ctx[..].try_into().expect("contexts have 8 bytes"));
            assert!(read.index >= self.reads[&context], "read {context} is stale");
            self.counts.reads += 1;
        }
    }

    /// Election Safety: at most one leader per term.
    fn check_election_safety(&mut self, id: u64) {
        let status = self.nodes[&id].raft.basic_status();
        if status.soft_state.role == Role::Leader {
            let term = status.hard_state.term();
            let counts = &mut self.counts;
            let first = self.leaders.entry(term).or_insert_with(|| {
                counts.leaders += 1;
                id
            });
            assert_eq!(*first, id, "two leaders in term {term}");
        }
    }

    /// Stops injecting faults, and checks that every member applies a new proposal.
    pub(crate) fn recover(&mut self) {
        const FINAL_PROPOSAL: &[u8] = b"at last";
        self.isolated = None;
        for round in 0..1000 {
            self.fault_free_round();
            let Some((leader, members)) = self.latest_leader() else { continue };
            let found = self.history.values().find(|entry| entry.data() == FINAL_PROPOSAL).map(Entry::index);
            match found {
                Some(index) if members.iter().all(|id| self.nodes[id].applied() >= index) => return,
                Some(_) => {}
                // Retry periodically, because a leader change can lose the proposal.
                None if round % 10 == 0 => {
                    let _ = self.node(leader).raft.propose(Bytes::from_static(FINAL_PROPOSAL));
                }
                None => {}
            }
        }
        for (id, node) in &self.nodes {
            let status = node.raft.status();
            println!("{id}: applied {} {:?} {}", node.applied(), status.basic, status.config);
        }
        panic!("no progress after the faults stopped");
    }

    /// Ticks every node, then completes all work and delivers all messages.
    fn fault_free_round(&mut self) {
        for id in 1..=NODES {
            self.node(id).raft.tick();
            self.check_election_safety(id);
            // A member stops when it applies its own removal. A removed leader that kept running would prevent an
            // election.
            let status = self.nodes[&id].raft.status();
            let removed = !status.config.voters.contains(id) && status.basic.soft_state.role == Role::Leader;
            if removed {
                self.node(id).restart();
            }
        }
        while self.nodes.values().any(Node::has_work) || !self.network.is_empty() {
            for id in 1..=NODES {
                for work in [Node::take_ready, Node::write, Node::apply] {
                    let outcome = work(self.node(id));
                    self.record(outcome);
                }
            }
            for message in std::mem::take(&mut self.network) {
                self.deliver(message);
            }
        }
    }

    /// The leader of the latest term and its members.
    fn latest_leader(&self) -> Option<(u64, Vec<u64>)> {
        let leads = |node: &&Node| node.raft.basic_status().soft_state.role == Role::Leader;
        let leader = self
            .nodes
            .values()
            .filter(leads)
            .max_by_key(|node| node.raft.basic_status().hard_state.term())?;
        let config = leader.raft.status().config;
        let members = config.voters.ids().chain(config.learners.iter()).collect();
        Some((leader.raft.basic_status().id, members))
    }
}

fn node_config(options: &Options, id: u64) -> Config {
    Config {
        seed: options.seed,
        async_storage_writes: true,
        pre_vote: options.pre_vote,
        check_quorum: options.check_quorum,
        step_down_on_removal: options.step_down_on_removal,
        max_size_per_msg: options.max_size_per_msg,
        max_committed_size_per_ready: options.max_committed_size,
        max_inflight_msgs: options.max_inflight_msgs,
        applied: u64::from(id <= options.voters),
        ..Config::new(id)
    }
}

/// Initial members start with a snapshot at index 1. Later members start empty, so they need a snapshot.
fn initial_disk(members: &ConfState, id: u64) -> Disk {
    let mut log = MemoryStorage::new();
    if !members.voters.contains(&id) {
        return Disk {
            log,
            applied: 0,
            members: ConfState::default(),
        };
    }
    let snapshot = Snapshot {
        data: None,
        metadata: Some(SnapshotMetadata {
            conf_state: Some(members.clone()),
            index: Some(1),
            term: Some(1),
        }),
    };
    log.apply_snapshot(snapshot).expect("the storage is empty");
    log.set_hard_state(api::pb::raftpb::HardState {
        term: Some(1),
        vote: Some(0),
        commit: Some(1),
    });
    Disk {
        log,
        applied: 1,
        members: members.clone(),
    }
}
