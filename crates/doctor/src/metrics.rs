//! A member's `/metrics`, in Prometheus' text format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) const APPLIED: &str = "etcd_server_proposals_applied_total";
pub(crate) const COMMITTED: &str = "etcd_server_proposals_committed_total";
pub(crate) const DATABASE_BYTES: &str = "etcd_mvcc_db_total_size_in_bytes";
pub(crate) const IN_USE_BYTES: &str = "etcd_mvcc_db_total_size_in_use_in_bytes";
pub(crate) const REVISION: &str = "etcd_debugging_mvcc_current_revision";
pub(crate) const COMPACT_REVISION: &str = "etcd_debugging_mvcc_compact_revision";
pub(crate) const LAST_COMPACTION: &str = "etcd_debugging_mvcc_db_compaction_last";
pub(crate) const QUOTA_BYTES: &str = "etcd_server_quota_backend_bytes";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Scrape {
    /// Since the start of the examination.
    pub at_ms: u64,
    /// By name with labels, as in the text format.
    pub series: BTreeMap<String, f64>,
}

impl Scrape {
    /// `None` if the text is not from a member's `/metrics`.
    pub fn parse(text: &str, at_ms: u64) -> Option<Scrape> {
        let sample = |line: &str| {
            let (series, value) = line.trim_end().rsplit_once(' ')?;
            let value = value.parse().ok().filter(|value: &f64| value.is_finite())?;
            let is_wanted = ["etcd_", "quorate_", "process_", "os_"]
                .iter()
                .any(|prefix| series.starts_with(prefix));
            (is_wanted || series.starts_with("grpc_server_") && value > 0.0).then(|| (series.to_owned(), value))
        };
        let scrape = Scrape {
            at_ms,
            series: text.lines().filter_map(sample).collect(),
        };
        scrape.member_id().is_some().then_some(scrape)
    }

    pub(crate) fn member_id(&self) -> Option<&str> {
        self.label("etcd_server_id", "server_id")
    }

    /// The labels and value of each series of a metric.
    pub(crate) fn each<'s>(&'s self, name: &str) -> impl Iterator<Item = (&'s str, f64)> {
        let candidates = self
            .series
            .range(name.to_owned()..)
            .map_while(move |(series, value)| Some((series.strip_prefix(name)?, *value)));
        candidates.filter(|(labels, _)| labels.is_empty() || labels.starts_with('{'))
    }

    /// The sum of a metric's series, or of those with certain labels: `name`, or `name label=value...`.
    pub(crate) fn sum(&self, selector: &str) -> Option<f64> {
        let (name, wanted) = split(selector);
        let selected = self.each(name).filter(|(labels, _)| matches(labels, wanted));
        selected.map(|(_, value)| value).reduce(|a, b| a + b)
    }

    /// A label of the series whose value is 1.
    pub(crate) fn label(&self, name: &str, label_name: &str) -> Option<&str> {
        self.each(name)
            .find(|(_, value)| *value == 1.0)
            .and_then(|(labels, _)| label(labels, label_name))
    }

    /// A histogram's observations since an earlier scrape, or since the member started.
    pub(crate) fn histogram(&self, selector: &str, since: Option<&Scrape>) -> Histogram {
        let (name, wanted) = split(selector);
        let (name, mut buckets) = (format!("{name}_bucket"), Vec::<(f64, f64)>::new());
        let earlier = since
            .into_iter()
            .flat_map(|since| since.each(&name))
            .map(|(labels, count)| (labels, -count));
        for (labels, count) in self.each(&name).chain(earlier).filter(|(labels, _)| matches(labels, wanted)) {
            buckets.extend(label(labels, "le").and_then(|bound| bound.parse().ok()).map(|bound| (bound, count)));
        }
        buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
        let merged = buckets
            .chunk_by(|a, b| a.0 == b.0)
            .map(|same| (same[0].0, same.iter().map(|bucket| bucket.1).sum()));
        Histogram(merged.collect())
    }
}

fn split(selector: &str) -> (&str, &str) {
    selector.split_once(' ').unwrap_or((selector, ""))
}

fn matches(labels: &str, wanted: &str) -> bool {
    let mut pairs = wanted.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.all(|(name, value)| label(labels, name) == Some(value))
}

/// A label's value, up to any quote in it.
pub(crate) fn label<'l>(labels: &'l str, name: &str) -> Option<&'l str> {
    let (_, rest) = ['{', ',']
        .iter()
        .find_map(|before| labels.split_once(&format!("{before}{name}=\"")))?;
    rest.split('"').next()
}

/// Upper bounds with cumulative counts.
pub(crate) struct Histogram(Vec<(f64, f64)>);

impl Histogram {
    pub(crate) fn count(&self) -> f64 {
        self.0.last().map_or(0.0, |bucket| bucket.1)
    }

    /// The observations that certainly exceed a value.
    pub(crate) fn above(&self, value: f64) -> f64 {
        self.0
            .iter()
            .find(|bucket| bucket.0 >= value)
            .map_or(0.0, |bucket| self.count() - bucket.1)
    }

    /// A value that the largest observation exceeds.
    pub(crate) fn exceeded(&self) -> f64 {
        self.0.iter().rfind(|bucket| bucket.1 < self.count()).map_or(0.0, |bucket| bucket.0)
    }

    /// Interpolated within a bucket, as in Prometheus.
    pub(crate) fn quantile(&self, share: f64) -> f64 {
        let (rank, mut low) = (share * self.count(), (0.0, 0.0));
        for &(bound, count) in self.0.iter().take_while(|bucket| bucket.0.is_finite()) {
            if count >= rank && count > low.1 {
                return low.0 + (bound - low.0) * (rank - low.1) / (count - low.1);
            }
            low = (bound, count);
        }
        low.0
    }
}
