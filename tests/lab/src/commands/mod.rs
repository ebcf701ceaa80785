//! Commands for the suites that operate their own clusters.

pub mod dns;
pub mod writer;
