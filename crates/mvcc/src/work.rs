//! Operation counts for metrics, by etcd's rules.

/// The operations of a request. A DeleteRange counts once, however many keys it deletes. A lease revocation counts one
/// delete per key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    pub ranges: u64,
    pub puts: u64,
    pub deletes: u64,
    /// Store transactions with more than one operation.
    pub txns: u64,
}

/// The counts of the request in progress.
#[derive(Debug, Default)]
pub(crate) struct OpCounter {
    pub ranges: u64,
    pub puts: u64,
    pub deletes: u64,
    /// Puts that read the previous pair. Each also counts as a range.
    pub prev_lookups: u64,
    /// Reads of a Txn before its first change. They count as a separate store transaction.
    pub compared: u64,
}

impl OpCounter {
    pub(crate) fn take(&mut self) -> Work {
        let OpCounter {
            ranges,
            puts,
            deletes,
            prev_lookups,
            compared,
        } = std::mem::take(self);
        Work {
            ranges: ranges + prev_lookups + compared,
            puts,
            deletes,
            txns: u64::from(ranges + prev_lookups + puts + deletes > 1) + u64::from(compared > 1),
        }
    }
}
