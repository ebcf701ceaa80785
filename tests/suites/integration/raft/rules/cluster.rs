//! A single-threaded test cluster, and helpers to drive individual nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use api::pb::raftpb::{ConfChange, ConfState, Entry, EntryType, Message, MessageType, Snapshot, SnapshotMetadata};
use bytes::Bytes;
use prost::Message as _;
use raft::{Config, MemoryStorage, RawNode, ReadState, Ready, Role, Storage, to_v2};

pub(crate) type Node = RawNode<MemoryStorage>;

pub(crate) fn message(kind: MessageType, from: u64, to: u64, term: u64) -> Message {
    Message {
        r#type: Some(kind as i32),
        from: Some(from),
        to: Some(to),
        term: Some(term),
        ..Message::default()
    }
}

pub(crate) fn entry(term: u64, index: u64, data: &str) -> Entry {
    Entry {
        term: Some(term),
        index: Some(index),
        data: Some(Bytes::copy_from_slice(data.as_bytes())),
        ..Entry::default()
    }
}

pub(crate) fn members(voters: &[u64], learners: &[u64]) -> ConfState {
    ConfState {
        voters: voters.to_vec(),
        learners: learners.to_vec(),
        ..ConfState::default()
    }
}

/// An empty storage with this configuration at index 0.
pub(crate) fn storage(state: ConfState) -> MemoryStorage {
    let mut storage = MemoryStorage::new();
    let snapshot = Snapshot {
        metadata: Some(SnapshotMetadata {
            conf_state: Some(state),
            ..SnapshotMetadata::default()
        }),
        data: None,
    };
    storage.apply_snapshot(snapshot).expect("the storage is empty");
    storage
}

/// Settings without CheckQuorum and PreVote, so that only tests that enable them are affected.
pub(crate) fn basic_config(id: u64) -> Config {
    Config {
        check_quorum: false,
        pre_vote: false,
        ..Config::new(id)
    }
}

/// A node of a cluster of `voters`, with an empty Raft log.
pub(crate) fn node(id: u64, voters: &[u64]) -> Node {
    RawNode::new(basic_config(id), storage(members(voters, &[]))).expect("valid settings and storage")
}

/// Stores and applies one `Ready`. The caller delivers its messages.
pub(crate) fn process_ready(node: &mut Node) -> Ready {
    let ready = node.ready();
    let storage = node.storage_mut();
    if let Some(snapshot) = &ready.snapshot {
        storage.apply_snapshot(snapshot.clone()).expect("Ready has only newer snapshots");
    }
    storage.append(&ready.entries).expect("Ready entries leave no gap");
    if let Some(state) = ready.hard_state {
        storage.set_hard_state(state);
    }
    for entry in &ready.committed_entries {
        let data = entry.data.clone().unwrap_or_default();
        let change = match entry.r#type() {
            EntryType::EntryNormal => continue,
            EntryType::EntryConfChange => to_v2(&ConfChange::decode(data).expect("a change")),
            EntryType::EntryConfChangeV2 => api::pb::raftpb::ConfChangeV2::decode(data).expect("a change"),
        };
        node.apply_conf_change(&change).expect("a valid change");
    }
    node.advance();
    ready
}

/// Calls [`process_ready`] until the node is idle, and returns all messages.
pub(crate) fn drain_ready(node: &mut Node) -> Vec<Message> {
    let mut messages = Vec::new();
    while node.has_ready() {
        messages.extend(process_ready(node).messages);
    }
    messages
}

pub(crate) struct Cluster {
    pub nodes: BTreeMap<u64, Node>,
    /// The data that each node has applied, without empty entries and configuration changes.
    pub applied: BTreeMap<u64, Vec<String>>,
    pub reads: BTreeMap<u64, Vec<ReadState>>,
    /// Messages in flight.
    pub network: VecDeque<Message>,
    /// Partitioned links, as `(from, to)`.
    pub blocked_links: BTreeSet<(u64, u64)>,
    /// Message types that the network drops.
    pub dropped_types: BTreeSet<i32>,
}

impl Cluster {
    pub(crate) fn new(size: u64) -> Cluster {
        Cluster::with_config(size, |_| {})
    }

    pub(crate) fn with_config(size: u64, tweak: impl Fn(&mut Config)) -> Cluster {
        let voters: Vec<u64> = (1..=size).collect();
        Cluster::with_conf_state(&members(&voters, &[]), tweak)
    }

    pub(crate) fn with_conf_state(state: &ConfState, tweak: impl Fn(&mut Config)) -> Cluster {
        let mut cluster = Cluster {
            nodes: BTreeMap::new(),
            applied: BTreeMap::new(),
            reads: BTreeMap::new(),
            network: VecDeque::new(),
            blocked_links: BTreeSet::new(),
            dropped_types: BTreeSet::new(),
        };
        for id in state.voters.iter().chain(&state.learners) {
            let mut config = basic_config(*id);
            tweak(&mut config);
            cluster.add(config, storage(state.clone()));
        }
        cluster
    }

    pub(crate) fn add(&mut self, config: Config, storage: MemoryStorage) {
        let id = config.id;
        self.nodes
            .insert(id, RawNode::new(config, storage).expect("valid settings and storage"));
    }

    pub(crate) fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node of the cluster")
    }

    /// Processes every node's pending `Ready`, and queues the messages. Returns whether there was any.
    pub(crate) fn process_all_ready(&mut self) -> bool {
        let mut any = false;
        for (id, node) in &mut self.nodes {
            while node.has_ready() {
                let ready = process_ready(node);
                let texts = ready
                    .committed_entries
                    .iter()
                    .filter(|entry| entry.r#type() == EntryType::EntryNormal);
                let texts = texts
                    .map(|entry| String::from_utf8_lossy(entry.data()).into_owned())
                    .filter(|text| !text.is_empty());
                self.applied.entry(*id).or_default().extend(texts);
                self.reads.entry(*id).or_default().extend(ready.read_states);
                self.network.extend(ready.messages);
                any = true;
            }
        }
        any
    }

    fn is_deliverable(&self, message: &Message) -> bool {
        !self.blocked_links.contains(&(message.from(), message.to()))
            && !self.dropped_types.contains(&message.r#type.unwrap_or_default())
    }

    /// Processes work and delivers messages until the cluster is idle.
    pub(crate) fn stabilize(&mut self) {
        while self.process_all_ready() || !self.network.is_empty() {
            for message in std::mem::take(&mut self.network) {
                if self.is_deliverable(&message)
                    && let Some(node) = self.nodes.get_mut(&message.to())
                {
                    // Errors are expected here, such as for a response from a removed node.
                    let _ = node.step(message);
                }
            }
        }
    }

    /// Makes `id` campaign, and asserts that it wins.
    pub(crate) fn elect(&mut self, id: u64) {
        self.node(id).campaign().expect("campaign cannot fail");
        self.stabilize();
        assert_eq!(self.role(id), Role::Leader, "{id} was elected");
    }

    pub(crate) fn propose(&mut self, id: u64, text: &str) {
        self.node(id)
            .propose(Bytes::copy_from_slice(text.as_bytes()))
            .expect("there is a leader");
        self.stabilize();
    }

    pub(crate) fn tick(&mut self, id: u64, ticks: u64) {
        for _ in 0..ticks {
            self.node(id).tick();
        }
        self.stabilize();
    }

    pub(crate) fn role(&self, id: u64) -> Role {
        self.nodes[&id].basic_status().soft_state.role
    }

    pub(crate) fn lead(&self, id: u64) -> u64 {
        self.nodes[&id].basic_status().soft_state.lead
    }

    pub(crate) fn term(&self, id: u64) -> u64 {
        self.nodes[&id].basic_status().hard_state.term()
    }

    pub(crate) fn commit(&self, id: u64) -> u64 {
        self.nodes[&id].basic_status().hard_state.commit()
    }

    /// The terms of the stored entries.
    pub(crate) fn terms(&self, id: u64) -> Vec<u64> {
        let storage = self.nodes[&id].storage();
        let (first, last) = (storage.first_index().expect("known"), storage.last_index().expect("known"));
        (first..=last).map(|index| storage.term(index).expect("stored")).collect()
    }

    /// Partitions `id` from all other nodes.
    pub(crate) fn isolate(&mut self, id: u64) {
        for other in self.nodes.keys().filter(|other| **other != id) {
            self.blocked_links.insert((id, *other));
            self.blocked_links.insert((*other, id));
        }
    }

    pub(crate) fn heal(&mut self) {
        self.blocked_links.clear();
        self.dropped_types.clear();
    }

    pub(crate) fn drop_messages(&mut self, kind: MessageType) {
        self.dropped_types.insert(kind as i32);
    }
}
