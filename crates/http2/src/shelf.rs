//! The process-wide memory budget for responses that clients have not read. A blocked stream parks its unsent bytes
//! here, and they may be evicted while the budget is exceeded. When the client resumes, an evicted message is
//! regenerated if possible; otherwise its call fails.
//!
//! Only idle messages are evicted, and parking never waits, so a client that keeps reading never depends on other
//! clients.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Buf;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{BoxFuture, Code, Encoded, Status};

/// The default budget for unread responses in the process, in bytes.
pub const SHELF_BYTES: usize = 128 << 20;
/// A smaller remainder stays with its call, outside the budget.
pub(crate) const SHELVED_FROM: usize = 1 << 10;
/// A regenerable message becomes evictable this long after its client last read from it.
const STALE: Duration = Duration::from_secs(1);
/// The same for a message whose eviction fails its call.
const GIVEN_UP: Duration = Duration::from_secs(10);

type Produced = BoxFuture<Result<Encoded, Status>>;

/// Regenerates an evicted message. The result must be identical, byte for byte.
#[derive(Clone)]
pub struct Again(Source);

#[derive(Clone)]
enum Source {
    Whole(Arc<dyn Fn() -> Produced + Send + Sync>),
    Chunks(Arc<dyn Fn(usize) -> Produced + Send + Sync>),
}

impl Again {
    pub fn new(make: impl Fn() -> Produced + Send + Sync + 'static) -> Again {
        Again(Source::Whole(Arc::new(make)))
    }

    /// For a message that is produced as the client reads. `read` returns a chunk that starts at the given offset, or
    /// an empty one at the end.
    pub fn in_chunks(read: impl Fn(usize) -> Produced + Send + Sync + 'static) -> Again {
        Again(Source::Chunks(Arc::new(read)))
    }

    /// Regenerates the entire message.
    pub fn make(&self) -> Produced {
        let read = match &self.0 {
            Source::Whole(make) => return make(),
            Source::Chunks(read) => read.clone(),
        };
        Box::pin(async move {
            let mut whole = Encoded::builder();
            loop {
                match read(whole.len()).await? {
                    chunk if chunk.is_empty() => return Ok(whole.finish()),
                    chunk => whole.share(&chunk.into_bytes()),
                }
            }
        })
    }

    /// Regenerates bytes from `offset` on. Fails if the result does not fit the original length `len`.
    async fn resume(self, offset: usize, len: usize) -> Result<Encoded, Status> {
        let next = match &self.0 {
            Source::Chunks(read) => Some(read(offset).await?).filter(|chunk| (1..=len - offset).contains(&chunk.len())),
            Source::Whole(make) => {
                let (mut message, _) = make().await?.into_parts();
                (message.len() == len).then(|| {
                    message.advance(offset);
                    message
                })
            }
        };
        next.ok_or_else(|| Status::new(Code::INTERNAL, "the response changed while it was being sent"))
    }
}

impl fmt::Debug for Again {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Again")
    }
}

struct Item {
    message: Encoded,
    since: Instant,
}

/// Keyed by ID, and therefore ordered by age.
type Items = BTreeMap<u64, Item>;

#[derive(Default)]
struct State {
    /// The total size of all parked messages.
    bytes: usize,
    /// The maximum of `bytes` since the last `take_unread_response_peak`.
    peak: usize,
    next: u64,
    renewable: Items,
    others: Items,
}

/// The parked messages, and the limit on their total size.
pub(crate) struct Shelf {
    most: AtomicUsize,
    state: Mutex<State>,
}

static SHELF: Shelf = Shelf::new(SHELF_BYTES);

impl Shelf {
    const fn new(most: usize) -> Shelf {
        Shelf {
            most: AtomicUsize::new(most),
            state: Mutex::new(State {
                bytes: 0,
                peak: 0,
                next: 0,
                renewable: BTreeMap::new(),
                others: BTreeMap::new(),
            }),
        }
    }

    fn most(&self) -> usize {
        self.most.load(Ordering::Relaxed)
    }

    fn lay(&self, message: Encoded, is_renewable: bool) -> u64 {
        let mut state = self.state.lock();
        state.bytes += message.len();
        let number = state.next;
        state.next += 1;
        let since = Instant::now();
        let item = Item { message, since };
        match is_renewable {
            true => state.renewable.insert(number, item),
            false => state.others.insert(number, item),
        };
        let gone = self.clear(&mut state, self.most(), since);
        state.peak = state.peak.max(state.bytes);
        drop(state);
        drop(gone);
        number
    }

    /// Evicts idle messages, regenerable ones first, until at most `limit` bytes remain. Returns them, so that the
    /// caller can free them outside the lock.
    fn clear(&self, state: &mut State, most: usize, now: Instant) -> Vec<Item> {
        let mut gone = self.clear_old(state, |state| &mut state.renewable, most, STALE, now);
        gone.extend(self.clear_old(state, |state| &mut state.others, most, GIVEN_UP, now));
        gone
    }

    /// Evicts from one map, oldest first, while `limit` is exceeded.
    fn clear_old(
        &self,
        state: &mut State,
        of: fn(&mut State) -> &mut Items,
        most: usize,
        lain: Duration,
        now: Instant,
    ) -> Vec<Item> {
        let mut gone = Vec::new();
        while state.bytes > most {
            let Some(oldest) = of(state).first_entry().filter(|oldest| oldest.get().since + lain <= now) else {
                break;
            };
            let item = oldest.remove();
            state.bytes -= item.message.len();
            gone.push(item);
        }
        gone
    }

    fn sweep(&self) {
        let gone = self.clear(&mut self.state.lock(), self.most(), Instant::now());
        drop(gone);
    }

    fn take(&self, number: u64) -> Option<Encoded> {
        let mut state = self.state.lock();
        let item = state.renewable.remove(&number).or_else(|| state.others.remove(&number))?;
        state.bytes -= item.message.len();
        Some(item.message)
    }
}

/// Overrides [`DEFAULT_RESPONSE_BUDGET`].
pub fn set_response_budget(bytes: usize) {
    SHELF.most.store(bytes, Ordering::Relaxed);
}

/// Evicts messages that have become idle while the budget is exceeded.
pub fn sweep_responses() {
    SHELF.sweep();
}

/// The bytes currently charged to the response budget.
pub fn shelved_bytes() -> usize {
    SHELF.state.lock().bytes
}

/// Returns the peak of [`unread_response_bytes`] since the previous call, and resets it.
pub fn take_shelved_peak() -> usize {
    let mut state = SHELF.state.lock();
    let bytes = state.bytes;
    std::mem::replace(&mut state.peak, bytes)
}

/// Whether more than half of the response budget is in use. Large responses then risk eviction, so a handler should
/// produce only their first chunk up front.
pub fn is_crowded() -> bool {
    shelved_bytes() > SHELF.most() / 2
}

/// The unsent part of a message, charged to the response budget until the client reads again.
pub struct Waiting {
    shelf: &'static Shelf,
    /// `None` if the next bytes are still to be produced.
    number: Option<u64>,
    /// The length of the entire message. `sent` is the offset at which it resumes.
    len: usize,
    taken: usize,
    again: Option<Again>,
    making: Option<BoxFuture<Result<Encoded, Status>>>,
}

impl Waiting {
    /// Parks the remainder of a message.
    pub fn new(message: Encoded) -> Waiting {
        Waiting::on(&SHELF, message)
    }

    fn on(shelf: &'static Shelf, message: Encoded) -> Waiting {
        let (left, has_next) = (message.len(), message.made() > 0 || message.is_empty());
        let (rest, renewal) = message.into_parts();
        let (len, again) = renewal.map_or((left, None), |(len, again)| (len, Some(again)));
        Waiting {
            shelf,
            number: has_next.then(|| shelf.lay(rest, again.is_some())),
            len,
            taken: len - left,
            again,
            making: None,
        }
    }

    /// Takes the message back, regenerating it if necessary. Call this when the client can receive more.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` if the message was evicted and has no regenerator, or the regenerator's error.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Encoded, Status>> {
        if self.making.is_none() {
            if let Some(rest) = self.number.and_then(|number| self.shelf.take(number)) {
                return Poll::Ready(Ok(self.renewable(rest)));
            }
            let Some(again) = self.again.clone() else {
                return Poll::Ready(Err(Status::new(
                    Code::RESOURCE_EXHAUSTED,
                    "the client did not read the response in time",
                )));
            };
            self.making = Some(Box::pin(again.resume(self.taken, self.len)));
        }
        let made = match self.making.as_mut().map(|making| making.as_mut().poll(cx)) {
            Some(Poll::Ready(made)) => made,
            _ => return Poll::Pending,
        };
        self.making = None;
        Poll::Ready(made.map(|next| self.renewable(next)))
    }

    fn renewable(&self, rest: Encoded) -> Encoded {
        match &self.again {
            Some(again) => {
                let missing = self.len - self.taken - rest.len();
                rest.begins(missing, self.len, again.clone())
            }
            None => rest,
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        drop(self.number.and_then(|number| self.shelf.take(number)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shelf(most: usize) -> &'static Shelf {
        Box::leak(Box::new(Shelf::new(most)))
    }

    fn bytes(len: usize) -> Encoded {
        Encoded::from((0..len).map(|n| n as u8).collect::<Vec<_>>())
    }

    /// A message of `len` bytes, and a count of its regenerations.
    fn renewable(len: usize) -> (Encoded, Arc<AtomicUsize>) {
        let made = Arc::new(AtomicUsize::new(0));
        let count = made.clone();
        let again = Again::new(move || {
            count.fetch_add(1, Ordering::Relaxed);
            Box::pin(async move { Ok(bytes(len)) })
        });
        (bytes(len).renewable(len, again), made)
    }

    async fn rest(waiting: &mut Waiting) -> Result<Encoded, Status> {
        std::future::poll_fn(|cx| waiting.poll(cx)).await
    }

    /// Over budget, each message is either kept or regenerated, and resumes at its offset.
    #[tokio::test(start_paused = true)]
    async fn what_was_taken_away_is_made_again() {
        let shelf = shelf(1000);
        let (messages, made): (Vec<_>, Vec<_>) = (0..8).map(|_| renewable(300)).unzip();
        let mut waiting = Vec::new();
        for mut message in messages {
            message.advance(100);
            waiting.push(Waiting::on(shelf, message));
        }
        assert_eq!(shelf.state.lock().bytes, 1600, "none is idle yet");
        tokio::time::advance(STALE).await;
        shelf.sweep();
        assert!(shelf.state.lock().bytes <= 1000);
        assert!(shelf.state.lock().peak > 700, "the peak outlives what made it");
        // Resume the newest first. Only the oldest were evicted.
        for (waiting, made) in waiting.iter_mut().zip(&made).rev() {
            let message = rest(waiting).await.unwrap();
            assert_eq!(message.into_bytes(), bytes(300).into_bytes().slice(100..));
            assert!(made.load(Ordering::Relaxed) <= 1);
        }
        assert!(made.iter().any(|made| made.load(Ordering::Relaxed) == 0), "some were kept");
        drop(waiting);
        assert_eq!(shelf.state.lock().bytes, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn what_can_not_be_made_again_is_kept_longer() {
        let shelf = shelf(1000);
        let mut first = Waiting::on(shelf, bytes(400));
        let mut second = Waiting::on(shelf, bytes(400));
        let (message, made) = renewable(400);
        let mut third = Waiting::on(shelf, message);
        tokio::time::advance(STALE).await;
        shelf.sweep();
        assert_eq!(shelf.state.lock().bytes, 800, "the one that can be made again has to go");
        tokio::time::advance(GIVEN_UP).await;
        let _fourth = Waiting::on(shelf, bytes(400));
        assert_eq!(rest(&mut first).await.unwrap_err().code, Code::RESOURCE_EXHAUSTED);
        assert_eq!(rest(&mut second).await.unwrap().len(), 400);
        assert_eq!(rest(&mut third).await.unwrap().len(), 400);
        assert_eq!(made.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_very_long_one() {
        let shelf = shelf(1000);
        let (message, made) = renewable(5000);
        let mut long = Waiting::on(shelf, message);
        let _short = Waiting::on(shelf, bytes(400));
        assert_eq!(rest(&mut long).await.unwrap().len(), 5000);
        assert_eq!(made.load(Ordering::Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn chunks_are_produced_on_demand_even_over_budget() {
        let shelf = shelf(1000);
        let _exports = [(); 2].map(|()| Waiting::on(shelf, bytes(5000)));
        let again = Again::in_chunks(|offset| {
            Box::pin(async move { Ok(bytes(300).into_bytes().slice(offset..300.min(offset + 70)).into()) })
        });
        let (mut message, mut sent) = (bytes(100).begins(200, 300, again.clone()), Vec::new());
        while !message.is_empty() {
            message = rest(&mut Waiting::on(shelf, message)).await.unwrap();
            sent.extend(message.split_to(message.made().min(40)));
        }
        assert_eq!(sent, bytes(300).into_bytes());
        assert_eq!(again.make().await.unwrap().into_bytes(), sent);
    }
}
