//! The newest events, in memory: what the hub routes from, and what watchers that are a little behind read.

use std::collections::VecDeque;
use std::sync::Arc;

use super::event::{SharedEvent, TxnEvents};

/// Most transactions kept.
const MOST_TXNS: usize = 8192;
/// Most bytes of events kept (the newest transaction is kept whatever its size until it is routed).
const MOST_BYTES: usize = 16 << 20;
/// The same once they are routed. A watcher that lags further reads the database.
const MOST_ROUTED_BYTES: usize = 4 << 20;

/// The events of one transaction.
#[derive(Debug)]
pub(super) struct LoggedTxn {
    pub revision: i64,
    pub events: Vec<Arc<SharedEvent>>,
    size: usize,
}

#[derive(Debug)]
pub(super) struct EventLog {
    /// In order of revision; all there were above `begin`.
    txns: VecDeque<Arc<LoggedTxn>>,
    /// Newest revision that is not kept.
    begin: i64,
    head: i64,
    size: usize,
}

impl EventLog {
    pub fn new(revision: i64) -> EventLog {
        EventLog {
            txns: VecDeque::new(),
            begin: revision,
            head: revision,
            size: 0,
        }
    }

    /// The newest revision.
    pub fn head(&self) -> i64 {
        self.head
    }

    /// All events above this revision are here.
    pub fn begin(&self) -> i64 {
        self.begin
    }

    pub fn append(&mut self, txn: TxnEvents) {
        let TxnEvents { revision, events } = txn;
        assert!(revision > self.head, "events of revision {revision} after those of {}", self.head);
        let events: Vec<_> = events
            .into_iter()
            .map(|event| Arc::new(SharedEvent::new(revision, event)))
            .collect();
        let size = events.iter().map(|event| event.size()).sum::<usize>() + 64;
        self.head = revision;
        self.size += size;
        self.txns.push_back(Arc::new(LoggedTxn { revision, events, size }));
        while self.txns.len() > MOST_TXNS || (self.size > MOST_BYTES && self.txns.len() > 1) {
            self.forget_oldest();
        }
    }

    /// Hands out what has been routed while there is too much here (the newest transaction alone may be), to be dropped
    /// without a lock. Also what is compacted: nobody may read it, and it lies strewn over the memory that the
    /// compaction frees.
    pub fn release(&mut self, routed: i64, compacted: i64) -> Vec<Arc<LoggedTxn>> {
        let mut released = Vec::new();
        while let Some(txn) = self.txns.front()
            && txn.revision <= routed
            && (self.size > MOST_ROUTED_BYTES || txn.revision < compacted)
        {
            released.extend(self.forget_oldest());
        }
        released
    }

    fn forget_oldest(&mut self) -> Option<Arc<LoggedTxn>> {
        let oldest = self.txns.pop_front()?;
        self.size -= oldest.size;
        self.begin = oldest.revision;
        Some(oldest)
    }

    /// Transactions with revisions of at least `from`, in order, at most `most` of them and not many more than `bytes`
    /// bytes.
    pub fn read(&self, from: i64, most: usize, bytes: usize) -> Vec<Arc<LoggedTxn>> {
        assert!(from > self.begin, "reading what the log has forgotten");
        // Mostly the newest are wanted, and a search from the middle would touch a dozen that no cache holds any more.
        let newer = usize::try_from(self.head - from + 1).unwrap_or(0);
        let mut start = self.txns.len().saturating_sub(newer);
        if self.txns.get(start).is_some_and(|txn| txn.revision < from) {
            start = self.txns.partition_point(|txn| txn.revision < from);
        }
        let mut left = bytes;
        let fits = |txn: &&Arc<LoggedTxn>| {
            let fits = left > 0;
            left = left.saturating_sub(txn.size);
            fits
        };
        self.txns.range(start..).take(most).take_while(fits).cloned().collect()
    }
}
