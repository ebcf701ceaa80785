//! Opens or creates a database file: locks it, selects the meta page, maps it, and loads the freelist.

use std::io;
use std::path::Path;
use std::sync::Arc;

use world::{DiskFile, DynDisk, OpenMode, RecoveryPath, mark};

use crate::db::{Db, Options, Verify, Writer};
use crate::error::PageFault;
use crate::fault::Fault;
use crate::freelist::{Freelist, Run, read_stored};
use crate::meta::{Meta, MetaFault, NO_FREELIST, TAGGED_BYTES};
use crate::page::{FREELIST, Header, LEAF, MAX_PAGE_SIZE, MIN_PAGE_SIZE};
use crate::version::{FileHandle, Version};
use crate::walk::{PageSet, Visit, Walk, WalkControl};
use crate::{OpenError, ReadTx, UsedPages};

/// bbolt reads this many bytes to find the first meta page, and finds none in a shorter file.
pub(crate) const PROBE_BYTES: u64 = 4096;
/// A new file has two meta pages, an empty freelist and an empty root.
const FRESH_PAGES: usize = 4;
/// A write can be torn at multiples of this size.
const SECTOR: usize = 512;

impl Db {
    /// Opens or creates the database at `path`.
    ///
    /// # Errors
    /// `Locked`, without waiting, if another process holds the file. Otherwise the file is invalid or I/O failed.
    pub fn open(disk: &DynDisk, path: &Path, options: Options) -> Result<Db, OpenError> {
        let fresh_page_size = options.page_size.unwrap_or_else(|| disk.page_size());
        check_page_size(path, fresh_page_size as u64)?;
        let mode = if options.read_only {
            OpenMode::Read
        } else {
            OpenMode::CreateIfMissing(0o600)
        };
        let file = disk.open(path, mode).map_err(disk_error(path, "open"))?;
        if !file.try_flock(!options.read_only).map_err(disk_error(path, "lock"))? {
            return Err(OpenError::Locked);
        }
        if !options.read_only {
            if !options.settled {
                file.settle().map_err(disk_error(path, "sync"))?;
            }
            create_if_new(path, &*file, fresh_page_size)?;
            disk.sync_name(path).map_err(disk_error(path, "sync its directory entry"))?;
        }
        let len = file.len().map_err(disk_error(path, "length"))?;
        let metas = find_metas(path, &*file, len, disk.page_size())?;
        let meta = metas.current;
        let used = meta.bytes();
        // In a memory map, the rest of the last OS page reads as zeros, so bbolt opens a file that is short by less
        // than that. Where the OS page is the larger one, that would pass off whole missing pages as zeros.
        let readable = len.next_multiple_of((disk.page_size() as u64).min(u64::from(meta.page_size).max(4096)));
        if used > readable || meta.mark < 2 || usize::try_from(used).is_err() {
            let (path, size, needed) = (path.to_owned(), len, used);
            return Err(OpenError::TooSmall { path, size, needed });
        }
        let is_short = used > len && !options.read_only;
        let len = if options.read_only { len } else { len.max(used) };
        let map_len = options.initial_map.max(map_size(used.max(len)));
        let map = file.map(map_len).map_err(disk_error(path, "map"))?;
        let handle = Arc::new(FileHandle {
            file,
            path: path.to_owned(),
            page_size: meta.page_size as usize,
        });
        let version = Arc::new(Version { meta, map, handle });
        if is_short {
            mark(RecoveryPath::FileShort);
            // A file that is refused must stay as it is.
            walk_tree(&version, None)?;
            version.handle.file.set_len(used).map_err(disk_error(path, "extend"))?;
        }
        let older = metas.older.filter(|older| older.bytes() <= len);
        let older_mark = metas.older.map_or(meta.mark, |older| older.mark);
        let lacks_freelist = meta.freelist == NO_FREELIST && !options.read_only;
        let walked = match options.verify {
            Verify::Always => Some(walk_tree(&version, None)?),
            Verify::AsNeeded if lacks_freelist => Some(walk_tree(&version, None)?),
            Verify::Deferring(bucket) if lacks_freelist => {
                let reached = walk_tree(&version, Some(bucket))?;
                let db = Db::assemble(version, Freelist::default(), options, len, older_mark);
                db.writer.lock().deferred = Some(DeferredWalk { bucket, reached, older });
                return Ok(db);
            }
            _ => None,
        };
        let freelist = if options.read_only {
            Freelist::default()
        } else {
            load_freelist(&version, walked, older)?
        };
        Ok(Db::assemble(version, freelist, options, len, older_mark))
    }

    /// Walks the bucket that [`Verify::Deferring`] left out, and passes its entries to `visit` in key order. Returns
    /// false, and visits nothing, if no walk was deferred.
    ///
    /// # Errors
    /// The file is corrupt. Entries that were visited may be, too, and the database must be dropped.
    pub fn finish_walk<'t>(&self, tx: &'t ReadTx, visit: Visit<'_, 't>) -> Result<bool, OpenError> {
        let mut writer = self.writer.lock();
        let Some(DeferredWalk { bucket, reached, older }) = writer.deferred.take() else {
            return Ok(false);
        };
        let version = &tx.version;
        assert!(Arc::ptr_eq(version, &self.current()), "the transaction belongs to another database");
        let reached = match tx.bucket(bucket)? {
            Some(bucket) => checked_walk(version, |walk| walk.resume(reached, bucket.root, visit))?,
            None => reached,
        };
        mark(RecoveryPath::FreePagesFound);
        self.set_freelist(&mut writer, free_except(version, &reached, older));
        Ok(true)
    }

    /// As [`Db::finish_walk`], for a caller that knows which pages are used. It reads only the bucket's branches.
    /// Returns false, and changes nothing, if they contradict `used`, or no walk was deferred.
    pub fn skip_walk(&self, used: &UsedPages) -> bool {
        let (mut writer, tx) = (self.writer.lock(), self.begin_read());
        let fits = |deferred: &mut DeferredWalk| {
            tx.bucket(deferred.bucket)
                .is_ok_and(|bucket| used.fits(&tx.version, deferred.reached.clone(), bucket.map(|it| it.root)))
        };
        let Some(DeferredWalk { older, .. }) = writer.deferred.take_if(fits) else {
            return false;
        };
        self.set_freelist(&mut writer, free_except(&tx.version, &used.set, older));
        true
    }

    fn set_freelist(&self, writer: &mut Writer, freelist: Freelist) {
        writer.freelist = freelist;
        writer.freelist.release(self.current().meta.txid, Vec::new());
        self.update_page_counts(writer);
    }
}

/// The state of a deferred walk, which `finish_walk` completes to find the free pages.
pub(crate) struct DeferredWalk {
    bucket: &'static [u8],
    reached: PageSet,
    older: Option<Meta>,
}

fn disk_error(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> OpenError {
    let path = path.to_owned();
    move |source| OpenError::Disk { path, action, source }
}

fn check_page_size(path: &Path, size: u64) -> Result<(), OpenError> {
    if size.is_power_of_two() && (MIN_PAGE_SIZE as u64..=MAX_PAGE_SIZE as u64).contains(&size) {
        return Ok(());
    }
    let path = path.to_owned();
    Err(OpenError::PageSize { path, size })
}

/// Rounds up to a map size as bbolt does: doubling from 32 KiB to 1 GiB, then in steps of 1 GiB.
pub(crate) fn map_size(bytes: u64) -> usize {
    const GIB: u64 = 1 << 30;
    let size = match bytes {
        0..=GIB => bytes.max(32 << 10).next_power_of_two(),
        _ => bytes.next_multiple_of(GIB),
    };
    usize::try_from(size).expect("the file fits in the address space")
}

/// The content of a new file.
fn fresh_image(page_size: usize) -> Vec<u8> {
    let mut image = vec![0; FRESH_PAGES * page_size];
    for (page, bytes) in image.chunks_exact_mut(page_size).enumerate() {
        let id = page as u64;
        let meta = Meta {
            page_size: page_size as u32,
            root: 3,
            root_sequence: 0,
            freelist: 2,
            mark: FRESH_PAGES as u64,
            txid: id,
            tag: crate::Tag::default(),
        };
        match page {
            0 | 1 => meta.encode(id, bytes),
            _ => Header {
                id,
                flags: if page == 2 { FREELIST } else { LEAF },
                count: 0,
                overflow: 0,
            }
            .encode(bytes),
        }
    }
    image
}

/// Initializes the file if it is empty, or if a power loss tore its initialization. In that case each sector is zero or
/// has its initial content, so the file holds no data.
fn create_if_new(path: &Path, file: &dyn DiskFile, page_size: usize) -> Result<(), OpenError> {
    let image = fresh_image(page_size);
    let len = file.len().map_err(disk_error(path, "length"))?;
    if len > image.len() as u64 {
        return Ok(());
    }
    let mut found = vec![0; len as usize];
    file.read_exact_at(&mut found, 0).map_err(disk_error(path, "read"))?;
    if found == image {
        return Ok(());
    }
    let torn = found
        .chunks(SECTOR)
        .zip(image.chunks(SECTOR))
        .all(|(found, fresh)| found == &fresh[..found.len()] || found.iter().all(|byte| *byte == 0));
    if !torn {
        return Ok(());
    }
    if len > 0 {
        mark(RecoveryPath::FileTorn);
    }
    file.write_at(&image, 0).map_err(disk_error(path, "write"))?;
    file.sync_data().map_err(disk_error(path, "sync"))
}

pub(crate) struct Metas {
    current: Meta,
    /// The other meta page, if valid. Every page that it references must stay intact.
    pub older: Option<Meta>,
}

/// Reads both meta pages, and selects the newer valid one, as bbolt does.
pub(crate) fn find_metas(
    path: &Path,
    file: &dyn DiskFile,
    len: u64,
    default_page_size: usize,
) -> Result<Metas, OpenError> {
    let page_size = find_page_size(path, file, len, default_page_size)?;
    if len < 2 * page_size {
        let (path, needed) = (path.to_owned(), 2 * page_size);
        return Err(OpenError::TooSmall { path, size: len, needed });
    }
    let first = read_meta(path, file, 0)?;
    let second = read_meta(path, file, page_size)?;
    let (current, other) = match (first, second) {
        (Ok(first), Ok(second)) if first.txid > second.txid => (first, Ok(second)),
        (first, Ok(second)) => (second, first),
        (Ok(first), second) => (first, second),
        (Err(fault), Err(_)) => {
            let (path, offset) = (path.to_owned(), 0);
            return Err(match fault {
                MetaFault::Magic => OpenError::Invalid { path, offset },
                MetaFault::Version(found) => OpenError::VersionMismatch { path, offset, found },
                MetaFault::Checksum => OpenError::Checksum { path, offset },
            });
        }
    };
    check_page_size(path, u64::from(current.page_size))?;
    if u64::from(current.page_size) != page_size {
        let (path, offset) = (path.to_owned(), 0);
        return Err(OpenError::Invalid { path, offset });
    }
    if other.is_err() {
        mark(RecoveryPath::MetaTorn);
    }
    let older = other.ok();
    Ok(Metas { current, older })
}

/// The page size from meta page 0. If that is invalid, probes each offset at which meta page 1 could be.
fn find_page_size(path: &Path, file: &dyn DiskFile, len: u64, default_page_size: usize) -> Result<u64, OpenError> {
    if len < 2 * MIN_PAGE_SIZE as u64 {
        let (path, offset) = (path.to_owned(), 0);
        return Err(OpenError::Invalid { path, offset });
    }
    let offsets = (len >= PROBE_BYTES)
        .then_some(0)
        .into_iter()
        .chain((0..=14).map(|shift| (MIN_PAGE_SIZE as u64) << shift));
    for offset in offsets.take_while(|offset| *offset + MIN_PAGE_SIZE as u64 <= len) {
        if let Ok(meta) = read_meta(path, file, offset)? {
            check_page_size(path, u64::from(meta.page_size))?;
            return Ok(u64::from(meta.page_size));
        }
    }
    Ok(default_page_size as u64)
}

fn read_meta(path: &Path, file: &dyn DiskFile, offset: u64) -> Result<Result<Meta, MetaFault>, OpenError> {
    let mut bytes = [0; TAGGED_BYTES];
    file.read_exact_at(&mut bytes, offset).map_err(disk_error(path, "read"))?;
    Ok(Meta::decode(&bytes))
}

fn walk_tree(version: &Version, skipped_bucket: Option<&'static [u8]>) -> Result<PageSet, OpenError> {
    checked_walk(version, |walk| {
        if version.meta.freelist != NO_FREELIST {
            walk.mark_freelist(version.meta.freelist);
        }
        walk.skip_bucket(skipped_bucket);
        walk.tree();
    })
}

/// Fails on any fault, as bbolt does when it rebuilds the freelist. Returns the reachable pages.
fn checked_walk<'v: 'w, 'w>(
    version: &'v Version,
    run: impl FnOnce(&mut Walk<'v, 'w, &mut dyn FnMut(Fault) -> WalkControl>),
) -> Result<PageSet, OpenError> {
    let mut faults: Vec<Fault> = Vec::new();
    let mut report = |fault| {
        faults.push(fault);
        if faults.len() < 100 {
            WalkControl::Continue
        } else {
            WalkControl::Stop
        }
    };
    let mut walk = Walk::new(version, None, &mut report as &mut dyn FnMut(Fault) -> WalkControl);
    run(&mut walk);
    let (reached, ..) = walk.finish();
    match faults.first() {
        None => Ok(reached),
        Some(first) => Err(OpenError::Faulty {
            path: version.handle.path.clone(),
            count: faults.len(),
            first: first.to_string(),
        }),
    }
}

fn load_freelist(version: &Arc<Version>, walked: Option<PageSet>, older: Option<Meta>) -> Result<Freelist, OpenError> {
    let mark = version.meta.mark;
    let in_use = if version.meta.freelist == NO_FREELIST {
        let Some(reached) = walked else {
            return Ok(Freelist::default());
        };
        world::mark(RecoveryPath::FreePagesFound);
        reached
    } else {
        let ids = read_stored(version)?;
        if let Some(wrong) = ids.iter().find(|id| **id < 2 || **id >= mark) {
            let text = format!("lists page {wrong} as free, and the high-water mark is {mark}");
            return Err(version.fault(version.meta.freelist, PageFault::Other(text)).into());
        }
        PageSet::all_except(&ids, mark)
    };
    Ok(free_except(version, &in_use, older))
}

fn free_except(version: &Version, in_use: &PageSet, older: Option<Meta>) -> Freelist {
    let (mark, run) = (version.meta.mark, |(start, len)| Run { start, len });
    let Some(older) = older else {
        return Freelist::from_runs(in_use.gaps(2, mark).map(run));
    };
    let either = union_with_older(version, older, in_use);
    let mut freelist = Freelist::from_runs(either.gaps(2, mark).map(run));
    let only_in_older = in_use.gaps(2, mark).flat_map(|(start, len)| either.runs(start, start + len));
    freelist.retire(version.meta.txid, &only_in_older.map(run).collect::<Vec<Run>>());
    freelist
}

/// The pages in use, plus those that only the older meta page references. A page that both reference is unchanged, and
/// so is its subtree, so this visits only what the last commit changed. Faults are ignored, because the program that
/// wrote the file may have preserved less of the older state.
fn union_with_older(version: &Version, older: Meta, in_use: &PageSet) -> PageSet {
    let (map, handle) = (Arc::clone(&version.map), Arc::clone(&version.handle));
    let older = Version { meta: older, map, handle };
    let mut walk = Walk::new(&older, None, |_| WalkControl::Continue);
    walk.skip_pages(in_use);
    if older.meta.freelist != NO_FREELIST {
        walk.mark_freelist(older.meta.freelist);
    }
    walk.tree();
    walk.finish().0
}
