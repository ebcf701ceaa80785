//! Pauses of a member's process, its disk or its applier.

use std::collections::BTreeSet;

use super::host::{DISK_ADVICE, DISK_STAGES, DiskStage, FSYNC};
use super::{Findings, warning};
use crate::cluster::{Cluster, Member};
use crate::metrics::{APPLIED, COMMITTED, label};
use crate::render::time;
use crate::{Finding, Scrape};

const APPLIES: &str = "etcd_server_apply_duration_seconds";
/// Just under a bound of that histogram.
const SLOW_APPLY_SECONDS: f64 = 0.8;
/// A shorter defragmentation is routine.
const SLOW_DEFRAG_SECONDS: f64 = 5.0;
/// As far back as a recorder reaches. etcd's histograms have no dates, so they count only in a member's first hour.
const PAST_SECONDS: f64 = 3600.0;

struct SlowApply<'s> {
    /// The kind of entry.
    op: &'s str,
    /// It took at least this long.
    seconds: f64,
}

fn slowest_apply<'s>(last: &'s Scrape, since: Option<&Scrape>) -> Option<SlowApply<'s>> {
    let kinds = BTreeSet::from_iter(
        last.each("etcd_server_apply_duration_seconds_bucket")
            .filter_map(|(labels, _)| label(labels, "op")),
    );
    let times = kinds.into_iter().filter(|op| !op.contains("Range") || *op == "DeleteRange");
    let times = times.map(|op| SlowApply {
        op,
        seconds: last.histogram(&format!("{APPLIES} op={op}"), since).exceeded(),
    });
    times
        .max_by(|a, b| a.seconds.total_cmp(&b.seconds))
        .filter(|apply| apply.seconds >= SLOW_APPLY_SECONDS)
}

fn apply_stall(member: &Member<'_>, apply: SlowApply<'_>, when: &str) -> Finding {
    let SlowApply { op, seconds } = apply;
    let (cause, advice) = match op {
        "LeaseRevoke" => (
            " A lease with very many keys has expired or was revoked.",
            "Attach fewer keys to each lease. Under Kubernetes, lower kube-apiserver's --lease-reuse-duration-seconds.",
        ),
        "DeleteRange" => (" It covered very many keys.", "Make that client delete in smaller ranges."),
        "Txn" => (
            " It probably read or deleted very many keys.",
            "Search its log for \"apply request took too long\", and split that transaction.",
        ),
        "Compaction" => (" It discarded very many revisions.", "Compact more often."),
        _ => (
            "",
            "Search its log for \"apply request took too long\", and check its disk and CPU at that time.",
        ),
    };
    let evidence = format!(
        "Applying one {op} took over {} {when}, and all later requests waited.{cause}",
        time(seconds)
    );
    warning("apply-stall", member, &evidence, advice)
}

/// All members apply the same entries, so one finding is enough.
pub(super) fn applies(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let ended = |member: &Member<'_>| {
        let (first, last) = member.window()?;
        Some(apply_stall(member, slowest_apply(last, Some(first))?, "just now"))
    };
    let lasts = |member: &Member<'_>| {
        let (first, _) = member.window()?;
        let is_stuck = first.sum(COMMITTED)? > first.sum(APPLIED)? && member.change(APPLIED)? == 0.0;
        let evidence = "The leader has applied none of its committed entries during the examination: one request, such as the \
                        deletion or expiry of very many keys, or a write to its database blocks the rest.";
        let advice = "Once it has ended, search its log for \"apply request took too long\". Check its disk meanwhile.";
        (is_stuck && member.last("etcd_disk_defrag_inflight") != Some(1.0))
            .then(|| warning("apply-stall", member, evidence, advice))
    };
    Vec::from_iter(cluster.responding().find_map(ended).or_else(|| lasts(cluster.leader()?)))
}

struct RecordedStall {
    seconds: f64,
    when: String,
}

/// The longest time of a stage that the recorder has, if it reaches `limit` seconds, and when that was.
fn recorded(member: &Member<'_>, stage: &'static str, limit: f64) -> Option<RecordedStall> {
    let (age, times) = member.stage(stage, u64::MAX).max_by_key(|(_, times)| times.max_us)?;
    let when = if age < 10.0 {
        "in the last 20 s".to_owned()
    } else {
        format!("{} ago", time(age))
    };
    let seconds = times.max_us as f64 / 1e6;
    if seconds >= limit {
        Some(RecordedStall { seconds, when })
    } else {
        None
    }
}

fn of_quorate(member: &Member<'_>) -> Option<Finding> {
    let longest = |stage, limit| {
        recorded(member, stage, limit).map(|stall| format!("for {}, {}", time(stall.seconds), stall.when))
    };
    // A paused process also prolongs whatever it was waiting for, which would look like a stall of the disk or the
    // applier. So a pause is checked first.
    if let Some(stall) = longest("scheduling", 1.0) {
        let advice =
            "Look for a VM pause, swapping or a frozen container at that time, starting with `journalctl --since=-1h`.";
        return Some(warning(
            "process-stall",
            member,
            &format!("The process did not run {stall}."),
            advice,
        ));
    }
    let blocked =
        |disk: &DiskStage| Some(format!("{} blocked {}.", disk.name, longest(disk.stage, disk.stall_seconds)?));
    if let Some(evidence) = DISK_STAGES.iter().find_map(blocked) {
        return Some(warning("disk-stall", member, &evidence, DISK_ADVICE));
    }
    let RecordedStall { seconds, when } = recorded(member, "apply", SLOW_APPLY_SECONDS)?;
    let slowest = slowest_apply(member.scrapes().last()?, None)?;
    // The histogram covers the member's whole run, so its slowest entry may be an earlier one.
    let is_dated = member.report()?.uptime_ms as f64 / 1e3 < PAST_SECONDS;
    let apply = if is_dated { slowest } else { SlowApply { op: "batch", seconds } };
    Some(apply_stall(member, apply, &when))
}

fn of_etcd(cluster: &Cluster<'_>, member: &Member<'_>) -> Option<Finding> {
    let last = member.scrapes().last()?;
    let uptime = cluster.uptime(member).filter(|it| *it < PAST_SECONDS)?;
    let when = format!("in the last {}", time(uptime));
    let longest = |name| Some(last.histogram(name, None).exceeded()).filter(|took| *took >= SLOW_APPLY_SECONDS);
    if let Some(took) = longest(FSYNC) {
        let evidence = format!("A WAL fsync blocked for over {} {when}.", time(took));
        return Some(warning("disk-stall", member, &evidence, DISK_ADVICE));
    }
    if let Some(took) = longest("etcd_disk_backend_defrag_duration_seconds").filter(|took| *took >= SLOW_DEFRAG_SECONDS)
    {
        let evidence = format!("A defragmentation blocked all its requests for over {} {when}.", time(took));
        let advice = "Defragment one member at a time, when it is not the leader and clients can use another.";
        return Some(warning("apply-stall", member, &evidence, advice));
    }
    Some(apply_stall(member, slowest_apply(last, None)?, &when))
}

pub(super) fn past(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>| match member.report() {
        Some(_) => of_quorate(member),
        None => of_etcd(cluster, member),
    };
    let mut has_apply = earlier.has(&["apply-stall"]);
    let is_new = |finding: &Finding| finding.id != "apply-stall" || !std::mem::replace(&mut has_apply, true);
    cluster.responding().filter_map(describe).filter(is_new).collect()
}
