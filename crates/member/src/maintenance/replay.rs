//! Keeps a member that catches up within its quota.
//!
//! The others had minutes for each compaction, but a returning member applies the same entries in seconds. Its database
//! would grow by all that it has missed, and its NOSPACE alarm would stop the writes of the whole cluster. So near the
//! quota, it applies a backlog in parts, and lets its compaction free space between them.

use crate::quota::Quota;
use crate::replicate::Committed;

/// A smaller batch of entries is no backlog, and never waits. This is also the size of a part.
pub const BACKLOG_BYTES: u64 = 256 << 10;
/// A page can be half empty.
const PAGE_OVERHEAD: u64 = 2;

pub fn bytes_of(entries: &[Committed]) -> u64 {
    entries.iter().map(|entry| entry.data.len() as u64).sum()
}

pub fn parts(entries: Vec<Committed>) -> Vec<Vec<Committed>> {
    let (mut parts, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
    for entry in entries {
        if bytes >= BACKLOG_BYTES {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
        bytes += entry.data.len() as u64;
        part.push(entry);
    }
    parts.push(part);
    parts
}

/// A member's state before it applies a backlog.
#[derive(Clone, Copy, Debug)]
pub struct Replay {
    pub quota: Quota,
    pub bytes_in_use: u64,
    /// The changes that are not in the file yet, including those about to be applied.
    pub pending_bytes: u64,
    pub is_compacting: bool,
    pub is_leader: bool,
}

impl Replay {
    /// A wait also delays the member's reads, so it begins only in the last twentieth of the quota.
    pub fn nears_quota(&self) -> bool {
        !self
            .quota
            .fits(self.bytes_in_use + PAGE_OVERHEAD * self.pending_bytes, self.quota.bytes() / 20)
    }

    pub fn must_wait(&self) -> bool {
        !self.is_leader && self.is_compacting && self.nears_quota()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_outruns_its_compactions_near_the_quota_waits() {
        let returning = Replay {
            quota: Quota::new(1000),
            bytes_in_use: 850,
            pending_bytes: 60,
            is_compacting: true,
            is_leader: false,
        };
        let waits_if = |change: fn(&mut Replay)| {
            let mut replay = returning;
            change(&mut replay);
            replay.must_wait()
        };
        assert!(returning.must_wait());
        assert!(!waits_if(|it| it.is_compacting = false));
        assert!(!waits_if(|it| it.pending_bytes = 40));
        assert!(!waits_if(|it| it.is_leader = true));
    }
}
