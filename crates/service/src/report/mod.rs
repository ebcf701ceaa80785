//! A member's reporting: log lines, metrics, and the data of the health and debug endpoints.

pub mod applied;
pub mod changes;
mod endpoints;
pub mod fitness;
mod gauges;
pub mod quotas;

pub use endpoints::MemberEndpoints;
pub use gauges::register;
