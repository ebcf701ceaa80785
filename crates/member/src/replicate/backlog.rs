//! Accounts for the entries of the Raft log that are not applied yet.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use api::pb::raftpb::{Entry, EntryType};

use super::ProposalId;
use crate::admission::{Window, cost, is_exempt};
use crate::progress::Progress;
use crate::request::{Summary, summarize};

#[derive(Debug)]
struct Unapplied {
    index: u64,
    term: u64,
    cost: u64,
    summary: Summary,
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    entries: VecDeque<Unapplied>,
    bytes: u64,
    /// How many of the entries [change rules](Summary::changes_rules).
    rule_changes: usize,
    progress: Arc<Progress>,
    pub window: Window,
}

pub(super) fn summary_of(entry: &Entry) -> Summary {
    if entry.r#type() != EntryType::EntryNormal {
        return Summary::default();
    }
    entry.data.clone().and_then(summarize).unwrap_or_default()
}

impl Backlog {
    pub(crate) fn new(progress: Arc<Progress>) -> Backlog {
        Backlog {
            progress,
            ..Backlog::default()
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn changes_rules(&self) -> bool {
        self.rule_changes > 0
    }

    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        self.truncate(first.index());
        for entry in entries {
            let index = entry.index();
            let cost = cost(entry.data().len());
            let summary = summary_of(entry);
            self.bytes += cost;
            self.rule_changes += usize::from(summary.changes_rules());
            self.window.logged(ProposalId(summary.id));
            if let Some(lease) = summary.lease {
                *self.progress.lease_changes.lock().entry(lease).or_default() += 1;
            }
            self.entries.push_back(Unapplied {
                index,
                term: entry.term(),
                cost,
                summary,
            });
        }
    }

    /// Drops the entries from this index on: a new leader or a snapshot replaces them.
    pub(crate) fn truncate(&mut self, from: u64) {
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.index >= from) {
            self.forget(&entry);
            self.window.release(ProposalId(entry.summary.id));
        }
    }

    /// The request IDs and terms of the entries up to this index.
    pub(crate) fn up_to(&self, index: u64) -> impl Iterator<Item = (ProposalId, u64)> {
        let entries = self.entries.iter().take_while(move |entry| entry.index <= index);
        entries.map(|entry| (ProposalId(entry.summary.id), entry.term))
    }

    pub(crate) fn applied(&mut self, index: u64, now: Duration) {
        let applied = self.entries.iter().take_while(|entry| entry.index <= index);
        let writes = applied.filter(|entry| entry.summary.body.is_some_and(|body| !is_exempt(body, entry.cost)));
        self.window
            .applied(writes.map(|entry| (ProposalId(entry.summary.id), entry.cost)), now);
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= index) {
            self.forget(&entry);
        }
    }

    fn forget(&mut self, entry: &Unapplied) {
        self.bytes -= entry.cost;
        self.rule_changes -= usize::from(entry.summary.changes_rules());
        let Some(lease) = entry.summary.lease else { return };
        let mut changes = self.progress.lease_changes.lock();
        if let Some(count @ 2..) = changes.remove(&lease) {
            changes.insert(lease, count - 1);
        }
    }
}
