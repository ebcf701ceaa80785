//! Remembers for a moment which pages of a map are in the page cache, because a `mincore` call for each page would cost
//! more than the lookup that needs it.
//!
//! It also tells the kernel which pages are in use. Since Linux 6.3, reads through a map with `MADV_RANDOM` do not
//! count, so new pages that nobody reads would displace the hottest ones.

use std::ops::{Range, RangeInclusive};
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

/// One call covers this many pages.
const BLOCK_PAGES: usize = 32;
const SLOTS: usize = 8192;
/// A result is valid for at most this long.
const PERIOD_MS: u64 = 250;
/// The same after a cold page, which suggests that the kernel is evicting pages, and for how long that applies.
const SHORT_PERIOD_MS: u64 = 4;
const PRESSURE_MS: u64 = 5000;

#[derive(Default)]
struct Slot {
    /// The low half has a bit for each cached page of a block. The high half names the block and the period.
    known: AtomicU64,
    /// The pages that were wanted since.
    used: AtomicU32,
}

/// What the kernel is asked and told, by the numbers of a map's pages.
pub(super) trait Pages {
    /// A bit for each of a block's pages that is cached.
    fn cached(&self, first: usize) -> u32;
    fn mark_used(&self, pages: Range<usize>);
}

pub(super) struct Residency<P> {
    pages: P,
    slots: Box<[Slot]>,
    pressure_until_ms: AtomicU64,
}

impl<P: Pages> Residency<P> {
    pub(crate) fn new(pages: P) -> Residency<P> {
        Residency {
            pages,
            slots: (0..SLOTS).map(|_| Slot::default()).collect(),
            pressure_until_ms: AtomicU64::new(0),
        }
    }

    /// As [`Residency::all_cached`], for pages that are about to be read.
    fn has_pages(&self, pages: RangeInclusive<usize>, now_ms: u64) -> bool {
        self.all_cached(pages, now_ms, |slot, bit, is_cached| {
            if !is_cached {
                self.pressure_until_ms.store(now_ms + PRESSURE_MS, Relaxed);
            } else if slot.used.load(Relaxed) & bit == 0 {
                slot.used.fetch_or(bit, Relaxed);
            }
        })
    }

    fn all_cached(&self, mut pages: RangeInclusive<usize>, now_ms: u64, note: impl Fn(&Slot, u32, bool)) -> bool {
        let is_under_pressure = now_ms < self.pressure_until_ms.load(Relaxed);
        let period_ms = if is_under_pressure { SHORT_PERIOD_MS } else { PERIOD_MS };
        let period = ((now_ms / period_ms) << 1 | u64::from(is_under_pressure)) & 0xffff;
        pages.all(|page| {
            let (block, bit) = (page / BLOCK_PAGES, 1 << (page % BLOCK_PAGES));
            let (slot, tag) = (&self.slots[block % SLOTS], ((block / SLOTS) as u64) << 16 | period);
            let known = slot.known.load(Relaxed);
            let mut cached = known as u32;
            // A cold page is asked about again, because it may have been read since.
            if known >> 32 != tag || cached & bit == 0 {
                cached = self.pages.cached(block * BLOCK_PAGES);
                slot.known.store(tag << 32 | u64::from(cached), Relaxed);
                let used = slot.used.swap(0, Relaxed);
                if known >> 48 == tag >> 16 {
                    self.mark_used(block * BLOCK_PAGES, used & cached);
                }
            }
            note(slot, bit, cached & bit != 0);
            cached & bit != 0
        })
    }

    fn mark_used(&self, mut first: usize, mut bits: u32) {
        while bits != 0 {
            let skipped = bits.trailing_zeros();
            let len = (bits >> skipped).trailing_ones();
            let end = first + (skipped + len) as usize;
            self.pages.mark_used(first + skipped as usize..end);
            (first, bits) = (end, bits.unbounded_shr(skipped + len));
        }
    }
}

impl Residency<MappedPages> {
    /// `bytes` is a range of offsets in the map.
    pub(crate) fn contains(&self, bytes: Range<usize>) -> bool {
        self.has_pages(self.pages_of(bytes), coarse_ms())
    }

    /// As [`Residency::contains`], but the pages do not count as used, so that a scan displaces no hot ones.
    pub(crate) fn peek(&self, bytes: Range<usize>) -> bool {
        self.all_cached(self.pages_of(bytes), coarse_ms(), |_, _, _| {})
    }

    fn pages_of(&self, bytes: Range<usize>) -> RangeInclusive<usize> {
        bytes.start >> self.pages.shift..=bytes.end.saturating_sub(1) >> self.pages.shift
    }
}

pub(super) struct MappedPages {
    addresses: Range<usize>,
    shift: u32,
    may_ask: bool,
}

impl MappedPages {
    pub(crate) fn new(addresses: Range<usize>) -> MappedPages {
        MappedPages {
            addresses,
            shift: rustix::param::page_size().ilog2(),
            may_ask: can_tell_cold_pages(),
        }
    }

    fn address_and_len(&self, pages: Range<usize>) -> (*mut libc::c_void, usize) {
        let start = self.addresses.start + (pages.start << self.shift);
        let len = (pages.len() << self.shift).min(self.addresses.end.saturating_sub(start));
        (std::ptr::without_provenance_mut(start), len)
    }
}

impl Pages for MappedPages {
    /// If the call fails, is forbidden or is untruthful, no page counts as cached.
    fn cached(&self, first: usize) -> u32 {
        if !self.may_ask {
            return 0;
        }
        let ((address, len), mut states) = (self.address_and_len(first..first + BLOCK_PAGES), [0_u8; BLOCK_PAGES]);
        // SAFETY: the call reads no memory, and writes one byte for each page, which is at most `BLOCK_PAGES`.
        unsafe { libc::mincore(address, len, states.as_mut_ptr()) };
        states.iter().rev().fold(0, |bits, state| bits << 1 | u32::from(state & 1))
    }

    /// Populating counts as an access, as `read` does. A kernel that lacks the advice counts the reads themselves.
    fn mark_used(&self, pages: Range<usize>) {
        let (address, len) = self.address_and_len(pages);
        // SAFETY: the range is inside the mapping, and the advice changes no content.
        unsafe { libc::madvise(address, len, libc::MADV_POPULATE_READ) };
    }
}

/// Whether this process may call `mincore`, and can believe it. gVisor calls every page cached.
pub fn can_tell_cold_pages() -> bool {
    static CAN_TELL: LazyLock<bool> = LazyLock::new(|| *super::seccomp::PERMITS_MINCORE && is_untouched_page_cold());
    *CAN_TELL
}

fn is_untouched_page_cold() -> bool {
    use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};
    // Even an embedder's mlockall leaves a page without any access untouched.
    // SAFETY: a new mapping at an address of the kernel's choice cannot overlap existing memory.
    let Ok(page) = (unsafe { mmap_anonymous(std::ptr::null_mut(), 1, ProtFlags::empty(), MapFlags::PRIVATE) }) else {
        return false;
    };
    let mut states = [1_u8; BLOCK_PAGES];
    // SAFETY: `mincore` writes one byte, and nothing refers to the page.
    unsafe {
        libc::mincore(page, 1, states.as_mut_ptr());
        _ = munmap(page, 1);
    }
    states[0] & 1 == 0
}

/// The coarse clock takes a few nanoseconds.
fn coarse_ms() -> u64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes `now`.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_COARSE, &raw mut now) };
    now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[derive(Default)]
    struct Kernel {
        cold: Cell<u32>,
        marked: RefCell<Vec<Range<usize>>>,
    }

    impl Pages for Kernel {
        fn cached(&self, _: usize) -> u32 {
            !self.cold.get()
        }

        fn mark_used(&self, pages: Range<usize>) {
            self.marked.borrow_mut().push(pages);
        }
    }

    #[test]
    fn the_pages_that_were_read_and_are_still_cached_are_marked_as_used() {
        let residency = Residency::new(Kernel::default());
        assert!(residency.has_pages(33..=37, 1000) && residency.has_pages(60..=95, 1000));
        assert!(residency.pages.marked.take().is_empty());
        residency.pages.cold.set(1 << 3);
        assert!(residency.has_pages(32..=32, 2000));
        assert_eq!(residency.pages.marked.take(), [33..35, 36..38, 60..64]);
        residency.pages.cold.set(0);
        assert!(residency.has_pages(64..=64, 2000));
        assert_eq!(residency.pages.marked.take(), Vec::from_iter(Some(64..96)));
    }

    #[test]
    fn a_block_does_not_inherit_the_use_of_another_in_its_slot() {
        let (residency, other) = (Residency::new(Kernel::default()), SLOTS * BLOCK_PAGES);
        assert!(residency.has_pages(0..=5, 1000) && residency.has_pages(other..=other, 2000));
        assert!(residency.pages.marked.take().is_empty());
    }
}
