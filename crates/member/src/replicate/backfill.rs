//! Serves a voter from the WAL when a quarantined leader cannot send it a snapshot.
//!
//! A quarantined member leads only while no other voter can, so the quorum may depend on a voter that lags. The WAL
//! usually reaches much further back than the Raft log. The leader reads it once for the terms of the entries that the
//! voter lacks, and extends its Raft log back to them. They are then sent like any evicted entries.
//! Unlike `catch_up`, this is the last resort, so it ignores the flags and the cost.

use std::collections::BTreeSet;

use api::MemberId;
use api::pb::raftpb::Entry;

use super::{Effect, Effects, Replicator, WalRead};

/// The leader tries a snapshot again after this many election timeouts, or once a longer read has ended.
pub(super) const SNAPSHOT_PAUSE_ELECTIONS: u64 = 10;

/// The pause after a failed snapshot.
pub(super) struct Backfill {
    until_tick: u64,
    /// Each voter and next index for which the WAL has been read.
    tried: BTreeSet<(u64, u64)>,
    reading: Option<WalRead>,
    /// The first index of each term that has been read.
    terms: Vec<(u64, u64)>,
}

impl Replicator {
    /// Follows a failed snapshot. Returns whether snapshots now pause.
    pub(super) fn begin_backfill(&mut self) -> bool {
        if !self.is_quarantined() {
            return false;
        }
        self.backfill.get_or_insert(Backfill {
            until_tick: self.ticks + SNAPSHOT_PAUSE_ELECTIONS * u64::from(self.intervals.election),
            tried: BTreeSet::new(),
            reading: None,
            terms: Vec::new(),
        });
        self.node.storage_mut().withholds_snapshot = true;
        true
    }

    pub(super) fn tick_backfill(&mut self, effects: &mut Effects) {
        let Some(mut backfill) = self.backfill.take_if(|backfill| backfill.reading.is_none()) else {
            return;
        };
        if self.ticks >= backfill.until_tick || !self.is_quarantined() {
            self.node.storage_mut().withholds_snapshot = self.catch_up.is_enabled();
            return;
        }
        let storage = self.node.storage();
        for (peer, progress) in self.node.progress() {
            let lags = !progress.is_learner && progress.recent_active && progress.next <= storage.compacted();
            // Its entries can match although it has missed a restore, and only a snapshot would replace its old data.
            let may_predate_restore = progress.next > 1 && self.is_unproven(peer);
            if lags && !may_predate_restore && backfill.tried.insert((peer, progress.next)) {
                // An append also names the term of the entry before it.
                let previous = progress.next - 1;
                backfill.terms = if previous == 0 { vec![(0, 0)] } else { Vec::new() };
                backfill.reading = Some(WalRead {
                    peer: MemberId(peer),
                    from: previous,
                    applied: storage.evicted(),
                });
                effects.extend(backfill.reading.map(Effect::ReadWal));
                break;
            }
        }
        self.backfill = Some(backfill);
    }

    pub(super) fn is_backfill(&self, read: WalRead) -> bool {
        self.backfill.as_ref().is_some_and(|backfill| backfill.reading == Some(read))
    }

    /// Without entries, or after a gap, the voter must wait for a snapshot.
    pub(super) fn continue_backfill(&mut self, entries: &[Entry], effects: &mut Effects) {
        let Some(backfill) = &mut self.backfill else { return };
        let Some(mut read) = backfill.reading.take() else { return };
        let storage = self.node.storage_mut();
        read.from = read.from.max(1);
        for entry in entries {
            if entry.index() != read.from {
                return;
            }
            if backfill.terms.last().is_none_or(|(_, term)| *term != entry.term()) {
                backfill.terms.push((entry.index(), entry.term()));
            }
            if entry.index() == storage.compacted() {
                if storage.extend_back(&backfill.terms) {
                    self.keep_log_for(read.peer);
                }
                return;
            }
            read.from += 1;
        }
        if !entries.is_empty() {
            read.applied = storage.evicted();
            backfill.reading = Some(read);
            effects.push(Effect::ReadWal(read));
        }
    }
}
