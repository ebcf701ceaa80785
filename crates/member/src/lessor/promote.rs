//! Promotion of the lessor: a new leader starts the timers of the leases that it inherits.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Lessor;
use super::lease::{Lease, nanos};
use crate::limits::{LEASE_SPREAD_ABOVE, LEASE_SPREAD_PER_SECOND};

impl Lessor {
    /// Makes this lessor the primary. Every lease restarts with its checkpointed or full TTL plus `extend`, one
    /// election timeout, because the previous leader may just have renewed it. Large groups of leases that would expire
    /// in the same second are spread out.
    pub fn promote(&self, now: Duration, extend: Duration) {
        // Set the flag before the iteration: a concurrent grant then either sees the flag or is visited.
        self.inner.primary.store(true, Ordering::SeqCst);
        self.inner.newly_granted.lock().clear();
        let mut leases: Vec<Arc<Lease>> = Vec::with_capacity(self.len());
        for shard in &self.inner.shards {
            leases.extend(shard.read().values().cloned());
        }
        for lease in &leases {
            lease.refresh(now, extend);
        }
        if leases.len() >= LEASE_SPREAD_ABOVE {
            spread(&mut leases, now, extend);
        }
        for lease in &leases {
            self.schedule_checkpoint(lease, now);
        }
        let entries = leases.into_iter().map(|lease| (lease.deadline(), lease));
        self.inner.expiries.lock().rebuild(entries);
    }

    /// Schedules a lease's next checkpoint, if its remaining TTL exceeds the checkpoint interval.
    pub(super) fn schedule_checkpoint(&self, lease: &Arc<Lease>, now: Duration) {
        let interval = self.inner.checkpoint_seconds.load(Ordering::Relaxed);
        if self.inner.config.checkpoints && lease.time_to_live() > interval as i64 {
            let at = nanos(now + Duration::from_secs(interval));
            self.inner.checkpoints.lock().push(at, lease.clone());
        }
    }
}

/// Delays leases so that the expirations per second do not exceed the rate of revocations.
fn spread(leases: &mut [Arc<Lease>], now: Duration, extend: Duration) {
    leases.sort_by_key(|lease| (lease.deadline(), lease.id.0));
    let second = Duration::from_secs(1);
    let mut base = leases.first().map_or(Duration::ZERO, |lease| lease.remaining(now));
    let mut next_window = base + second;
    let mut expiring = 0u32;
    for lease in leases.iter() {
        let remaining = lease.remaining(now);
        if remaining > next_window {
            base = remaining;
            next_window = base + second;
            expiring = 1;
            continue;
        }
        expiring += 1;
        if expiring <= LEASE_SPREAD_PER_SECOND {
            continue;
        }
        let due = second.mul_f64(f64::from(expiring) / f64::from(LEASE_SPREAD_PER_SECOND));
        // Expirations are only ever postponed.
        let delay = due.saturating_sub(remaining - base);
        next_window = base + delay;
        lease.refresh(now, delay + extend);
    }
}
