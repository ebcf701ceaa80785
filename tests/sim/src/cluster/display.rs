//! Formats a failure for a reader who knows etcd: the cluster's parameters, the injected faults, and the last events.

use std::fmt;

use super::options::{Operations, Options};
use super::{Failure, Micros};

struct MillisRange((Micros, Micros));

impl fmt::Display for MillisRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = self.0;
        write!(out, "{} to {} ms", from as f64 / 1e3, to as f64 / 1e3)
    }
}

impl fmt::Display for Options {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let on = |is_on: bool, text: &'static str| if is_on { text } else { "" };
        writeln!(
            out,
            "cluster: {} members; tick {} ms, election timeout {} ticks{}{}; a snapshot every {} entries, {} \
             catch-up entries",
            self.members,
            self.tick / 1_000,
            self.election_ticks,
            on(self.pre_vote, ", with pre-vote"),
            on(self.drift > 0, "; clocks drift"),
            self.snapshot_count,
            self.catch_up_entries,
        )?;
        writeln!(
            out,
            "network: latency {}, {} % of messages lost, {} % duplicated{}{}",
            MillisRange(self.delay),
            self.loss_percent,
            self.twice_percent,
            on(self.late_permille > 0, ", some delayed"),
            on(self.held_back, " by minutes"),
        )?;
        writeln!(
            out,
            "disks: sync latency {}, apply latency {}",
            MillisRange(self.log_delay),
            MillisRange(self.apply_delay)
        )?;
        writeln!(
            out,
            "clients: {}, with a think time of {}; {} watchers",
            self.clients,
            MillisRange(self.think),
            self.watchers
        )?;
        let operation = match self.operations {
            Operations::None => "none",
            Operations::ChangeMembers => "members are added, removed and moved",
            Operations::PutDisksBack => "disks are rolled back to an older copy",
            Operations::ForceNewCluster => "one member restarts with --force-new-cluster",
            Operations::Restore => "a snapshot is restored",
        };
        write!(out, "operator action: {operation}; ")?;
        match self.fault_every {
            0 if self.has_gray_faults => writeln!(out, "only gray failures"),
            0 => writeln!(out, "no faults"),
            every => writeln!(out, "at most {} s between faults", every as f64 * 2.0 / 1e6),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failure {
            what,
            options,
            log_hash,
            trace,
            ..
        } = self;
        writeln!(out, "seed {} FAILED: {what}\n", options.seed)?;
        writeln!(out, "{options}\n{trace}")?;
        writeln!(out, "seed {} FAILED (log hash {log_hash:016x}): {what}", options.seed)
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}
