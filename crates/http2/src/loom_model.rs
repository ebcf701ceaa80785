//! Checks with loom that a connection's task never sleeps through a wakeup of one of its calls.

use std::sync::Arc;
use std::task::{Wake, Waker};

use loom::sync::atomic::{AtomicUsize, Ordering};
use loom::thread;

/// The production source, compiled against `sync` below.
#[path = "ready.rs"]
#[expect(clippy::duplicate_mod, dead_code)]
mod ready;

use ready::{Ready, SlotWaker};

mod sync {
    pub(crate) use loom::sync::atomic::AtomicBool;

    #[derive(Default)]
    pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) fn lock(&self) -> loom::sync::MutexGuard<'_, T> {
            self.0.lock().unwrap()
        }
    }
}

#[derive(Default)]
struct Task(AtomicUsize);

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.0.store(1, Ordering::Release);
    }
}

/// Each waker publishes a result and notifies its slot. The task has to see every result.
fn model(slots_to_wake: &'static [usize]) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(move || {
        let (ready, task) = (Arc::new(Ready::default()), Arc::new(Task::default()));
        let slots = Arc::new([0, 1].map(|slot| (SlotWaker::new(&ready, slot), AtomicUsize::new(0))));
        let mut seen = [0, 0];
        let mut poll = || {
            ready.begin(&Waker::from(task.clone()));
            loop {
                let mut woken = Vec::new();
                ready.take(&mut woken);
                for slot in woken {
                    let (waker, results) = &slots[slot as usize];
                    waker.rearm();
                    seen[slot as usize] = results.load(Ordering::Acquire);
                }
                if ready.sleep() {
                    break;
                }
            }
        };
        let wake = |slot: &'static usize| {
            let slots = slots.clone();
            thread::spawn(move || {
                slots[*slot].1.fetch_add(1, Ordering::Release);
                slots[*slot].0.notify();
            })
        };
        let wakers: Vec<_> = slots_to_wake.iter().map(wake).collect();
        poll();
        wakers.into_iter().for_each(|waker| waker.join().unwrap());
        if task.0.load(Ordering::Acquire) == 1 {
            poll();
        }
        assert_eq!(seen.iter().sum::<usize>(), slots_to_wake.len(), "a wakeup was lost");
    });
}

#[test]
fn wakeups_of_two_calls_are_seen() {
    model(&[0, 1]);
}

#[test]
fn a_second_wakeup_of_one_call_is_seen() {
    model(&[0, 0]);
}
