//! Checks that a parser's memory and CPU time are bounded by the size of its input.
//!
//! The supervisor's limits catch only a failure that would take a machine down. These also catch a parser that reserves
//! a few hundred megabytes for a length field, and never touches them.
#![allow(unsafe_code)] // an allocator, and a clock that std lacks; each use has a SAFETY comment

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// For buffers of a fixed size.
const BASE_BYTES: usize = 256 << 10;
/// An empty protobuf or JSON element of two bytes can become a struct of a hundred, in a vector that has just doubled.
const BYTES_PER_INPUT_BYTE: usize = 128;
/// Both are far above what an unoptimized build needs. CPU time does not depend on the load of the host.
const BASE_TIME: Duration = Duration::from_secs(2);
const TIME_PER_INPUT_BYTE: Duration = Duration::from_micros(5);

static ALLOCATED: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn count(bytes: usize) {
    PEAK.fetch_max(ALLOCATED.fetch_add(bytes, Ordering::Relaxed) + bytes, Ordering::Relaxed);
}

// SAFETY: each method passes its arguments to the system's allocator, and returns that one's result.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        ALLOCATED.fetch_sub(layout.size(), Ordering::Relaxed);
        count(new_size);
        unsafe { System.realloc(pointer, layout, new_size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        ALLOCATED.fetch_sub(layout.size(), Ordering::Relaxed);
        unsafe { System.dealloc(pointer, layout) }
    }
}

fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid for the call.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Runs `parse`, and panics if it needs too much heap or CPU time for an input of this size. Calls must not be nested.
pub(crate) fn bounded<T>(input_bytes: usize, parse: impl FnOnce() -> T) -> T {
    let (before, started) = (ALLOCATED.load(Ordering::Relaxed), cpu_time());
    PEAK.store(before, Ordering::Relaxed);
    let result = parse();
    let (bytes, time) = (PEAK.load(Ordering::Relaxed) - before, cpu_time() - started);
    assert!(
        bytes <= BASE_BYTES + BYTES_PER_INPUT_BYTE * input_bytes,
        "{bytes} bytes of memory for an input of {input_bytes} bytes"
    );
    assert!(
        time <= BASE_TIME + TIME_PER_INPUT_BYTE * input_bytes as u32,
        "{time:?} of CPU time for an input of {input_bytes} bytes"
    );
    result
}
