//! Threads that belong to one member, so that an embedded member can wait for all of them when it shuts down.

use std::cell::RefCell;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{JoinHandle, Thread};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

thread_local! {
    static CURRENT: RefCell<Option<ThreadGroup>> = const { RefCell::new(None) };
}

/// The threads that one thread has started with [`spawn_thread`], and those that they have started.
#[derive(Clone, Default)]
pub struct ThreadGroup(Arc<Mutex<Vec<JoinHandle<()>>>>);

impl ThreadGroup {
    /// Begins a new group on this thread.
    pub fn enter() -> ThreadGroup {
        let group = ThreadGroup::default();
        CURRENT.set(Some(group.clone()));
        group
    }

    fn running(&self) -> MutexGuard<'_, Vec<JoinHandle<()>>> {
        let mut threads = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        threads
            .extract_if(.., |thread| thread.is_finished())
            .for_each(|thread| drop(thread.join()));
        threads
    }

    /// Waits until all threads have exited.
    ///
    /// # Errors
    /// The names of the threads that still run after the timeout.
    pub fn join(&self, timeout: Duration) -> Result<(), Vec<String>> {
        let deadline = Instant::now() + timeout;
        while !self.running().is_empty() {
            if Instant::now() >= deadline {
                let name = |thread: &JoinHandle<()>| thread.thread().name().unwrap_or_default().to_owned();
                return Err(self.running().iter().map(name).collect());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

/// Starts a thread in the caller's group, if it has one.
///
/// # Errors
/// The kernel refuses another thread.
pub fn spawn_thread(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<Thread> {
    let group = CURRENT.with_borrow(Clone::clone);
    let inherited = group.clone();
    let handle = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let _abort = AbortOnPanic;
        CURRENT.set(inherited);
        run();
    })?;
    let thread = handle.thread().clone();
    if let Some(group) = group {
        group.running().push(handle);
    }
    Ok(thread)
}

/// Aborts the process if a panic unwinds through it: a member must not continue without one of its state machines.
pub struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_waits_for_the_threads_of_its_threads() {
        let group = ThreadGroup::enter();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (started, has_started) = std::sync::mpsc::channel();
        let parent = move || started.send(spawn_thread("child", move || released.recv().unwrap())).unwrap();
        spawn_thread("parent", parent).unwrap();
        has_started.recv().unwrap().unwrap();
        assert!(group.join(Duration::ZERO).unwrap_err().contains(&"child".to_owned()));
        release.send(()).unwrap();
        assert_eq!(group.join(Duration::from_secs(60)), Ok(()));
    }
}
