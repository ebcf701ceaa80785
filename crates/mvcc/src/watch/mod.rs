//! Watch: one shared watch history, a position in it per watcher, and a bounded queue per stream.
//!
//! The applier appends each transaction's events to the watch history. [`WatchHub::dispatch`] routes them to the queues
//! of the streams that watch those keys, and the server takes the responses with [`WatchStream::poll`]. Watchers share
//! the encoding of an event.
//!
//! A watcher whose stream has a full queue falls behind, and keeps only the revision to resume from. Once the queue has
//! drained, `poll` reads the missed events from the watch history or, if they were evicted, from the database. A slow
//! stream therefore takes bounded memory, and never slows a writer or another stream.
//!
//! This module has no threads, clock or sockets: the server calls it, and is woken by a callback.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `event` | events and their shared encoding |
//! | `event_log` | the watch history: the newest events, in memory |
//! | `router`, `intervals` | matching keys to watchers |
//! | `hub` | all watchers; appending, dispatch, compaction |
//! | `stream`, `queue`, `overflow` | one client's stream and its unsent responses |
//! | `catch_up`, `chunk_cache` | lagging watchers, and their shared reads of the database |
//! | `response` | the wire encoding |

mod catch_up;
mod chunk_cache;
mod event;
mod event_log;
mod hub;
mod intervals;
mod overflow;
mod queue;
mod response;
mod router;
mod slots;
mod stream;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow;
use std::time::Duration;

use api::Revision;
use bytes::Bytes;

use crate::index::KeyRange;

pub(crate) use event::{Event, EventKind, Previous, TxnEvents};
pub use hub::WatchHub;
pub use response::RawWatchResponse;
pub use stream::{Polled, WatchStream};

/// The watch ID of responses that refer to no watcher, or to all watchers of a stream.
pub const NO_WATCHER: i64 = -1;
/// The minimum of `--watch-progress-notify-interval`.
pub(crate) const SHORTEST_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Read access to stored revisions, for lagging watchers and for `prev_kv`.
pub trait History {
    /// Visits the records of the `key` bucket with `from <= main <= to` in order, until `visit` breaks. The flag is
    /// true for a tombstone.
    fn scan(
        &self,
        from: i64,
        to: i64,
        visit: &mut dyn FnMut(Revision, bool, Bytes) -> ControlFlow<()>,
    ) -> Result<(), HistoryError>;
    /// The stored key-value pair of `key` at main revision `main - 1`. `None` if the key did not exist then, or that
    /// revision is compacted.
    fn value_before(&self, key: &[u8], main: i64) -> Option<Bytes>;
    /// As [`History::value_before`], but fails if the pair does not match its checksum.
    fn checked_value_before(&self, key: &[u8], main: i64) -> Result<Option<Bytes>, HistoryError> {
        Ok(self.value_before(key, main))
    }
    /// Starts reading the first of these previous values that are cold. Each is named as for [`History::value_before`].
    fn prefetch_before(&self, _changes: &mut dyn Iterator<Item = (&[u8], i64)>) {}
    /// The first main revision from `from` on with an event in one of the ranges, or `i64::MAX` if there is none. `None`
    /// if finding that out would cost more than a scan. A compaction past `from` makes the result invalid.
    fn next_change(&self, _ranges: &mut dyn Iterator<Item = KeyRange<'_>>, _from: i64) -> Option<i64> {
        None
    }
}

/// The database could not be read. The caller must close the stream.
#[derive(Clone, Debug, thiserror::Error)]
#[error("reading history: {0}")]
pub struct HistoryError(pub String);

/// The progress interval of one stream: `base`, but at least [`SHORTEST_PROGRESS_INTERVAL`], plus up to 10% of jitter
/// from `random`. The jitter keeps streams that were opened together from notifying in lockstep.
pub fn progress_interval(base: Duration, random: u64) -> Duration {
    let base = base.max(SHORTEST_PROGRESS_INTERVAL);
    let tenth = u64::try_from(base.as_nanos() / 10).unwrap_or(u64::MAX);
    base + Duration::from_nanos(random % tenth.max(1))
}
