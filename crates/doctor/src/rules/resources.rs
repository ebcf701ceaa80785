//! What a member's process can run out of, and the restarts that follow.

use super::{Explanation, Findings, absence, finding, warning};
use crate::cluster::{Cluster, Member};
use crate::render::{size, time};
use crate::{Finding, Severity};

/// The next WAL segment takes 64 MB, and one more is preallocated.
const CRITICAL_FREE_BYTES: f64 = 128e6;
/// Less free space is a warning: this share of the file system, but at most [`LOW_FREE_BYTES`].
const LOW_FREE_SHARE: f64 = 0.1;
const LOW_FREE_BYTES: f64 = 2e9;
const FORECAST_SECONDS: f64 = 4.0 * 3600.0;
const SHORT_FORECAST_SECONDS: f64 = 1800.0;
const NEARLY_USED: f64 = 0.8;
/// Both implementations keep at least this many descriptors from clients.
const RESERVED_FILES: f64 = 150.0;
/// A restart matters for this long.
const RECENT_SECONDS: f64 = 600.0;
/// One more is allowed for each day that the witness has run.
const MAX_RESTARTS: f64 = 3.0;
const WHY_IT_ENDED: &str =
    "Find out why it ended: `journalctl -u etcd`, `kubectl logs --previous POD`, and `dmesg` for a lack of memory.";

pub(super) fn disk_space(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let check = |member: &Member<'_>, dir: &str| {
        let value = |name: &str| member.last(&format!("quorate_disk_{name} dir={dir}"));
        let free = value("available_bytes")?;
        let total = value("size_bytes").filter(|total| *total > 0.0)?;
        // New members grow quickly until they purge their WAL, so only a short forecast counts while most is free.
        let left = value("fill_bytes_per_second").filter(|rate| *rate > 0.0).map(|rate| free / rate);
        let left = left.filter(|left| free < total / 2.0 || *left < SHORT_FORECAST_SECONDS);
        let severity = if free < CRITICAL_FREE_BYTES {
            Severity::Critical
        } else if free < (LOW_FREE_SHARE * total).min(LOW_FREE_BYTES)
            || left.is_some_and(|left| left < FORECAST_SECONDS)
        {
            Severity::Warning
        } else {
            return None;
        };
        let forecast = left.map(|left| format!(" At the rate of the last 10 min, it is full in {}.", time(left)));
        let evidence = format!(
            "The file system of its {} directory has {} free of {}.{} A member exits when a write fails.",
            if dir == "wal" { "WAL" } else { dir },
            size(free),
            size(total),
            forecast.unwrap_or_default()
        );
        let advice = "Grow the volume, or free space outside the data directory. Delete no WAL or database file, and do not \
                      defragment yet: that needs room for a copy.";
        Some(finding("disk-nearly-full", severity, Some(member), &evidence, advice))
    };
    let worst = |member| {
        ["wal", "data"]
            .iter()
            .filter_map(|dir| check(member, dir))
            .max_by_key(|found| found.severity)
    };
    cluster.responding().filter_map(worst).collect()
}

pub(super) fn descriptors(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        let used = member.last("process_open_fds")?;
        let limit = member.last("process_max_fds")?;
        let for_clients = (limit - RESERVED_FILES).max(1.0);
        let evidence =
            format!("It uses {used} of {limit} file descriptors, and accepts no client beyond about {for_clients}.");
        let advice = "Find the client that holds the connections with `ss -tn` on its host, or raise LimitNOFILE.";
        (limit > 0.0 && used >= NEARLY_USED * for_clients)
            .then(|| warning("descriptors-nearly-used", member, &evidence, advice))
    };
    cluster.responding().filter_map(describe).collect()
}

pub(super) fn memory(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        let limit = member.last("quorate_memory_limit_bytes").filter(|limit| *limit > 0.0)?;
        let used = member
            .last("quorate_memory_anonymous_bytes")
            .filter(|used| *used >= NEARLY_USED * limit)?;
        let evidence = format!("It uses {} of its cgroup's {}, without cached files.", size(used), size(limit));
        let advice = "Raise the limit before the kernel kills it: resources.limits.memory, or MemoryMax.";
        Some(warning("memory-nearly-used", member, &evidence, advice))
    };
    cluster.responding().filter_map(describe).collect()
}

/// What is known of the reason for a member's last exit, and the advice.
fn why_it_ended(cluster: &Cluster<'_>, member: &Member<'_>) -> Explanation {
    let limit = member.last("quorate_memory_limit_bytes").filter(|limit| *limit > 0.0);
    let limit = limit
        .map(|bytes| format!(" Its memory limit is {}.", size(bytes)))
        .unwrap_or_default();
    match member.last("quorate_memory_oom_kills") {
        Some(kills) if kills > 0.0 && !limit.is_empty() && member.last("quorate_unclean_start") > Some(0.0) => {
            Explanation::new(
                format!(" The kernel has killed {kills} processes in its cgroup for lack of memory.{limit}"),
                "Raise the limit: resources.limits.memory, or MemoryMax. Look for large reads with `etcdctl top`.",
            )
        }
        _ if member.last("quorate_unclean_start") > Some(0.0) => Explanation::new(
            format!(
                " It was killed, as for lack of memory or by a liveness probe, or it crashed, or its host lost power.{limit}"
            ),
            WHY_IT_ENDED,
        ),
        _ if member.is_quorate() => {
            let stopped =
                " Its last run ended in order, so something stops it, such as a liveness probe or a supervisor.";
            Explanation::new(absence::failed_start(cluster, member).unwrap_or(stopped.to_owned()), WHY_IT_ENDED)
        }
        _ => Explanation::new(String::new(), WHY_IT_ENDED),
    }
}

/// A member forgets its restarts, but those that stayed up count their lost connections to it.
pub(super) fn restarts(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        let uptime = cluster.uptime(member).filter(|uptime| *uptime < RECENT_SECONDS)?;
        let started = format!("It started {} ago", time(uptime.max(1.0)));
        let lost = |observer: &Member<'_>, peer: &Member<'_>| {
            observer
                .last(&format!("etcd_network_disconnected_peers_total Remote={}", peer.id))
                .unwrap_or(0.0)
        };
        let witnessed = cluster.responding().find_map(|other| {
            let watched = cluster.uptime(other).filter(|watched| *watched > uptime)?;
            // Both sides count a network fault, but only the witness counts a restart. So the losses that this member
            // has counted too are subtracted.
            let ends = lost(other, member) - lost(member, other);
            let evidence = format!(
                "{started}, and {} lost contact with it {ends} times in {}, so it keeps restarting.",
                other.name,
                time(watched)
            );
            (ends > MAX_RESTARTS + watched / 86_400.0).then_some(evidence)
        });
        let Explanation { meaning, advice } = why_it_ended(cluster, member);
        Some(warning("member-restarting", member, &(witnessed? + &meaning), advice))
    };
    cluster.responding().filter_map(describe).collect()
}

/// Several recent crashes suggest that a member that cannot be examined is restarting too.
pub(super) fn several_crashes(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let found = unclean_stop(cluster, earlier);
    if found.len() > 1 { found } else { Vec::new() }
}

pub(super) fn unclean_stop(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        let uptime = cluster.uptime(member).filter(|uptime| *uptime < RECENT_SECONDS)?;
        let Explanation { meaning, advice } = why_it_ended(cluster, member);
        let evidence = format!(
            "It started {} ago, without a record of a clean stop.{meaning}",
            time(uptime.max(1.0))
        );
        (member.last("quorate_unclean_start")? > 0.0).then(|| warning("unclean-stop", member, &evidence, advice))
    };
    cluster.responding().filter_map(describe).collect()
}
