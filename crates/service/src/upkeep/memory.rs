//! Returns freed memory to the kernel (`malloc_trim`), because the allocator would keep it for later requests.
//!
//! Quorate uses the system allocator. Alternatives retain as much after the same work, cost the same per request, and
//! use more when idle. Finding free memory takes a walk of the whole heap under the allocator's locks, so cheap
//! estimates decide when to trim.

use std::sync::Arc;
use std::time::Duration;

use crate::node::Node;

const INTERVAL: Duration = Duration::from_secs(1);
const PAUSE: u32 = 5;
/// After this many polls, a process that is still growing is trimmed anyway.
const LONGEST_PAUSE: u32 = 30;
/// After this many polls without a new disk snapshot, a burst of writes or the WAL replay at startup is over.
const SETTLED: u64 = 33;
/// The approximate memory of an open watch stream, a watcher and a key.
const STREAM_BYTES: usize = 16 << 10;
const WATCHER_BYTES: usize = 256;
const KEY_BYTES: usize = 100;
/// The budget for the key lists of large range responses.
const CURSOR_BYTES: u64 = 128 << 20;
/// A smaller expected gain does not justify a trim.
const WORTH_BYTES: usize = 32 << 20;

/// Runs until the member stops. Each poll also sweeps the watch hub, idle range cursors and unread responses.
pub async fn give_back(node: Arc<Node>) {
    let mut looks = Looks::default();
    let mut snapshot = Snapshot::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        node.store().watch_hub().tidy();
        node.store().sweep_cursors(host::memory_budget(CURSOR_BYTES) as usize);
        http2::sweep_responses();
        let watching = node.store().watch_hub().metrics();
        let counted = watching.streams as usize * STREAM_BYTES
            + watching.watchers as usize * WATCHER_BYTES
            + node.store().keys() * KEY_BYTES;
        let held = http2::shelved_bytes() + counted;
        // The peak covers clients that came and went between two polls.
        let most = http2::take_shelved_peak() + counted;
        let settled = snapshot.has_settled(node.progress().snapshot_index());
        if looks.find(held, most, world::os::own_memory()) || settled {
            // The task has no result, and a panic in it needs no handling here.
            let _ = tokio::task::spawn_blocking(world::os::give_memory_back).await;
            looks.given_back(held, world::os::own_memory());
        }
    }
}

/// The age of the newest disk snapshot. No counter shows the memory of evicted Raft entries, and the process does not
/// shrink, so a trim follows once snapshots stop.
#[derive(Default)]
struct Snapshot {
    index: u64,
    looks: u64,
}

impl Snapshot {
    /// True once per snapshot, when it has been the newest for [`SETTLE_POLLS`] polls.
    fn has_settled(&mut self, index: u64) -> bool {
        if index != self.index {
            *self = Snapshot { index, looks: 0 };
        }
        self.looks += 1;
        self.looks == SETTLED
    }
}

/// The memory use that was observed since the last trim.
#[derive(Default)]
struct Looks {
    count: u32,
    /// The peak of the estimate for responses, watchers and keys.
    most: usize,
    /// The lowest resident size since the last trim. `last_resident` is the size at the previous poll.
    least: usize,
    last: usize,
}

impl Looks {
    /// Records a poll. A trim is due if tracked memory was released, or if the process has grown and is now stable.
    fn find(&mut self, held: usize, most: usize, owned: usize) -> bool {
        self.count += 1;
        self.most = self.most.max(most);
        self.least = self.least.min(owned);
        let at_rest = owned <= self.last + self.last / 64;
        self.last = owned;
        let gone = self.most - held.min(self.most) >= WORTH_BYTES;
        let grown = owned - self.least >= WORTH_BYTES.max(self.least / 8);
        self.count >= PAUSE && (gone || (grown && (at_rest || self.count >= LONGEST_PAUSE)))
    }

    fn given_back(&mut self, held: usize, owned: usize) {
        *self = Looks {
            count: 0,
            most: held,
            least: owned,
            last: owned,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Counts the trims for a series of resident sizes in MiB, one per poll.
    fn times(owned: impl IntoIterator<Item = usize>) -> usize {
        let mut looks = Looks::default();
        looks.given_back(0, 20 * MIB);
        let found = owned.into_iter().filter(|owned| {
            let found = looks.find(0, 0, owned * MIB);
            if found {
                looks.given_back(0, owned * MIB);
            }
            found
        });
        found.count()
    }

    #[test]
    fn what_work_has_left_is_given_back_once() {
        assert_eq!(times([20; 600]), 0, "at rest");
        assert_eq!(times((0..600).map(|n| 20 + n % 8)), 0, "what comes and goes");
        assert_eq!(times((20..500).step_by(40).chain([500; 600])), 1, "after a burst");
        assert!(times((0..600).map(|n| 20 + 10 * n)) <= 30, "under load");
    }

    #[test]
    fn what_the_log_has_let_go_is_given_back_once() {
        let mut snapshot = Snapshot::default();
        assert!(!(0..600).any(|look| snapshot.has_settled(look / 10)), "under load");
        assert_eq!((0..600).filter(|_| snapshot.has_settled(99)).count(), 1);
    }

    #[test]
    fn what_others_have_let_go_is_given_back() {
        let mut looks = Looks::default();
        looks.given_back(0, 500 * MIB);
        let keys = 100 * MIB;
        assert!(!(0..100).any(|_| looks.find(keys, keys, 500 * MIB)), "they are there");
        assert!(looks.find(0, 0, 500 * MIB), "the store was emptied");
        looks.given_back(0, 100 * MIB);
        assert!(!(0..100).any(|_| looks.find(0, 0, 100 * MIB)));
    }
}
