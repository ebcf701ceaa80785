//! A member's Raft progress and counters, readable from any thread.
//!
//! The replicator and the applier write them. Handlers, metrics and health endpoints read them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api::{LeaseId, RaftIndex, Term};
use parking_lot::Mutex;

use crate::fitness::{Outlook, Verdict};
use crate::wal_extent::WalExtent;

/// Indexes and term of this member.
#[derive(Debug, Default)]
pub struct Progress {
    term: AtomicU64,
    leader: AtomicU64,
    committed: AtomicU64,
    applied: AtomicU64,
    applied_term: AtomicU64,
    position: Mutex<((RaftIndex, Term, i64), RaftIndex)>,
    reads_are_local: AtomicBool,
    proposals_failed: AtomicU64,
    leader_changes: AtomicU64,
    leader_seen_at: Mutex<Option<Duration>>,
    failing_over: AtomicBool,
    write_retries: AtomicU64,
    /// In microseconds: when a write last became impossible to retry.
    untracked_write_at: AtomicU64,
    snapshot_index: AtomicU64,
    recorded_snapshot: AtomicU64,
    queued_write_bytes: AtomicU64,
    write_window_bytes: AtomicU64,
    fitness: Mutex<(Verdict, Outlook)>,
    longest_wait: Mutex<Duration>,
    current_at: Mutex<Option<Duration>>,
    scheduling_delay_us: AtomicU64,
    is_wal_disk_short: AtomicBool,
    pub wal_extent: Mutex<WalExtent>,
    holds_snapshots: AtomicBool,
    wanted_snapshot: AtomicU64,
    /// The number of unapplied grants and revocations of each lease.
    pub lease_changes: Mutex<BTreeMap<i64, usize>>,
}

macro_rules! numbers {
    ($($(#[$doc:meta])* $get:ident, $set:ident, $field:ident;)*) => {
        impl Progress {
            $($(#[$doc])*
            pub fn $get(&self) -> u64 {
                self.$field.load(Ordering::Acquire)
            }
            pub fn $set(&self, value: u64) {
                self.$field.store(value, Ordering::Release);
            })*
        }
    };
}

impl Progress {
    /// The index of the newest snapshot whose WAL record is synced. It follows [`Progress::snapshot_index`].
    pub fn recorded_snapshot(&self) -> u64 {
        self.recorded_snapshot.load(Ordering::Acquire)
    }

    /// The driver calls this once it has carried out a `RecordSnapshot`.
    pub fn note_snapshot_recorded(&self, index: u64) {
        self.recorded_snapshot.fetch_max(index, Ordering::AcqRel);
    }

    /// Postpones disk snapshots while a repair fetches a copy of the database. After a snapshot beyond the copy's index,
    /// the WAL could not continue from the copy.
    pub fn hold_snapshots(&self, holds: bool) {
        self.holds_snapshots.store(holds, Ordering::SeqCst);
    }

    pub fn holds_snapshots(&self) -> bool {
        self.holds_snapshots.load(Ordering::SeqCst)
    }

    /// Makes a disk snapshot due as soon as this index is applied.
    pub fn want_snapshot(&self, index: u64) {
        self.wanted_snapshot.store(index, Ordering::Release);
    }

    pub fn wanted_snapshot(&self) -> u64 {
        self.wanted_snapshot.load(Ordering::Acquire)
    }
}

numbers! {
    /// The leader's member ID; 0 if there is none.
    leader, set_leader, leader;
    /// Proposals refused (`etcd_server_proposals_failed_total`).
    proposals_failed, set_proposals_failed, proposals_failed;
    /// Leader changes (`etcd_server_leader_changes_seen_total`).
    leader_changes, set_leader_changes, leader_changes;
    /// Writes proposed again after a leader change.
    write_retries, set_write_retries, write_retries;
    /// Index of the last disk snapshot.
    snapshot_index, set_snapshot_index, snapshot_index;
    /// Bytes of writes that wait for admission.
    queued_write_bytes, set_queued_write_bytes, queued_write_bytes;
    /// Bytes of writes that this member may have in flight.
    write_window_bytes, set_write_window_bytes, write_window_bytes;
}

impl Progress {
    /// The current Raft term: the response header's `raft_term`.
    pub fn term(&self) -> Term {
        Term(self.term.load(Ordering::Acquire))
    }
    /// The highest index known to be committed.
    pub fn committed(&self) -> RaftIndex {
        RaftIndex(self.committed.load(Ordering::Acquire))
    }
    /// The highest index whose effects readers can see.
    pub fn applied(&self) -> RaftIndex {
        RaftIndex(self.applied.load(Ordering::Acquire))
    }
    /// The term of the entry at [`Progress::applied`].
    pub fn applied_term(&self) -> Term {
        Term(self.applied_term.load(Ordering::Acquire))
    }
    /// The applied index with its term and the store's revision, read together.
    pub fn position(&self) -> (RaftIndex, Term, i64) {
        self.position_and_consistent_index().0
    }
    /// [`Progress::position`], and the index that its revision belongs to. That is higher than the applied index while
    /// the member passes over entries that its database already has, as after a restart.
    pub fn position_and_consistent_index(&self) -> ((RaftIndex, Term, i64), RaftIndex) {
        *self.position.lock()
    }
    /// Whether a linearizable read may skip the read index. That requires that this member is the only one, leads, and
    /// has applied every entry from before its term or that another member may have received. Writes are applied before
    /// they are acknowledged, so its view is then current.
    pub fn reads_are_local(&self) -> bool {
        self.reads_are_local.load(Ordering::Acquire)
    }
    /// Whether more than [`crate::limits::MAX_UNAPPLIED`] committed entries wait to be applied. Admission pauses
    /// meanwhile.
    pub fn is_overloaded(&self) -> bool {
        self.unapplied() > crate::limits::MAX_UNAPPLIED
    }
    /// How many committed entries wait to be applied.
    pub fn unapplied(&self) -> u64 {
        self.committed().0.saturating_sub(self.applied().0)
    }
    /// Whether an entry that grants or revokes this lease was appended since startup and is not applied yet.
    pub fn is_lease_changing(&self, lease: LeaseId) -> bool {
        self.lease_changes.lock().contains_key(&lease.0)
    }
    /// When this member learned of the newest leader; `None` if it has known none since startup.
    pub fn leader_seen_at(&self) -> Option<Duration> {
        *self.leader_seen_at.lock()
    }

    /// Whether a request that requires a leader may proceed: there is one, or a failover is in progress.
    pub fn expects_leader(&self) -> bool {
        self.leader() != 0 || self.failing_over.load(Ordering::Acquire)
    }

    /// Whether this member is fit to serve clients.
    pub fn verdict(&self) -> Verdict {
        self.fitness.lock().0
    }

    pub fn outlook(&self) -> Outlook {
        self.fitness.lock().1
    }

    /// For how long the oldest sync, write or read index of this member has waited.
    pub fn longest_wait(&self) -> Duration {
        *self.longest_wait.lock()
    }

    pub fn set_longest_wait(&self, wait: Duration) {
        *self.longest_wait.lock() = wait;
    }

    pub fn set_fitness(&self, verdict: Verdict, outlook: Outlook) {
        *self.fitness.lock() = (verdict, outlook);
    }

    /// This member has applied every write that any member acknowledged before this time. `None` if it has not caught
    /// up since startup.
    pub fn current_at(&self) -> Option<Duration> {
        *self.current_at.lock()
    }

    pub fn set_current_at(&self, at: Duration) {
        *self.current_at.lock() = Some(at);
    }

    /// The driver reports how late the kernel has woken a sleeping thread.
    pub fn note_scheduling_delay(&self, delay: Duration) {
        let micros = u64::try_from(delay.as_micros()).unwrap_or(u64::MAX);
        self.scheduling_delay_us.store(micros, Ordering::Relaxed);
    }

    pub fn scheduling_delay(&self) -> Duration {
        Duration::from_micros(self.scheduling_delay_us.load(Ordering::Relaxed))
    }

    /// The driver reports the free and the total bytes of the WAL's file system; zeros if it cannot measure them.
    pub fn note_wal_space(&self, available: u64, total: u64) {
        let (least, most) = crate::limits::WAL_RESERVE_BYTES;
        self.is_wal_disk_short
            .store(available < (total / 4).clamp(least, most), Ordering::Relaxed);
    }

    pub fn is_wal_disk_short(&self) -> bool {
        self.is_wal_disk_short.load(Ordering::Relaxed)
    }

    pub fn set_failing_over(&self, failing_over: bool) {
        self.failing_over.store(failing_over, Ordering::Release);
    }

    /// Whether any write that was in flight at this time or later cannot be retried.
    pub fn has_untracked_write_since(&self, time: Duration) -> bool {
        u128::from(self.untracked_write_at.load(Ordering::Acquire)) >= time.as_micros()
    }

    pub fn note_untracked_write(&self, now: Duration) {
        let micros = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
        self.untracked_write_at.fetch_max(micros, Ordering::Release);
    }

    pub fn saw_leader(&self, now: Duration) {
        *self.leader_seen_at.lock() = Some(now);
        self.set_leader_changes(self.leader_changes() + 1);
    }

    pub fn set_term(&self, term: Term) {
        self.term.store(term.0, Ordering::Release);
    }
    pub fn set_committed(&self, index: RaftIndex) {
        self.committed.store(index.0, Ordering::Release);
    }
    pub fn set_applied(&self, index: RaftIndex, term: Term, revision: i64, consistent_index: RaftIndex) {
        *self.position.lock() = ((index, term, revision), consistent_index.max(index));
        self.applied_term.store(term.0, Ordering::Release);
        self.applied.store(index.0, Ordering::Release);
    }
    pub fn set_reads_are_local(&self, local: bool) {
        self.reads_are_local.store(local, Ordering::Release);
    }
}
