//! The policies of background maintenance: when to compact, to defragment, and to raise a corruption alarm.

pub(crate) mod budget;
pub(crate) mod commits;
pub(crate) mod compaction;
pub(crate) mod corruption;
pub(crate) mod defrag;
pub(crate) mod pacing;
