//! Checks that no lease expires early: a lease is revoked only at a client's request, or once its TTL has passed since
//! its grant or last renewal.
//!
//! The caller checks that leases do expire: none may remain after the clients have stopped renewing.

use std::collections::BTreeMap;
use std::fmt;

use super::Nanos;

#[derive(Clone, Debug)]
pub struct Leases {
    known: BTreeMap<i64, Lease>,
    /// The maximum rate at which a member's clock runs fast, in parts per million.
    drift: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lease {
    /// The earliest time at which the lease may expire.
    until: Nanos,
    /// When a client first saw that it exists.
    seen: Option<Nanos>,
    /// A client has sent a LeaseRevoke request, so the lease may go at any time.
    revoke_requested: bool,
    /// Later reports are of the same revocation, from other members or from a replay.
    is_revoked: bool,
}

/// A lease that was revoked at `ended`, although it could not expire before `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooEarly {
    pub id: i64,
    pub ended: Nanos,
    pub until: Nanos,
}

impl Leases {
    pub fn new(drift: u64) -> Leases {
        Leases {
            known: BTreeMap::new(),
            drift,
        }
    }

    /// Records that a call sent at `called_at` returned a TTL of `seconds`.
    pub fn record_ttl(&mut self, id: i64, called_at: Nanos, seconds: i64) {
        let nanos = u64::try_from(seconds).unwrap_or(0) * 1_000_000_000;
        let min_ttl = (u128::from(nanos) * 1_000_000 / u128::from(1_000_000 + self.drift)) as u64;
        let lease = self.known.entry(id).or_default();
        lease.until = lease.until.max(called_at + min_ttl);
    }

    /// Records that a response received at `at` showed that the lease exists.
    pub fn record_exists(&mut self, id: i64, at: Nanos) {
        self.known.entry(id).or_default().seen.get_or_insert(at);
    }

    /// Records a restore from a snapshot, which may lack any lease.
    pub fn record_restore(&mut self) {
        self.known.values_mut().for_each(|lease| lease.seen = None);
    }

    /// Whether the lease was known to exist at `since`, and has not been revoked.
    pub fn is_alive_since(&self, id: i64, since: Nanos) -> bool {
        let is_alive = |lease: &Lease| !lease.is_revoked && lease.seen.is_some_and(|seen| seen <= since);
        self.known.get(&id).is_some_and(is_alive)
    }

    /// Records that a client has requested the lease's revocation.
    pub fn record_revoke_request(&mut self, id: i64) {
        self.known.entry(id).or_default().revoke_requested = true;
    }

    /// Records that the lease's revocation was committed at `at`.
    ///
    /// # Errors
    /// If no client requested the revocation and the TTL had not passed.
    pub fn record_revoked(&mut self, id: i64, at: Nanos) -> Result<(), TooEarly> {
        let lease = self.known.entry(id).or_default();
        if std::mem::replace(&mut lease.is_revoked, true) || lease.revoke_requested || at >= lease.until {
            return Ok(());
        }
        let until = lease.until;
        Err(TooEarly { id, ended: at, until })
    }
}

impl fmt::Display for TooEarly {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ended, until) = (self.ended as f64 / 1e9, self.until as f64 / 1e9);
        write!(
            out,
            "lease {} expired early: at {ended:.3} s, but was valid until {until:.3} s",
            self.id
        )
    }
}
