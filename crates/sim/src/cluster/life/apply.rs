//! The actor that owns the applier: entries, reads and received snapshots in the order of the log, and what follows
//! from them.

use std::collections::VecDeque;
use std::sync::Arc;

use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest};
use api::pb::{mvccpb, raftpb};
use api::{LeaseId, RaftIndex, Term};
use bytes::Bytes;
use member::apply::Answer;
use member::replicate::{Committed, EntryKind, Input, ReadContext};
use member::snapshot::Incoming;
use mvcc::Store;
use mvcc::watch::{Polled, WatchStream};
use prost::Message;

use super::super::planted::{self, Planted};
use super::super::requests::{Reply, Request, read};
use super::{Actor, Life, Out, Stop, Work, stop};

/// The state hash is taken at each multiple of this index.
const HASH_EVERY: u64 = 16;

enum ApplyCommand {
    Entries(Vec<Committed>),
    Reads(RaftIndex, Vec<ReadContext>),
    Install(raftpb::Snapshot),
    /// A request does not fit the quota: it is answered once the alarm is raised.
    Full(u64),
}

pub(super) struct ApplyActor {
    waiting: VecDeque<ApplyCommand>,
    is_busy: bool,
    /// Shows every change, as soon as it is made.
    changes: WatchStream,
}

impl ApplyActor {
    pub fn new(store: &Store) -> ApplyActor {
        ApplyActor {
            waiting: VecDeque::new(),
            is_busy: false,
            changes: watch_changes(store),
        }
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }
}

/// A watch of everything that comes from now on.
fn watch_changes(store: &Store) -> WatchStream {
    let stream = store.watch_hub().open_stream(Arc::new(|| ()));
    let create = WatchCreateRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        start_revision: store.revision() + 1,
        ..Default::default()
    };
    stream.handle(WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    });
    stream
}

/// The lease that an entry revokes.
fn revoked(entry: &Committed) -> Option<i64> {
    if entry.kind != EntryKind::Normal || entry.data.is_empty() {
        return None;
    }
    match member::request::decode(entry.data.clone()).ok()?.request {
        member::request::Request::LeaseRevoke(revoke) => Some(revoke.id),
        _ => None,
    }
}

impl Life {
    pub(super) fn give_entries(&mut self, entries: Vec<Committed>, out: &mut Out) {
        let sum = |entry: &Committed| (entry.index.0, entry.term.0, crc32c::crc32c(&entry.data) ^ entry.kind as u32);
        out.committed.extend(entries.iter().map(sum));
        out.revoked.extend(entries.iter().filter_map(revoked));
        self.give_apply(ApplyCommand::Entries(entries), out);
    }

    pub(super) fn give_reads(&mut self, index: RaftIndex, contexts: Vec<ReadContext>, out: &mut Out) {
        self.give_apply(ApplyCommand::Reads(index, contexts), out);
    }

    pub(super) fn give_snapshot(&mut self, snapshot: raftpb::Snapshot, out: &mut Out) {
        self.give_apply(ApplyCommand::Install(snapshot), out);
    }

    pub(super) fn give_full(&mut self, waiter: u64, out: &mut Out) {
        self.give_apply(ApplyCommand::Full(waiter), out);
    }

    fn give_apply(&mut self, command: ApplyCommand, out: &mut Out) {
        self.apply.waiting.push_back(command);
        self.begin_apply(out);
    }

    fn begin_apply(&mut self, out: &mut Out) {
        if !self.apply.is_busy && !self.apply.waiting.is_empty() {
            self.apply.is_busy = true;
            out.work.push((Work::Apply, Actor::Apply));
        }
    }

    pub(super) fn apply_next(&mut self, out: &mut Out) -> Result<(), Stop> {
        self.apply.is_busy = false;
        match self.apply.waiting.pop_front() {
            Some(ApplyCommand::Entries(mut entries)) => {
                if self.planted == Some(Planted::ChangeEarly) {
                    planted::change_early(&mut entries);
                }
                self.apply_entries(&entries, out)?;
                self.hand_out(out)?;
            }
            Some(ApplyCommand::Reads(index, contexts)) => self.answer_reads(index, contexts, out)?,
            Some(ApplyCommand::Install(snapshot)) => self.install(snapshot, out)?,
            Some(ApplyCommand::Full(waiter)) => {
                self.parts.applier.refuse_for_space(waiter, self.now, &mut self.outcome);
                self.hand_out(out)?;
            }
            None => {}
        }
        self.begin_apply(out);
        Ok(())
    }

    pub(super) fn answer_reads(
        &mut self,
        index: RaftIndex,
        contexts: Vec<ReadContext>,
        out: &mut Out,
    ) -> Result<(), Stop> {
        let applied = self.applied();
        assert!(index.0 <= applied, "reads at {} while {applied} is applied", index.0);
        for context in contexts {
            let Some((operation, request)) = self.reads.remove(&context.0) else {
                continue;
            };
            let reply = match request {
                Request::Renew(id) if self.leads() => match self.parts.lessor.renew(LeaseId(id), self.now) {
                    Ok(seconds) => Reply::Renewed(seconds),
                    Err(_) => Reply::NotDone,
                },
                request => read(&self.parts.store, &request, self.number).map_err(stop)?,
            };
            out.replies.push((operation, reply));
        }
        Ok(())
    }

    /// Applies, with stops where all members take the hash of their state.
    fn apply_entries(&mut self, entries: &[Committed], out: &mut Out) -> Result<(), Stop> {
        for part in entries.chunk_by(|a, _| !a.index.0.is_multiple_of(HASH_EVERY)) {
            self.parts.applier.apply(self.now, part, &mut self.outcome).map_err(stop)?;
            let (RaftIndex(index), Term(term)) = self.parts.applier.applied();
            if index.is_multiple_of(HASH_EVERY) && index > self.held {
                out.hashes.push((index, term, self.state_hash()?));
            }
            // Shown now: who falls behind may find a compaction in the way, and nobody else may have come this far.
            self.show_changes(out)?;
        }
        Ok(())
    }

    /// Everything that this member holds comes from the leader's database from now on.
    fn install(&mut self, snapshot: raftpb::Snapshot, out: &mut Out) -> Result<(), Stop> {
        let incoming = Incoming::new(snapshot);
        self.parts.applier.install(&incoming, &mut || {}, &mut self.outcome).map_err(stop)?;
        self.held = self.parts.backend.consistent_index().0;
        self.parts.duties.restored(self.now);
        self.hand_out(out)
    }

    pub(super) fn hand_out(&mut self, out: &mut Out) -> Result<(), Stop> {
        self.outcome.facts.clear();
        for answer in std::mem::take(&mut self.outcome.answers) {
            self.answer(answer, out);
        }
        self.show_changes(out)?;
        let conf_changes = std::mem::take(&mut self.outcome.conf_changes);
        let applied = self.parts.applier.applied().0;
        self.step(Input::Applied(applied, conf_changes), out)?;
        for compaction in std::mem::take(&mut self.outcome.compactions) {
            self.compact.add(Some(compaction));
        }
        self.commit.save(self.outcome.snapshot.take());
        let proposals = std::mem::take(&mut self.outcome.proposals);
        if !proposals.is_empty() {
            self.step(Input::Propose(proposals), out)?;
        }
        self.removed |= self.outcome.removed_self;
        out.removed |= std::mem::take(&mut self.outcome.removed_self);
        Ok(())
    }

    pub(super) fn answer(&mut self, answer: Answer, out: &mut Out) {
        if let Some(operation) = self.waiters.remove(&answer.id) {
            out.replies.push((operation, Reply::Applied(answer.result)));
        }
    }

    fn show_changes(&mut self, out: &mut Out) -> Result<(), Stop> {
        let mut answers = Vec::new();
        let store = &self.parts.store;
        store.watch_hub().pump();
        while self
            .apply
            .changes
            .poll(store, &ResponseHeader::default(), &mut answers)
            .map_err(|error| Stop(error.to_string()))?
            == Polled::More
        {}
        for answer in answers {
            if answer.canceled {
                // A snapshot came from behind a compaction: what it skipped, others have shown.
                self.apply.changes = watch_changes(store);
                out.reached.push("a watch ended behind a compaction");
                continue;
            }
            for encoded in answer.events.iter() {
                let event = mvccpb::Event::decode(encoded.clone()).map_err(stop)?;
                let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
                match out.changes.last_mut().filter(|(last, _)| *last == revision) {
                    Some((_, events)) => events.push(event),
                    None => out.changes.push((revision, vec![event])),
                }
            }
        }
        Ok(())
    }
}
