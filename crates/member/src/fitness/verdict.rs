//! Whether a member is fit to serve clients, and why not.

/// Why a member is unfit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    NoQuorum,
    EntriesLost,
    WritesLost,
    WalStalled,
    DatabaseStalled,
    ApplyStalled,
    SlowDisk,
    SlowCpu,
    Lagging,
    Damaged,
}

impl Cause {
    pub const ALL: [Cause; 10] = [
        Cause::NoQuorum,
        Cause::EntriesLost,
        Cause::WritesLost,
        Cause::WalStalled,
        Cause::DatabaseStalled,
        Cause::ApplyStalled,
        Cause::SlowDisk,
        Cause::SlowCpu,
        Cause::Lagging,
        Cause::Damaged,
    ];

    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Cause::NoQuorum => "no-quorum",
            Cause::EntriesLost => "entries-lost",
            Cause::WritesLost => "writes-lost",
            Cause::WalStalled => "wal-stalled",
            Cause::DatabaseStalled => "database-stalled",
            Cause::ApplyStalled => "apply-stalled",
            Cause::SlowDisk => "slow-disk",
            Cause::SlowCpu => "slow-cpu",
            Cause::Lagging => "lagging",
            Cause::Damaged => "damaged",
        }
    }

    /// What the member has observed, as a clause about it.
    pub fn description(self) -> &'static str {
        match self {
            Cause::NoQuorum => "no leader confirms its reads",
            Cause::EntriesLost => "the leader's entries do not reach it",
            Cause::WritesLost => "its writes do not reach the other members",
            Cause::WalStalled => "a write to its WAL does not complete",
            Cause::DatabaseStalled => "a write to its database does not complete",
            Cause::ApplyStalled => "it does not apply committed entries",
            Cause::SlowDisk => "its WAL syncs are far slower than the other members'",
            Cause::SlowCpu => "it waits far longer for a CPU than the other members",
            Cause::Lagging => "it applies entries far later than the other members",
            Cause::Damaged => "its data is damaged",
        }
    }
}

/// A member is unfit only if other members may serve better. In a fault that all share, all are fit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    #[default]
    Fit,
    /// Calls still complete: the member is slow, or was stalled a moment ago.
    Degraded(Cause),
    /// Calls that need a quorum do not complete.
    Stalled(Cause),
}

/// What a member knows about the other voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Outlook {
    #[default]
    Unknown,
    /// A quorum of them reports that it is fit, and none that it is not.
    OthersFit,
    /// So many have exited that no member has a quorum.
    QuorumGone,
}

impl Verdict {
    /// `None` if the member is fit.
    pub fn cause(self) -> Option<Cause> {
        match self {
            Verdict::Fit => None,
            Verdict::Degraded(cause) | Verdict::Stalled(cause) => Some(cause),
        }
    }

    pub fn is_stalled(self) -> bool {
        matches!(self, Verdict::Stalled(_))
    }
}
