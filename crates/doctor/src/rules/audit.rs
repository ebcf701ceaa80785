//! Gaps in the audit log.

use super::{Findings, names, warning};
use crate::Finding;
use crate::cluster::{Cluster, Member};

const DROPPED: &str = "quorate_audit_dropped_records_total";

/// A member with an audit log records its own start, so one of these counts is positive even without clients.
fn has_log(member: &Member<'_>) -> bool {
    let counts = ["quorate_audit_written_records_total", "quorate_audit_queued_records", DROPPED];
    counts.iter().any(|name| member.last(name) > Some(0.0))
}

pub(super) fn gaps(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let auditing = names(cluster.responding().filter(|member| has_log(member)));
    let describe = |member: &Member<'_>| {
        let (evidence, advice) = if let Some(dropped) = member.last(DROPPED).filter(|count| *count > 0.0) {
            (
                format!("It has dropped {dropped} audit records since it started."),
                "Search its log for \"audit\", and check the space and speed of the volume of --audit-log.",
            )
        } else if !auditing.is_empty() && !member.scrapes().is_empty() && !has_log(member) {
            (
                format!("It writes no audit log, unlike {auditing}, so its clients' requests are recorded nowhere."),
                if member.is_quorate() {
                    "Set --audit-log, and restart it."
                } else {
                    "Upgrade it to Quorate, or keep clients off it."
                },
            )
        } else {
            return None;
        };
        Some(warning("audit-gap", member, &evidence, advice))
    };
    cluster.responding().filter_map(describe).collect()
}
