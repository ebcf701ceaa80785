//! The prober, which measures the round-trip time to a peer and the clock drift, and runs the path checks.
//!
//! With a wrong MTU, heartbeats pass and entries do not. A path check is a probe with a large request and response. It
//! uses the prober's connection, so it blocks no stream. Like a stream, that connection outlives a DNS outage or an
//! expired certificate, and needs no TLS handshakes, which would add to an overload that looks like a fault.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use api::MemberId;
use bytes::Bytes;
use http::{Method, StatusCode};
use jiff::Timestamp;
use tokio::sync::{Notify, watch};
use tokio::time::{MissedTickBehavior, interval};

use crate::body::Body;
use crate::client::{self, HttpClient};
use crate::hooks::{Level, Value};
use crate::notes;
use crate::shared::Shared;
use crate::url::UrlPicker;

/// A larger clock drift is logged as a warning.
const DRIFT_LIMIT: Duration = Duration::from_secs(1);

/// The size of a path check's request and response: more than a jumbo frame.
pub(crate) const PADDING_BYTES: usize = 10_000;

const PATH: &str = "/raft/probing";

struct Prober {
    shared: Arc<Shared>,
    peer: MemberId,
    urls: Arc<UrlPicker>,
    http_client: HttpClient,
    healthy: bool,
}

/// Probes one peer until the task is dropped, and checks the path whenever `check_due` is notified. A change of `reset`
/// closes the connection.
pub(crate) async fn run(
    shared: Arc<Shared>,
    peer: MemberId,
    urls: Arc<UrlPicker>,
    check_due: Arc<Notify>,
    mut reset: watch::Receiver<()>,
) {
    let timing = &shared.config.timing;
    let mut ticks = interval(timing.probe);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.tick().await;
    let mut prober = Prober {
        http_client: HttpClient::new(shared.clone(), Some(timing.silence)),
        shared,
        peer,
        urls,
        healthy: true,
    };
    loop {
        let next = async {
            tokio::select! {
                _ = ticks.tick() => prober.probe().await,
                () = check_due.notified() => prober.check_path().await,
            }
        };
        tokio::select! {
            () = next => {}
            Ok(()) = reset.changed() => prober.http_client.disconnect(),
        }
    }
}

impl Prober {
    async fn timed_request(&mut self) -> (io::Result<(StatusCode, Bytes)>, Duration) {
        let (url, started) = (self.urls.pick(), Instant::now());
        let response = match client::request(&url, Method::GET, PATH).body(Body::Full(None)) {
            Ok(request) => self.http_client.send(&url, request).await.map_err(io::Error::other),
            Err(error) => Err(io::Error::other(error)),
        };
        (response, started.elapsed())
    }

    async fn probe(&mut self) {
        let (mut response, mut round_trip) = self.timed_request().await;
        // A starting peer accepts connections before it serves them, so that request may have timed its startup.
        if response.is_ok() && self.http_client.has_dialed() {
            (response, round_trip) = self.timed_request().await;
        }
        let (shared, peer) = (&self.shared, self.peer);
        let problem = match response {
            Ok((StatusCode::OK, body)) => {
                shared.metrics.round_trip(peer, round_trip);
                check_clock_drift(shared, peer, &body, round_trip);
                None
            }
            Ok((status, _)) => Some(format!("unexpected http status {status}")),
            Err(error) => Some(error.to_string()),
        };
        problem.iter().for_each(|problem| shared.metrics.probe_failed(peer, problem));
        // Log only the transition to unhealthy.
        if let Some(problem) = problem.as_ref().filter(|_| self.healthy) {
            let fields = [
                ("remote-peer-id", Value::from(peer)),
                ("address", self.urls.to_string().into()),
                ("error", problem.clone().into()),
            ];
            shared.log(Level::Warn, "prober detected unhealthy status", &fields);
        }
        self.healthy = problem.is_none();
    }

    /// Reports only a success: the fault that it detects is silent.
    async fn check_path(&mut self) {
        let (url, padding) = (self.urls.pick(), Body::full(Bytes::from_static(&[b' '; PADDING_BYTES])));
        if let Ok(request) = client::request(&url, Method::POST, PATH).body(padding)
            && let Ok((head, _)) = self.http_client.exchange(&url, request).await
            && head.status == StatusCode::OK
        {
            self.shared.host.path_checked(self.peer, head.headers.contains_key(notes::HEADER));
        }
    }
}

fn check_clock_drift(shared: &Shared, peer: MemberId, body: &[u8], round_trip: Duration) {
    let theirs = std::str::from_utf8(body).ok().and_then(parse_time);
    let Some(theirs) = theirs else {
        return;
    };
    // The peer read its clock about half a round trip ago.
    let ours = SystemTime::now() - round_trip / 2;
    let drift = ours.duration_since(theirs).unwrap_or_else(|ahead| ahead.duration());
    if drift > DRIFT_LIMIT {
        let fields = [
            ("remote-peer-id", Value::from(peer)),
            ("clock-drift", drift.into()),
            ("rtt", round_trip.into()),
        ];
        shared.log(Level::Warn, "prober found high clock drift", &fields);
    }
}

/// The response body of `/raft/probing`.
pub(crate) fn response_body(now: SystemTime) -> String {
    let now = Timestamp::try_from(now).unwrap_or_default();
    format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n")
}

/// Extracts the peer's time from a probe response.
fn parse_time(body: &str) -> Option<SystemTime> {
    let (_, rest) = body.split_once("\"Now\":\"")?;
    let time: Timestamp = rest.split('"').next()?.parse().ok()?;
    SystemTime::try_from(time).ok()
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    fn body_with_time(time: &str) -> String {
        format!("{{\"OK\":true,\"Now\":\"{time}\"}}\n")
    }

    #[test]
    fn time_format_matches_go() {
        for (seconds, nanos, text) in [
            (0, 0, "1970-01-01T00:00:00Z"),
            (951_782_400, 500_000_000, "2000-02-29T00:00:00.5Z"),
            (1_795_413_007, 787_883_499, "2026-11-23T05:50:07.787883499Z"),
            (4_102_444_799, 1, "2099-12-31T23:59:59.000000001Z"),
        ] {
            let time = UNIX_EPOCH + Duration::new(seconds, nanos);
            assert_eq!(response_body(time), body_with_time(text));
            assert_eq!(parse_time(&response_body(time)), Some(time), "{text}");
        }
        let [zoned, utc] =
            ["2026-11-23T07:50:07.787883499+02:00", "2026-11-23T05:50:07.787883499Z"].map(body_with_time);
        assert!(parse_time(&utc).is_some());
        assert_eq!(parse_time(&zoned), parse_time(&utc));
        for text in [
            "",
            "2026",
            "2026-13-01T00:00:00Z",
            "2026-11-23T05:50:07",
            "2026-11-23T05:50:07.Z",
            "ä026-11-23T05:50:07Z",
        ] {
            assert_eq!(parse_time(&body_with_time(text)), None, "{text:?}");
        }
    }
}
