//! Whether the current thread may wait for the disk to read a *cold* page, one that is not in the page cache.
//!
//! A thread that serves connections, peers, Raft or the WAL must not: all its other work would wait too. It reads the
//! database within [`if_cached`] or [`assume_cached`], and passes a cold read to another thread.

use std::cell::Cell;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Waits,
    EventLoop,
    Tries { has_failed: bool },
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Waits) };
}

/// From now on, a debug build panics if this thread reads the database outside [`if_cached`], even from memory. So any
/// test of a new handler finds that mistake.
pub fn mark_event_loop() {
    MODE.set(Mode::EventLoop);
}

/// Runs a read whose lookups fail instead of waiting for the disk. Returns `None` if one has failed.
pub fn if_cached<T>(read: impl FnOnce() -> T) -> Option<T> {
    let outer = MODE.replace(Mode::Tries { has_failed: false });
    let result = read();
    (MODE.replace(outer) == Mode::Tries { has_failed: false }).then_some(result)
}

/// For work on an event loop that cannot be abandoned halfway, and whose pages [`if_cached`] has just found.
pub fn assume_cached(work: impl FnOnce()) {
    let outer = MODE.replace(Mode::Waits);
    work();
    MODE.set(outer);
}

/// A reader asks this before it touches the file.
#[inline]
pub fn may_wait() -> bool {
    let mode = MODE.get();
    debug_assert!(mode != Mode::EventLoop, "an event loop reads the database outside `if_cached`");
    !matches!(mode, Mode::Tries { .. })
}

/// Fails the enclosing [`if_cached`].
pub fn give_up() {
    if !may_wait() {
        MODE.set(Mode::Tries { has_failed: true });
    }
}

/// Whether an error means only that a page is cold.
pub fn has_given_up() -> bool {
    MODE.get() == Mode::Tries { has_failed: true }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_loop_reads_only_what_is_cached() {
        let event_loop = || {
            mark_event_loop();
            assert_eq!(if_cached(give_up), None);
            assert_eq!(if_cached(may_wait), Some(false));
            assert_eq!(std::panic::catch_unwind(may_wait).is_err(), cfg!(debug_assertions));
        };
        std::thread::spawn(event_loop).join().unwrap();
    }
}
