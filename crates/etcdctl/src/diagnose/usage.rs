//! One sample of `top`: the traffic of all members added up, and the sizes as one member has them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::pb::quorate::{SpaceRequest, SpaceResponse, SpaceRow, TrafficRequest, TrafficResponse, TrafficRow};
use bytes::Bytes;
use compat::sizes;
use compat::strconv::printable;
use futures_util::future::join_all;
use serde::Serialize;

use super::members::{Members, explain};

pub(crate) const GROUPINGS: [&str; 4] = ["prefix", "user", "address", "key"];

#[derive(Clone, Debug)]
pub(crate) struct Query {
    pub by: &'static str,
    pub prefix: Bytes,
    pub interval: Duration,
}

/// The figures of one group. Sizes exist only when grouping by prefix.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Row {
    pub name: String,
    pub reads_per_second: f64,
    pub writes_per_second: f64,
    pub request_bytes_per_second: f64,
    pub response_bytes_per_second: f64,
    pub failed_compares_per_second: f64,
    pub watch_events_per_second: f64,
    pub watch_bytes_per_second: f64,
    pub watch_lag_revisions: u64,
    pub errors_per_second: f64,
    pub watchers: u64,
    pub lease_grants_per_second: f64,
    pub keys: Option<u64>,
    pub live_bytes: Option<u64>,
    pub history_bytes: Option<u64>,
    pub growth_bytes_per_second: Option<f64>,
    /// The usage of the fullest quota that covers the prefix or lies within it.
    pub quota_percent: Option<f64>,
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Usage {
    /// Busiest first.
    pub rows: Vec<Row>,
    /// Everything that has no row.
    pub other: Row,
    pub counted_members: usize,
    /// Members whose traffic is missing, with the reason.
    pub uncounted: Vec<String>,
}

pub(crate) struct Column {
    pub heading: &'static str,
    pub value: fn(&Row) -> Option<f64>,
    unit: Unit,
}

#[derive(Clone, Copy)]
enum Unit {
    Count,
    Size,
    Percent,
}

const fn column(heading: &'static str, unit: Unit, value: fn(&Row) -> Option<f64>) -> Column {
    Column { heading, value, unit }
}

/// The first [`TRAFFIC_COLUMNS`] apply to every grouping.
pub(crate) const COLUMNS: [Column; 15] = [
    column("READ/s", Unit::Count, |row| Some(row.reads_per_second)),
    column("WRITE/s", Unit::Count, |row| Some(row.writes_per_second)),
    column("ERROR/s", Unit::Count, |row| Some(row.errors_per_second)),
    column("IN/s", Unit::Size, |row| Some(row.request_bytes_per_second)),
    column("OUT/s", Unit::Size, |row| Some(row.response_bytes_per_second)),
    column("FAILED/s", Unit::Count, |row| Some(row.failed_compares_per_second)),
    column("WATCHERS", Unit::Count, |row| Some(row.watchers as f64)),
    column("WATCH/s", Unit::Size, |row| Some(row.watch_bytes_per_second)),
    column("LAG", Unit::Count, |row| Some(row.watch_lag_revisions as f64)),
    column("LEASE/s", Unit::Count, |row| Some(row.lease_grants_per_second)),
    column("KEYS", Unit::Count, |row| row.keys.map(|keys| keys as f64)),
    column("LIVE", Unit::Size, |row| row.live_bytes.map(|bytes| bytes as f64)),
    column("HISTORY", Unit::Size, |row| row.history_bytes.map(|bytes| bytes as f64)),
    column("GROWTH/s", Unit::Size, |row| row.growth_bytes_per_second),
    column("QUOTA", Unit::Percent, |row| row.quota_percent),
];
const TRAFFIC_COLUMNS: usize = 10;
/// Scripts read the columns of `--once` by position, so it prints these only with `--wide`.
pub(crate) const WIDE_COLUMNS: [&str; 3] = ["ERROR/s", "WATCHERS", "LEASE/s"];

impl Column {
    pub(crate) fn cell(&self, row: &Row) -> String {
        let Some(value) = (self.value)(row) else { return "-".to_owned() };
        match self.unit {
            Unit::Percent => format!("{value:.0}%"),
            _ if value == 0.0 => "-".to_owned(),
            Unit::Size => format!("{}{}", if value < 0.0 { "-" } else { "" }, sizes::text(value.abs().ceil() as u64)),
            Unit::Count if value < 0.95 => format!("{value:.1}"),
            Unit::Count => format!("{value:.0}"),
        }
    }
}

impl Query {
    pub(crate) fn columns(&self) -> &'static [Column] {
        if self.by == "prefix" {
            &COLUMNS
        } else {
            &COLUMNS[..TRAFFIC_COLUMNS]
        }
    }

    /// A row's display name.
    pub(crate) fn label(&self, row: &Row) -> String {
        match (&*row.name, self.by) {
            ("", "user") => "(anonymous)".to_owned(),
            ("", "address") => "(unix socket)".to_owned(),
            ("", by) => format!("(no {by})"),
            (name, _) => name.to_owned(),
        }
    }
}

impl Row {
    pub(crate) fn requests(&self) -> f64 {
        self.reads_per_second + self.writes_per_second
    }

    pub(crate) fn is_empty(&self) -> bool {
        COLUMNS.iter().all(|column| (column.value)(self).unwrap_or(0.0) == 0.0)
    }

    fn add_traffic(&mut self, traffic: &TrafficRow, seconds: f64) {
        let rate = |count: u64| (count as f64 / seconds * 10.0).round() / 10.0;
        self.reads_per_second += rate(traffic.reads);
        self.writes_per_second += rate(traffic.writes);
        self.request_bytes_per_second += rate(traffic.request_bytes);
        self.response_bytes_per_second += rate(traffic.response_bytes);
        self.failed_compares_per_second += rate(traffic.failed_compares);
        self.watch_events_per_second += rate(traffic.watch_events);
        self.watch_bytes_per_second += rate(traffic.watch_bytes);
        self.errors_per_second += rate(traffic.errors);
        self.watchers += traffic.watchers;
        self.lease_grants_per_second += rate(traffic.lease_grants);
        self.watch_lag_revisions = self.watch_lag_revisions.max(traffic.watch_lag_revisions);
    }

    /// `before` is `None` if the earlier size is unknown.
    fn set_space(&mut self, space: &SpaceRow, before: Option<u64>, seconds: f64) {
        (self.keys, self.live_bytes, self.history_bytes) =
            (Some(space.keys), Some(space.live_bytes), Some(space.history_bytes));
        self.quota_percent = space.quota_permille.map(|permille| permille as f64 / 10.0);
        self.growth_bytes_per_second = before.map(|before| ((stored(space) as f64 - before as f64) / seconds).round());
    }
}

fn stored(row: &SpaceRow) -> u64 {
    row.live_bytes + row.history_bytes
}

/// `space` has the sizes at the start and the end of the sample, and the seconds between them.
fn combine(traffic: &[TrafficResponse], space: Option<(SpaceResponse, SpaceResponse, f64)>) -> Usage {
    let (mut rows, mut other) = (BTreeMap::<&str, Row>::new(), Row::default());
    for member in traffic {
        let seconds = member.duration_ms.max(1) as f64 / 1e3;
        member
            .rows
            .iter()
            .for_each(|row| rows.entry(&row.name).or_default().add_traffic(row, seconds));
        member.other.iter().for_each(|rest| other.add_traffic(rest, seconds));
    }
    if let Some((start, end, seconds)) = &space {
        let before: BTreeMap<&str, u64> = start.rows.iter().map(|row| (&*row.name, stored(row))).collect();
        let unlisted = start.other.as_ref().map_or(0, stored);
        for row in &end.rows {
            let before = before.get(&*row.name).copied().or((unlisted == 0).then_some(0));
            rows.entry(&row.name).or_default().set_space(row, before, *seconds);
        }
        end.other.iter().for_each(|rest| other.set_space(rest, Some(unlisted), *seconds));
    }
    let mut rows: Vec<Row> = rows
        .into_iter()
        .map(|(name, row)| Row {
            name: printable(name),
            ..row
        })
        .collect();
    let rank = |row: &Row| {
        [
            row.requests() + row.lease_grants_per_second,
            row.watch_bytes_per_second,
            row.watchers as f64,
            row.live_bytes.unwrap_or(0) as f64,
        ]
    };
    rows.sort_by(|a, b| rank(b).partial_cmp(&rank(a)).unwrap_or(std::cmp::Ordering::Equal));
    Usage {
        rows,
        other,
        counted_members: traffic.len(),
        uncounted: Vec::new(),
    }
}

/// # Errors
/// No member returned a sample.
pub(crate) async fn sample(members: &Members, query: &Query) -> Result<Usage, String> {
    let clients = members.clients().await;
    let sizes = SpaceRequest {
        prefix: query.prefix.clone(),
    };
    let request = TrafficRequest {
        by: query.by.to_owned(),
        prefix: query.prefix.clone(),
        duration_ms: query.interval.as_millis() as u64,
    };
    let sample_member = async |(name, client): &(String, Result<client::Client, String>)| {
        let named = |reason: String| printable(&if name.is_empty() { reason } else { format!("{name}: {reason}") });
        let (client, started) = (client.as_ref().map_err(|reason| named(reason.clone()))?, Instant::now());
        let space = async || {
            if query.by == "prefix" {
                client.space(&sizes).await.map(Some)
            } else {
                Ok(None)
            }
        };
        let sampled = async {
            let start = space().await?;
            let traffic = client
                .with_timeout(Some(query.interval + members.timeout()))
                .traffic(&request)
                .await?;
            Ok((
                traffic,
                start
                    .zip(space().await?)
                    .map(|(start, end)| (start, end, started.elapsed().as_secs_f64())),
            ))
        };
        sampled.await.map_err(|error: api::Status| named(explain(&error).to_string()))
    };
    let (mut traffic, mut space, mut uncounted) = (Vec::new(), None, Vec::new());
    for result in join_all(clients.iter().map(sample_member)).await {
        match result {
            Ok((counts, sizes)) => {
                traffic.push(counts);
                space = space.or(sizes);
            }
            Err(reason) => uncounted.push(reason),
        }
    }
    if traffic.is_empty() {
        return Err(format!(
            "no member gave a sample ({}). top needs Quorate members and, with authentication on, the root role",
            uncounted.join("; ")
        ));
    }
    Ok(Usage {
        uncounted,
        ..combine(&traffic, space)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_adds_up_across_members_and_space_does_not() {
        let traffic = |name: &str, writes, duration_ms| TrafficResponse {
            rows: vec![TrafficRow {
                name: name.to_owned(),
                writes,
                ..Default::default()
            }],
            other: None,
            duration_ms,
        };
        let space = |live_bytes| SpaceResponse {
            rows: vec![SpaceRow {
                name: "/a/".to_owned(),
                live_bytes,
                ..Default::default()
            }],
            other: None,
        };
        let members = [traffic("/a/", 10, 2000), traffic("/b/", 10, 1000), traffic("/b/", 30, 2000)];
        let usage = combine(&members, Some((space(500), space(100), 2.0)));
        let rows = usage
            .rows
            .iter()
            .map(|row| (&*row.name, row.writes_per_second, row.live_bytes, COLUMNS[13].cell(row)));
        assert_eq!(
            Vec::from_iter(rows),
            [("/b/", 25.0, None, "-".to_owned()), ("/a/", 5.0, Some(100), "-200 B".to_owned())]
        );
    }
}
