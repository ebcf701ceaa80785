//! A member's reporting: log lines, metrics, and the data of the health and debug endpoints.

pub mod applied;
pub mod facts;
mod gauges;
mod pages;
pub mod quotas;

pub use gauges::register;
pub use pages::MemberPages;
