//! Keeps the reports that the console has seen, because a member loses its records when it stops.

use std::collections::BTreeMap;
use std::time::Instant;

use api::pb::quorate::ReportResponse;

/// As far as a member's recorder reaches.
const RETENTION_MS: u64 = 3_600_000;
/// The member's clock may be slower than ours, and it rounds its uptime.
const CLOCK_TOLERANCE: (f64, u64) = (0.99, 50);

/// The last report of each member, by ID, and when it was taken.
#[derive(Default)]
pub(crate) struct History(BTreeMap<String, (Instant, ReportResponse)>);

/// Puts the records of `kept` from `min_age_ms` on before `fresh`, older by `passed_ms`.
fn prepend<T>(fresh: &mut Vec<T>, mut kept: Vec<T>, age: fn(&mut T) -> &mut u64, (min_age_ms, passed_ms): (u64, u64)) {
    kept.retain_mut(|record| {
        let age = age(record);
        let is_missing = *age >= min_age_ms;
        *age = age.saturating_add(passed_ms);
        is_missing && *age <= RETENTION_MS
    });
    fresh.splice(..0, kept);
}

/// If the process that gave `kept` still runs, `fresh` already has its records.
fn merge(fresh: &mut ReportResponse, kept: ReportResponse, passed_ms: u64, has_ended: bool) {
    let times = (if has_ended { 0 } else { kept.uptime_ms.saturating_add(1) }, passed_ms);
    prepend(&mut fresh.intervals, kept.intervals, |it| &mut it.age_ms, times);
    prepend(&mut fresh.elections, kept.elections, |it| &mut it.age_ms, times);
    prepend(&mut fresh.events, kept.events, |it| &mut it.age_ms, times);
    prepend(&mut fresh.slowest, kept.slowest, |it| &mut it.age_ms, times);
}

impl History {
    /// Returns `fresh` with the records from before each member's restart, and the records of members that are absent.
    /// The reports were taken between `began` and `now`.
    pub(crate) fn complete(&mut self, fresh: Vec<ReportResponse>, began: Instant, now: Instant) -> Vec<ReportResponse> {
        let passed_ms = |since: Instant| now.saturating_duration_since(since).as_millis() as u64;
        // Another cluster may have taken over the endpoints.
        if let Some(current) = fresh.first() {
            self.0.retain(|_, (_, kept)| kept.cluster_id == current.cluster_id);
        }
        for mut report in fresh {
            if let Some((at, kept)) = self.0.remove(&report.id) {
                // The examinations for two pages can overlap, so this report may be the older one.
                let least_uptime_ms = match began.checked_duration_since(at) {
                    Some(pause) => kept.uptime_ms.saturating_add(pause.mul_f64(CLOCK_TOLERANCE.0).as_millis() as u64),
                    None => kept.uptime_ms.saturating_sub(at.duration_since(began).as_millis() as u64),
                };
                let has_restarted = report.uptime_ms.saturating_add(CLOCK_TOLERANCE.1) < least_uptime_ms;
                merge(&mut report, kept, passed_ms(at), has_restarted);
            }
            self.0.insert(report.id.clone(), (now, report));
        }
        self.0.retain(|_, (at, _)| passed_ms(*at) <= RETENTION_MS);
        let current = |(at, kept): &(Instant, ReportResponse)| {
            if *at >= now {
                return kept.clone();
            }
            let mut absent = ReportResponse {
                id: kept.id.clone(),
                members: kept.members.clone(),
                ..ReportResponse::default()
            };
            merge(&mut absent, kept.clone(), passed_ms(*at), true);
            absent
        };
        self.0.values().map(current).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use api::pb::quorate::Event;

    use super::*;

    #[test]
    fn records_outlive_their_member_for_an_hour() {
        let (mut history, began) = (History::default(), Instant::now());
        let mut ages_at = |seconds: u64, uptime_seconds: Option<u64>| {
            let report = uptime_seconds.map(|uptime| ReportResponse {
                id: "a".to_owned(),
                uptime_ms: uptime * 1000,
                events: vec![Event {
                    age_ms: uptime * 1000,
                    ..Event::default()
                }],
                ..ReportResponse::default()
            });
            let now = began + Duration::from_secs(seconds);
            let reports = history.complete(Vec::from_iter(report), now, now);
            Vec::from_iter(reports.iter().flat_map(|report| &report.events).map(|event| event.age_ms / 1000))
        };
        assert_eq!(ages_at(0, Some(50)), [50]);
        assert_eq!(ages_at(5, Some(55)), [55]);
        assert_eq!(ages_at(10, None), [60]);
        assert_eq!(ages_at(20, Some(3)), [70, 3]);
        assert_eq!(ages_at(25, Some(8)), [75, 8]);
        assert_eq!(ages_at(3560, None), [3543]);
        assert!(ages_at(3700, None).is_empty());
        // In a crash loop, the next process can be older than the last one was.
        assert_eq!(ages_at(4000, Some(2)), [2]);
        assert_eq!(ages_at(4005, Some(3)), [7, 3]);
        let other = ReportResponse {
            cluster_id: "other".to_owned(),
            ..ReportResponse::default()
        };
        let now = began + Duration::from_secs(4010);
        assert_eq!(history.complete(vec![other.clone()], now, now), [other]);
    }
}
