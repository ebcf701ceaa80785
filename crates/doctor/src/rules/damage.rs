//! Members whose data is, or was, damaged or different.

use super::{Findings, finding, names, warning};
use crate::cluster::{Cluster, Member};
use crate::render::time;
use crate::{Finding, Severity};

/// A member that is damaged again in this time does not repair itself.
const REPEAT_SECONDS: f64 = 86_400.0;

pub(super) fn quarantined(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        let cause = match member.scrapes().last()?.label("quorate_quarantined", "evidence")? {
            "hash" => "most members have another hash",
            "wal" => "its WAL is corrupt",
            _ => "its database is corrupt",
        };
        let advice = "Search its log for \"repair\", which says whether it repairs itself. If it cannot, follow the runbook \
                      EtcdMemberQuarantined, and delete nothing before that.";
        let evidence = format!("It is quarantined, because {cause}.");
        Some(finding("member-quarantined", Severity::Critical, Some(member), &evidence, advice))
    };
    cluster.responding().filter_map(describe).collect()
}

pub(super) fn members_differ(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let Some(groups) = cluster.unequal_revisions().or_else(|| cluster.unequal_hashes()) else {
        return Vec::new();
    };
    let parts: Vec<String> = groups
        .iter()
        .map(|(text, members)| format!("{} returned {text}", names(members.iter().copied())))
        .collect();
    let evidence = format!("The members hold different data: {}.", parts.join("; "));
    let advice = "Save a snapshot of each member with `ETCDCTL_ENDPOINTS=URL etcdctl snapshot save FILE`. A majority can be wrong, \
                  so check values against your application or a backup before you replace a member.";
    let is_majority = |members: &&Vec<&Member<'_>>| members.len() >= cluster.quorum();
    let describe = |member| finding("members-differ", Severity::Critical, member, &evidence, advice);
    if groups.values().any(|members| is_majority(&members)) {
        groups
            .values()
            .filter(|members| !is_majority(members))
            .flatten()
            .map(|member| describe(Some(member)))
            .collect()
    } else {
        vec![describe(None)]
    }
}

pub(super) fn repaired(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        let age = cluster.age(member.last("quorate_last_repair_timestamp_seconds").filter(|at| *at > 0.0)?);
        let evidence = format!(
            "It replaced corrupt files {} ago, and repairs itself at most once a day.",
            time(age.max(1.0))
        );
        let advice = "Check its disk and memory with `dmesg`, and follow the runbook EtcdMemberRepaired.";
        (age < REPEAT_SECONDS).then(|| warning("member-repaired", member, &evidence, advice))
    };
    cluster.responding().filter_map(describe).collect()
}
