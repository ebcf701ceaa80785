//! How many connections may be open, and who goes when there are more: who has said nothing yet.
//!
//! Clients open some connections before they need them, and those are kept while there is room.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// The places of a process, seen by one kind of listener.
#[derive(Clone)]
pub struct Places {
    shared: Arc<Shared>,
    /// From so many taken places on, this kind of listener has none to give.
    most: u64,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    freed: Notify,
    /// Connections stay in `silent` after they have spoken.
    evicts_any: bool,
}

#[derive(Default)]
struct State {
    taken: u64,
    /// Who has said nothing yet, by age. Dropping the sender sends the connection away.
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

    /// Slots that never keep a new connection waiting: the oldest one is closed for it. For probes, which are short,
    /// and must get through however many connections a scraper leaks.
    pub fn evicting(most: u64) -> Places {
        let shared = Arc::new(Shared {
            evicts_any: true,
            ..Shared::default()
        });
        Places { shared, most }
    }

    /// The same places for a kind of listener that may take `more` than the others: these are kept for it.
    pub fn and(&self, more: u64) -> Places {
        Places {
            shared: self.shared.clone(),
            most: self.most.saturating_add(more),
        }
    }

    /// A place for a connection that has said nothing yet. When all are taken, the one that has been silent for the
    /// longest time loses its own; when all have spoken, this waits until a connection ends.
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

    /// Sends the connection away that has been silent for the longest time, if there is one.
    pub fn send_one_away(&self) {
        self.shared.state.lock().silent.pop_first();
    }
}

/// A connection's place, given back when it is dropped.
pub struct Place {
    shared: Arc<Shared>,
    number: u64,
    sent_away: oneshot::Receiver<()>,
}

impl Place {
    /// Does what is to be done before a connection has said anything; `None` when its place was needed meanwhile.
    /// Afterwards it is safe.
    pub async fn while_silent<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let done = tokio::select! {
            biased;
            done = work => done,
            _ = &mut self.sent_away => return None,
        };
        if !self.shared.evicts_any && self.shared.state.lock().silent.remove(&self.number).is_none() {
            // It has spoken in the last moment: who waits for its place has to send another one away.
            self.shared.freed.notify_waiters();
        }
        Some(done)
    }

    /// Completes when the connection must close to free a slot of [`Places::evicting`].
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
        // While there is room, silence harms nobody.
        assert!(!first.is_finished() && !second.is_finished());
        let mut third = places.take().await;
        third.while_silent(ready(())).await;
        assert_eq!(first.await.unwrap(), None);
        assert!(!second.is_finished());
        let mut fourth = places.take().await;
        fourth.while_silent(ready(())).await;
        assert_eq!(second.await.unwrap(), None);

        // All speak: who comes now waits until one has ended.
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
