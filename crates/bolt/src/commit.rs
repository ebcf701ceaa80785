//! Commit: write the pages, sync, write the meta page, sync, and only then publish to readers.
//!
//! Until the first write, a commit can be undone. After a failed write or sync, the file's content is unknown, so the
//! database rejects all further commits. It never retries, because fdatasync may report an error only once.

use std::io;
use std::sync::Arc;

use crate::db::Writer;
use crate::error::PageFault;
use crate::freelist::{self, Packing, Run};
use crate::meta::{Meta, NO_FREELIST};
use crate::open::map_size;
use crate::page::{BUCKET_FLAG, BucketHeader, FREELIST, Header, PageId};
use crate::spill::{Segment, Spill};
use crate::tree::{Child, NodeId, Tree};
use crate::version::Version;
use crate::write::{CommitStats, OpenBucket, ROOT, WriteTx};
use crate::{Announcement, CommitError, PageError};

/// As in bbolt, a file above this size grows in steps of this size.
const GROWTH_BYTES: u64 = 16 << 20;
/// The largest page buffer that is kept for the next commit.
const MAX_RETAINED_BYTES: usize = 64 << 20;
/// A commit's pages are scattered, and a sync of the WAL would queue after all of them at a device with limited IOPS.
const WRITES_AT_ONCE: usize = 12;
/// Each group costs a round trip to the device, so a large commit has larger ones.
const MAX_WRITE_GROUPS: usize = 8;

/// How a commit allocates pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    /// Prefers long runs of free pages, to need fewer writes.
    Runs,
    /// Allocates low pages outside `avoid`, and lowers the high-water mark past trailing free pages. The commit
    /// is abandoned if the mark would end above `limit`.
    Lowest { limit: PageId, avoid: Run },
}

/// A stage of a commit. It is reported as it begins, so that a caller with a clock can time it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Underfull nodes are merged.
    Rebalance,
    /// Dirty nodes are split and serialized to pages.
    Spill,
    /// The pages and the meta page are written and synced.
    Write,
}

/// A commit whose pages are allocated and serialized, but not yet written.
struct Prepared {
    meta: Meta,
    segments: Vec<Segment>,
    out: Vec<u8>,
    freed: Vec<Run>,
    allocated: Vec<Run>,
}

impl WriteTx<'_> {
    /// Makes the changes durable and visible to new readers: data, sync, meta, sync.
    ///
    /// # Errors
    /// `Page` if a page that the commit needs is corrupt; nothing was written. After `Disk`, the database is poisoned.
    pub fn commit(self) -> Result<CommitStats, CommitError> {
        self.commit_with_observer(&mut |_| {})
    }

    /// Like [`WriteTx::commit`], but calls `on_stage` at the start of each stage. Stages can repeat.
    ///
    /// # Errors
    /// As [`WriteTx::commit`].
    pub fn commit_with_observer(self, on_stage: &mut dyn FnMut(Stage)) -> Result<CommitStats, CommitError> {
        let committed = self.commit_placed(Placement::Runs, on_stage)?;
        Ok(committed.expect("this placement can always raise the high-water mark"))
    }

    /// Returns `None`, without writing, if the pages do not fit below the placement's limit.
    pub(crate) fn commit_placed(
        mut self,
        placement: Placement,
        on_stage: &mut dyn FnMut(Stage),
    ) -> Result<Option<CommitStats>, CommitError> {
        let handle = Arc::clone(&self.db.handle);
        if let Some(reason) = &self.writer.poisoned {
            let (path, reason) = (handle.path.clone(), reason.clone());
            return Err(CommitError::Poisoned { path, reason });
        }
        let Some(mut prepared) = self.prepare(placement, on_stage)? else {
            return Ok(None);
        };
        on_stage(Stage::Write);
        let base = Arc::clone(&self.tree.base);
        let writer: &mut Writer = &mut self.writer;
        if let Some(announce) = &mut writer.announce {
            let pages = |run: &Run| run.start..run.end();
            writer.label = announce(Announcement {
                fingerprint: prepared.meta.fingerprint(),
                size: prepared.meta.bytes(),
                allocated: prepared.segments.iter().map(|segment| pages(&segment.run)).collect(),
                freed: prepared.freed.iter().map(pages).collect(),
            });
        }
        let written = write_out(writer, &base, &mut prepared);
        if let Err(error) = &written {
            writer.poisoned = Some(error.to_string());
        }
        let map = written?;
        let meta = prepared.meta;
        writer.freelist.retire(meta.txid, &prepared.freed);
        prepared
            .allocated
            .iter()
            .for_each(|run| writer.freelist.record_allocation(meta.txid, run.start));
        writer.older_mark = base.meta.mark;
        let stats = CommitStats {
            txid: meta.txid,
            pages_written: prepared.segments.iter().map(|segment| segment.run.len).sum(),
            writes: prepared.segments.len() as u64,
            pages_freed: prepared.freed.iter().map(|run| run.len).sum(),
        };
        if prepared.out.capacity() <= MAX_RETAINED_BYTES {
            writer.out = prepared.out;
        }
        self.db.publish(writer, Arc::new(Version { meta, map, handle }));
        self.db.update_page_counts(writer);
        Ok(Some(stats))
    }

    /// Allocates and serializes all pages. On an error, or if they do not fit, it returns them to the freelist.
    fn prepare(
        &mut self,
        placement: Placement,
        on_stage: &mut dyn FnMut(Stage),
    ) -> Result<Option<Prepared>, PageError> {
        let base = Arc::clone(&self.tree.base);
        let sync_freelist = self.db.options.freelist_sync;
        let writer: &mut Writer = &mut self.writer;
        let out = std::mem::take(&mut writer.out);
        let mut spill = Spill::new(&mut writer.freelist, base.handle.page_size, base.meta.mark, out);
        if let Placement::Lowest { avoid, .. } = placement {
            let end = spill.freelist.live_pages(spill.mark);
            spill.packing = Some(Packing { end, avoid });
            spill.lower_mark();
        }
        let mut spiller = BucketSpiller {
            tree: &mut self.tree,
            buckets: &mut self.buckets,
            path: Vec::new(),
            on_stage,
        };
        let laid_out = spiller.lay_out(&mut spill, sync_freelist);
        let (root, freelist) = match laid_out {
            Ok(pages) => pages,
            Err(error) => {
                spill.undo();
                return Err(error);
            }
        };
        if matches!(placement, Placement::Lowest { limit, .. } if spill.mark > limit) {
            spill.undo();
            return Ok(None);
        }
        let meta = Meta {
            root,
            root_sequence: self.buckets[ROOT].sequence,
            freelist,
            mark: spill.mark,
            txid: base.meta.txid + 1,
            page_size: base.meta.page_size,
            tag: writer.tag,
        };
        Ok(Some(Prepared {
            meta,
            freed: std::mem::take(&mut self.tree.freed),
            allocated: std::mem::take(&mut spill.allocated),
            segments: std::mem::take(&mut spill.segments),
            out: std::mem::take(&mut spill.out),
        }))
    }
}

/// Rebalances and spills the buckets of a transaction.
struct BucketSpiller<'t> {
    tree: &'t mut Tree,
    buckets: &'t mut Vec<OpenBucket>,
    path: Vec<(NodeId, usize)>,
    on_stage: &'t mut dyn FnMut(Stage),
}

impl BucketSpiller<'_> {
    /// Spills all dirty buckets and the freelist. Returns the page IDs of the root and the freelist.
    fn lay_out(&mut self, spill: &mut Spill<'_>, sync_freelist: bool) -> Result<(PageId, PageId), PageError> {
        (self.on_stage)(Stage::Spill);
        self.spill_bucket(ROOT, spill)?;
        let Child::Page(root) = self.buckets[ROOT].root else {
            unreachable!("the root was spilled")
        };
        let old_list = self.tree.base.meta.freelist;
        if old_list != NO_FREELIST {
            let (header, _) = self.tree.base.raw(old_list)?;
            let len = u64::from(header.overflow) + 1;
            self.tree.freed.push(Run { start: old_list, len });
        }
        self.check_freed(spill)?;
        let list = if sync_freelist {
            lay_out_freelist(spill, &self.tree.freed)
        } else {
            NO_FREELIST
        };
        Ok((root, list))
    }

    /// Spills a bucket and its nested buckets. If it changed, returns its new value in the parent bucket.
    fn spill_bucket(&mut self, at: usize, spill: &mut Spill<'_>) -> Result<Option<Vec<u8>>, PageError> {
        let nested: Vec<(Vec<u8>, usize)> =
            self.buckets[at].children.iter().map(|(name, id)| (name.clone(), *id)).collect();
        for (name, id) in nested {
            if let Some(value) = self.spill_bucket(id, spill)? {
                let bucket = &mut self.buckets[at];
                self.tree.path_to(&mut bucket.root, &name, &mut self.path)?;
                let entry = self.tree.copy_to_arena(&name, &value, BUCKET_FLAG);
                self.tree.insert(&mut bucket.root, &self.path, entry);
                bucket.dirty = true;
            }
        }
        let bucket = &mut self.buckets[at];
        if !bucket.dirty {
            // Nodes that were loaded but not changed keep their pages.
            if let Child::Node(node) = bucket.root {
                bucket.root = self.tree.nodes[node].page.map_or(bucket.root, |run| Child::Page(run.start));
            }
            return Ok(None);
        }
        bucket.dirty = false;
        let (fill, sequence) = (bucket.fill, bucket.sequence);
        if let Child::Node(root) = bucket.root {
            (self.on_stage)(Stage::Rebalance);
            let root = self.tree.rebalance(root, fill)?;
            (self.on_stage)(Stage::Spill);
            if at != ROOT
                && let Some(value) = self.tree.inline_value(root, sequence)
            {
                self.tree.discard(root);
                return Ok(Some(value));
            }
            bucket.root = Child::Page(self.tree.spill(root, fill, spill));
        }
        let Child::Page(root) = bucket.root else {
            unreachable!("the root must be a node or a page")
        };
        Ok(Some(BucketHeader { root, sequence }.encode().to_vec()))
    }

    /// Checks that each freed page was in use, and is freed once. Otherwise the file is corrupt: two parents share the
    /// page, and reusing it would lose data.
    fn check_freed(&mut self, spill: &Spill<'_>) -> Result<(), PageError> {
        let mut allocated: Vec<Run> = spill.allocated.clone();
        allocated.sort_unstable();
        self.tree.freed.sort_unstable();
        let mut end = 2;
        for run in &self.tree.freed {
            let after = allocated.partition_point(|allocated| allocated.start < run.start + run.len);
            let reallocated = after
                .checked_sub(1)
                .is_some_and(|last| allocated[last].start + allocated[last].len > run.start);
            if run.start < end || reallocated || !spill.freelist.is_in_use(*run) {
                return Err(self.tree.base.fault(run.start, PageFault::AlreadyFreed));
            }
            end = run.start + run.len;
        }
        Ok(())
    }
}

fn lay_out_freelist(spill: &mut Spill<'_>, freed: &[Run]) -> PageId {
    let freed_pages: u64 = freed.iter().map(|run| run.len).sum();
    // An upper bound: allocating the freelist's own pages can only shorten it.
    let max_ids = spill.freelist.free_pages() + spill.freelist.pending_pages() + freed_pages;
    let bytes = freelist::stored_bytes(usize::try_from(max_ids).expect("the freelist length fits in usize"));
    let page_size = spill.page_size;
    let (id, image) = spill.allocate_image(bytes);
    let overflow = (image.len() / page_size - 1) as u32;
    let mut ids = spill.freelist.all();
    ids.extend(freed.iter().flat_map(|run| run.start..run.start + run.len));
    ids.sort_unstable();
    let image = spill.last_image(bytes.div_ceil(page_size));
    let count = freelist::encode(&ids, &mut image[crate::page::HEADER..]);
    let header = Header {
        id,
        flags: FREELIST,
        count,
        overflow,
    };
    header.encode(image);
    id
}

/// Writes and syncs the pages, then the meta page. Returns the memory map for the new version.
fn write_out(writer: &mut Writer, base: &Version, prepared: &mut Prepared) -> Result<Arc<dyn world::Map>, CommitError> {
    let handle = &base.handle;
    let page_size = handle.page_size as u64;
    let failed = |action, offset| {
        move |source: io::Error| CommitError::Disk {
            path: handle.path.clone(),
            action,
            offset,
            source,
        }
    };
    let meta = &prepared.meta;
    let used = meta.mark * page_size;
    let map = match map_size(used + page_size) {
        size if size > base.map.len() && used + page_size > base.map.len() as u64 => {
            handle.file.map(size).map_err(failed("map", 0))?
        }
        _ => Arc::clone(&base.map),
    };
    if used > writer.file_len {
        let len = match map.len() as u64 {
            small if small <= GROWTH_BYTES => small,
            _ => used + page_size + GROWTH_BYTES,
        };
        handle.file.set_len(len).map_err(failed("extend", len))?;
        writer.file_len = len;
    }
    prepared.segments.sort_unstable_by_key(|segment| segment.run.start);
    let group = WRITES_AT_ONCE.max(prepared.segments.len().div_ceil(MAX_WRITE_GROUPS));
    for (written, segment) in prepared.segments.iter().enumerate() {
        let (offset, len) = (segment.run.start * page_size, segment.run.len as usize * handle.page_size);
        if written > 0 && written % group == 0 {
            handle.file.write_back().map_err(failed("write", offset))?;
        }
        let bytes = &prepared.out[segment.at..segment.at + len];
        handle.file.write_at(bytes, offset).map_err(failed("write", offset))?;
    }
    if !prepared.segments.is_empty() {
        handle.file.sync_data().map_err(failed("sync of data", 0))?;
    }
    let mut page = vec![0; handle.page_size];
    meta.encode(meta.page(), &mut page);
    page[crate::label::PLACE].copy_from_slice(&writer.label);
    let offset = meta.page() * page_size;
    handle
        .file
        .write_at(&page, offset)
        .map_err(failed("write of a meta page", offset))?;
    handle.file.sync_data().map_err(failed("sync of a meta page", offset))?;
    Ok(map)
}

#[cfg(test)]
mod tests {
    use world::sim::{EIO, Fault, SimDisk};

    use super::*;
    use crate::{Db, Options};

    fn update_every(db: &Db, step: usize) -> Result<CommitStats, CommitError> {
        let mut tx = db.begin_write();
        let bucket = tx.create_bucket_if_missing(&[b"key"]).unwrap();
        for n in (0..200_u32).step_by(step) {
            tx.put(bucket, &n.to_be_bytes(), &[7; 10_000]).unwrap();
        }
        tx.commit()
    }

    /// Every tenth leaf has moved, and left a hole.
    fn with_holes() -> (SimDisk, Db) {
        let disk = SimDisk::new();
        let db = Db::open(&disk.dyn_disk(), "/db".as_ref(), Options::default()).unwrap();
        [1, 10, 200, 200].into_iter().for_each(|step| _ = update_every(&db, step).unwrap());
        (disk, db)
    }

    #[test]
    fn scattered_pages_reach_the_device_a_few_at_a_time() {
        let (disk, db) = with_holes();
        assert!(update_every(&db, 10).unwrap().writes > WRITES_AT_ONCE as u64);
        assert_eq!(disk.most_queued(), WRITES_AT_ONCE);
    }

    #[test]
    fn a_failed_write_back_fails_the_commit_and_all_later_ones() {
        let (disk, db) = with_holes();
        disk.fault_at(disk.calls() + WRITES_AT_ONCE as u64 + 1, Fault::Errno(EIO));
        assert!(matches!(update_every(&db, 10), Err(CommitError::Disk { .. })));
        assert!(matches!(update_every(&db, 10), Err(CommitError::Poisoned { .. })));
    }
}
