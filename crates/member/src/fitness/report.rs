//! The status that each member sends to its peers (`docs/internals/peer-protocol.md#status-reports`).

use std::time::Duration;

pub(super) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// A member's status. It is a protobuf message, so that later releases can add fields.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Report {
    /// Reports travel on two streams, and can overtake each other.
    #[prost(uint64, tag = "1")]
    pub(super) sequence: u64,
    #[prost(uint32, tag = "2")]
    pub(super) priority: u32,
    #[prost(uint64, tag = "3")]
    pub(super) election_us: u64,
    #[prost(bool, tag = "4")]
    pub(super) is_fit: bool,
    /// It has caught up since it started, and neither a disk nor its applier is stuck.
    #[prost(bool, tag = "5")]
    pub(super) can_lead: bool,
    #[prost(bool, tag = "6")]
    pub(super) is_slow: bool,
    /// Something has made no progress for an election timeout.
    #[prost(bool, tag = "7")]
    pub(super) is_waiting: bool,
    /// It asks all members to check their paths often.
    #[prost(bool, tag = "8")]
    pub(super) is_worried: bool,
    /// The time since it was last waiting.
    #[prost(uint64, tag = "9")]
    pub(super) calm_us: u64,
    /// How much the latency of its read index requests varies.
    #[prost(uint64, tag = "10")]
    pub(super) jitter_us: u64,
    #[prost(message, required, tag = "11")]
    pub(super) speed: Speed,
    #[prost(uint64, tag = "12")]
    pub(super) last_index: u64,
    /// The peers whose reports arrive.
    #[prost(fixed64, repeated, tag = "13")]
    pub(super) hears: Vec<u64>,
    /// The peers to which its path check passes.
    #[prost(fixed64, repeated, tag = "14")]
    pub(super) checked: Vec<u64>,
    /// The peers with which it can exchange messages of any size.
    #[prost(fixed64, repeated, tag = "15")]
    pub(super) reaches: Vec<u64>,
    #[prost(message, required, tag = "16")]
    pub(super) transfers: Transfers,
    #[prost(bool, tag = "17")]
    pub(super) is_quarantined: bool,
    #[prost(enumeration = "BackupKind", tag = "18")]
    pub(super) backup: i32,
}

/// A member's continuous backup, from the least protection to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum BackupKind {
    None = 0,
    Plain = 1,
    Encrypted = 2,
}

impl Report {
    pub(super) fn election(&self) -> Duration {
        Duration::from_micros(self.election_us)
    }

    pub(super) fn calm(&self) -> Duration {
        Duration::from_micros(self.calm_us)
    }
}

/// A member's delays in the last election timeout.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Speed {
    /// The mean latency of a WAL write.
    #[prost(uint64, tag = "1")]
    pub sync_us: u64,
    /// The mean time for which a thread waited for a CPU.
    #[prost(uint64, tag = "2")]
    pub scheduling_us: u64,
    /// How long it has known of entries that it has not applied.
    #[prost(uint64, tag = "3")]
    pub lag_us: u64,
    /// Its syncs were far slower than a quorum's, so it asks the other voters to measure theirs again. They cannot infer
    /// that, because they may hear other members, or have another margin.
    #[prost(bool, tag = "4")]
    pub is_disk_suspect: bool,
}

/// The cluster's recent transfers. Every member repeats the newest record, so that the limits bind the next leader too.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Transfers {
    /// Increases with each change by a leader.
    #[prost(uint64, tag = "1")]
    pub serial: u64,
    /// The number of automatic transfers in close succession.
    #[prost(uint32, tag = "2")]
    pub streak: u32,
    /// The time since the last of them.
    #[prost(uint64, tag = "3")]
    pub age_us: u64,
    /// The target of the last `move-leader`.
    #[prost(fixed64, tag = "4")]
    pub pinned: u64,
    #[prost(uint64, tag = "5")]
    pub pin_left_us: u64,
}
