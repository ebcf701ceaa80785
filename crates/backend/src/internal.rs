//! For Quorate's other crates only. No release promises these items.

pub use bolt::internal::{ReclaimReads, previous_commit};

pub use crate::checksums::testimony::{confirms, excess_revisions, lacks_revisions, last_consistent_index};
pub use crate::checksums::{DiskCheck, Record, RewritePolicy, VerifiedImage, unverified_marker};
pub use crate::removal::{Removal, Scope};
