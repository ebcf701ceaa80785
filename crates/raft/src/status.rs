//! A node's status, for metrics and diagnostics.

use api::pb::raftpb::HardState;

use crate::SoftState;
use crate::progress::{Config, ProgressMap};

/// A node's state, without the configuration and the progress of other members.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BasicStatus {
    pub id: u64,
    pub hard_state: HardState,
    pub soft_state: SoftState,
    /// The last index that is applied.
    pub applied: u64,
    /// The target of the leadership transfer in progress, or 0.
    pub lead_transferee: u64,
}

/// A node's state, its configuration and, on the leader, the progress of all members.
#[derive(Clone, Debug)]
pub struct Status {
    pub basic: BasicStatus,
    pub config: Config,
    /// Empty except on the leader.
    pub progress: ProgressMap,
}
