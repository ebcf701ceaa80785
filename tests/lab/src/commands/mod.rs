//! Commands for the suites that operate their own clusters.

pub(crate) mod dns;
pub(crate) mod writer;
