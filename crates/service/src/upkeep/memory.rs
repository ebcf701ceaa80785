//! Gives memory back that is no longer needed: the allocator would keep it for the next requests.
//!
//! The allocator is the system's own. Others keep as much after the same work, cost the same for each request, and hold
//! more at rest. What it has free can only be found by a walk through all of it, under its locks; so this goes by what
//! is cheap to see.

use std::sync::Arc;
use std::time::Duration;

use crate::node::Node;

/// Between two looks at what is held.
const INTERVAL: Duration = Duration::from_secs(1);
/// Looks between two walks through all that is free.
const PAUSE: u32 = 5;
/// Looks after which memory that goes on growing is walked through all the same.
const LONGEST_PAUSE: u32 = 30;
/// Looks without a disk snapshot after which a burst of writes is over, or the WAL's replay at startup.
const SETTLED: u64 = 33;
/// About what an open watch stream, a watcher and a key take.
const STREAM_BYTES: usize = 16 << 10;
const WATCHER_BYTES: usize = 256;
const KEY_BYTES: usize = 100;
/// The budget for the key lists of large range responses.
const CURSOR_BYTES: u64 = 128 << 20;
/// Less than this is not worth the walk.
const WORTH_BYTES: usize = 32 << 20;

/// Runs as long as the process.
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
        // Clients may have come and gone between two looks.
        let most = http2::take_shelved_peak() + counted;
        let settled = snapshot.has_settled(node.progress().snapshot_index());
        if looks.find(held, most, world::os::own_memory()) || settled {
            // There is nothing to hear of it.
            let _ = tokio::task::spawn_blocking(world::os::give_memory_back).await;
            looks.given_back(held, world::os::own_memory());
        }
    }
}

/// The newest disk snapshot. What evicted entries free shows nowhere: the process is as large as before.
#[derive(Default)]
struct Snapshot {
    index: u64,
    looks: u64,
}

impl Snapshot {
    /// True once for each that has stayed the newest for long enough.
    fn has_settled(&mut self, index: u64) -> bool {
        if index != self.index {
            *self = Snapshot { index, looks: 0 };
        }
        self.looks += 1;
        self.looks == SETTLED
    }
}

/// What was seen since memory was given back last.
#[derive(Default)]
struct Looks {
    count: u32,
    /// The most that holders had whom we know.
    most: usize,
    /// What the process had then, and at the last look.
    least: usize,
    last: usize,
}

impl Looks {
    /// Whether it is worth it now: holders have gone, or the process has grown by work that is over.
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

    /// How often memory is given back while the process has so many MiB, one look after another; of what it has grown
    /// by, half is free.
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
