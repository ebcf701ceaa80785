//! Checks the combiner's invariants over the interleavings of a few threads, with loom.

use std::sync::Arc;

use loom::sync::mpsc;
use loom::thread;

/// The product's source, compiled against `sync` below.
#[path = "combiner.rs"]
#[expect(clippy::duplicate_mod, dead_code)]
mod combiner;

use combiner::{Combiner, Machine};

/// The interfaces of parking_lot and of the runtime, on loom's primitives.
mod sync {
    use std::cell::RefCell;
    use std::ops::{Deref, DerefMut};
    use std::time::Instant;

    loom::thread_local! {
        static TASKS: RefCell<Vec<Box<dyn FnOnce()>>> = RefCell::default();
    }

    pub(crate) fn after_ready_tasks(run: impl FnOnce() + 'static) {
        TASKS.with(|tasks| tasks.borrow_mut().push(Box::new(run)));
    }

    /// What this thread's event loop does once its callers have yielded.
    pub(crate) fn run_tasks() {
        TASKS.with(RefCell::take).into_iter().for_each(|run| run());
    }

    pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);
    pub(crate) struct Guard<'a, T>(Option<loom::sync::MutexGuard<'a, T>>);
    pub(crate) struct Condvar(loom::sync::Condvar);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Mutex<T> {
            Mutex(loom::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> Guard<'_, T> {
            Guard(Some(self.0.lock().unwrap()))
        }
    }

    impl<T> Deref for Guard<'_, T> {
        type Target = T;

        fn deref(&self) -> &T {
            self.0.as_ref().unwrap()
        }
    }

    impl<T> DerefMut for Guard<'_, T> {
        fn deref_mut(&mut self) -> &mut T {
            self.0.as_mut().unwrap()
        }
    }

    impl Condvar {
        pub(crate) fn new() -> Condvar {
            Condvar(loom::sync::Condvar::new())
        }

        pub(crate) fn notify_one(&self) {
            self.0.notify_one();
        }

        pub(crate) fn wait<T>(&self, guard: &mut Guard<'_, T>) {
            guard.0 = Some(self.0.wait(guard.0.take().unwrap()).unwrap());
        }

        pub(crate) fn wait_until<T>(&self, _: &mut Guard<'_, T>, _: Instant) {
            unreachable!("the models have no ticks, which would hide a stranded command");
        }
    }
}

struct Recorder(mpsc::Sender<u8>);

impl Machine for Recorder {
    type Command = u8;

    fn run_batch(&mut self, commands: &mut Vec<u8>) {
        commands.drain(..).for_each(|command| self.0.send(command).unwrap());
    }
}

type Caller = fn(&Arc<Combiner<u8>>, u8);

const CALLERS: [Caller; 5] = [
    |combiner, command| combiner.send(command),
    |combiner, command| combiner.execute(command),
    |combiner, command| combiner.execute_batched(command),
    |combiner, command| combiner.batch().push(command),
    |combiner, command| {
        let claim = combiner.claim();
        combiner.send(command);
        claim.inspect(|claim| claim.drive_if(|_| command == 1));
    },
];

fn check(model: impl Fn() + Send + Sync + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(2);
    builder.check(model);
}

fn start() -> (Arc<Combiner<u8>>, mpsc::Receiver<u8>, thread::JoinHandle<()>) {
    let (combiner, (sender, taken)) = (Arc::new(Combiner::new()), mpsc::channel());
    let own = combiner.clone();
    (combiner, taken, thread::spawn(move || own.run(Recorder(sender), None)))
}

/// A stranded command shows as a deadlock.
#[test]
fn commands_are_taken_once_and_in_order() {
    for (first, second) in CALLERS.iter().flat_map(|first| CALLERS.map(|second| (*first, second))) {
        check(move || {
            let (combiner, taken, own) = start();
            let other = combiner.clone();
            let other = thread::spawn(move || {
                second(&other, 3);
                sync::run_tasks();
            });
            first(&combiner, 1);
            first(&combiner, 2);
            sync::run_tasks();
            let mut order = [(); 3].map(|()| taken.recv().unwrap()).to_vec();
            order.retain(|command| *command != 3);
            assert_eq!(order, [1, 2]);
            combiner.close();
            other.join().unwrap();
            own.join().unwrap();
        });
    }
}

#[test]
fn no_caller_waits_for_the_batch_of_another() {
    for caller in CALLERS {
        check(move || {
            let (combiner, taken, own) = start();
            let other = combiner.clone();
            let other = thread::spawn(move || {
                let open = other.batch();
                open.push(1);
                open
            });
            caller(&combiner, 2);
            sync::run_tasks();
            while taken.recv().unwrap() != 2 {}
            drop(other.join().unwrap());
            combiner.close();
            own.join().unwrap();
        });
    }
}

#[test]
fn closing_finishes_queued_commands_while_a_caller_drives() {
    for caller in CALLERS {
        check(move || {
            let (combiner, taken, own) = start();
            let other = combiner.clone();
            let other = thread::spawn(move || {
                caller(&other, 1);
                sync::run_tasks();
            });
            combiner.send(2);
            combiner.close();
            own.join().unwrap();
            other.join().unwrap();
            let taken: Vec<u8> = std::iter::from_fn(|| taken.try_recv().ok()).collect();
            assert!(taken.contains(&2));
        });
    }
}
