//! The metrics and log lines of prefix quotas.

use std::collections::HashSet;

use member::{QuotaTable, Usage};
use telemetry::log::{self, field};
use telemetry::metrics::{Family, Metrics};

use crate::node::{excess_action, quota_label};

/// Logs the settings if they differ from those at `logged_revision`, and updates that.
pub(crate) fn log_change(table: &QuotaTable, logged_revision: &mut i64) {
    if std::mem::replace(logged_revision, table.revision) == table.revision {
        return;
    }
    match &table.error {
        Some(error) => log::warn(
            "the prefix quotas are unreadable, so none is enforced; fix or delete their key",
            &[field("key", api::quotas::KEY), field("error", error)],
        ),
        None if table.revision == 0 => {
            log::warn(
                "the prefix quotas were deleted, so none is enforced",
                &[field("key", api::quotas::KEY)],
            );
        }
        None => log::info(
            "loaded the prefix quotas",
            &[field("count", table.quotas().len()), field("revision", table.revision)],
        ),
    }
}

pub(super) fn refresh(metrics: &Metrics, table: &QuotaTable, has_auth: bool) {
    metrics.prefix_quotas.set(table.quotas().len() as i64);
    metrics.prefix_quotas_unreadable.set(i64::from(table.error.is_some()));
    let quotas: Vec<_> = table.quotas().map(|quota| (quota_label(quota.prefix, has_auth), quota)).collect();
    type Value = fn(&Usage<'_>) -> Option<u64>;
    let gauges: [(_, Value); 4] = [
        (&metrics.prefix_quota_limit_bytes, |quota| quota.limits.bytes),
        (&metrics.prefix_quota_limit_keys, |quota| quota.limits.keys),
        (&metrics.prefix_quota_used_bytes, |quota| Some(quota.bytes)),
        (&metrics.prefix_quota_used_keys, |quota| Some(quota.keys)),
    ];
    for (family, value) in gauges {
        let mut shown = HashSet::new();
        for (prefix, value) in quotas.iter().filter_map(|(prefix, quota)| Some((prefix, value(quota)?))) {
            family.with(&[prefix]).set(value.try_into().unwrap_or(i64::MAX));
            shown.insert(vec![&**prefix]);
        }
        retain(family, &shown);
    }
    let exceeded = &metrics.prefix_quota_exceeded_total;
    let series = quotas
        .iter()
        .map(|(prefix, quota)| vec![excess_action(quota.limits.warn), prefix])
        .collect::<HashSet<_>>();
    // A series that appears with its first increment would hide that increment from `increase()`.
    series.iter().for_each(|labels| drop(exceeded.with(labels)));
    retain(exceeded, &series);
}

/// Removes the series whose labels are not in `kept`.
fn retain<T>(family: &Family<T>, kept: &HashSet<Vec<&str>>) {
    let mut stale = Vec::new();
    family.each(|labels, _| {
        if !kept.contains(&labels.iter().map(String::as_str).collect::<Vec<_>>()) {
            stale.push(labels.to_vec());
        }
    });
    for labels in stale {
        family.remove(&labels.iter().map(String::as_str).collect::<Vec<_>>());
    }
}
