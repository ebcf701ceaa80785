//! The callers that wait for the results of their proposals, by request ID.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use parking_lot::Mutex;

const SHARDS: usize = 32;

/// Request IDs differ in their low bits by construction, so an ID serves as its own hash.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }
    fn write_u64(&mut self, id: u64) {
        // `HashMap` takes the bucket from the low bits, and a tag from the top seven, which all IDs of a member share.
        self.0 = id ^ (id << 57);
    }
}

type Shard<W> = Mutex<HashMap<u64, W, BuildHasherDefault<IdHasher>>>;

/// Waiters by request ID. `W` is the driver's way to respond: a one-shot sender, a callback or a slot in a table.
#[derive(Debug)]
pub struct Waiters<W> {
    shards: Box<[Shard<W>]>,
}

impl<W> Default for Waiters<W> {
    fn default() -> Self {
        Waiters::new()
    }
}

impl<W> Waiters<W> {
    pub(crate) fn new() -> Waiters<W> {
        Waiters {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
        }
    }

    fn shard(&self, id: u64) -> &Shard<W> {
        &self.shards[id as usize % SHARDS]
    }

    /// Registers a waiter. Call it before proposing the request, or the result may arrive first.
    ///
    /// # Panics
    /// If the ID is already registered.
    pub fn register(&self, id: u64, waiter: W) {
        let before = self.shard(id).lock().insert(id, waiter);
        assert!(before.is_none(), "two requests with the id {id:x}");
    }

    /// Removes a waiter, to respond to it or because its call was cancelled.
    pub fn take(&self, id: u64) -> Option<W> {
        self.shard(id).lock().remove(&id)
    }

    #[cfg(test)]
    pub(crate) fn is_registered(&self, id: u64) -> bool {
        self.shard(id).lock().contains_key(&id)
    }

    pub fn count(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().len()).sum()
    }

    /// Removes all waiters, at shutdown.
    pub fn take_all(&self) -> Vec<(u64, W)> {
        self.shards.iter().flat_map(|shard| std::mem::take(&mut *shard.lock())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_waiter_is_taken_once() {
        let waiters = Waiters::new();
        for id in 0..1000u64 {
            waiters.register(id, id * 2);
        }
        assert!(waiters.is_registered(999));
        for id in 0..500 {
            assert_eq!(waiters.take(id), Some(id * 2));
            assert_eq!(waiters.take(id), None);
        }
        assert_eq!(waiters.count(), 500);
        assert_eq!(waiters.take_all().len(), 500);
        assert_eq!(waiters.count(), 0);
    }
}
