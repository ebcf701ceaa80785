//! Limits the number of open connections. At the limit, the oldest connection that has not completed its handshake is
//! evicted.
//!
//! Clients open some connections in advance. Those stay open while there are free slots.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// A pool of connection slots, with the limit for one kind of listener.
#[derive(Clone)]
pub struct Places {
    shared: Arc<Shared>,
    /// This handle grants no slot while the shared pool has this many in use.
    most: u64,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    freed: Notify,
    /// Connections stay in `evictable` after their handshake.
    evicts_any: bool,
}

#[derive(Default)]
struct State {
    taken: u64,
    /// Connections by age. Dropping a sender evicts its connection.
    silent: BTreeMap<u64, oneshot::Sender<()>>,
    next: u64,
}

impl Places {
    pub fn new(most: u64) -> Places {
        Places {
            shared: Arc::default(),
            most,
        }
    }

    /// A pool that never keeps a new connection waiting: it evicts the oldest one. For probes, which are short, and
    /// must get through however many connections a scraper leaks.
    pub fn evicting(most: u64) -> Places {
        let shared = Arc::new(Shared {
            evicts_any: true,
            ..Shared::default()
        });
        Places { shared, most }
    }

    /// A handle to the same pool whose limit is `extra` higher, which reserves that many slots for its listeners.
    pub fn and(&self, more: u64) -> Places {
        Places {
            shared: self.shared.clone(),
            most: self.most.saturating_add(more),
        }
    }

    /// Acquires a slot for a new connection. At the limit, evicts the oldest evictable connection, or, if there is
    /// none, waits until a connection closes.
    pub async fn take(&self) -> Place {
        loop {
            let freed = self.shared.freed.notified();
            {
                let mut state = self.shared.state.lock();
                if state.taken < self.most {
                    state.taken += 1;
                    state.next += 1;
                    let (number, (sender, sent_away)) = (state.next, oneshot::channel());
                    state.silent.insert(number, sender);
                    return Place {
                        shared: self.shared.clone(),
                        number,
                        sent_away,
                    };
                }
                state.silent.pop_first();
            }
            freed.await;
        }
    }

    /// Evicts the oldest evictable connection, if there is one.
    pub fn send_one_away(&self) {
        self.shared.state.lock().silent.pop_first();
    }
}

/// One connection's slot. Dropping it releases the slot.
pub struct Place {
    shared: Arc<Shared>,
    number: u64,
    sent_away: oneshot::Receiver<()>,
}

impl Place {
    /// Runs a connection's handshake, and returns `None` if the connection is evicted meanwhile. Afterwards it cannot
    /// be evicted, except from a [`ConnectionLimiter::evicting`] pool.
    pub async fn while_silent<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let done = tokio::select! {
            biased;
            done = work => done,
            _ = &mut self.sent_away => return None,
        };
        if !self.shared.evicts_any && self.shared.state.lock().silent.remove(&self.number).is_none() {
            // The handshake won a race with its eviction, so the waiter must evict another connection.
            self.shared.freed.notify_waiters();
        }
        Some(done)
    }

    /// Completes when the connection must close to free a slot of [`ConnectionLimiter::evicting`].
    pub async fn evicted(&mut self) {
        if !self.shared.evicts_any {
            return std::future::pending().await;
        }
        let _ = (&mut self.sent_away).await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.taken -= 1;
        state.silent.remove(&self.number);
        drop(state);
        self.shared.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use tokio::task::yield_now;

    fn taken(places: &Places) -> u64 {
        places.shared.state.lock().taken
    }

    #[tokio::test]
    async fn the_longest_silent_one_goes_first() {
        let places = Places::new(3);
        let mut speaking = places.take().await;
        assert_eq!(speaking.while_silent(ready(7)).await, Some(7));
        let silent = |mut place: Place| tokio::spawn(async move { place.while_silent(pending::<()>()).await });
        let first = silent(places.take().await);
        let second = silent(places.take().await);
        yield_now().await;
        // Below the limit, idle connections are kept.
        assert!(!first.is_finished() && !second.is_finished());
        let mut third = places.take().await;
        third.while_silent(ready(())).await;
        assert_eq!(first.await.unwrap(), None);
        assert!(!second.is_finished());
        let mut fourth = places.take().await;
        fourth.while_silent(ready(())).await;
        assert_eq!(second.await.unwrap(), None);

        // No connection is evictable, so a new one waits until one closes.
        let waiting = tokio::spawn({
            let places = places.clone();
            async move { places.take().await }
        });
        yield_now().await;
        assert!(!waiting.is_finished());
        let kept = places.and(1).take().await;
        assert_eq!(taken(&places), 4);
        drop(kept);
        yield_now().await;
        assert!(!waiting.is_finished());
        drop(third);
        drop((waiting.await.unwrap(), speaking, fourth));
        assert_eq!(taken(&places), 0);
        assert!(places.shared.state.lock().silent.is_empty());
    }

    #[tokio::test]
    async fn who_is_dropped_gives_all_back() {
        let places = Places::new(1);
        let mut place = places.take().await;
        let silent = tokio::spawn(async move { place.while_silent(pending::<()>()).await });
        yield_now().await;
        silent.abort();
        assert!(silent.await.is_err());
        assert_eq!(taken(&places), 0);
        assert!(places.shared.state.lock().silent.is_empty());
    }

    #[tokio::test]
    async fn an_evicting_pool_closes_its_oldest_connection() {
        let places = Places::evicting(1);
        let mut place = places.take().await;
        place.while_silent(ready(())).await;
        let oldest = tokio::spawn(async move { place.evicted().await });
        yield_now().await;
        assert!(!oldest.is_finished());
        let _newest = places.take().await;
        oldest.await.unwrap();
    }
}
