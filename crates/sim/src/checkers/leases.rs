//! A lease ends when somebody asked for it, or when its time is over since it was granted or last renewed: never
//! earlier.
//!
//! That none is forgotten shows in the end, when nobody renews any more: then there are none.

use std::collections::BTreeMap;
use std::fmt;

use super::Nanos;

#[derive(Clone, Debug)]
pub struct Leases {
    known: BTreeMap<i64, Lease>,
    /// By how many millionths a member's clock may run too fast.
    drift: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lease {
    /// It lives until then at least.
    until: Nanos,
    /// When a client first saw that it exists.
    seen: Option<Nanos>,
    /// Somebody has asked for its end.
    is_unwanted: bool,
    /// What comes later is about the same end, or of the past.
    has_ended: bool,
}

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

    /// A grant or a renewal was answered with so many seconds to live. The call began at this time.
    pub fn lives(&mut self, id: i64, begun: Nanos, seconds: i64) {
        let nanos = u64::try_from(seconds).unwrap_or(0) * 1_000_000_000;
        let least = (u128::from(nanos) * 1_000_000 / u128::from(1_000_000 + self.drift)) as u64;
        let lease = self.known.entry(id).or_default();
        lease.until = lease.until.max(begun + least);
    }

    /// A response that arrived at this time shows that the lease exists.
    pub fn exists(&mut self, id: i64, at: Nanos) {
        self.known.entry(id).or_default().seen.get_or_insert(at);
    }

    /// A snapshot was restored: any lease may be missing from it.
    pub fn restored(&mut self) {
        self.known.values_mut().for_each(|lease| lease.seen = None);
    }

    /// Whether it was known to exist at that time, and has not ended.
    pub fn is_alive_since(&self, id: i64, since: Nanos) -> bool {
        let is_alive = |lease: &Lease| !lease.has_ended && lease.seen.is_some_and(|seen| seen <= since);
        self.known.get(&id).is_some_and(is_alive)
    }

    /// Somebody asks for its end.
    pub fn unwanted(&mut self, id: i64) {
        self.known.entry(id).or_default().is_unwanted = true;
    }

    /// It has ended.
    ///
    /// # Errors
    /// If its time was not over.
    pub fn ends(&mut self, id: i64, at: Nanos) -> Result<(), TooEarly> {
        let lease = self.known.entry(id).or_default();
        if std::mem::replace(&mut lease.has_ended, true) || lease.is_unwanted || at >= lease.until {
            return Ok(());
        }
        let until = lease.until;
        Err(TooEarly { id, ended: at, until })
    }
}

impl fmt::Display for TooEarly {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ended, until) = (self.ended as f64 / 1e9, self.until as f64 / 1e9);
        write!(out, "lease {} ended at {ended:.3} s, and had to live until {until:.3} s", self.id)
    }
}
