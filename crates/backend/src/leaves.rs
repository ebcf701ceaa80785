//! Predicts the leaves of the `key` bucket from the branches and the checksum table, and fetches each in one request.

use std::ops::Range;

use bolt::{Leaves, Place, leaf_bytes};

use crate::checksums::{Checks, Entry, Position};
use crate::{KeyReader, RevisionKey};

/// No group of reads is larger, apart from its last leaf. A sync of the WAL may have to queue after it.
const GROUP_BYTES_PER_REQUEST: u64 = 32 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Leaf {
    pub parent: u64,
    pub first: RevisionKey,
    /// The first revision of the next leaf.
    pub until: Option<RevisionKey>,
    pub bytes: u64,
}

impl Leaf {
    /// `None` if the branch does not name a revision that the table has.
    pub(crate) fn at(place: &Place<'_>, checks: &Checks) -> Option<Leaf> {
        let first = match place.from {
            Some(key) => RevisionKey::parse(key)?,
            None => checks.sums.table.entries().next()?.position.key(),
        };
        let until = place.until.map_or(Some(None), |key| RevisionKey::parse(key).map(Some))?;
        let leaf = Leaf {
            parent: place.parent,
            first,
            until,
            bytes: 0,
        };
        let mut entries = leaf.entries(checks).peekable();
        (entries.peek()?.position.key() == first).then(|| Leaf {
            bytes: leaf_bytes(entries.map(|entry| entry.len)),
            ..leaf
        })
    }

    pub(crate) fn entries<'c>(&self, checks: &'c Checks) -> impl Iterator<Item = &'c Entry> + use<'c> {
        let until = self.until.map(Position::of);
        let entries = checks.sums.table.from(Position::of(self.first));
        entries.take_while(move |entry| until.is_none_or(|until| entry.position < until))
    }

    pub(crate) fn covers(&self, key: RevisionKey) -> bool {
        self.first <= key && self.until.is_none_or(|until| key < until)
    }
}

/// Collects a bounded group of reads.
pub(crate) struct Fetcher<'v> {
    pub checks: &'v Checks,
    leaves: Leaves<'v>,
    pub page_size: u64,
    requests: Vec<Range<u64>>,
}

impl<'v> Fetcher<'v> {
    /// `None` without checksums, and for an inline or corrupt bucket.
    pub(crate) fn new(keys: KeyReader<'v>) -> Option<Fetcher<'v>> {
        Some(Fetcher {
            checks: keys.view.checks()?,
            leaves: keys.bucket.leaves()?,
            page_size: keys.view.base().page_size() as u64,
            requests: Vec::new(),
        })
    }

    /// The leaf that has or would have this revision, and its pages.
    pub(crate) fn find(&self, key: RevisionKey) -> Option<(Leaf, Range<u64>)> {
        let place = key.with_bytes(|key| self.leaves.find(key))?;
        let leaf = Leaf::at(&place, self.checks)?;
        let pages = self.leaves.pages(&place, leaf.bytes);
        Some((leaf, pages))
    }

    pub(crate) fn is_cold(&self, pages: &Range<u64>) -> bool {
        !self.leaves.is_warm(pages.clone())
    }

    pub(crate) fn add(&mut self, pages: Range<u64>) {
        if !self.is_cold(&pages) || self.requests.iter().any(|known| known.contains(&pages.start)) {
            return;
        }
        match self.requests.last_mut() {
            Some(last) if last.end == pages.start => last.end = pages.end,
            _ => self.requests.push(pages),
        }
    }

    pub(crate) fn has_reached(&self, requests: usize) -> bool {
        let pages: u64 = self.requests.iter().map(|pages| pages.end - pages.start).sum();
        self.requests.len() >= requests || pages * self.page_size >= requests as u64 * GROUP_BYTES_PER_REQUEST
    }

    /// Starts the reads, and does not wait for them.
    pub(crate) fn start(self) {
        self.requests.into_iter().for_each(|pages| self.leaves.fetch(pages));
    }
}
