//! Loads the pages of the next defragmentation step into the page cache, so that commits do not wait for those reads.

use super::MAX_READ_BYTES;
use crate::merge::MergeCursor;
use crate::occupants::{bucket_roots, occupant_at};
use crate::page::PageId;
use crate::{Db, PageError, ReadTx};

/// What the next [`Db::reclaim`] is expected to read.
pub struct ReclaimReads {
    tx: ReadTx,
    wanted: Wanted,
}

enum Wanted {
    Leaves {
        from: MergeCursor,
        count: usize,
    },
    /// In ascending order.
    Pages(Vec<PageId>),
}

impl Db {
    /// It reads no page.
    pub fn reclaim_reads(&self, max_pages: usize) -> ReclaimReads {
        let (writer, tx) = (self.writer.lock(), self.begin_read());
        let (mark, examined) = (tx.version.meta.mark, MAX_READ_BYTES / tx.page_size());
        if !writer.merge_cursor.done {
            let wanted = Wanted::Leaves {
                from: writer.merge_cursor.clone(),
                count: examined + max_pages,
            };
            return ReclaimReads { tx, wanted };
        }
        let mut pages = Vec::new();
        for victim in writer.plan.iter().flat_map(|plan| plan.victims.iter().rev()) {
            if pages.len() < max_pages && victim.run.end() <= mark && writer.freelist.is_in_use(victim.run) {
                pages.extend(victim.run.start..victim.run.end());
            }
        }
        if pages.len() < max_pages {
            let unlisted = match &writer.plan {
                Some(plan) if !plan.unlisted.is_empty() => plan.unlisted.start..plan.unlisted.end.min(mark),
                _ => writer.freelist.live_pages(mark)..mark,
            };
            pages.extend(writer.freelist.last_in_use(unlisted, examined));
        }
        pages.sort_unstable();
        ReclaimReads {
            tx,
            wanted: Wanted::Pages(pages),
        }
    }
}

impl ReclaimReads {
    /// Waits for the pages, and calls `pause` after each slice of them.
    pub fn load(self, pause: &mut dyn FnMut()) {
        // The step reports a corrupt page, if it needs that page.
        let _ = match self.wanted {
            Wanted::Leaves { from, count } => from.load_leaves(&self.tx, count, pause),
            Wanted::Pages(pages) => load_pages(&self.tx, &pages, pause),
        };
    }
}

fn load_pages(tx: &ReadTx, mut pages: &[PageId], pause: &mut dyn FnMut()) -> Result<(), PageError> {
    let roots = bucket_roots(tx)?;
    while !pages.is_empty() {
        let slice;
        (slice, pages) = pages.split_at(tx.version.prefetch_slice(pages.iter().copied()));
        for id in slice {
            // This also reads the branches above it.
            occupant_at(&tx.version, &roots, *id)?;
        }
        pause();
    }
    Ok(())
}
