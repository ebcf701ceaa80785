//! Decides how much of the applied Raft log stays in memory for lagging followers.

use api::MemberId;

use super::{Effect, Effects, Replicator};
use crate::limits::{LAGGING_FACTOR, SETTLED_SHARE};

impl Replicator {
    /// What was behind a disk snapshot a while ago has reached all members that are well, and need not stay in memory
    /// until enough entries come after it. A leader knows whom it has not reached.
    pub(super) fn let_settled_go(&mut self) {
        let settled = std::mem::replace(&mut self.settled, self.progress.snapshot_index());
        if self.keeps_log() {
            return;
        }
        let lacking = self.replicated();
        let storage = self.node.storage_mut();
        let kept = storage.back_from(settled, self.catch_up_bytes / SETTLED_SHARE);
        // It may be gone already.
        let _ = storage.compact(kept.min(lacking.unwrap_or(kept)));
    }

    fn keeps_log(&self) -> bool {
        self.snapshots_sent > 0 || self.ticks < self.keep_log_until
    }

    pub(super) fn snapshot_sent(&mut self, member: MemberId, received: bool) {
        self.snapshots_sent = self.snapshots_sent.saturating_sub(1);
        self.keep_log_until = self.ticks + self.every.snapshot_grace;
        self.node.report_snapshot(member.0, received);
    }

    /// The log's record counts only if its hard state commits the index (`docs/data-directory.md#reading-the-wal`).
    pub(super) fn snapshot_saved(&mut self, record: api::pb::walpb::Snapshot, effects: &mut Effects) {
        let index = record.index.unwrap_or(0);
        assert!(
            index <= self.applied.max(self.commit),
            "a snapshot of entries that are not committed"
        );
        let (keep, replicated) = (self.keeps_log(), self.replicated().unwrap_or(index));
        let storage = self.node.storage_mut();
        if storage
            .create_snapshot(index, record.conf_state.clone(), bytes::Bytes::new())
            .is_err()
        {
            // Overtaken by one from the leader. Its record is in the log already, and Go starts from the last record
            // that it finds; between this index and that one, the log has no entries.
            return;
        }
        if !keep {
            let by_count = index.saturating_sub(self.catch_up_entries);
            let usual = storage.back_from(index, self.catch_up_bytes);
            let for_lagging = storage.back_from(index, self.catch_up_bytes.saturating_mul(LAGGING_FACTOR));
            let _ = storage.compact(by_count.max(usual.min(replicated.max(for_lagging))));
        }
        effects.extend(self.log.untold().map(Effect::Append));
        self.progress.set_snapshot_index(index);
        effects.push(Effect::RecordSnapshot(record));
    }

    /// On a leader, the last index that every member has.
    fn replicated(&self) -> Option<u64> {
        self.status().peers.iter().map(|peer| peer.matched).min()
    }
}
