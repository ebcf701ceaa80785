//! The state of one lease: its TTL, deadline, checkpoint and keys.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use api::LeaseId;
use api::pb::leasepb;
use backend::schema;
use bytes::Bytes;
use parking_lot::Mutex;

/// The deadline of every lease on a member that is not the leader.
pub(super) const NEVER: u64 = u64::MAX;

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(NEVER - 1)
}

/// A lease. Its deadline changes outside the Raft log, so it is an atomic that a renewal updates without an exclusive
/// lock.
#[derive(Debug)]
pub(super) struct Lease {
    pub id: LeaseId,
    /// Seconds, as granted.
    pub ttl: i64,
    /// The remaining TTL in seconds at the last checkpoint; 0 if there is none.
    checkpointed: AtomicI64,
    /// A checkpoint was taken, and is not applied yet.
    checkpoint_in_flight: AtomicBool,
    /// Nanoseconds since the process started.
    deadline: AtomicU64,
    revoked: AtomicBool,
    /// The lease has expired here, and its revocation was proposed, or is about to be.
    revocation_proposed: AtomicBool,
    /// When the last revocation was proposed, or 0.
    revocation_began: AtomicU64,
    keys: Mutex<BTreeSet<Arc<[u8]>>>,
}

impl Lease {
    pub(crate) fn new(id: LeaseId, ttl: i64, checkpointed: i64) -> Lease {
        Lease {
            id,
            ttl,
            checkpointed: AtomicI64::new(checkpointed),
            checkpoint_in_flight: AtomicBool::new(false),
            deadline: AtomicU64::new(NEVER),
            revoked: AtomicBool::new(false),
            revocation_proposed: AtomicBool::new(false),
            revocation_began: AtomicU64::new(0),
            keys: Mutex::default(),
        }
    }

    pub(crate) fn deadline(&self) -> u64 {
        self.deadline.load(Ordering::SeqCst)
    }

    pub(crate) fn set_deadline(&self, deadline: u64) {
        self.deadline.store(deadline, Ordering::SeqCst);
    }

    pub(crate) fn clear_deadline(&self) {
        self.set_deadline(NEVER);
    }

    /// Restarts the timer with [`Lease::time_to_live`] plus `extend`.
    pub(crate) fn refresh(&self, now: Duration, extend: Duration) {
        let left = Duration::from_secs(self.time_to_live().max(0) as u64);
        self.set_deadline(nanos(now.saturating_add(extend).saturating_add(left)));
    }

    /// The seconds that a restarted timer gets: the checkpointed remainder, or else the full TTL.
    pub(crate) fn time_to_live(&self) -> i64 {
        match self.checkpointed() {
            0 => self.ttl,
            left => left,
        }
    }

    pub(crate) fn checkpointed(&self) -> i64 {
        self.checkpointed.load(Ordering::Acquire)
    }

    pub(crate) fn set_checkpointed(&self, seconds: i64) {
        self.checkpointed.store(seconds.max(0), Ordering::Release);
        self.checkpoint_in_flight.store(false, Ordering::Release);
    }

    /// The seconds to checkpoint, unless the lease was just renewed or has expired.
    ///
    /// This sets the flag and then reads the deadline, and a renewal does the opposite. So, with sequential consistency,
    /// either the checkpoint has the new deadline, or the renewal sees it and resets it.
    pub(crate) fn begin_checkpoint(&self, now: Duration) -> Option<i64> {
        let is_due = |left: &i64| (1..self.ttl).contains(left);
        Some(self.remaining_seconds_ceil(now)).filter(is_due)?;
        self.checkpoint_in_flight.store(true, Ordering::SeqCst);
        // If a renewal came in between, this checkpoint is a reset, whose apply clears the flag.
        Some(Some(self.remaining_seconds_ceil(now)).filter(is_due).unwrap_or(0))
    }

    /// Whether a checkpoint holds, or is about to hold, less than the full TTL.
    pub(crate) fn has_checkpoint(&self) -> bool {
        self.checkpoint_in_flight.load(Ordering::SeqCst) || self.checkpointed() > 0
    }

    pub(crate) fn is_expired(&self, now: Duration) -> bool {
        self.deadline() <= nanos(now)
    }

    /// The time left; zero once it has expired.
    pub(crate) fn remaining(&self, now: Duration) -> Duration {
        Duration::from_nanos(self.deadline().saturating_sub(nanos(now)))
    }

    /// Seconds left, rounded towards zero. As in etcd, it is negative from one second after expiry.
    pub(crate) fn remaining_seconds(&self, now: Duration) -> i64 {
        let left = i128::from(self.deadline().min(i64::MAX as u64)) - i128::from(nanos(now));
        (left / 1_000_000_000) as i64
    }

    /// Seconds left, rounded up.
    pub(crate) fn remaining_seconds_ceil(&self, now: Duration) -> i64 {
        self.remaining(now).as_nanos().div_ceil(1_000_000_000) as i64
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.revoked.load(Ordering::Acquire)
    }

    pub(crate) fn revoke(&self) {
        self.revoked.store(true, Ordering::Release);
    }

    pub(crate) fn is_revocation_proposed(&self) -> bool {
        self.revocation_proposed.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_revocation_proposed(&self) {
        self.revocation_proposed.store(true, Ordering::Relaxed);
    }

    /// Returns false if a revocation since the deadline began less than `retry` ago, and so may still be in flight.
    pub(crate) fn begin_revocation(&self, now: Duration, retry: Duration) -> bool {
        let began = self.revocation_began.load(Ordering::Relaxed);
        if began >= self.deadline() && now < Duration::from_nanos(began) + retry {
            return false;
        }
        self.revocation_began.store(nanos(now), Ordering::Relaxed);
        true
    }

    pub(crate) fn attach(&self, key: Arc<[u8]>) {
        self.keys.lock().insert(key);
    }

    pub(crate) fn detach(&self, key: &[u8]) {
        self.keys.lock().remove(key);
    }

    pub(crate) fn key_count(&self) -> usize {
        self.keys.lock().len()
    }

    /// Attached keys, sorted.
    pub(crate) fn keys(&self) -> Vec<Bytes> {
        let keys = self.keys.lock();
        // One buffer, because an allocation for each key would cost more than the rest of a response.
        let mut all = Bytes::from(Vec::from_iter(keys.iter().map(|key| &key[..])).concat());
        keys.iter().map(|key| all.split_to(key.len())).collect()
    }

    /// The smallest range that contains all attached keys, if there are any.
    pub(crate) fn key_span(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let keys = self.keys.lock();
        Some((keys.first()?.to_vec(), [keys.last()?, &b"\0"[..]].concat()))
    }

    /// The value in the `lease` bucket.
    pub(crate) fn encode(&self) -> Bytes {
        schema::encode_lease(&leasepb::Lease {
            id: self.id.0,
            ttl: self.ttl,
            remaining_ttl: self.checkpointed(),
        })
    }
}
