//! The policies of background maintenance: when to compact, to defragment, and to raise a corruption alarm.

pub mod budget;
pub mod commits;
pub mod compaction;
pub mod corruption;
pub mod defrag;
pub mod pacing;
