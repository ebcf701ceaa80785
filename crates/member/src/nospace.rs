//! Decides whether to compact a full database that Kubernetes manages.
//!
//! The API server writes `compact_rev_key` before each compaction, and a NOSPACE alarm rejects that write. Exempting
//! the key at apply would make etcd members diverge, so the full member proposes an ordinary compaction instead.

use api::pb::etcdserverpb::RangeRequest;
use mvcc::{MvccError, Store};

use crate::quota::Quota;

/// The share of the quota that may remain in use. The alarm clears at 90%.
const TARGET_USE: f64 = 0.8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoSpaceRecovery {
    /// Kubernetes does not manage this database: the history is the operator's to keep.
    NotKubernetes,
    /// Enough pages are free; the file only has to shrink.
    Defragment,
    Compact(i64),
    /// Deleting all history would not clear the alarm, so it is kept.
    TooMuchLiveData,
}

/// The next step for a member whose NOSPACE alarm is raised. `is_defragmented`: the file was just shrunk as far as it
/// can be, so its remaining free pages count as used. May scan all data.
///
/// # Errors
/// The database cannot be read.
pub fn nospace_recovery(store: &Store, quota: Quota, is_defragmented: bool) -> Result<NoSpaceRecovery, MvccError> {
    let marker = RangeRequest {
        key: "compact_rev_key".into(),
        count_only: true,
        ..RangeRequest::default()
    };
    if store.range(&marker)?.count == 0 {
        return Ok(NoSpaceRecovery::NotKubernetes);
    }
    let backend = store.backend();
    // Pages that an open view holds, or that the last commit freed, become free without another compaction.
    let used = if is_defragmented && backend.open_reads() == 1 {
        backend.size()
    } else {
        backend.live_size()
    };
    if quota.has_room(used) {
        return Ok(NoSpaceRecovery::Defragment);
    }
    let share = 1.0 - TARGET_USE * quota.bytes() as f64 / used as f64;
    Ok(match store.compaction_to_free(share)? {
        Some((revision, freed)) if quota.has_room((used as f64 * (1.0 - freed)) as u64) => {
            NoSpaceRecovery::Compact(revision)
        }
        _ => NoSpaceRecovery::TooMuchLiveData,
    })
}
