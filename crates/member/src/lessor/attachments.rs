//! The lease of each key that has one.
//!
//! A hash table moves all of its entries when it grows, and also after enough removals. A large Kubernetes cluster has
//! millions of Events with leases, so one table would stop the applier of every member at once. This one has many small
//! parts, which move separately.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use api::LeaseId;

const PARTS: usize = 256;

#[derive(Debug)]
pub(super) struct Attachments {
    /// The keys are owned, because a slice of a request would keep the whole request alive.
    parts: Vec<HashMap<Arc<[u8]>, LeaseId>>,
    part_hasher: RandomState,
    len: usize,
}

impl Default for Attachments {
    fn default() -> Attachments {
        Attachments {
            parts: vec![HashMap::new(); PARTS],
            part_hasher: RandomState::new(),
            len: 0,
        }
    }
}

impl Attachments {
    fn part_of(&self, key: &[u8]) -> usize {
        self.part_hasher.hash_one(key) as usize % PARTS
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<LeaseId> {
        if self.is_empty() {
            return None;
        }
        self.parts[self.part_of(key)].get(key).copied()
    }

    pub(crate) fn insert(&mut self, key: Arc<[u8]>, lease: LeaseId) {
        let part = self.part_of(&key);
        self.len += usize::from(self.parts[part].insert(key, lease).is_none());
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        let part = self.part_of(key);
        self.len -= usize::from(self.parts[part].remove(key).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_holds_a_large_share_of_similar_keys() {
        let keys = Vec::from_iter((0..100_000).map(|n| format!("/registry/events/default/pod.{n:016x}").into_bytes()));
        let mut attachments = Attachments::default();
        for lease in [LeaseId(1), LeaseId(2)] {
            keys.iter().for_each(|key| attachments.insert(key[..].into(), lease));
        }
        assert!(attachments.parts.iter().all(|part| part.len() < keys.len() / 100));
        for key in &keys {
            assert_eq!(attachments.get(key), Some(LeaseId(2)));
            attachments.remove(key);
            attachments.remove(key);
        }
        assert!(attachments.is_empty());
    }
}
