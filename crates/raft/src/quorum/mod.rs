//! Majority and joint quorums: the commit index from acknowledgements, and the election result from votes.
//!
//! This is pure set arithmetic, without terms or Raft logs. `progress` supplies each voter's acknowledged index.

mod joint;
mod majority;

use std::fmt;

pub use joint::Joint;
pub use majority::Majority;

/// The commit index of an empty majority, so that it never limits the other half of a joint quorum.
pub(crate) const UNBOUNDED: u64 = u64::MAX;

/// The result of a vote so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum VoteResult {
    /// The result depends on votes that are still missing.
    Pending,
    /// Too many voters rejected for a quorum to grant.
    Lost,
    /// A quorum granted.
    Won,
}

impl fmt::Display for VoteResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            VoteResult::Pending => "VotePending",
            VoteResult::Lost => "VoteLost",
            VoteResult::Won => "VoteWon",
        })
    }
}

/// Displays a Raft log index, with `UNBOUNDED` as `∞`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShownIndex(pub u64);

impl fmt::Display for ShownIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            UNBOUNDED => f.pad("∞"),
            index => fmt::Display::fmt(&index, f),
        }
    }
}

#[cfg(test)]
mod model_tests;
