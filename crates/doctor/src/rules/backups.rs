//! The continuous backup.

use std::collections::BTreeMap;

use compat::sizes;

use super::{Findings, finding, names, warning};
use crate::cluster::{Cluster, Member};
use crate::metrics::label;
use crate::render::time;
use crate::{Finding, Severity};

/// The thresholds of the alerts `EtcdBackupBehind` and `EtcdBackupSnapshotOverdue`.
const BACKUP_BEHIND_SECONDS: f64 = 60.0;
const SNAPSHOT_OVERDUE_SECONDS: f64 = 3600.0;
/// An error has lasted if the member is this far behind.
const LASTING_ERROR_SECONDS: f64 = 10.0;

/// What one member reports about a backup target.
struct View<'c, 'e> {
    member: &'c Member<'e>,
    problem: Option<String>,
    /// It could not take the uploads over.
    has_lasting_error: bool,
}

/// Only the uploader's lag is current, so a target lags only if all of its members say so. Each lasting error counts.
pub(super) fn unhealthy(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let mut targets = BTreeMap::<&str, Vec<View<'_, '_>>>::new();
    for member in cluster.all() {
        let scrape = member.scrapes().last();
        let Some((labels, behind)) = scrape.and_then(|scrape| scrape.each("quorate_backup_behind_seconds").next())
        else {
            continue;
        };
        let status = member.report().and_then(|report| report.backup.as_ref());
        let error = status.map(|status| &status.error).filter(|error| !error.is_empty());
        let overdue = member.last("quorate_backup_snapshot_overdue_seconds").unwrap_or(0.0);
        let problem = match error {
            Some(error) => Some(format!("is failing, and {} behind: {error}", time(behind))),
            None if behind > BACKUP_BEHIND_SECONDS => Some(format!("is {} behind", time(behind))),
            None => {
                (overdue > SNAPSHOT_OVERDUE_SECONDS).then(|| format!("has a snapshot overdue by {}", time(overdue)))
            }
        };
        targets.entry(label(labels, "target").unwrap_or_default()).or_default().push(View {
            member,
            problem,
            has_lasting_error: error.is_some() && behind >= LASTING_ERROR_SECONDS,
        });
    }
    let describe = |(target, views): (&&str, &Vec<View<'_, '_>>)| {
        let is_shared = views.iter().all(|view| view.problem.is_some());
        let View { member, problem, .. } = views.iter().find(|view| is_shared || view.has_lasting_error)?;
        let advice = "Run `etcdctl backup status --cluster`, and check that each member can reach the target, and \
                      write to it.";
        let evidence = format!("The backup to {target} {}.", problem.as_ref()?);
        Some(warning("backup-unhealthy", member, &evidence, advice))
    };
    targets.iter().filter_map(describe).collect()
}

/// While any member still has the backup, `unequal-flags` names those that lack it.
pub(super) fn stopped(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let knowing = names(
        cluster
            .responding()
            .filter(|member| member.last("quorate_backup_stopped") == Some(1.0)),
    );
    let has_backup = |member: &Member<'_>| member.report().is_some_and(|report| report.backup.is_some());
    if knowing.is_empty() || cluster.responding().any(has_backup) {
        return Vec::new();
    }
    let evidence =
        format!("The cluster has had a backup, but no member that responds has --backup-to (seen by {knowing}).");
    let advice = "Set --backup-to on every member. If you have ended the backup on purpose, delete member/backup.json \
                  in the data directory of each.";
    vec![finding("backup-stopped", Severity::Warning, None, &evidence, advice)]
}

pub(super) fn ephemeral(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let evidence = "Its backup is in the container's own file system, and is deleted with the container.";
    let advice = "Mount a volume at the directory of --backup-to, or use an object store.";
    let members = cluster.all().filter(|member| member.last("quorate_backup_ephemeral") == Some(1.0));
    members
        .map(|member| warning("backup-ephemeral", member, evidence, advice))
        .collect()
}

pub(super) fn retirable(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let scrapes = cluster.responding().filter_map(|member| member.scrapes().last());
    let histories: BTreeMap<&str, f64> = scrapes.flat_map(|it| it.each("quorate_backup_retirable_bytes")).collect();
    let describe = |(labels, bytes): (&str, f64)| {
        let url = format!("{}/{}", label(labels, "target")?, label(labels, "history")?);
        let evidence = format!(
            "{url} is the history of an earlier cluster. It is past the retention, and takes {}.",
            sizes::text(bytes as u64)
        );
        let advice = format!(
            "If that cluster is gone for good, run `etcdutl backup retire {}`, with any parameters of --backup-to.",
            lifecycle::shell_word(url)
        );
        Some(finding("backup-retirable", Severity::Warning, None, &evidence, &advice))
    };
    histories.into_iter().filter_map(describe).collect()
}
