//! The actor that owns the applier. It processes entries, reads and received snapshots in Raft log order, and handles
//! the resulting effects.

use std::collections::VecDeque;
use std::sync::Arc;

use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest};
use api::pb::mvccpb;
use api::{RaftIndex, Term};
use bytes::Bytes;
use member::{ApplyCommand, ApplyEffect, ApplyStage, Committed, EntryKind, Input, Response};
use mvcc::{Polled, Store, WatchStream};
use prost::Message;

use super::super::injected::{self, InjectedBug};
use super::super::requests::Reply;
use super::{Actor, Incarnation, Output, Stop, Work, stop};

/// Members hash their state at each index that is a multiple of this.
const HASH_EVERY: u64 = 16;

pub(super) struct ApplyActor {
    queue: VecDeque<ApplyCommand>,
    is_busy: bool,
    /// A watch of all keys, which feeds the timeline.
    changes: WatchStream,
}

impl ApplyActor {
    pub(crate) fn new(store: &Store) -> ApplyActor {
        ApplyActor {
            queue: VecDeque::new(),
            is_busy: false,
            changes: watch_changes(store, store.revision()),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.queue.iter().all(|command| matches!(command, ApplyCommand::Duty))
    }
}

/// Watches all keys for the revisions that follow `after`.
fn watch_changes(store: &Store, after: i64) -> WatchStream {
    let stream = store.watch_hub().open_stream(Arc::new(|| ()));
    let create = WatchCreateRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        start_revision: after + 1,
        ..Default::default()
    };
    stream.handle(WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    });
    stream
}

/// The lease that an entry revokes.
fn revoked_lease(entry: &Committed) -> Option<i64> {
    if entry.kind != EntryKind::Normal || entry.data.is_empty() {
        return None;
    }
    match member::decode_request(entry.data.clone()).ok()?.request {
        member::Request::LeaseRevoke(revoke) => Some(revoke.id),
        _ => None,
    }
}

/// Compares lengths: apart from field order, every non-canonical encoding is longer than the canonical one.
fn is_canonical(entry: &Committed) -> bool {
    let request = || api::pb::etcdserverpb::InternalRaftRequest::decode(entry.data.clone());
    entry.kind != EntryKind::Normal || request().is_ok_and(|request| request.encoded_len() == entry.data.len())
}

impl Incarnation {
    pub(super) fn enqueue_apply(&mut self, command: ApplyCommand, out: &mut Output) {
        if let ApplyCommand::Entries(entries) = &command {
            let summarize =
                |entry: &Committed| (entry.index.0, entry.term.0, crc32c::crc32c(&entry.data) ^ entry.kind as u32);
            out.committed.extend(entries.iter().map(summarize));
            out.requests
                .extend(entries.iter().filter(|entry| entry.kind == EntryKind::Normal).filter_map(|entry| {
                    let id = member::decode_request(entry.data.clone()).ok()?.id;
                    (id != 0).then_some((id, entry.index.0, entry.term.0))
                }));
            if let Some(entry) = entries.iter().find(|entry| !is_canonical(entry)) {
                out.violation = Some(format!("commits entry {}, which etcd would encode differently", entry.index.0));
            }
            out.revoked.extend(entries.iter().filter_map(revoked_lease));
        }
        self.apply.queue.push_back(command);
        self.schedule_apply(out);
    }

    fn schedule_apply(&mut self, out: &mut Output) {
        if !self.apply.is_busy && !self.apply.queue.is_empty() {
            self.apply.is_busy = true;
            out.work.push((Work::Apply, Actor::Apply));
        }
    }

    pub(super) fn apply_next(&mut self, out: &mut Output) -> Result<(), Stop> {
        match self.apply.queue.pop_front() {
            Some(ApplyCommand::Entries(mut entries)) => {
                if self.injected == Some(InjectedBug::ChangeEarly) {
                    injected::apply_conf_change_early(&mut entries);
                }
                self.apply_entries(&entries, out)?;
            }
            Some(command @ ApplyCommand::Install(_)) => self.install(command, out)?,
            Some(command) => self.run_stage(command, out)?,
            None => {}
        }
        self.apply.is_busy = false;
        self.schedule_apply(out);
        Ok(())
    }

    /// Applies entries in chunks that end at multiples of [`HASH_EVERY`], so that all members hash their state at the
    /// same indexes.
    fn apply_entries(&mut self, entries: &[Committed], out: &mut Output) -> Result<(), Stop> {
        for chunk in entries.chunk_by(|a, _| !a.index.0.is_multiple_of(HASH_EVERY)) {
            self.run_stage(ApplyCommand::Entries(chunk.to_vec()), out)?;
            let (RaftIndex(index), Term(term)) = self.parts.applier.applied();
            if index.is_multiple_of(HASH_EVERY) && index > self.base_index {
                out.hashes.push((index, term, self.state_hash()?));
                self.check_meters(out)?;
            }
        }
        Ok(())
    }

    pub(super) fn run_stage(&mut self, command: ApplyCommand, out: &mut Output) -> Result<(), Stop> {
        let mut stage = ApplyStage {
            applier: &mut self.parts.applier,
            duties: &mut self.parts.duties,
            progress: &self.parts.progress,
            outcome: &mut self.outcome,
        };
        let mut effects = Vec::new();
        stage.run(command, &|| self.now, &mut |effect| effects.push(effect)).map_err(stop)?;
        self.note_serving(out);
        if self.injected == Some(InjectedBug::AnswerBeforeApplied) {
            effects.sort_by_key(|effect| !matches!(effect, ApplyEffect::Answer(_)));
        }
        effects.into_iter().try_for_each(|effect| self.handle_apply_effect(effect, out))
    }

    fn handle_apply_effect(&mut self, effect: ApplyEffect, out: &mut Output) -> Result<(), Stop> {
        match effect {
            ApplyEffect::Report(_) | ApplyEffect::SnapshotOpened | ApplyEffect::Ready => {}
            ApplyEffect::MemberChanged(id) => {
                out.removed_members.extend(Some(id).filter(|id| self.parts.cluster.is_removed(*id)))
            }
            ApplyEffect::Restored => {
                self.base_index = self.parts.backend.consistent_index().0;
                if self.injected == Some(InjectedBug::RetryAcrossSnapshot) {
                    self.retry_pending_writes(out)?;
                }
            }
            ApplyEffect::Replicate(input) => {
                match &input {
                    Input::Applied(index, _) => self.reported_applied = index.0,
                    Input::Propose(proposals) => self.check_expiries(proposals, out),
                    _ => {}
                }
                self.step(input, out)?;
            }
            ApplyEffect::Answer(response) => {
                if matches!(response.result, Ok(Response::Members(_))) && self.reported_applied < self.applied() {
                    out.violation = Some("replies to a membership change that Raft still holds as pending".to_owned());
                }
                if matches!(response.result, Ok(Response::Compaction(_))) && self.compact.is_idle() {
                    out.violation = Some("replies to a compaction that a defragmentation would not find".to_owned());
                }
                self.finish(response.id, Reply::Applied(response.result), out);
            }
            ApplyEffect::Notify => self.report_changes(out)?,
            ApplyEffect::ReleaseReads(index, reads) => self.release_reads(index, reads, out)?,
            ApplyEffect::Compact(job) => self.compact.add(Some(job)),
            ApplyEffect::SaveSnapshot(snapshot) => self.commit.save(snapshot),
            ApplyEffect::Removed => (self.removed, out.removed) = (true, true),
        }
        Ok(())
    }

    /// A force applies entries before the member runs, so it has revisions beyond the last one that was reported.
    pub(crate) fn report_changes_after(&mut self, revision: i64, out: &mut Output) -> Result<(), Stop> {
        self.apply.changes = watch_changes(&self.parts.store, revision);
        self.report_changes(out)
    }

    fn report_changes(&mut self, out: &mut Output) -> Result<(), Stop> {
        let mut responses = Vec::new();
        let store = &self.parts.store;
        store.watch_hub().dispatch();
        while self
            .apply
            .changes
            .poll(store, &ResponseHeader::default(), &mut responses)
            .map_err(|error| Stop(error.to_string()))?
            == Polled::More
        {}
        for response in responses {
            if response.canceled {
                // An installed snapshot was compacted past this watch. Other members have reported the skipped
                // revisions.
                self.apply.changes = watch_changes(store, store.revision());
                out.reached.push("a compaction cancelled a watch");
                continue;
            }
            for encoded in response.events.iter() {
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
