//! A connection's ready list. Each call's waker adds its slot to the list, and the connection task is woken once for
//! all of them.
//!
//! While the task runs, a wakeup only adds to the list, because the task checks the list again before it sleeps.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Wake, Waker};

use super::sync::{AtomicBool, Mutex};

/// Reserved slots, above those of all streams.
pub(crate) const SHUTDOWN: u32 = u32::MAX;
pub(crate) const TIMER: u32 = u32::MAX - 1;
pub(crate) const COMMANDS: u32 = u32::MAX - 2;

/// The slots that were woken since the task last took the list.
#[derive(Default)]
pub(crate) struct Ready {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    woken: Vec<u32>,
    running: bool,
    task: Option<Waker>,
}

impl Ready {
    /// Marks the task as running, and registers its waker.
    pub(crate) fn begin(&self, waker: &Waker) {
        let mut state = self.state.lock();
        state.running = true;
        match &mut state.task {
            Some(task) => task.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
    }

    /// Moves the woken slots to `into`, which must be empty.
    pub(crate) fn take(&self, into: &mut Vec<u32>) {
        assert!(into.is_empty(), "the previous list was not drained");
        std::mem::swap(&mut self.state.lock().woken, into);
    }

    /// Marks the task as sleeping. Returns `false` instead if a slot was woken in the meantime.
    pub(crate) fn sleep(&self) -> bool {
        let mut state = self.state.lock();
        state.running = !state.woken.is_empty();
        !state.running
    }

    fn push(&self, slot: u32) {
        let mut state = self.state.lock();
        state.woken.push(slot);
        if state.running {
            return;
        }
        // One wakeup is enough until the task runs.
        state.running = true;
        let task = state.task.take();
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }
}

/// Wakes one slot. Successive calls in the slot reuse it, so a late wakeup costs only a spurious poll.
pub(crate) struct SlotWaker {
    ready: Arc<Ready>,
    slot: u32,
    queued: AtomicBool,
}

impl SlotWaker {
    pub(crate) fn new(ready: &Arc<Ready>, slot: u32) -> Arc<SlotWaker> {
        Arc::new(SlotWaker {
            ready: ready.clone(),
            slot,
            queued: AtomicBool::new(false),
        })
    }

    /// The task must call this before it polls the slot.
    pub(crate) fn rearm(&self) {
        // Not a store: the task has to see what a waker that still finds the flag set has published.
        self.queued.swap(false, Ordering::AcqRel);
    }

    pub(crate) fn notify(&self) {
        if !self.queued.swap(true, Ordering::AcqRel) {
            self.ready.push(self.slot);
        }
    }
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.notify();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.notify();
    }
}
