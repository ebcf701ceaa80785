//! Recent key creations and deletions, which turn a count at the newest revision into one at a slightly older revision.
//!
//! The list is bounded. A count at an older revision walks the key range instead.

use std::collections::VecDeque;

use super::KeyRange;

/// Scanning this many changes costs about as much as walking the same number of keys.
const MAX_CHANGES: usize = 4096;
/// The limit on the total length of the keys.
const MAX_BYTES: usize = 1 << 20;

#[derive(Debug)]
struct Change {
    main: i64,
    is_create: bool,
    key: Box<[u8]>,
}

#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    /// In revision order. Contains every change after revision `complete_above`.
    changes: VecDeque<Change>,
    complete_above: i64,
    bytes: usize,
}

impl RecentChanges {
    pub(super) fn record_create(&mut self, main: i64, key: &[u8]) {
        self.push(main, true, key);
    }

    pub(super) fn record_delete(&mut self, main: i64, key: &[u8]) {
        self.push(main, false, key);
    }

    /// Clears the list, and marks the changes up to revision `main` as unknown.
    pub(super) fn reset(&mut self, main: i64) {
        *self = RecentChanges {
            complete_above: main,
            ..RecentChanges::default()
        };
    }

    fn push(&mut self, main: i64, is_create: bool, key: &[u8]) {
        self.bytes += key.len();
        self.changes.push_back(Change {
            main,
            is_create,
            key: key.into(),
        });
        while self.changes.len() > MAX_CHANGES || self.bytes > MAX_BYTES {
            let Some(change) = self.changes.pop_front() else { break };
            self.bytes -= change.key.len();
            self.complete_above = change.main;
        }
    }

    /// Creations minus deletions in the range after main revision `at`. `None` if the list does not reach back that
    /// far.
    pub(super) fn net_created_since(&self, at: i64, range: KeyRange<'_>) -> Option<i64> {
        if at < self.complete_above {
            return None;
        }
        let since = self.changes.iter().rev().take_while(|change| change.main > at);
        Some(
            since
                .filter(|change| range.contains(&change.key))
                .map(|change| if change.is_create { 1 } else { -1 })
                .sum(),
        )
    }
}
