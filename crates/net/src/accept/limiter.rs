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
pub struct ConnectionLimiter {
    shared: Arc<Shared>,
    /// This handle grants no slot while the shared pool has this many in use.
    limit: u64,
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
    in_use: u64,
    /// Connections by age. Dropping a sender evicts its connection.
    evictable: BTreeMap<u64, oneshot::Sender<()>>,
    last_id: u64,
}

impl ConnectionLimiter {
    pub fn new(limit: u64) -> ConnectionLimiter {
        ConnectionLimiter {
            shared: Arc::default(),
            limit,
        }
    }

    /// A pool that never keeps a new connection waiting: it evicts the oldest one. For probes, which are short, and
    /// must get through however many connections a scraper leaks.
    pub fn evicting(limit: u64) -> ConnectionLimiter {
        let shared = Arc::new(Shared {
            evicts_any: true,
            ..Shared::default()
        });
        ConnectionLimiter { shared, limit }
    }

    /// A handle to the same pool whose limit is `extra` higher, which reserves that many slots for its listeners.
    pub fn with_reserve(&self, extra: u64) -> ConnectionLimiter {
        ConnectionLimiter {
            shared: self.shared.clone(),
            limit: self.limit.saturating_add(extra),
        }
    }

    /// Acquires a slot for a new connection. At the limit, evicts the oldest evictable connection, or, if there is
    /// none, waits until a connection closes.
    pub(crate) async fn take(&self) -> ConnectionSlot {
        loop {
            let freed = self.shared.freed.notified();
            {
                let mut state = self.shared.state.lock();
                if state.in_use < self.limit {
                    state.in_use += 1;
                    state.last_id += 1;
                    let (id, (sender, eviction)) = (state.last_id, oneshot::channel());
                    state.evictable.insert(id, sender);
                    return ConnectionSlot {
                        shared: self.shared.clone(),
                        id,
                        eviction,
                    };
                }
                state.evictable.pop_first();
            }
            freed.await;
        }
    }

    /// Evicts the oldest evictable connection, if there is one.
    pub(crate) fn evict_oldest(&self) {
        self.shared.state.lock().evictable.pop_first();
    }
}

/// One connection's slot. Dropping it releases the slot.
pub struct ConnectionSlot {
    shared: Arc<Shared>,
    id: u64,
    eviction: oneshot::Receiver<()>,
}

impl ConnectionSlot {
    /// Runs a connection's handshake, and returns `None` if the connection is evicted meanwhile. Afterwards it cannot
    /// be evicted, except from a [`ConnectionLimiter::evicting`] pool.
    pub(crate) async fn run_evictable<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let done = tokio::select! {
            biased;
            done = work => done,
            _ = &mut self.eviction => return None,
        };
        if !self.shared.evicts_any && self.shared.state.lock().evictable.remove(&self.id).is_none() {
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
        self.eviction().await;
    }

    pub(crate) async fn eviction(&mut self) {
        let _ = (&mut self.eviction).await;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.in_use -= 1;
        state.evictable.remove(&self.id);
        drop(state);
        self.shared.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use tokio::task::yield_now;

    fn in_use(limiter: &ConnectionLimiter) -> u64 {
        limiter.shared.state.lock().in_use
    }

    #[tokio::test]
    async fn oldest_idle_connection_is_evicted_first() {
        let limiter = ConnectionLimiter::new(3);
        let mut active = limiter.take().await;
        assert_eq!(active.run_evictable(ready(7)).await, Some(7));
        let idle = |mut slot: ConnectionSlot| tokio::spawn(async move { slot.run_evictable(pending::<()>()).await });
        let first = idle(limiter.take().await);
        let second = idle(limiter.take().await);
        yield_now().await;
        // Below the limit, idle connections are kept.
        assert!(!first.is_finished() && !second.is_finished());
        let mut third = limiter.take().await;
        third.run_evictable(ready(())).await;
        assert_eq!(first.await.unwrap(), None);
        assert!(!second.is_finished());
        let mut fourth = limiter.take().await;
        fourth.run_evictable(ready(())).await;
        assert_eq!(second.await.unwrap(), None);

        // No connection is evictable, so a new one waits until one closes.
        let waiting = tokio::spawn({
            let limiter = limiter.clone();
            async move { limiter.take().await }
        });
        yield_now().await;
        assert!(!waiting.is_finished());
        let reserved = limiter.with_reserve(1).take().await;
        assert_eq!(in_use(&limiter), 4);
        drop(reserved);
        yield_now().await;
        assert!(!waiting.is_finished());
        drop(third);
        drop((waiting.await.unwrap(), active, fourth));
        assert_eq!(in_use(&limiter), 0);
        assert!(limiter.shared.state.lock().evictable.is_empty());
    }

    #[tokio::test]
    async fn cancelled_handshake_releases_its_slot() {
        let limiter = ConnectionLimiter::new(1);
        let mut slot = limiter.take().await;
        let idle = tokio::spawn(async move { slot.run_evictable(pending::<()>()).await });
        yield_now().await;
        idle.abort();
        assert!(idle.await.is_err());
        assert_eq!(in_use(&limiter), 0);
        assert!(limiter.shared.state.lock().evictable.is_empty());
    }

    #[tokio::test]
    async fn an_evicting_pool_closes_its_oldest_connection() {
        let limiter = ConnectionLimiter::evicting(1);
        let mut slot = limiter.take().await;
        slot.run_evictable(ready(())).await;
        let oldest = tokio::spawn(async move { slot.evicted().await });
        yield_now().await;
        assert!(!oldest.is_finished());
        let _newest = limiter.take().await;
        oldest.await.unwrap();
    }
}
