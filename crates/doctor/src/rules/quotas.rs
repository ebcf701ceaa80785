//! Prefix quotas, as the members' metrics show them.

use api::quotas::KEY;
use compat::sizes;
use compat::strconv::parse_escaped;

use super::{Findings, finding, warning};
use crate::cluster::{Cluster, Member};
use crate::metrics::label;
use crate::{Finding, Scrape, Severity};

/// As in the alert `EtcdPrefixQuotaNearlyFull`.
const NEARLY_FULL: f64 = 0.8;
const MAX_FINDINGS: usize = 5;
const LOADED: &str = "quorate_prefix_quotas";

/// A limit that is nearly reached.
struct FullLimit {
    only_warns: bool,
    used_share: f64,
    evidence: String,
}

pub(super) fn nearly_full(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let has_quotas = |member: &&Member<'_>| member.last(LOADED).is_some_and(|count| count > 0.0);
    let Some(scrape) = cluster.responding().find(has_quotas).and_then(|member| member.scrapes().last()) else {
        return Vec::new();
    };
    let mut full = Vec::new();
    for (unit, suffix) in [("bytes", ""), ("keys", " keys")] {
        let text = |value: f64| {
            if unit == "bytes" {
                sizes::text(value as u64)
            } else {
                value.to_string()
            }
        };
        for (labels, limit) in scrape.each(&format!("quorate_prefix_quota_limit_{unit}")) {
            let used = scrape
                .series
                .get(&format!("quorate_prefix_quota_used_{unit}{labels}"))
                .copied()
                .unwrap_or(0.0);
            let label = labels.strip_prefix("{prefix=\"").and_then(|rest| rest.strip_suffix("\"}"));
            let Some(label) = label else { continue };
            let used_share = used / limit;
            if used_share.is_nan() || used_share < NEARLY_FULL {
                continue;
            }
            let accepted = format!("quorate_prefix_quota_exceeded_total{{action=\"accepted\",prefix=\"{label}\"}}");
            let only_warns = scrape.series.contains_key(&accepted);
            let evidence = format!(
                "{} uses {:.0}% of its quota ({} of {}{suffix}){}.",
                String::from_utf8_lossy(&parse_escaped(label)),
                used_share * 100.0,
                text(used),
                text(limit),
                if only_warns { ", which only warns" } else { "" }
            );
            full.push(FullLimit {
                only_warns,
                used_share,
                evidence,
            });
        }
    }
    full.sort_by(|a, b| a.only_warns.cmp(&b.only_warns).then(b.used_share.total_cmp(&a.used_share)));
    let omitted = full.len().saturating_sub(MAX_FINDINGS);
    full.truncate(MAX_FINDINGS);
    if omitted > 0
        && let Some(last) = full.last_mut()
    {
        last.evidence += &format!(" Further limits at 80% or more: {omitted}.");
    }
    let advice = "Find the writer with `etcdctl top --by=address --prefix=PREFIX`. Then delete keys, or raise the limit \
                  with `etcdctl quota set`. `etcdctl quota list` shows all quotas.";
    full.iter()
        .map(|limit| finding("prefix-quota", Severity::Warning, None, &limit.evidence, advice))
        .collect()
}

pub(super) fn not_enforced(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let exist = cluster.evidence.probes.iter().any(|probe| probe.has_prefix_quotas)
        || cluster
            .responding()
            .any(|member| member.last(LOADED).is_some_and(|count| count > 0.0));
    let describe = |member: &Member<'_>| {
        let (evidence, advice) = if member.last("quorate_prefix_quotas_unreadable") == Some(1.0) {
            (
                format!("It cannot read the key {KEY}, so it enforces no prefix quota."),
                "`etcdctl quota list` shows the error. Correct or delete the key, or upgrade the member.",
            )
        } else if exist && !member.scrapes().is_empty() && member.last(LOADED).is_none() {
            (
                "It runs etcd or an earlier release, so writes through it pass the prefix quotas.".to_owned(),
                "Upgrade the member or keep clients off it. If the quotas are obsolete, use `etcdctl quota remove`.",
            )
        } else {
            return None;
        };
        Some(warning("quota-not-enforced", member, &evidence, advice))
    };
    cluster.responding().filter_map(describe).collect()
}

pub(super) fn covering_kubernetes(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    const OWN_KEYS: &str = "/registry/masterleases/";
    if !cluster.evidence.probes.iter().any(|probe| probe.is_kubernetes) {
        return Vec::new();
    }
    let mut scrapes = cluster.responding().filter_map(|member| member.scrapes().last());
    let enforced = |scrape: &'_ Scrape| {
        let limits = scrape
            .each("quorate_prefix_quota_limit_bytes")
            .chain(scrape.each("quorate_prefix_quota_limit_keys"));
        let only_warns = |prefix: &str| {
            scrape.series.contains_key(&format!(
                "quorate_prefix_quota_exceeded_total{{action=\"accepted\",prefix=\"{prefix}\"}}"
            ))
        };
        let labels: Vec<&str> = limits.filter_map(|(labels, _)| label(labels, "prefix")).collect();
        let is_enforced = |label: &str| labels.contains(&label) && !only_warns(label);
        let mut prefixes = (0..=OWN_KEYS.len()).map(|end| &OWN_KEYS[..end]);
        prefixes
            .find(|prefix| is_enforced(prefix) || is_enforced(&api::quotas::id(prefix.as_bytes())))
            .map(str::to_owned)
    };
    let describe = |prefix: String| {
        let evidence = format!(
            "The quota on {prefix} covers {OWN_KEYS}. Once it is full, an API server that restarts drops out of the kubernetes Service."
        );
        let advice = "Set quotas on single resources, such as /registry/events/, and then use `etcdctl quota remove` on this one.";
        finding("quota-covers-kubernetes", Severity::Warning, None, &evidence, advice)
    };
    Vec::from_iter(scrapes.find_map(enforced).map(describe))
}
