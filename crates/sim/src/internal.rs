//! For Quorate's other crates only. No release promises these items.

pub use crate::cluster::succession::run as run_succession;
