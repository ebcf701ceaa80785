//! Space, history, corruption and backups.

use std::collections::{BTreeMap, BTreeSet};

use api::pb::quorate::{SpaceResponse, SpaceRow};

use super::{Findings, finding, warning};
use crate::cluster::{Cluster, Member};
use crate::metrics::{COMPACT_REVISION, IN_USE_BYTES, LAST_COMPACTION, QUOTA_BYTES, REVISION, label};
use crate::render::{count, size, time};
use crate::{Finding, Severity, Status};

/// Shares of the quota: for a forecast, a warning and a critical finding.
const FORECAST_SHARE: f64 = 0.5;
const WARNING_SHARE: f64 = 0.8;
const CRITICAL_SHARE: f64 = 0.95;
const FORECAST_SECONDS: f64 = 4.0 * 3600.0;
/// Two of Kubernetes' compaction intervals, over which growth is not just uncompacted history.
const SUSTAINED_SECONDS: f64 = 600.0;
const MAX_UNCOMPACTED_REVISIONS: f64 = 50_000.0;
/// Without a compaction for this long, none is running.
const COMPACTION_SECONDS: f64 = 7200.0;
const KUBERNETES_COMPACTION_SECONDS: f64 = 900.0;

/// The statuses that list the current alarms. A member that is cut off may have missed their end.
fn statuses<'e>(cluster: &Cluster<'e>) -> Vec<&'e Status> {
    let current: Vec<_> = cluster
        .responding()
        .filter(|it| it.serves_reads())
        .filter_map(Member::status)
        .collect();
    if current.is_empty() {
        cluster.responding().filter_map(Member::status).collect()
    } else {
        current
    }
}

/// A sentence for an alarm that only a metric shows. etcd counts each activation there, but only one deactivation.
fn doubt(cluster: &Cluster<'_>) -> &'static str {
    if statuses(cluster).is_empty() && !cluster.responding().all(Member::is_quorate) {
        " No member returned its status, and etcd's metric can outlast the alarm: check with `etcdctl alarm list`."
    } else {
        ""
    }
}

/// The IDs of the members that raised an alarm.
fn alarmed(cluster: &Cluster<'_>, kind: &str) -> BTreeSet<String> {
    let raised_by = |error: &String| {
        let id = error
            .strip_prefix("memberID:")
            .and_then(|rest| rest.split(' ').next()?.parse::<u64>().ok());
        format!("{:x}", id.unwrap_or(0))
    };
    let statuses = statuses(cluster);
    if !statuses.is_empty() {
        let errors = statuses.iter().flat_map(|status| &status.errors);
        return errors.filter(|error| error.contains(kind)).map(raised_by).collect();
    }
    let scrapes = cluster.responding().filter_map(|member| member.scrapes().last());
    scrapes
        .flat_map(|scrape| scrape.each("etcd_debugging_server_alarms"))
        .filter(|(labels, value)| *value > 0.0 && label(labels, "alarm_type") == Some(kind))
        .filter_map(|(labels, _)| label(labels, "server_id").map(str::to_owned))
        .collect()
}

pub(super) fn corrupt(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let advice = "Compare the members with `etcdctl endpoint hashkv --cluster`, and follow the CORRUPT runbook.";
    let describe = |id: &String| {
        finding(
            "corrupt",
            Severity::Critical,
            cluster.member(id),
            &format!("A CORRUPT alarm is active, so the cluster rejects requests.{}", doubt(cluster)),
            advice,
        )
    };
    alarmed(cluster, "CORRUPT").iter().map(describe).collect()
}

fn space<'e>(member: &Member<'e>) -> &'e [SpaceResponse] {
    member
        .probes
        .iter()
        .map(|probe| &probe.space[..])
        .find(|space| !space.is_empty())
        .unwrap_or_default()
}

fn stored(row: &SpaceRow) -> f64 {
    row.live_bytes as f64 + row.history_bytes as f64
}

fn prefix_name(row: &SpaceRow) -> &str {
    if row.name.is_empty() { "(no prefix)" } else { &row.name }
}

/// The largest prefix, and the fastest-growing one if that is another.
fn culprits(member: &Member<'_>) -> Option<String> {
    let first = space(member).first()?;
    let last = space(member).last()?;
    let largest = last.rows.first()?;
    let live = size(largest.live_bytes as f64);
    let history = size(largest.history_bytes as f64);
    let before: BTreeMap<&str, f64> = first.rows.iter().map(|row| (&*row.name, stored(row))).collect();
    let growth = |row: &SpaceRow| stored(row) - before.get(&*row.name).unwrap_or(&0.0);
    let fastest = last
        .rows
        .iter()
        .max_by(|a, b| growth(a).total_cmp(&growth(b)))
        .filter(|row| growth(row) > 0.0 && row.name != largest.name);
    let growing = fastest
        .map(|row| format!(" {} grows fastest.", prefix_name(row)))
        .unwrap_or_default();
    Some(format!(
        " The largest prefix is {}: {live} live in {}, and {history} of history.{growing}",
        prefix_name(largest),
        count(largest.keys, "key")
    ))
}

struct Growth {
    bytes_per_second: f64,
    /// The time over which that was measured.
    measured_seconds: f64,
}

fn growth(member: &Member<'_>) -> Option<Growth> {
    let recorded = member
        .intervals(2 * SUSTAINED_SECONDS as u64)
        .last()
        .filter(|oldest| oldest.age_ms >= 60_000);
    let (bytes, seconds) = match recorded {
        Some(oldest) => (
            member.last(IN_USE_BYTES)? - oldest.database_bytes as f64,
            oldest.age_ms as f64 / 1e3,
        ),
        None => (
            member.change(IN_USE_BYTES)?,
            member.window().map(|(first, last)| last.at_ms.saturating_sub(first.at_ms))? as f64 / 1e3,
        ),
    };
    (bytes > 0.0 && seconds > 0.0).then(|| Growth {
        bytes_per_second: bytes / seconds,
        measured_seconds: seconds,
    })
}

/// A compaction would discard the history that shows who is right, and `alarm disarm` also clears a CORRUPT alarm.
const CORRUPTION_FIRST: &str = "Resolve the corruption first: until then, neither compact nor disarm an alarm.";

fn has_corruption(earlier: &Findings) -> bool {
    earlier.has(&["corrupt", "members-differ", "member-quarantined"])
}

fn lacks_room_for_a_copy(member: &Member<'_>) -> bool {
    let free = member.last("quorate_disk_available_bytes dir=data");
    free.zip(member.sizes()[1]).is_some_and(|(free, in_use)| free < in_use)
}

/// Whether writes may resume as they are.
fn has_room(cluster: &Cluster<'_>, earlier: &Findings) -> bool {
    let is_below_quota = |member: &Member<'_>| match member.sizes() {
        [Some(file), _, Some(quota)] => file < WARNING_SHARE * quota,
        _ => false,
    };
    let is_full_disk = |finding: &Finding| finding.id == "disk-nearly-full" && finding.severity == Severity::Critical;
    cluster.members.iter().all(is_below_quota) && !earlier.list.iter().any(is_full_disk)
}

fn how_to_shrink(cluster: &Cluster<'_>, earlier: &Findings, member: &Member<'_>, is_alarmed: bool) -> String {
    if has_corruption(earlier) {
        return CORRUPTION_FIRST.to_owned();
    }
    if let Some(full) = cluster.responding().find(|member| lacks_room_for_a_copy(member)) {
        let name = &full.name;
        return format!(
            "Free disk space on {name}, which has no room for a defragmentation. Then run the doctor again."
        );
    }
    // An open snapshot keeps etcd from reusing pages, and a defragmentation blocks the member until it has ended.
    let sends_snapshot = |member: &&Member<'_>| {
        let calls = |name| {
            member
                .last(&format!("grpc_server_{name}_total grpc_method=Snapshot"))
                .unwrap_or(0.0)
        };
        !member.is_quorate() && calls("started") > calls("handled")
    };
    if let Some(sender) = cluster.responding().find(sends_snapshot) {
        return format!(
            "A client is still reading a snapshot from {}, which makes its database grow. End that backup job, and run the \
             doctor again. Until then, a defragmentation would freeze the member.",
            sender.name
        );
    }
    let [file, in_use, _] = member.sizes().map(Option::unwrap_or_default);
    let compaction = member
        .last(REVISION)
        .map_or("a compaction".to_owned(), |at| format!("`etcdctl compaction {at}`"));
    let disarm = if is_alarmed { " and `etcdctl alarm disarm`" } else { "" };
    let steps = format!("{compaction}, then `etcdctl defrag --cluster`{disarm}");
    if in_use > 0.0 && in_use < file / 2.0 {
        format!("Run `etcdctl defrag --cluster`{disarm}.")
    } else if history_bytes(member).is_some_and(|history| history + file - in_use < file / 10.0) {
        format!(
            "The space is live data. Raise --quota-backend-bytes, or delete unneeded keys. After a deletion, run a compaction, then `etcdctl defrag --cluster`{disarm}."
        )
    } else {
        let is_compacted =
            member.last(COMPACT_REVISION) > Some(0.0) || cluster.evidence.probes.iter().any(|it| it.is_kubernetes);
        let lasting = if is_compacted {
            ""
        } else {
            " Nothing has ever compacted it, so also set or shorten --auto-compaction-retention."
        };
        format!(
            "To discard the history, run {steps}.{lasting} If that is not enough, delete unneeded keys and repeat it, or raise \
             --quota-backend-bytes."
        )
    }
}

/// What most of the database file is.
fn bulk(member: &Member<'_>) -> String {
    let [file, in_use, _] = member.sizes().map(Option::unwrap_or_default);
    if in_use > 0.0 && in_use < file / 2.0 {
        return " Most of the file is free pages, which only a defragmentation releases.".to_owned();
    }
    let revisions = member
        .last(REVISION)
        .zip(member.last(COMPACT_REVISION))
        .map(|(now, from)| now - from.max(0.0));
    match (history_bytes(member), revisions.zip(member.last("etcd_debugging_mvcc_keys_total"))) {
        (Some(history), _) if history > in_use / 2.0 => {
            " Most of it is history: keys are rewritten faster than it is compacted."
        }
        (Some(_), _) => " Most of it is live data.",
        (None, Some((revisions, keys))) => {
            return format!(" It has {keys} keys, and {revisions} revisions that are not compacted.");
        }
        (None, None) => "",
    }
    .to_owned()
}

fn history_bytes(member: &Member<'_>) -> Option<f64> {
    let space = space(member).last()?;
    Some(space.rows.iter().chain(&space.other).map(|row| row.history_bytes as f64).sum())
}

/// No slow disk, CPU or link raises an alarm, so the alarm and its cause come before those.
pub(super) fn alarm(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    if alarmed(cluster, "NOSPACE").is_empty() || !cluster.has_leader() {
        return Vec::new();
    }
    [no_compaction(cluster, earlier), quota(cluster, earlier)].concat()
}

/// One finding, for the member that is or will be full first.
pub(super) fn quota(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let is_alarmed = !alarmed(cluster, "NOSPACE").is_empty();
    let share = |member: &Member<'_>| Some(member.sizes()[0]? / member.sizes()[2]?);
    let fullest = cluster
        .responding()
        .max_by(|a, b| share(a).unwrap_or(0.0).total_cmp(&share(b).unwrap_or(0.0)));
    let Some(member) = fullest else { return Vec::new() };
    let share = share(member).unwrap_or(0.0);
    let [_, in_use, quota] = member.sizes().map(Option::unwrap_or_default);
    let growth = growth(member);
    let seconds_left = |growth: &Growth| (quota - in_use).max(0.0) / growth.bytes_per_second;
    let is_filling = share >= FORECAST_SHARE
        && growth.as_ref().is_some_and(|growth| {
            seconds_left(growth) < FORECAST_SECONDS && growth.measured_seconds >= SUSTAINED_SECONDS
        });
    if !is_alarmed && !is_filling && share < WARNING_SHARE {
        return Vec::new();
    }
    let when = match &growth {
        _ if is_alarmed => "A NOSPACE alarm is active, so the cluster rejects writes.".to_owned(),
        _ if share >= 1.0 => "The next write raises a NOSPACE alarm.".to_owned(),
        Some(growth) => {
            format!(
                "At the growth of the last {}, it is full in {}.",
                time(growth.measured_seconds),
                time(seconds_left(growth))
            )
        }
        None if member.window().is_none() => "Its growth is unknown.".to_owned(),
        None => "It is not growing.".to_owned(),
    };
    let sizes = format!(
        "The database takes {:.0}% of its {} quota, with {} in use. ",
        share * 100.0,
        size(quota),
        size(in_use)
    );
    let evidence = format!(
        "{}{when}{}{}{}",
        if quota > 0.0 { &sizes } else { "" },
        bulk(member),
        culprits(member).unwrap_or_default(),
        super::load::heaviest_writer(cluster).unwrap_or_default()
    );
    let (evidence, advice) = if is_alarmed && has_room(cluster, earlier) && !has_corruption(earlier) {
        let evidence = format!("{sizes}The NOSPACE alarm is left from earlier, and still rejects writes.");
        (evidence, "Run `etcdctl alarm disarm`.".to_owned())
    } else {
        (evidence, how_to_shrink(cluster, earlier, member, is_alarmed))
    };
    let evidence = evidence + if is_alarmed { doubt(cluster) } else { "" };
    let severity = if is_alarmed || share >= CRITICAL_SHARE {
        Severity::Critical
    } else {
        Severity::Warning
    };
    vec![finding(
        if is_alarmed { "quota-full" } else { "quota-nearly-full" },
        severity,
        Some(member),
        &evidence,
        &advice,
    )]
}

pub(super) fn no_compaction(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let is_automatic = |member: &Member<'_>| {
        member
            .flag("auto-compaction-retention")
            .is_some_and(|kept| kept.contains(|c| ('1'..='9').contains(&c)))
    };
    let is_kubernetes = cluster.evidence.probes.iter().any(|probe| probe.is_kubernetes);
    let limit = if is_kubernetes {
        KUBERNETES_COMPACTION_SECONDS
    } else {
        COMPACTION_SECONDS
    };
    let describe = |member: &Member<'_>| {
        let current = member.last(REVISION)?;
        let compacted = member.last(COMPACT_REVISION)?.max(0.0);
        // The time of the last compaction is lost at a restart.
        let last = member.last(LAST_COMPACTION).filter(|last| *last > 0.0);
        let since = last.map_or(cluster.uptime(member), |last| Some(cluster.age(last)))?;
        let history = history_bytes(member);
        let is_large = history
            .zip(member.last(QUOTA_BYTES))
            .is_some_and(|(history, quota)| quota > 0.0 && history >= quota / 4.0);
        let is_long = current - compacted - member.last("etcd_debugging_mvcc_keys_total")? >= MAX_UNCOMPACTED_REVISIONS;
        if !(is_large || is_long) || since < limit && (compacted > 0.0 || is_kubernetes) {
            return None;
        }
        let when = if compacted > 0.0 {
            format!("No compaction has run for {} or more", time(since))
        } else {
            "The history was never compacted".to_owned()
        };
        let bytes = history.map(|bytes| format!(" and takes {}", size(bytes))).unwrap_or_default();
        let denied = |member: &Member<'_>| {
            member.last("grpc_server_handled_total grpc_method=Compact grpc_code=PermissionDenied")
        };
        let denials = match cluster.responding().filter_map(denied).sum::<f64>() {
            0.0 => String::new(),
            count => format!(" Compactions were denied {count} times: their user needs the role root."),
        };
        let evidence = format!("{when}. It spans {} revisions{bytes}.{denials}", current - compacted);
        let fix = if is_kubernetes {
            "Check kube-apiserver's --etcd-compaction-interval"
        } else {
            "Set --auto-compaction-retention on all members"
        };
        let advice = match has_corruption(earlier) {
            true => CORRUPTION_FIRST.to_owned(),
            false => format!("{fix}. To discard the history now, run `etcdctl compaction {current}`."),
        };
        Some(finding("no-compaction", Severity::Warning, None, &evidence, &advice))
    };
    if cluster.responding().any(is_automatic) {
        Vec::new()
    } else {
        Vec::from_iter(cluster.responding().find_map(describe))
    }
}

/// Quorate serves requests during a defragmentation, but etcd does not.
pub(super) fn defragmenting(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let evidence = "It is defragmenting its database, and serves no request until that ends.";
    let advice = "Wait, and defragment no other member meanwhile.";
    let is_blocked = |member: &&Member<'_>| {
        !member.is_quorate() && member.always("etcd_disk_defrag_inflight", |active| active > 0.0)
    };
    let members = cluster.responding().filter(is_blocked);
    members.map(|member| warning("defragmenting", member, evidence, advice)).collect()
}
