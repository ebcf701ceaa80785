//! A simulated node: its disk, its application, and their queues of work.

use std::collections::VecDeque;

use api::pb::raftpb::{ConfChange, ConfState, Entry, EntryType, HardState, Message, Snapshot, SnapshotMetadata};
use prost::Message as _;
use raft::{Config, MemoryStorage, RawNode, ReadState, Storage, StorageError, to_v2};

/// The state that survives a crash: the Raft log, the applied index, and the configuration at that index.
#[derive(Clone)]
pub(crate) struct Disk {
    pub log: MemoryStorage,
    pub applied: u64,
    pub members: ConfState,
}

impl Storage for Disk {
    fn initial_state(&self) -> Result<(HardState, ConfState), StorageError> {
        Ok((*self.log.hard_state(), self.members.clone()))
    }
    fn entries(&self, lo: u64, hi: u64, max_size: u64) -> Result<Vec<Entry>, StorageError> {
        self.log.entries(lo, hi, max_size)
    }
    fn term(&self, index: u64) -> Result<u64, StorageError> {
        self.log.term(index)
    }
    fn last_index(&self) -> Result<u64, StorageError> {
        self.log.last_index()
    }
    fn first_index(&self) -> Result<u64, StorageError> {
        self.log.first_index()
    }
    /// A snapshot of the current applied state.
    fn snapshot(&self) -> Result<Snapshot, StorageError> {
        Ok(Snapshot {
            data: None,
            metadata: Some(SnapshotMetadata {
                conf_state: Some(self.members.clone()),
                index: Some(self.applied),
                term: Some(self.log.term(self.applied)?),
            }),
        })
    }
}

pub(crate) struct Node {
    pub raft: RawNode<Disk>,
    config: Config,
    /// Pending `MsgStorageAppend` and `MsgStorageApply` messages, each queue in order.
    appends: VecDeque<Message>,
    applies: VecDeque<Message>,
}

/// The output of one unit of work.
#[derive(Default)]
pub(crate) struct Outcome {
    pub messages: Vec<Message>,
    pub applied: Vec<Entry>,
    pub reads: Vec<ReadState>,
    pub snapshot: bool,
}

impl Node {
    pub(crate) fn start(config: Config, disk: Disk) -> Node {
        Node {
            raft: RawNode::new(config.clone(), disk).expect("valid stored state"),
            config,
            appends: VecDeque::new(),
            applies: VecDeque::new(),
        }
    }

    /// Crashes and restarts the node, losing unwritten state.
    pub(crate) fn restart(&mut self) {
        let mut disk = self.raft.storage().clone();
        // The stored commit index may lag, but applied entries were committed.
        let mut state = *disk.log.hard_state();
        state.commit = Some(state.commit().max(disk.applied));
        disk.log.set_hard_state(state);
        self.config.applied = disk.applied;
        self.config.seed += 1;
        *self = Node::start(self.config.clone(), disk);
    }

    pub(crate) fn has_work(&self) -> bool {
        self.raft.has_ready() || !self.appends.is_empty() || !self.applies.is_empty()
    }

    /// Takes the next `Ready`, and queues its storage messages.
    pub(crate) fn take_ready(&mut self) -> Outcome {
        let mut outcome = Outcome::default();
        if !self.raft.has_ready() {
            return outcome;
        }
        let ready = self.raft.ready();
        outcome.reads = ready.read_states;
        for message in ready.messages {
            match message.to() {
                raft::LOCAL_APPEND_THREAD => self.appends.push_back(message),
                raft::LOCAL_APPLY_THREAD => self.applies.push_back(message),
                _ => outcome.messages.push(message),
            }
        }
        outcome
    }

    /// Performs the next queued append.
    pub(crate) fn write(&mut self) -> Outcome {
        let mut outcome = Outcome::default();
        let Some(mut work) = self.appends.pop_front() else {
            return outcome;
        };
        let disk = self.raft.storage_mut();
        if let Some(snapshot) = work.snapshot.take() {
            let metadata = snapshot.metadata.clone().unwrap_or_default();
            disk.log.apply_snapshot(snapshot).expect("newer than the stored snapshot");
            disk.applied = metadata.index();
            disk.members = metadata.conf_state.unwrap_or_default();
            outcome.snapshot = true;
        }
        disk.log.append(&work.entries).expect("no gap");
        if work.term() != 0 {
            disk.log.set_hard_state(HardState {
                term: work.term,
                vote: work.vote,
                commit: work.commit,
            });
        }
        outcome.messages = self.deliver_responses(work.responses);
        outcome
    }

    /// Applies the next entries.
    pub(crate) fn apply(&mut self) -> Outcome {
        let mut outcome = Outcome::default();
        let Some(work) = self.applies.pop_front() else {
            return outcome;
        };
        for entry in work.entries {
            // A snapshot may already cover it.
            if entry.index() <= self.raft.storage().applied {
                continue;
            }
            assert_eq!(entry.index(), self.raft.storage().applied + 1, "entries are applied in index order");
            let members = (entry.r#type() == EntryType::EntryConfChange).then(|| {
                let change = ConfChange::decode(entry.data.clone().unwrap_or_default()).expect("raft has checked it");
                self.raft.apply_conf_change(&to_v2(&change))
            });
            let disk = self.raft.storage_mut();
            disk.applied = entry.index();
            // Every node rejects an invalid change in the same way.
            if let Some(Ok(members)) = members {
                disk.members = members;
            }
            outcome.applied.push(entry);
        }
        outcome.messages = self.deliver_responses(work.responses);
        outcome
    }

    /// Steps the responses addressed to this node, and returns the others for the network.
    fn deliver_responses(&mut self, responses: Vec<Message>) -> Vec<Message> {
        let (own, others): (Vec<_>, Vec<_>) =
            responses.into_iter().partition(|response| response.to() == self.config.id);
        for response in own {
            // A node that has just removed itself rejects its own response.
            let _ = self.raft.step(response);
        }
        others
    }

    /// Compacts all but the last `keep` applied entries.
    pub(crate) fn compact(&mut self, keep: u64) {
        let disk = self.raft.storage_mut();
        let to = disk.applied.saturating_sub(keep);
        if disk.log.first_index().is_ok_and(|first| to >= first) {
            disk.log.compact(to).expect("applied, and so stored");
        }
    }

    pub(crate) fn applied(&self) -> u64 {
        self.raft.storage().applied
    }
}
