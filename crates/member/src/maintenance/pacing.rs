//! Lets a compaction keep pace with the writes near the quota.
//!
//! A compaction frees a limited amount per commit, but the applier can fill one commit with many megabytes, as when a
//! member catches up. The file would then exceed the quota, and the NOSPACE alarm would stop the whole cluster's
//! writes. So near the quota, commits stay small during a compaction. The applier waits only for them, never for the
//! compaction.

use crate::limits::MAX_APPLYING_BYTES;
use crate::quota::Quota;
use crate::replicate::Committed;

/// The writes per commit during one compaction. A larger batch is applied in parts.
pub const PACED_BYTES: usize = 512 << 10;
/// The writes per commit once the next compaction is already waiting.
const PART_BYTES: usize = 64 << 10;

/// Whether the applier waits for a commit, if the database is near the quota.
pub fn is_commit_full(pending_bytes: usize, unfinished_compactions: usize) -> bool {
    match unfinished_compactions {
        0 => false,
        1 => pending_bytes >= PACED_BYTES,
        _ => pending_bytes >= PART_BYTES,
    }
}

/// A database can grow by twice the size of its entries, because a page can be half empty.
pub fn is_near_quota(quota: Quota, database_bytes: u64) -> bool {
    !quota.has_room(database_bytes + 2 * MAX_APPLYING_BYTES)
}

/// Splits a batch, so that a compaction within it starts before the rest is applied.
pub fn paced_parts(entries: Vec<Committed>) -> Vec<Vec<Committed>> {
    let (mut parts, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
    for entry in entries {
        if bytes >= PART_BYTES {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
        bytes += entry.data.len();
        part.push(entry);
    }
    parts.push(part);
    parts
}
