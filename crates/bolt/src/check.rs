//! The consistency check of a database file (bbolt's `Tx.Check`), and the faults that it reports.

use crate::error::PageFault;
use crate::fault::{Fault, PageCounts, Stack, page_fault};
use crate::freelist::read_stored;
use crate::meta::{NO_FREELIST, TAGGED_BYTES};
use crate::page::{Header, META};
use crate::version::{Root, Version};
use crate::walk::{PageSet, Visit, Walk, WalkControl};

/// The result of a consistency check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// In the order they were found, at most [`CheckReport::MAX_FAULTS`].
    pub faults: Vec<Fault>,
    pub pages: PageCounts,
    /// The free pages, ascending. They come from the stored freelist, which includes pending pages, or else from the
    /// walk.
    pub free: Vec<u64>,
}

impl CheckReport {
    /// Bounds the report for a file that is corrupt throughout.
    pub(crate) const MAX_FAULTS: usize = 10_000;

    pub fn is_clean(&self) -> bool {
        self.faults.is_empty()
    }
}

/// Checks the meta pages, the stored freelist and every reachable page, and that no page has leaked. `visited` is the name
/// and the root of a top-level bucket, and receives its entries.
pub(crate) fn check<'v>(
    version: &'v Version,
    visited: Option<(&'static [u8], Root<'v>, Visit<'_, 'v>)>,
) -> CheckReport {
    let mut report = CheckReport::default();
    check_metas(version, &mut report.faults);
    let mark = version.meta.mark;
    let freed = stored_free_pages(version, &mut report);
    let mut walk = Walk::new(version, freed.as_ref(), |fault| {
        report.faults.push(fault);
        if report.faults.len() < CheckReport::MAX_FAULTS {
            WalkControl::Continue
        } else {
            WalkControl::Stop
        }
    });
    if version.meta.freelist != NO_FREELIST {
        walk.mark_freelist(version.meta.freelist);
    }
    walk.skip_bucket(visited.as_ref().map(|(name, ..)| *name));
    walk.tree();
    if let Some((_, root, visit)) = visited {
        walk.visit_bucket(root, visit);
    }
    let (reached, pages, finished) = walk.finish();
    report.pages = pages;
    match freed {
        None => report.free = reached.gaps(2, mark).flat_map(|(start, len)| start..start + len).collect(),
        Some(freed) if finished => {
            let leaked = reached
                .gaps(2, mark)
                .flat_map(|(start, len)| start..start + len)
                .filter(|page| !freed.contains(*page));
            let room = CheckReport::MAX_FAULTS - report.faults.len();
            report
                .faults
                .extend(leaked.take(room).map(|page| Fault::UnreachableUnfreed { page }));
        }
        Some(_) => {}
    }
    report
}

/// Reads the meta pages from the file, because reading the map would race with the writer's update of one.
pub(crate) fn check_metas(version: &Version, faults: &mut Vec<Fault>) {
    for page in 0..2 {
        let mut bytes = [0; TAGGED_BYTES];
        if let Err(error) = version
            .handle
            .file
            .read_exact_at(&mut bytes, page * version.handle.page_size as u64)
        {
            faults.push(Fault::Unreadable {
                page,
                text: error.to_string(),
            });
            continue;
        }
        let header = Header::decode(&bytes);
        if header.flags != META {
            faults.push(Fault::MetaType { page, flags: header.flags });
        } else if header.id != page {
            let fault = PageFault::WrongId {
                expected: page,
                found: header.id,
            };
            faults.push(Fault::Page {
                page,
                fault,
                stack: Stack(Vec::new()),
            });
        }
    }
}

/// The pages in the stored freelist, or `None` if the file has none.
pub(crate) fn stored_free_pages(version: &Version, report: &mut CheckReport) -> Option<PageSet> {
    if version.meta.freelist == NO_FREELIST {
        return None;
    }
    let mut freed = PageSet::new(version.meta.mark);
    match read_stored(version) {
        Err(error) => report.faults.push(page_fault(&error, &[])),
        Ok(ids) => {
            for page in ids {
                if page >= version.meta.mark {
                    let (mark, stack) = (version.meta.mark, Stack(Vec::new()));
                    report.faults.push(Fault::OutOfBounds { page, mark, stack });
                } else if freed.insert(page) {
                    report.faults.push(Fault::AlreadyFreed { page });
                } else {
                    report.free.push(page);
                }
                if report.faults.len() >= CheckReport::MAX_FAULTS {
                    break;
                }
            }
        }
    }
    report.free.sort_unstable();
    Some(freed)
}
