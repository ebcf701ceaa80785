//! Returns freed memory to the kernel (`malloc_trim`), because the allocator would keep it for later requests.
//!
//! Quorate uses the system allocator. Alternatives retain as much after the same work, cost the same per request, and
//! use more when idle. Finding free memory takes a walk of the whole heap under the allocator's locks, so cheap
//! estimates decide when to trim.

use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MIN_POLLS_BETWEEN_TRIMS: u32 = 5;
/// After this many polls, a process that is still growing is trimmed anyway.
const MAX_POLLS_WHILE_GROWING: u32 = 30;
/// After this many polls without a new disk snapshot, a burst of writes or the WAL replay at startup is over.
const SETTLE_POLLS: u64 = 33;
/// The approximate memory of an open watch stream, a watcher and a key.
const STREAM_BYTES: usize = 16 << 10;
const WATCHER_BYTES: usize = 256;
const KEY_BYTES: usize = 100;
/// The budget for the key lists of large range responses.
const CURSOR_BYTES: u64 = 128 << 20;
/// A smaller expected gain does not justify a trim.
const MIN_TRIM_BYTES: usize = 32 << 20;

/// Runs until the member stops. Each poll also sweeps the watch hub, idle range cursors and unread responses.
pub(crate) async fn trim_periodically(store: mvcc::Store, progress: Arc<member::Progress>) {
    let mut policy = TrimPolicy::default();
    let mut snapshot = SnapshotAge::default();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        store.watch_hub().evict_idle_cache();
        store.sweep_cursors(host::memory_budget(CURSOR_BYTES) as usize);
        http2::sweep_responses();
        let watching = store.watch_hub().metrics();
        let estimated = watching.streams as usize * STREAM_BYTES
            + watching.watchers as usize * WATCHER_BYTES
            + store.keys() * KEY_BYTES;
        let held = http2::unread_response_bytes() + estimated;
        // The peak covers clients that came and went between two polls.
        let peak_held = http2::take_unread_response_peak() + estimated;
        let settled = snapshot.has_settled(progress.snapshots.index());
        if policy.should_trim(held, peak_held, world::anonymous_rss_bytes()) || settled {
            // The task has no result, and a panic in it needs no handling here.
            let _ = tokio::task::spawn_blocking(world::trim_heap).await;
            policy.trimmed(held, world::anonymous_rss_bytes());
        }
    }
}

/// The age of the newest disk snapshot. No counter shows the memory of evicted Raft entries, and the process does not
/// shrink, so a trim follows once snapshots stop.
#[derive(Default)]
struct SnapshotAge {
    index: u64,
    polls: u64,
}

impl SnapshotAge {
    /// True once per snapshot, when it has been the newest for [`SETTLE_POLLS`] polls.
    fn has_settled(&mut self, index: u64) -> bool {
        if index != self.index {
            *self = SnapshotAge { index, polls: 0 };
        }
        self.polls += 1;
        self.polls == SETTLE_POLLS
    }
}

/// The memory use that was observed since the last trim.
#[derive(Default)]
struct TrimPolicy {
    polls: u32,
    /// The peak of the estimate for responses, watchers and keys.
    peak_held: usize,
    /// The lowest resident size since the last trim. `last_resident` is the size at the previous poll.
    min_resident: usize,
    last_resident: usize,
}

impl TrimPolicy {
    /// Records a poll. A trim is due if tracked memory was released, or if the process has grown and is now stable.
    fn should_trim(&mut self, held: usize, peak_held: usize, resident: usize) -> bool {
        self.polls += 1;
        self.peak_held = self.peak_held.max(peak_held);
        self.min_resident = self.min_resident.min(resident);
        let is_stable = resident <= self.last_resident + self.last_resident / 64;
        self.last_resident = resident;
        let released = self.peak_held - held.min(self.peak_held) >= MIN_TRIM_BYTES;
        let grown = resident - self.min_resident >= MIN_TRIM_BYTES.max(self.min_resident / 8);
        self.polls >= MIN_POLLS_BETWEEN_TRIMS
            && (released || (grown && (is_stable || self.polls >= MAX_POLLS_WHILE_GROWING)))
    }

    fn trimmed(&mut self, held: usize, resident: usize) {
        *self = TrimPolicy {
            polls: 0,
            peak_held: held,
            min_resident: resident,
            last_resident: resident,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Counts the trims for a series of resident sizes in MiB, one per poll.
    fn count_trims(resident: impl IntoIterator<Item = usize>) -> usize {
        let mut policy = TrimPolicy::default();
        policy.trimmed(0, 20 * MIB);
        let due = resident.into_iter().filter(|resident| {
            let due = policy.should_trim(0, 0, resident * MIB);
            if due {
                policy.trimmed(0, resident * MIB);
            }
            due
        });
        due.count()
    }

    #[test]
    fn trims_once_after_a_burst() {
        assert_eq!(count_trims([20; 600]), 0, "idle");
        assert_eq!(count_trims((0..600).map(|n| 20 + n % 8)), 0, "small fluctuations");
        assert_eq!(count_trims((20..500).step_by(40).chain([500; 600])), 1, "after a burst");
        assert!(count_trims((0..600).map(|n| 20 + 10 * n)) <= 30, "under load");
    }

    #[test]
    fn each_snapshot_settles_once() {
        let mut snapshot = SnapshotAge::default();
        assert!(!(0..600).any(|poll| snapshot.has_settled(poll / 10)), "under load");
        assert_eq!((0..600).filter(|_| snapshot.has_settled(99)).count(), 1);
    }

    #[test]
    fn trims_after_tracked_memory_is_released() {
        let mut policy = TrimPolicy::default();
        policy.trimmed(0, 500 * MIB);
        let keys = 100 * MIB;
        assert!(!(0..100).any(|_| policy.should_trim(keys, keys, 500 * MIB)), "the keys still exist");
        assert!(policy.should_trim(0, 0, 500 * MIB), "the store was emptied");
        policy.trimmed(0, 100 * MIB);
        assert!(!(0..100).any(|_| policy.should_trim(0, 0, 100 * MIB)));
    }
}
