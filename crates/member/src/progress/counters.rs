//! The replicator's numbers that only metrics and diagnostics read.

use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub struct Counters {
    /// Proposals refused (`etcd_server_proposals_failed_total`).
    pub proposals_failed: Number,
    /// `etcd_server_leader_changes_seen_total`.
    pub leader_changes: Number,
    /// Writes proposed again after a leader change.
    pub write_retries: Number,
    /// Bytes of writes that wait for admission.
    pub queued_write_bytes: Number,
    /// Bytes of writes that this member may have in flight.
    pub write_window_bytes: Number,
}

#[derive(Debug, Default)]
pub struct Number(AtomicU64);

impl Number {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, Ordering::Release);
    }

    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::AcqRel);
    }
}
