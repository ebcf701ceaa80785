//! The names of all steps, and how often a random schedule draws each.

use anyhow::Context;

/// How a random schedule draws a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Draw {
    /// With this weight among the faults of a window.
    Fault(u64),
    /// With this mean time between two runs, in seconds.
    Procedure(u64),
    Never,
}

/// Declares [`Kind`] and its table together, so that a kind cannot lack a name.
macro_rules! catalogue {
    ($($kind:ident $name:literal $draw:expr, $help:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Kind { $(#[doc = $help] $kind),* }

        const ROWS: &[(Kind, &str, Draw, &str)] = &[$((Kind::$kind, $name, $draw, $help)),*];
    };
}

use Draw::{Fault, Never, Procedure};

catalogue! {
    Kill "kill" Fault(8), "SIGKILL; the member starts again after the duration";
    Term "term" Fault(4), "the same with SIGTERM";
    Pause "pause" Fault(6), "SIGSTOP";
    PowerLoss "power-loss" Fault(6), "a host loses what it has not synced, and is silent until it boots";
    PowerLossOfAll "power-loss-of-all" Fault(2), "the same for all hosts";
    ReusedAddress "reused-address" Fault(2), "another cluster responds at the peer URL of a stopped member";
    Clock "clock" Fault(2), "the wall clock jumps by AMOUNT seconds";
    StarvedCpu "starved-cpu" Never, "the member runs for 30 ms in every 200";
    ThrottledCpu "throttled-cpu" Never, "a cgroup allows it 2% of a core, and a reader makes it want more";
    BusyCpu "busy-cpu" Never, "other threads want all of the machine's CPU time";

    Isolate "isolate" Fault(6), "all packets between a member and its peers are lost";
    CutIncoming "cut-incoming" Fault(3), "only those from its peers";
    CutOutgoing "cut-outgoing" Fault(3), "only those to its peers";
    CutLink "cut-link" Fault(6), "all packets between a member and one peer are lost";
    CutLinkIn "cut-link-in" Never, "only those from that peer";
    CutLinkOut "cut-link-out" Never, "only those to that peer";
    LargeIncoming "large-incoming" Fault(2), "large packets from its peers are lost, as with a wrong MTU";
    LargeOutgoing "large-outgoing" Fault(2), "the same for those to its peers";
    LargeOnLink "large-on-link" Fault(2), "the same for those from one peer";
    RejectIncoming "reject-incoming" Never, "a firewall resets and refuses its peers' connections, but not its own";
    RejectLink "reject-link" Never, "a firewall resets and refuses all connections with one peer";
    LossyLinks "lossy-links" Fault(3), "its links lose AMOUNT percent; without an amount, they also have delay and jitter";
    SlowLinks "slow-links" Never, "its links delay each packet by AMOUNT milliseconds";
    ThinLinks "thin-links" Fault(3), "its links carry AMOUNT bytes per second";
    ThinConnections "thin-connections" Never, "the same for each connection, without loss, as through a throttling proxy";

    SlowDisk "slow-disk" Fault(4), "each fsync takes AMOUNT milliseconds more";
    HungDisk "hung-disk" Fault(4), "no fsync returns";
    FullDisk "full-disk" Fault(3), "the volume has no free space";
    StarvedMember "starved-member" Fault(0), "a member has no room for its snapshot, while clients fill the leader's WAL";
    CorruptDatabase "corrupt-database" Fault(6), "a bit flips, a page is zeroed, or the file is truncated or deleted";
    CorruptWal "corrupt-wal" Fault(2), "a bit flips, or the WAL is deleted";
    CorruptChecksums "corrupt-checksums" Fault(1), "as for the database";
    UnreadableDatabase "unreadable-database" Fault(2), "one sector fails with EIO";
    UnreadableWal "unreadable-wal" Fault(1), "one sector fails with EIO";
    LostDisk "lost-disk" Fault(2), "a member starts again without its data";
    LateVolume "late-volume" Fault(2), "a member starts before its volume is mounted";

    Compact "compact" Procedure(15), "etcdctl compaction";
    Defragment "defragment" Procedure(40), "etcdctl defrag";
    ChangeUsers "change-users" Procedure(30), "a new user gets and loses a permission";
    Restore "restore" Procedure(90), "the backup is restored beside the cluster, and compared";
    MoveLeader "move-leader" Procedure(40), "etcdctl move-leader, to the given member or to any follower";
    RotateCertificates "rotate-certificates" Procedure(60), "all certificates of one port are replaced";
    RotateCa "rotate-ca" Procedure(180), "the CA of one port is replaced";
    ChangeMembers "change-members" Procedure(90), "a member moves to the spare host";
    SwapForEtcd "swap-for-etcd" Procedure(120), "a member runs etcd for a while";
    SwapForPrevious "swap-for-previous" Procedure(240), "a member runs the previous release for a while";
    RollingRestart "rolling-restart" Never, "each member restarts, the given one first";
    Install "install" Never, "a member restarts as Quorate, or with an AMOUNT of 35 or 36 as that version of etcd";
    Replacement "replacement" Never, "an empty learner replaces a member, and is promoted after the duration";

    Wait "wait" Never, "nothing happens";
    FrequentCompactions "frequent-compactions" Never, "the whole history is compacted every second";
    Flood "flood" Never, "500 clients write as fast as they can";
    LargeWrites "large-writes" Never, "a client writes 20 KB every 30 ms";
    LargeReads "large-reads" Never, "a client reads 18 MB from a member every 700 ms";
    SlowWatcher "slow-watcher" Never, "a watcher at a member reads none of 18 MB of events";
    GrowingDatabase "growing-database" Never, "the database grows to 17 MB";
    LongHistory "long-history" Never, "51,000 revisions are written";
    WrongPeerUrl "wrong-peer-url" Never, "the membership gets an unused peer URL for a member";
    UnstartedMember "unstarted-member" Never, "a learner is added, and never started";
    StrayMember "stray-member" Never, "a member starts again without its data, as a cluster of one";
    ExpiringCertificate "expiring-certificate" Never, "a member gets a client port certificate that expires in ten days";
    LostBackupTarget "lost-backup-target" Never, "the directory of the backup disappears";
}

impl Kind {
    pub(crate) fn all() -> impl Iterator<Item = Kind> {
        ROWS.iter().map(|(kind, ..)| *kind)
    }

    /// Those that a random schedule draws.
    pub(crate) fn random() -> impl Iterator<Item = Kind> {
        Kind::all().filter(|kind| kind.draw() != Never)
    }

    pub(crate) fn name(self) -> &'static str {
        ROWS[self as usize].1
    }

    pub(crate) fn draw(self) -> Draw {
        ROWS[self as usize].2
    }

    pub(crate) fn from_name(name: &str) -> anyhow::Result<Kind> {
        let found = Kind::all().find(|kind| kind.name() == name);
        found.with_context(|| format!("unknown step {name:?}; faults --help lists them"))
    }

    pub(crate) fn is_fault(self) -> bool {
        matches!(self.draw(), Fault(_))
    }

    pub(crate) fn is_procedure(self) -> bool {
        matches!(self.draw(), Procedure(_))
    }

    pub(crate) fn impairs_links(self) -> bool {
        super::links::shape(self).is_some()
    }

    /// Whether it needs the volumes, the RBAC, the backup or the spare host of the profile `healing`.
    pub(crate) fn needs_healing(self) -> bool {
        let is_within = |first: Kind, last: Kind| (first as usize..=last as usize).contains(&(self as usize));
        is_within(Kind::PowerLoss, Kind::ReusedAddress)
            || is_within(Kind::FullDisk, Kind::LateVolume)
            || self.is_procedure() && ![Kind::Compact, Kind::Defragment, Kind::MoveLeader].contains(&self)
    }
}

pub(crate) fn help() -> String {
    ROWS.iter().map(|(_, name, _, help)| format!("  {name:22}{help}\n")).collect()
}
