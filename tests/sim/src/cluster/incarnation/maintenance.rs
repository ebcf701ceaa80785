//! Drives `member::maintenance`: automatic compaction and defragmentation, and the corruption checks.

use api::pb::etcdserverpb::CompactionRequest;
use member::{AutoCompactor, AutoDefrag, Body, CorruptionCheck, DefragTrigger, Input, ReadContext};
use prost::Message;

use super::super::SECOND;
use super::super::injected::InjectedBug;
use super::super::policies::Policies;
use super::commit::RECLAIM_PAGES;
use super::{Actor, Incarnation, Output, Stop, Waiter, Work, stop};

const MIN_FREE_BYTES: u64 = 32 << 10;

pub(super) struct Maintenance {
    compactor: Option<AutoCompactor>,
    defrag: Option<AutoDefrag>,
    check: Option<CorruptionCheck>,
    /// The current round of the corruption check. Results of earlier rounds are ignored.
    round: u64,
    /// [`InjectedBug::EmptyRevisionCompared`]: the hashes to compare with the peers, last one first.
    ambiguous: Vec<mvcc::HashKv>,
}

impl Maintenance {
    pub(crate) fn new(policies: &Policies, revision: i64) -> Maintenance {
        let mut defrag = AutoDefrag::new(MIN_FREE_BYTES);
        // A quarter of the restarts keep the rule for a member's first cycles, under which runs are rare.
        if revision % 4 != 0 {
            defrag.skip_first_cycles();
        }
        Maintenance {
            compactor: policies
                .compaction
                .map(|mode| AutoCompactor::new(mode, Default::default(), revision)),
            defrag: policies.auto_defrag.then_some(defrag),
            check: policies.corruption_check.map(CorruptionCheck::new),
            round: 0,
            ambiguous: Vec::new(),
        }
    }
}

impl Incarnation {
    pub(super) fn begin_maintenance(&mut self, out: &mut Output) {
        self.schedule_auto_compaction(out);
        if self.maintenance.check.is_some() {
            out.work.push((Work::Check(0, member::CheckEvent::Start), Actor::Other(SECOND)));
        }
    }

    fn schedule_auto_compaction(&self, out: &mut Output) {
        let Some(compactor) = &self.maintenance.compactor else { return };
        let speedup = if self.injected == Some(InjectedBug::RetentionShort) { 2 } else { 1 };
        out.work
            .push((Work::AutoCompact, Actor::Other(compactor.interval().as_micros() as u64 / speedup)));
    }

    pub(super) fn auto_compact(&mut self, out: &mut Output) -> Result<(), Stop> {
        self.schedule_auto_compaction(out);
        let (now, member) = (self.now, &self.handles);
        let compactor = self.maintenance.compactor.as_mut();
        let Some(revision) = compactor.and_then(|it| it.step(now, member.store.revision(), member.leads())) else {
            return Ok(());
        };
        out.auto_compaction = Some(revision);
        let id = member.ids.next();
        self.waiters.insert(id, Waiter::Compaction(revision));
        let request = CompactionRequest { revision, physical: false };
        self.propose(id, Body::Compaction, &request.encode_to_vec(), out)
    }

    pub(super) fn auto_compacted(&mut self, revision: i64) {
        if let Some(compactor) = &mut self.maintenance.compactor {
            compactor.compacted(self.now, revision);
        }
    }

    /// Runs after a commit.
    pub(super) fn auto_defrag(&mut self, out: &mut Output) -> Result<(), Stop> {
        let Some(defrag) = &mut self.maintenance.defrag else {
            return Ok(());
        };
        let (member, committer) = (&self.handles, &mut self.parts.committer);
        defrag.observe(self.now, member.store.finished_compaction(), member.backend.live_size());
        if defrag
            .reconsider(self.now, DefragTrigger::of(member), member.backend.size())
            .is_some()
        {
            committer.end_reclaim();
        }
        let mut step = defrag.poll(self.now, DefragTrigger::of(member), !self.compact.is_idle());
        loop {
            step = match step {
                member::DefragStep::Idle => return Ok(()),
                member::DefragStep::Measure => {
                    committer.commit().map_err(stop)?;
                    defrag.measured(member.backend.size(), committer.free_bytes())
                }
                member::DefragStep::Reclaim => {
                    let mut result = committer.reclaim(RECLAIM_PAGES).map_err(stop)?;
                    result.done |= self.injected == Some(InjectedBug::DefragStopsEarly);
                    defrag.reclaimed(self.now, &result)
                }
                member::DefragStep::Finished { .. } => {
                    out.reached.push("a database was defragmented automatically");
                    let (size, free) = (member.backend.size(), committer.free_bytes());
                    if free > 2 * MIN_FREE_BYTES && free > size / 2 {
                        out.violation = Some(format!("finishes a defragmentation with {free} of {size} bytes free"));
                    }
                    return Ok(());
                }
            };
        }
    }

    /// Notes a compaction whose hash must not be compared. Returns true if [`InjectedBug::EmptyRevisionCompared`]
    /// compares it anyway, and so has consumed `event`.
    fn compare_ambiguous(&mut self, round: u64, event: &member::CheckEvent, out: &mut Output) -> bool {
        let store = &self.handles.store;
        let is_ambiguous = |hash: &mvcc::HashKv| {
            hash.compact_revision > 0 && hash.revision < store.compact_revision() && !store.had_keys_at(hash.revision)
        };
        let hashes = &mut self.maintenance.ambiguous;
        let is_comparing = match (event, hashes.pop()) {
            (member::CheckEvent::Start, _) => {
                *hashes = store.compaction_hashes();
                hashes.retain(|hash| self.handles.leads() && is_ambiguous(hash));
                out.reached
                    .extend(hashes.first().map(|_| "a leader had the hash of a compacted revision without keys"));
                hashes.retain(|_| self.injected == Some(InjectedBug::EmptyRevisionCompared));
                !hashes.is_empty()
            }
            (member::CheckEvent::Responses(responses), Some(hash)) => {
                let differs = |peer: &Option<_>| peer.and_then(|peer| member::hash_differs(hash, peer)) == Some(true);
                out.mismatch = responses.iter().find(|(_, peer)| differs(peer)).map(|(id, _)| member::Mismatch {
                    members: vec![*id],
                    hash,
                    reason: "planted",
                });
                true
            }
            _ => false,
        };
        out.hash_request = hashes.last().map(|hash| (round, hash.revision));
        is_comparing
    }

    pub(super) fn step_corruption_check(
        &mut self,
        round: u64,
        mut event: member::CheckEvent,
        out: &mut Output,
    ) -> Result<(), Stop> {
        if matches!(event, member::CheckEvent::Start) {
            self.maintenance.round = round;
            out.work.push((Work::Check(round + 1, event.clone()), Actor::Other(SECOND)));
        }
        let is_current = round == self.maintenance.round;
        if is_current && self.compare_ambiguous(round, &event, out) {
            return Ok(());
        }
        let Some(check) = self.maintenance.check.as_mut().filter(|_| is_current) else {
            return Ok(());
        };
        loop {
            match check.step(&self.handles, event) {
                member::CheckStep::HashLocal => {
                    let hash = self.handles.store.hash_kv(0).map_err(stop)?;
                    if hash.compact_revision > 0 && !self.handles.store.had_keys_at(hash.revision) {
                        out.reached.push("a leader hashed a store without keys");
                    }
                    event = member::CheckEvent::Hashed(hash);
                    continue;
                }
                member::CheckStep::AskPeers(revision) => out.hash_request = Some((round, revision)),
                member::CheckStep::ReadIndex if self.injected == Some(InjectedBug::CheckSkipsReadIndex) => {
                    event = member::CheckEvent::CaughtUp;
                    continue;
                }
                member::CheckStep::ReadIndex => {
                    let id = self.handles.ids.next();
                    return self.confirm(id, Waiter::CorruptionCheck(round), Input::Read(ReadContext(id)), out);
                }
                member::CheckStep::Done { compared, mismatch } => {
                    out.reached.extend(compared.map(|_| "members' hashes were compared"));
                    out.mismatch = mismatch;
                }
            }
            return Ok(());
        }
    }
}
