//! A member's reporting: log lines, metrics, and the data of the health and debug endpoints.

pub(crate) mod applied;
pub(crate) mod changes;
mod endpoints;
pub(crate) mod fitness;
mod gauges;
pub(crate) mod quotas;

pub(crate) use endpoints::MemberEndpoints;
pub(crate) use gauges::register;
