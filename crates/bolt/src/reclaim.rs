//! Online defragmentation: shrinks the file while the database is in use.
//!
//! First, half-empty leaves are merged (`merge`). Then a plan works down from the end of the file, and lists the live
//! pages of a few megabytes at a time (`occupants`). Each step rewrites the paths to some of them. That is ordinary
//! copy-on-write, except that it allocates low pages. The old pages become free once no reader can reach
//! them; then the high-water mark is lowered past them, and the file is truncated. A page that was rewritten since it
//! was listed is skipped.
//!
//! Commits wait for a step, so its reads, writes and truncation must not grow with the file. Another thread
//! can do its reads in advance (`reads`).
//!
//! A large value needs a long free run. If there is none, one step evacuates the window with the most free pages, and
//! the next moves the value there.
//!
//! Only free pages are truncated, so neither an open reader nor the older meta page references them. That meta page's
//! high-water mark must also stay within the file, so truncation stops at the higher of the two marks.

pub(crate) mod reads;

use std::ops::Range;

use crate::commit::Placement;
use crate::db::Writer;
use crate::freelist::Run;
use crate::merge::MergeCursor;
use crate::occupants::Occupant;
use crate::open::PROBE_BYTES;
use crate::page::{MAX_DEPTH, PageId};
use crate::tree::{Body, Child, Tree};
use crate::{CommitError, Db, PageError, TxError, WriteTx};

/// This many free pages do not justify a plan, because each step frees some by copying paths. In a tiny file, the
/// threshold is a quarter of its pages.
const SPARE_PAGES: u64 = 16;
/// In a large file, neither does one page in this many: ordinary commits allocate and free that much.
const SPARE_DIVISOR: u64 = 256;
/// The pages to allow for each move's copies of its ancestor branches, which also need free pages.
pub(crate) const PATH_PAGES: u64 = 6;
/// Under load, the file can refill as fast as it shrinks. Reclaiming stops after this many plans without progress.
const MAX_STALLED_PLANS: u32 = 3;
/// Ordinary reads can pin the pages of the last few steps, which is no reason to stop.
const MIN_PINNED_PAGES: u64 = 2048;
/// A step examines about this much of the file. With a cold cache, that can be a thousand separate reads.
pub(crate) const MAX_READ_BYTES: usize = 4 << 20;
/// A step truncates at most this much, because the file system frees each block and cached page before it returns.
const MAX_TRUNCATED_BYTES: u64 = 32 << 20;

/// The result of one [`Db::reclaim`] step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reclaimed {
    /// Pages relocated or merged.
    pub moved: u64,
    /// Bytes truncated from the file.
    pub truncated: u64,
    /// Another step would achieve nothing now. It may after readers have closed.
    pub done: bool,
    /// Set with `done` if readers of earlier commits pin pages, so that more may be reclaimed once they close.
    pub held: bool,
}

/// One pass over the pages at the end of the file.
#[derive(Default)]
pub(crate) struct Plan {
    /// The part of the file whose pages are still to be listed.
    unlisted: Range<PageId>,
    /// The next pages to relocate. They are popped largest first, then in descending page order.
    victims: Vec<Occupant>,
    /// The victims of the current step.
    moving: Vec<Occupant>,
    /// This many of the next victims get a step each, because they did not fit together.
    singly: usize,
    /// A page that could not be moved. Moving lower pages is then pointless.
    blocked: PageId,
    /// The page for which the last step cleared a window.
    cleared: Option<PageId>,
    /// The page after the last one in use when the plan was made.
    end: PageId,
    /// The number of free pages below `end` at that time.
    free_below: u64,
    /// The txid after the last step, to detect other writers.
    txid: u64,
    /// The number of preceding plans that gained nothing because of concurrent writes.
    stalled: u32,
}

impl Writer {
    fn end_reclaim(&mut self) {
        self.plan = None;
        self.merge_cursor = MergeCursor::default();
        self.freelist.packed_end = None;
    }
}

impl Db {
    /// Abandons a defragmentation that is not `done`.
    pub fn end_reclaim(&self) {
        self.writer.lock().end_reclaim();
    }

    /// Runs one step of online defragmentation. Call it repeatedly until the result is `done`.
    ///
    /// The first steps each merge about `max_pages` leaves. Later ones move about `max_pages` pages from the end of the
    /// file into free pages in one commit, lower the high-water mark, and truncate the file.
    ///
    /// # Errors
    /// As [`WriteTx::commit`].
    pub fn reclaim(&self, max_pages: usize) -> Result<Reclaimed, CommitError> {
        let mut tx = self.begin_write();
        if tx.writer.freelist.meta_pinned_pages() > 0 {
            // An empty commit frees the pages that only the older meta page references, so that this step can use them.
            let (limit, avoid) = (tx.tree.base.meta.mark, Run::NONE);
            tx.commit_placed(Placement::Lowest { limit, avoid }, &mut |_| {})?;
            tx = self.begin_write();
        }
        if let Some(reason) = &tx.writer.poisoned {
            let (path, reason) = (self.handle.path.clone(), reason.clone());
            return Err(CommitError::Poisoned { path, reason });
        }
        // While a snapshot reads an earlier commit, each move takes free pages and frees none. Writes need the rest, or
        // they would grow the file.
        let freelist = &tx.writer.freelist;
        if freelist.is_held() && freelist.pending_pages() > freelist.free_pages().max(MIN_PINNED_PAGES) {
            tx.writer.end_reclaim();
            return Ok(Reclaimed {
                done: true,
                held: true,
                ..Reclaimed::default()
            });
        }
        let max_pages = max_pages as u64;
        if !tx.writer.merge_cursor.done {
            return self.merge_step(tx, max_pages);
        }
        tx.writer.freelist.packed_end = Some(tx.writer.freelist.live_pages(tx.tree.base.meta.mark));
        let mut last = tx.writer.plan.take();
        let (mut moved, mut avoid) = match &mut last {
            Some(plan) => tx.move_pages(plan, max_pages)?,
            None => (0, Run::NONE),
        };
        let mut plan = match last {
            Some(plan) if moved > 0 => plan,
            last => tx.next_plan(last),
        };
        if moved == 0 {
            (moved, avoid) = tx.move_pages(&mut plan, max_pages)?;
        }
        let limit = tx.writer.freelist.end_in_use(tx.tree.base.meta.mark);
        if moved == 0 {
            tx.rollback();
        } else if tx.commit_placed(Placement::Lowest { limit, avoid }, &mut |_| {})?.is_none() {
            if plan.moving.len() > 1 {
                // Each had room, but they may all have counted on the same free run.
                plan.singly = plan.moving.len();
                plan.victims.extend(plan.moving.drain(..).rev());
                self.writer.lock().plan = Some(plan);
                return Ok(Reclaimed::default());
            }
            // The copied paths need more free pages than there are.
            plan.victims.clear();
            plan.unlisted = 0..0;
            moved = 0;
        }
        let is_packed = moved == 0 && !self.lower_marks()?;
        let mut writer = self.writer.lock();
        plan.txid = self.current().meta.txid;
        // etcd has this failpoint before it renames the defragmented copy. Truncation is the equivalent step here.
        world::fail::point("defragBeforeRename");
        let truncated = self.truncate_file(&mut writer)?;
        let done = is_packed && truncated < MAX_TRUNCATED_BYTES;
        if done {
            writer.end_reclaim();
        } else {
            writer.plan = Some(plan);
        }
        let held = done && writer.freelist.is_held();
        Ok(Reclaimed {
            moved,
            truncated,
            done,
            held,
        })
    }

    /// A step of the merge phase.
    fn merge_step(&self, mut tx: WriteTx<'_>, max_pages: u64) -> Result<Reclaimed, CommitError> {
        let mut merge_cursor = std::mem::take(&mut tx.writer.merge_cursor);
        let moved = tx.merge_leaves(&mut merge_cursor, max_pages)?;
        let limit = tx.writer.freelist.end_in_use(tx.tree.base.meta.mark);
        let avoid = Run::NONE;
        if moved == 0 {
            tx.rollback();
        } else if tx.commit_placed(Placement::Lowest { limit, avoid }, &mut |_| {})?.is_none() {
            merge_cursor.done = true;
        }
        let mut writer = self.writer.lock();
        writer.merge_cursor = merge_cursor;
        let truncated = self.truncate_file(&mut writer)?;
        Ok(Reclaimed {
            moved,
            truncated,
            ..Reclaimed::default()
        })
    }

    /// If needed, makes an empty commit that lowers the high-water mark past trailing free pages, or copies a lowered
    /// mark to the other meta page. Returns whether it committed.
    fn lower_marks(&self) -> Result<bool, CommitError> {
        let tx = self.begin_write();
        let mark = tx.tree.base.meta.mark;
        let limit = match tx.writer.freelist.end_in_use(mark) < mark {
            true => mark - 1,
            false if tx.writer.older_mark > mark => mark,
            false => return Ok(false),
        };
        let avoid = Run::NONE;
        Ok(tx.commit_placed(Placement::Lowest { limit, avoid }, &mut |_| {})?.is_some())
    }

    /// Keeps `bytes` of disk space allocated beyond the end of the file, and releases any more. This is only advice to
    /// the file system.
    pub fn reserve(&self, bytes: u64) {
        let writer = self.writer.lock();
        // Setting the same length releases the blocks beyond it.
        if writer.poisoned.is_none() && self.handle.file.set_len(writer.file_len).is_ok() && bytes > 0 {
            self.handle.file.allocate(writer.file_len, bytes);
        }
    }

    /// Truncates the file toward the size that both meta pages need. Returns the number of bytes removed.
    fn truncate_file(&self, writer: &mut Writer) -> Result<u64, CommitError> {
        let mark = self.current().meta.mark.max(writer.older_mark);
        let needed = (mark * self.handle.page_size as u64).max(PROBE_BYTES);
        if writer.file_len <= needed {
            return Ok(0);
        }
        let truncated = (writer.file_len - needed).min(MAX_TRUNCATED_BYTES);
        let len = writer.file_len - truncated;
        if let Err(source) = self.handle.file.set_len(len) {
            writer.poisoned = Some(source.to_string());
            let (path, action, offset) = (self.handle.path.clone(), "cut", len);
            return Err(CommitError::Disk {
                path,
                action,
                offset,
                source,
            });
        }
        writer.file_len = len;
        Ok(truncated)
    }
}

impl WriteTx<'_> {
    /// Plans the next relocations. If the last plan neither lowered the end nor freed pages below it, returns that
    /// exhausted plan, because copying paths then costs as much as it gains. Concurrent writes allow a few retries.
    fn next_plan(&self, last: Option<Plan>) -> Plan {
        let mark = self.tree.base.meta.mark;
        let end = self.writer.freelist.end_in_use(mark);
        let free_below = self.writer.freelist.free_pages() - (mark - end);
        let mut stalled = 0;
        if let Some(last) = last.filter(|last| last.end <= end && last.free_below >= free_below) {
            if last.txid == self.tree.base.meta.txid || last.stalled == MAX_STALLED_PLANS {
                return last;
            }
            stalled = last.stalled + 1;
        }
        let spare = SPARE_PAGES.min(end / 4).max(end / SPARE_DIVISOR);
        let threshold = end.saturating_sub(free_below) + spare;
        Plan {
            unlisted: threshold..end,
            end,
            free_below,
            txid: self.tree.base.meta.txid,
            stalled,
            ..Plan::default()
        }
    }

    fn next_victim(&self, plan: &mut Plan) -> Result<Option<Occupant>, PageError> {
        if plan.victims.is_empty() && !plan.unlisted.is_empty() {
            let max_pages = MAX_READ_BYTES / self.tree.base.handle.page_size;
            plan.victims = self.take_occupants(&mut plan.unlisted, max_pages)?;
            plan.victims.sort_unstable_by_key(|victim| (victim.run.len, victim.run.start));
        }
        Ok(plan.victims.pop())
    }

    /// Dirties the paths to the next victims, as far as there are free pages below them. Returns their page count, and
    /// a run that the commit must not allocate from.
    fn move_pages(&mut self, plan: &mut Plan, max_pages: u64) -> Result<(u64, Run), PageError> {
        plan.moving.clear();
        let mut moved = 0;
        let mut room = self.writer.freelist.free_pages();
        while moved < max_pages
            && let Some(victim) = self.next_victim(plan)?
        {
            let cleared = plan.cleared == Some(victim.run.start);
            if victim.run.start < plan.blocked {
                continue;
            }
            let need = victim.run.len;
            if room >= need + PATH_PAGES && self.writer.freelist.has_room_below(need, victim.run.start, Run::NONE) {
                if !self.touch(&victim)? {
                    continue;
                }
                moved += need;
                room -= need + PATH_PAGES;
                plan.moving.push(victim);
                // No other page may take a window that was cleared for this one.
                if cleared || plan.singly > 0 {
                    plan.singly = plan.singly.saturating_sub(1);
                    break;
                }
            } else if moved > 0 {
                plan.victims.push(victim);
                break;
            } else {
                let window = if cleared { None } else { self.clear_window(victim.run)? };
                if let Some((occupants, window)) = window {
                    plan.cleared = Some(victim.run.start);
                    plan.victims.push(victim);
                    return Ok((occupants, window));
                }
                // While this page stays, the file cannot be truncated below it.
                plan.blocked = victim.run.start;
                plan.unlisted = 0..0;
            }
        }
        Ok((moved, Run::NONE))
    }

    /// Dirties the pages that obstruct a free run long enough for a multi-page victim. Returns their number, and that
    /// run.
    fn clear_window(&mut self, victim: Run) -> Result<Option<(u64, Run)>, PageError> {
        let freelist = &self.writer.freelist;
        if victim.len == 1 {
            return Ok(None);
        }
        let Some((window, free)) = freelist.best_window(victim.len, victim.start) else {
            return Ok(None);
        };
        let room = freelist.free_pages() - free;
        let occupants = self.take_occupants(&mut (window.start..window.end()), usize::MAX)?;
        let pages: u64 = occupants.iter().map(|occupant| occupant.run.len).sum();
        let paths = PATH_PAGES * occupants.len() as u64;
        let fit = |occupant: &Occupant| freelist.has_room_below(occupant.run.len, victim.start, window);
        if pages == 0 || room < pages + paths || !occupants.iter().all(fit) {
            return Ok(None);
        }
        for occupant in &occupants {
            self.touch(occupant)?;
        }
        Ok(Some((pages, window)))
    }

    /// Loads the path to a page as nodes, so that the commit rewrites it. Returns false if the page is no longer in the
    /// tree.
    fn touch(&mut self, victim: &Occupant) -> Result<bool, PageError> {
        let at = match self.open_path(victim.bucket.as_deref().as_slice()) {
            Ok(Some(at)) => at,
            Ok(None) => return Ok(false),
            Err(TxError::Page(error)) => return Err(error),
            Err(error) => unreachable!("opening a bucket fails only with page errors: {error}"),
        };
        let bucket = &mut self.buckets[at];
        let touched = self.tree.touch(&mut bucket.root, victim.run.start, &victim.key)?;
        bucket.dirty |= touched;
        Ok(touched)
    }
}

impl Tree {
    /// Loads the nodes from the root to `page`. Returns false if `key` does not lead to it.
    fn touch(&mut self, root: &mut Child, page: PageId, key: &[u8]) -> Result<bool, PageError> {
        let mut indexes = Vec::new();
        let mut at = *root;
        loop {
            let (id, index, next) = match at {
                Child::Page(id) => {
                    let node = self.base.node(id)?;
                    match node.is_leaf || id == page {
                        true => (id, 0, None),
                        false if node.count == 0 => return Err(self.base.element_fault(&node, 0)),
                        false => {
                            let index = node.child_for(key).map_err(|index| self.base.element_fault(&node, index))?;
                            (id, index, Some(Child::Page(node.child(index))))
                        }
                    }
                }
                Child::Node(node) => {
                    let id = self.nodes[node].page.map_or(0, |run| run.start);
                    match &self.nodes[node].body {
                        Body::Leaf(_) => (id, 0, None),
                        Body::Branch(entries) => {
                            let index = self.search_branch(entries, key);
                            (id, index, Some(entries[index].child))
                        }
                    }
                }
            };
            indexes.push(index);
            if id == page {
                break;
            }
            match next {
                None => return Ok(false),
                Some(_) if indexes.len() > MAX_DEPTH => return Err(self.base.cycle_fault(id, MAX_DEPTH as u64)),
                Some(child) => at = child,
            }
        }
        let mut node = self.root_node(root)?;
        for index in &indexes[..indexes.len() - 1] {
            node = self.child_node(node, *index)?;
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
