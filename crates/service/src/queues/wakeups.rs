//! Wakes tasks on the connection threads: a batch of responses wakes each of those threads once.
//!
//! tokio wakes a thread through the kernel for every task that another thread makes ready, even while it is awake. So
//! results go into the thread's mailbox, and a task on that thread delivers them.

use std::cell::OnceCell;
use std::sync::Arc;

use api::Status;
use member::Response;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

thread_local! {
    /// Set on threads that run [`deliver_wakeups`].
    static MAILBOX: OnceCell<Arc<Mailbox>> = const { OnceCell::new() };
}

#[derive(Default)]
struct Mailbox {
    results: Mutex<Vec<Wakeup>>,
    filled: Notify,
}

enum Wakeup {
    Proposal(oneshot::Sender<Result<Response, Status>>, Result<Response, Status>),
    Read(oneshot::Sender<()>),
}

/// A waiting task, with the mailbox of its thread.
pub(crate) struct Waiter<T> {
    sender: oneshot::Sender<T>,
    mailbox: Option<Arc<Mailbox>>,
}

impl<T> Waiter<T> {
    /// Creates a waiter for a task of the calling thread.
    pub(crate) fn new() -> (Waiter<T>, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        let mailbox = MAILBOX.with(|mailbox| mailbox.get().cloned());
        (Waiter { sender, mailbox }, receiver)
    }

    /// Wakes the task directly, if it still waits.
    pub(crate) fn wake(self, result: T) {
        let _ = self.sender.send(result);
    }
}

/// Delivers the results in this thread's mailbox. Each connection thread runs it as a task.
pub(crate) async fn deliver_wakeups() {
    let mailbox = MAILBOX.with(|mailbox| mailbox.get_or_init(Arc::default).clone());
    loop {
        mailbox.filled.notified().await;
        let results = std::mem::take(&mut *mailbox.results.lock());
        for result in results {
            // The caller may have been cancelled.
            match result {
                Wakeup::Proposal(waiter, outcome) => drop(waiter.send(outcome)),
                Wakeup::Read(waiter) => drop(waiter.send(())),
            }
        }
    }
}

/// One thread's batch of results for other threads.
#[derive(Default)]
pub(crate) struct Wakeups {
    unnotified: Vec<Arc<Mailbox>>,
}

impl Wakeups {
    pub(crate) fn proposal(
        &mut self,
        mut waiter: Waiter<Result<Response, Status>>,
        proposal: Result<Response, Status>,
    ) {
        match waiter.mailbox.take() {
            Some(mailbox) => self.push(mailbox, Wakeup::Proposal(waiter.sender, proposal)),
            None => waiter.wake(proposal),
        }
    }

    pub(crate) fn read(&mut self, mut waiter: Waiter<()>) {
        match waiter.mailbox.take() {
            Some(mailbox) => self.push(mailbox, Wakeup::Read(waiter.sender)),
            None => waiter.wake(()),
        }
    }

    fn push(&mut self, mailbox: Arc<Mailbox>, wakeup: Wakeup) {
        let mut results = mailbox.results.lock();
        results.push(wakeup);
        // The batch with the first result notifies for all.
        let is_first = results.len() == 1;
        drop(results);
        self.unnotified.extend(is_first.then_some(mailbox));
    }

    /// Ends the batch, and wakes each receiving thread once.
    pub(crate) fn flush(&mut self) {
        self.unnotified.drain(..).for_each(|mailbox| mailbox.filled.notify_one());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_batch_notifies_once() {
        let task = tokio::spawn(deliver_wakeups());
        tokio::task::yield_now().await;
        let (waiters, receivers): (Vec<_>, Vec<_>) = (0..100).map(|_| Waiter::<()>::new()).unzip();
        // A thread without a mailbox is woken directly.
        let (without_mailbox, mut woken) = std::thread::spawn(Waiter::<()>::new).join().expect("a thread");
        let mut wakeups = Wakeups::default();
        wakeups.read(without_mailbox);
        assert_eq!(woken.try_recv(), Ok(()));
        waiters.into_iter().for_each(|waiter| wakeups.read(waiter));
        assert_eq!(wakeups.unnotified.len(), 1);
        wakeups.flush();
        for receiver in receivers {
            assert_eq!(receiver.await, Ok(()));
        }
        assert!(wakeups.unnotified.is_empty() && !task.is_finished());
    }
}
