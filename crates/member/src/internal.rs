//! For Quorate's other crates only. No release promises these items.

pub use crate::admission::mixed::Precheck;
pub use crate::apply::short::is_short_and_warm;
pub use crate::bootstrap::default_member::check_not_default_member;
pub use crate::bootstrap::unsynced::open_keeping_cache;
pub use crate::fitness::limiter::OUTAGE_ELECTIONS;
pub use crate::lease_call;
pub use crate::lifecycle;
pub use crate::replicate::wal_surveyor::{WalSurveyor, segments_from};
pub use crate::shadow;
pub use crate::succession;

pub mod assessment {
    pub use crate::bootstrap::assessment::*;
}

pub mod budget {
    pub use crate::maintenance::budget::*;
}

pub mod parts {
    pub use crate::snapshot::parts::{PART_BYTES, encode, places};
}

pub mod recheck {
    pub use crate::maintenance::recheck::*;
}

pub mod pacing {
    pub use crate::maintenance::pacing::*;
}
