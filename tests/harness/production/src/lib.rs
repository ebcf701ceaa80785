//! The production profile that `tests/bench`, `tests/lab` and `tests/suites/kubernetes` share: network delay, slow fsyncs and
//! a Kubernetes-shaped workload. Callers add three members and mTLS.

pub mod workload;

use std::time::Duration;

/// The round-trip time between members.
pub const ROUND_TRIP: Duration = Duration::from_millis(2);
/// Added to every fsync.
pub const FSYNC: Duration = Duration::from_millis(2);
