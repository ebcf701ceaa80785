//! One member's records, and the report that is made of them.

use std::time::Duration;

use api::pb::quorate::ReportResponse;
use parking_lot::Mutex;
use telemetry::metrics::Metrics;

use crate::cluster::Cluster;
use crate::events::{self, Events};
use crate::failures::{self, Failures};
use crate::requests::Requests;
use crate::stages::Stages;
use crate::timeline::{Gauges, Timeline};
use crate::traffic::Traffic;

/// How far back the recorder reaches.
pub(crate) const RETENTION: Duration = Duration::from_secs(3600);
/// Longer keys and user names are truncated.
const MAX_NAME_BYTES: usize = 256;

pub struct Recorder {
    pub stages: Stages,
    pub traffic: Traffic,
    pub requests: Requests,
    pub cluster: Cluster,
    pub events: Events,
    pub failures: Failures,
    started: Duration,
    timeline: Mutex<Timeline>,
}

impl Recorder {
    pub fn new(metrics: &Metrics, now: Duration) -> Recorder {
        Recorder {
            stages: Stages::new(metrics),
            traffic: Traffic::default(),
            requests: Requests::default(),
            cluster: Cluster::default(),
            events: Events::default(),
            failures: Failures::default(),
            started: now,
            timeline: Mutex::new(Timeline::new(now)),
        }
    }

    /// Ends the current interval. Call it every [`INTERVAL`].
    pub fn close_interval(&self, now: Duration, gauges: Gauges) {
        self.timeline.lock().close(now, gauges, &self.stages, &self.traffic);
        self.requests.expire(now);
    }

    /// The fields of a report that the recorder knows.
    pub fn report(&self, now: Duration, gauges: Gauges) -> ReportResponse {
        let (slowest, large_reads) = self.requests.report(now);
        ReportResponse {
            uptime_ms: age_ms(now, self.started),
            intervals: self.timeline.lock().report(now, gauges, &self.stages, &self.traffic),
            in_flight: self.stages.in_flight(now),
            elections: self.cluster.elections(now),
            links: self.cluster.links(),
            events: self.events.report(now),
            failures: self.failures.report(now),
            slowest,
            large_reads,
            ..ReportResponse::default()
        }
    }
}

/// Removes what only root may see: key names, client addresses, and errors that may quote a backup's location.
pub fn redact(report: &mut ReportResponse) {
    report.intervals.iter_mut().for_each(|interval| interval.prefixes.clear());
    report.events.iter_mut().for_each(events::redact);
    report.failures.iter_mut().for_each(failures::redact);
    let requests = report.slowest.iter_mut().chain(&mut report.large_reads);
    let watches = report.slow_watches.iter_mut().map(|watch| (&mut watch.key, &mut watch.address));
    for (key, address) in requests.map(|request| (&mut request.key, &mut request.address)).chain(watches) {
        key.clear();
        address.clear();
    }
    if let Some(backup) = report.backup.as_mut().filter(|backup| !backup.error.is_empty()) {
        backup.error = "see the member's log".to_owned();
    }
}

pub(crate) fn age_ms(now: Duration, then: Duration) -> u64 {
    now.saturating_sub(then).as_millis() as u64
}

pub(crate) fn truncated(name: &[u8]) -> &[u8] {
    &name[..name.len().min(MAX_NAME_BYTES)]
}

/// A key as reports show it.
pub fn key_name(key: &[u8]) -> String {
    compat::strconv::escape(truncated(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{INTERVAL, Stage};

    #[test]
    fn a_stall_is_reported_while_it_lasts_and_for_an_hour() {
        let recorder = Recorder::new(&Metrics::new(false), Duration::ZERO);
        let seconds = Duration::from_secs;
        let stall_age = |now| {
            let intervals = recorder.report(now, Gauges::default()).intervals;
            assert!(intervals.len() <= 362);
            let stalled = intervals
                .iter()
                .find(|interval| interval.stages.iter().any(|time| time.max_us == 3_000_000));
            stalled.map(|interval| interval.age_ms / 1000)
        };
        recorder.stages.set_oldest(Stage::Fsync, Some(seconds(1)));
        assert_eq!(recorder.report(seconds(3), Gauges::default()).in_flight[0].age_ms, 2000);
        recorder.stages.set_oldest(Stage::Fsync, None);
        recorder.stages.observe(Stage::Fsync, seconds(3));
        assert_eq!(stall_age(seconds(4)), Some(0));
        for n in 1..=400 {
            recorder.stages.observe(Stage::Fsync, Duration::from_millis(1));
            recorder.close_interval(INTERVAL * n, Gauges::default());
            assert_eq!(stall_age(INTERVAL * n), (n <= 361).then(|| u64::from(n - 1) * 10));
        }
    }
}
