//! When the database commits, unless `--backend-batch-interval` is set.
//!
//! A commit costs two syncs and rewrites the path to the root, however little it holds. The WAL makes writes durable, so
//! a later commit only means more to replay after a crash. But operators also restore a copy of the database file alone,
//! so light writes are committed every batch interval, as in etcd.

use std::time::Duration;

use crate::handles::Handles;

/// The longest that a change waits for its commit.
pub const MAX_COMMIT_DELAY: Duration = Duration::from_secs(1);
/// A commit is due at this much pending work. Much larger commits would delay the WAL's syncs on the same disk.
const WORTHWHILE_BYTES: usize = 1 << 20;
const WORTHWHILE_OPERATIONS: usize = 1_000;
/// Writes are light while one batch interval brings at most this many operations.
const LIGHT_OPERATIONS: usize = 50;

#[derive(Debug, Default)]
pub struct CommitPacer {
    /// When the database was last known to have nothing older to commit.
    current_at: Duration,
    /// The pending operations at the previous call, unless that led to a commit.
    operations: usize,
}

impl CommitPacer {
    /// Call it every batch interval, and commit if it returns true.
    pub fn is_due(&mut self, now: Duration, member: &Handles) -> bool {
        let backend = &member.backend;
        let (operations, bytes) = (backend.pending_ops(), backend.pending_bytes());
        // The quota is checked against the file's size, which must not lag when it matters.
        let is_near_quota = !member.quota.has_room(backend.size() + bytes as u64);
        let is_due = bytes >= WORTHWHILE_BYTES
            || operations >= WORTHWHILE_OPERATIONS
            || is_near_quota
            || operations > 0 && operations <= self.operations + LIGHT_OPERATIONS
            || now >= self.current_at + MAX_COMMIT_DELAY;
        self.operations = if is_due { 0 } else { operations };
        if is_due {
            self.current_at = now;
        }
        is_due
    }
}
