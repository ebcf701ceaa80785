//! What a member tells of itself: lines in the log, gauges, and what its pages show.

pub mod applied;
pub mod facts;
mod gauges;
mod pages;
pub mod quotas;

pub use gauges::register;
pub use pages::MemberPages;
