//! The state of a shadow trial. The other rules do not see a shadow, because its faults do not reach the cluster.

use lifecycle::Remedy;

use super::{Findings, finding};
use crate::cluster::{Cluster, Member, State};
use crate::metrics::{APPLIED, COMMITTED, COMPACT_REVISION, REVISION};
use crate::render::{count, time};
use crate::{Finding, Severity};

const UNAFFECTED: &str = "The cluster is not affected, but the shadow's backup falls behind.";

fn comparisons(shadow: &Member<'_>, result: &str) -> u64 {
    shadow
        .last(&format!("quorate_shadow_comparisons_total result={result}"))
        .unwrap_or(0.0) as u64
}

/// A shadow that has skipped a revision may fail to compact, and then has no hash to compare.
fn has_older_revision(cluster: &Cluster<'_>, shadow: &Member<'_>) -> Option<bool> {
    let (leader, _) = cluster.leader()?.window()?;
    let (_, own) = shadow.window()?;
    let is_current = own.sum(APPLIED)? >= leader.sum(COMMITTED)?;
    let stands_still = shadow.change(APPLIED)? == 0.0 && cluster.leader()?.change(COMMITTED)? == 0.0;
    let is_older = |name| Some(own.sum(name)? < leader.sum(name)? && leader.sum(name)? > 0.0);
    Some(is_current && (is_older(COMPACT_REVISION)? || stands_still && is_older(REVISION)?))
}

fn describe(cluster: &Cluster<'_>, shadow: &Member<'_>) -> Finding {
    let report = |id, severity, evidence: &str, advice: &str| finding(id, severity, Some(shadow), evidence, advice);
    let remove = format!("`{}`", Remedy::Remove { member: &shadow.id });
    let failed = |evidence: &str| {
        let advice = format!("Read its log, and start it again if the cause is gone. To end the trial, run {remove}.");
        report("shadow-failed", Severity::Warning, &format!("{evidence} {UNAFFECTED}"), &advice)
    };
    if matches!(shadow.state, State::Down | State::Stray | State::Partitioned) {
        let transfers = format!("etcd_network_snapshot_send_inflights_total To={}", shadow.id);
        if cluster.responding().any(|voter| voter.always(&transfers, |count| count > 0.0)) {
            let evidence = "This shadow has stopped responding in the middle of a snapshot. Until that transfer ends, the \
                            sender's database grows towards its quota, and a defragmentation would freeze it.";
            return report(
                "shadow-failed",
                Severity::Critical,
                evidence,
                &format!("If that lasts for a minute, run {remove}."),
            );
        }
        return failed("The leader does not hear from this shadow.");
    }
    if shadow.scrapes().is_empty() {
        let evidence = "The result of the trial is unknown: a shadow publishes no client URL.";
        return report(
            "shadow-trial",
            Severity::Healthy,
            evidence,
            "Add its client or metrics URL to the endpoints.",
        );
    }
    let [agreed, differed, disputed] = ["agreed", "differed", "disputed"].map(|result| comparisons(shadow, result));
    let tally = format!(
        "{agreed} of {} with the voters' hashes agreed since it started{}.",
        count(agreed + differed + disputed, "comparison"),
        cluster
            .uptime(shadow)
            .map(|uptime| format!(" {} ago", time(uptime.max(1.0))))
            .unwrap_or_default()
    );
    let is_quarantined = |selector: &str| shadow.last(selector) > Some(0.0);
    let lag = shadow.last("quorate_replication_lag_seconds");
    if is_quarantined("quorate_quarantined evidence=hash") || has_older_revision(cluster, shadow) == Some(true) {
        let evidence = format!("The shadow's data differs from the voters'. The cluster is not affected. {tally}");
        let advice = format!(
            "Do not migrate, and do not rely on its backup. Keep its data directory and its log for a bug report, then run \
             {remove}."
        );
        report("shadow-differs", Severity::Warning, &evidence, &advice)
    } else if disputed > 0 {
        let evidence = format!("In {}, the voters differed from each other. {tally}", count(disputed, "comparison"));
        let advice = "Search the shadow's log for \"voter-hashes\", and follow the CORRUPT runbook. Afterwards, restart the \
                      shadow to reset its counts.";
        report("voters-differ", Severity::Warning, &evidence, advice)
    } else if is_quarantined("quorate_quarantined") {
        failed(&format!("The shadow's own files are corrupt. {tally}"))
    } else if lag.is_none_or(|lag| lag > super::fitness::MAX_STANDBY_LAG_SECONDS) && cluster.serves_reads() {
        failed(&format!("The shadow has not caught up with the leader. {tally}"))
    } else if agreed == 0 {
        let advice = "Wait for two compactions. If the cluster never compacts, there is nothing to compare.";
        report("shadow-trial", Severity::Healthy, "The shadow has compared no hash yet.", advice)
    } else {
        report(
            "shadow-trial",
            Severity::Healthy,
            &tally,
            &format!("To end the trial, run {remove}."),
        )
    }
}

pub(super) fn trial(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    cluster.shadows.iter().map(|shadow| describe(cluster, shadow)).collect()
}

/// Without the shadow's endpoint, the only sign is a running voter that has published no client URL.
pub(super) fn promoted(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |voter: &Member<'_>| {
        let is_unadvertised = voter.info.is_some_and(|info| !info.name.is_empty() && info.client_urls.is_empty());
        let sign = if voter.last("quorate_shadow_comparisons_total").is_some() {
            "This shadow was promoted."
        } else if is_unadvertised && voter.state == State::Heard && cluster.serves_reads() {
            "This voter runs without a client URL, so it is probably a shadow that was promoted."
        } else {
            return None;
        };
        let evidence = format!("{sign} It counts towards the quorum, so its failure can stop the cluster.");
        let advice = format!(
            "Keep it running. If it leads, move leadership away. Then run `{}`. Do not repeat \
             the trial if a program promotes learners here, as k3s and RKE2 do.",
            Remedy::Remove { member: &voter.id }
        );
        Some(finding("shadow-promoted", Severity::Warning, Some(voter), &evidence, &advice))
    };
    cluster.voters().filter_map(describe).collect()
}
