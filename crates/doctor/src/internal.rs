//! For Quorate's other crates only. No release promises these items.

pub use crate::certificates::{CertificateSummary, certificates};
pub use crate::evidence::{Identity, PeerAccess, PeerPort};

/// Begins the error of an HTTP request to a process that has no running member. Its reason follows.
///
/// Support bundles store this text, so it must not change.
pub const WAITING: &str = "no member runs there yet: ";

pub mod stopping {
    pub use crate::stopping::*;
}
