//! A member's disk, CPU and clock.

use api::pb::quorate::StageTime;

use super::{Findings, finding, warning};
use crate::cluster::{Cluster, Member};
use crate::metrics::COMMITTED;
use crate::render::time;
use crate::{Finding, Severity};

pub(super) const FSYNC: &str = "etcd_disk_wal_fsync_duration_seconds";
const FSYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";
pub(super) const DISK_ADVICE: &str = "Check the volume of its data directory with `iostat -x 1` and `dmesg`.";
/// No request waits for a database commit, so it may take longer than a WAL sync.
pub(super) const DISK_STAGES: [DiskStage; 2] = [
    DiskStage {
        stage: "fsync",
        name: "A WAL fsync",
        stall_seconds: 1.0,
    },
    DiskStage {
        stage: "commit",
        name: "A database commit",
        stall_seconds: 5.0,
    },
];
const SLOW_MEDIAN_SECONDS: f64 = 0.02;
const SPIKE_SECONDS: f64 = 0.25;
const MIN_SPIKES: f64 = 4.0;
/// Fewer observations give no median.
const MIN_FSYNCS: f64 = 5.0;
/// Half of the default heartbeat interval.
const LATE_SECONDS: f64 = 0.05;
const MIN_LOST_SECONDS: f64 = 0.25;
const THROTTLED_SHARE: f64 = 0.1;
const MAX_SKEW_MS: i64 = 1000;

/// A kind of disk write that the recorder times.
pub(super) struct DiskStage {
    pub stage: &'static str,
    /// How a finding names it.
    pub name: &'static str,
    pub stall_seconds: f64,
}

pub(super) fn hung_disk(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let pending = |member: &Member<'_>| {
        let in_flight = &member.report()?.in_flight;
        DISK_STAGES.iter().find_map(|disk| {
            let age = in_flight.iter().find(|work| work.stage == disk.stage)?.age_ms as f64 / 1e3;
            (age >= disk.stall_seconds).then(|| format!("{} has been pending for {}.", disk.name, time(age)))
        })
    };
    // In etcd, a sync that never returns is in no metric. So the doctor infers it from a member that still receives the
    // leader's messages, but neither syncs nor responds.
    let inferred = |member: &Member<'_>| {
        if member.report().is_some() {
            return None;
        }
        let leader = cluster.leader()?;
        let synced = leader.change(FSYNCS).filter(|syncs| *syncs >= MIN_FSYNCS)?;
        let is_stuck = member.change(FSYNCS)? == 0.0 && member.change(COMMITTED)? == 0.0 && member.hears(leader);
        let is_installing = member
            .last("etcd_network_snapshot_receive_inflights_total")
            .is_some_and(|snapshots| snapshots > 0.0);
        (is_stuck && !is_installing && !leader.hears(member)).then(|| {
            format!(
                "It receives messages but sends none, and completed no WAL fsync while the leader completed {synced}."
            )
        })
    };
    let describe = |member: &Member<'_>| {
        let evidence = pending(member).or_else(|| inferred(member))?;
        Some(finding("hung-disk", Severity::Critical, Some(member), &evidence, DISK_ADVICE))
    };
    cluster.responding().filter_map(describe).collect()
}

pub(super) fn slow_disk(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        let FsyncTimes { count, median, p99, when } = fsync_times(member)?;
        let times = if median >= SLOW_MEDIAN_SECONDS {
            format!(
                "The median WAL fsync took {}, and the p99 {} ({count} fsyncs {when}).",
                time(median),
                time(p99)
            )
        } else {
            spikes(member)?
        };
        let evidence = format!("{times} etcd recommends a p99 under 10 ms.");
        let leads = cluster.leader().is_some_and(|leader| leader.id == member.id);
        let is_faster = |other: &&Member<'_>| {
            other.serves_reads() && fsync_times(other).is_some_and(|times| times.median < median / 2.0)
        };
        let meanwhile = match cluster.voters().find(is_faster) {
            Some(other) if leads => format!(" Meanwhile, run `etcdctl move-leader {}`.", other.id),
            _ => String::new(),
        };
        Some(warning(
            "slow-disk",
            member,
            &evidence,
            &format!("{DISK_ADVICE} Move the WAL to a faster or dedicated disk.{meanwhile}"),
        ))
    };
    // etcd holds a lock that all requests need while it commits.
    let of_database = |member: &Member<'_>| {
        if member.is_quorate() {
            return None;
        }
        let (first, last) = member.window()?;
        let commits = last.histogram("etcd_disk_backend_commit_duration_seconds", Some(first));
        let evidence = format!("The median database commit took {} just now.", time(commits.quantile(0.5)));
        (commits.count() >= 2.0 && commits.quantile(0.5) >= SPIKE_SECONDS)
            .then(|| warning("slow-disk", member, &evidence, DISK_ADVICE))
    };
    cluster
        .responding()
        .filter_map(|member| describe(member).or_else(|| of_database(member)))
        .collect()
}

/// Slow fsyncs among fast ones. They are too rare for the examination alone to show them.
fn spikes(member: &Member<'_>) -> Option<String> {
    let scraped = |since, when: &str| {
        let times = member.scrapes().last()?.histogram(FSYNC, since);
        let slow = times.above(SPIKE_SECONDS);
        let text = format!("{slow} of {} WAL fsyncs {when} took over {}.", times.count(), time(SPIKE_SECONDS));
        (slow >= MIN_SPIKES.max(times.count() / 100.0)).then_some(text)
    };
    let is_spiky = |(_, times): &(f64, &StageTime)| times.p99_us as f64 / 1e6 >= SPIKE_SECONDS;
    let spiky = member.stage("fsync", 300).filter(is_spiky).count();
    let recorded = format!(
        "The p99 of WAL fsyncs exceeded {} in {spiky} periods of 10 s in the last 5 min.",
        time(SPIKE_SECONDS)
    );
    // The histogram since startup also holds spikes that ended long ago. If the member has a recorder, they count only
    // if that shows a recent one.
    let may_last = spiky > 0 || member.report().is_none();
    member
        .window()
        .and_then(|(first, _)| scraped(Some(first), "just now"))
        .or_else(|| if may_last { scraped(None, "since it started") } else { None })
        .or((spiky as f64 >= MIN_SPIKES).then_some(recorded))
}

/// The WAL fsyncs of one period. The times are in seconds.
struct FsyncTimes {
    count: f64,
    median: f64,
    p99: f64,
    when: String,
}

/// The most recent period with enough fsyncs.
fn fsync_times(member: &Member<'_>) -> Option<FsyncTimes> {
    let scraped = |since, when: &str| {
        let times = member.scrapes().last()?.histogram(FSYNC, since);
        (times.count() >= MIN_FSYNCS).then(|| FsyncTimes {
            count: times.count(),
            median: times.quantile(0.5),
            p99: times.quantile(0.99),
            when: when.to_owned(),
        })
    };
    let recorded = || {
        let (age, times) = member.stage("fsync", 300).find(|(_, times)| times.count as f64 >= MIN_FSYNCS)?;
        let when = if age < 1.0 {
            "just now".to_owned()
        } else {
            format!("{} ago", time(age))
        };
        Some(FsyncTimes {
            count: times.count as f64,
            median: times.p50_us as f64 / 1e6,
            p99: times.p99_us as f64 / 1e6,
            when,
        })
    };
    let current = member.window().and_then(|(first, _)| scraped(Some(first), "just now"));
    current.or_else(recorded).or_else(|| scraped(None, "since it started"))
}

pub(super) fn cpu(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        let mut throttled = 0.0;
        let mut total = 0.0;
        for interval in member.intervals(10) {
            throttled += interval.throttled_ms as f64 / 1e3;
            total += interval.duration_ms as f64 / 1e3;
        }
        if throttled > (THROTTLED_SHARE * total).max(0.5) {
            let evidence = format!(
                "Its cgroup's CPU limit throttled it for {} in the last {}.",
                time(throttled),
                time(total)
            );
            let advice = "Raise or remove the limit: resources.limits.cpu, or `systemctl set-property etcd CPUQuota=`.";
            return Some(warning("cpu-throttled", member, &evidence, advice));
        }
        let advice = "Look for other load, steal time, swapping and CPU limits on its host, starting with `vmstat 1`.";
        Some(warning(
            "cpu-starved",
            member,
            &late_wakeups(member).or_else(|| late_responses(member))?,
            advice,
        ))
    };
    cluster.responding().filter_map(describe).collect()
}

fn late_wakeups(member: &Member<'_>) -> Option<String> {
    let (first, last) = member.window()?;
    let wakeups = last.histogram("quorate_stage_duration_seconds stage=scheduling", Some(first));
    let late = wakeups.above(LATE_SECONDS);
    let evidence = format!(
        "{late} of {} wakeups of a sleeping thread were over {} late.",
        wakeups.count(),
        time(LATE_SECONDS)
    );
    (late >= (wakeups.count() / 4.0).max(3.0)).then_some(evidence)
}

/// etcd does not measure late wakeups, so the doctor times trivial HTTP requests instead. The fastest response gives
/// the network's share, and the rest counts as a wait for the CPU.
fn late_responses(member: &Member<'_>) -> Option<String> {
    if member.report().is_some() {
        return None;
    }
    let times = &member.probes.first()?.response_times_us;
    let fastest = *times.iter().min()?;
    let delays = times
        .iter()
        .map(|time| (time - fastest) as f64 / 1e6)
        .filter(|delay| *delay > LATE_SECONDS);
    let late = delays.clone().count();
    let lost = delays.sum::<f64>();
    let evidence = format!(
        "{late} of {} trivial HTTP requests were late, by {} in total.",
        times.len(),
        time(lost)
    );
    (late >= (times.len() / 8).max(3) && lost >= MIN_LOST_SECONDS).then_some(evidence)
}

/// Members are compared with each other, so this host's clock only breaks a tie.
pub(super) fn clock(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let offset = |member: &Member<'_>| member.probes.iter().find_map(|probe| probe.clock_offset_ms);
    let mut offsets: Vec<(i64, i64)> = cluster.responding().filter_map(offset).collect();
    offsets.sort_unstable();
    let middle = [offsets.len().saturating_sub(1) / 2, offsets.len() / 2].map(|n| offsets.get(n));
    let Some(&(low, high)) = middle.into_iter().flatten().min_by_key(|(low, _)| low.unsigned_abs()) else {
        return Vec::new();
    };
    let describe = |member: &Member<'_>| {
        let (own_low, own_high) = offset(member)?;
        let (ms, direction) = [(own_low.saturating_sub(high), "ahead of"), (low.saturating_sub(own_high), "behind")]
            .into_iter()
            .max()?;
        let evidence = format!("Its clock is at least {} {direction} the other members'.", time(ms as f64 / 1e3));
        let advice = "Check time synchronization on its host with `timedatectl timesync-status` or `chronyc tracking`.";
        (ms > MAX_SKEW_MS).then(|| warning("clock-skew", member, &evidence, advice))
    };
    cluster.responding().filter_map(describe).collect()
}
