//! One client in one trial. It checks and counts the reports of its library.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::routes::Route;
use super::source::{ELECTION, Source};
use crate::checks::harm::{Harm, Kind};
use crate::hosts::journal::Time;

/// The end of a fault also ends a wait. So an event counts as held up if it has waited this long by then.
const MAX_WAIT: Duration = Duration::from_secs(3);

struct Call {
    method: &'static str,
    start: Time,
    end: Option<Time>,
    error: String,
}

#[derive(Default)]
struct Stream {
    source: String,
    /// Each event's number and time of arrival.
    events: Vec<(usize, Time)>,
    has_ended: bool,
}

impl Stream {
    fn position_at(&self, time: Time) -> usize {
        let arrived = self.events.iter().filter(|(_, arrival)| *arrival <= time);
        arrived.map(|(number, _)| *number).max().unwrap_or(0)
    }
}

pub(crate) struct Session {
    pub route: Route,
    pub is_open: bool,
    calls: Vec<Call>,
    streams: BTreeMap<String, Stream>,
    /// Those that it has not lost.
    pub leases: Vec<i64>,
    pub harm: Harm,
    /// The first stale response, or repeated or skipped event, that the library cannot have caused.
    pub wrong_response: Option<String>,
}

impl Session {
    pub(crate) fn new(route: Route) -> Session {
        Session {
            route,
            is_open: false,
            calls: Vec::new(),
            streams: BTreeMap::new(),
            leases: Vec::new(),
            harm: Harm::default(),
            wrong_response: None,
        }
    }

    pub(crate) fn receive(&mut self, report: &str, now: Time) -> anyhow::Result<()> {
        let (kind, arguments) = report.split_once(' ').unwrap_or((report, ""));
        let (subject, detail) = arguments.split_once(' ').unwrap_or((arguments, ""));
        match kind {
            "opened" => {
                ensure!(arguments.is_empty(), "it did not open its streams: {arguments}");
                self.is_open = true;
            }
            "done" => {
                let call = self.calls.get_mut(subject.parse::<usize>()?).context("an unknown call")?;
                call.end = Some(now);
                call.error = detail.to_owned();
            }
            "stream" => self.streams.entry(subject.to_owned()).or_default().source = detail.to_owned(),
            "event" => self.receive_event(subject, detail.parse()?, now)?,
            "empty" => self.harm.count(Kind::UnexpectedResponses, format!("{subject}: no events")),
            "stale" => _ = self.wrong_response.get_or_insert_with(|| arguments.to_owned()),
            "ended" => self.end_stream(subject, detail),
            "lease" => self.leases.push(subject.parse()?),
            "lost" => self.lose_lease(subject.parse()?, "the client gave up"),
            _ => bail!("an unknown report: {report}"),
        }
        Ok(())
    }

    fn receive_event(&mut self, name: &str, number: usize, now: Time) -> anyhow::Result<()> {
        let stream = self.streams.get_mut(name).context("an unknown stream")?;
        let position = stream.position_at(now);
        // An observer may skip proclamations.
        if number <= position || number > position + 1 && stream.source != ELECTION {
            let text = format!("{name}: event {number} after {position}");
            // An observer reads the current leader again.
            if self.route.resumes_exactly() && stream.source != ELECTION {
                self.wrong_response.get_or_insert_with(|| text.clone());
            }
            self.harm.count(Kind::UnexpectedResponses, text);
        }
        stream.events.push((number, now));
        Ok(())
    }

    pub(crate) fn end_stream(&mut self, name: &str, reason: &str) {
        if !std::mem::replace(&mut self.streams.entry(name.to_owned()).or_default().has_ended, true) {
            self.harm.count(Kind::EndedStreams, format!("{name}: {reason}"));
        }
    }

    pub(crate) fn lose_lease(&mut self, id: i64, reason: &str) {
        if self.leases.contains(&id) {
            self.leases.retain(|other| *other != id);
            self.harm.count(Kind::LostLeases, reason.to_owned());
        }
    }

    /// The command for its next call, if that is due. Calls keep their rate, whether or not earlier ones have ended.
    pub(crate) fn next_call(&mut self, since: Time, now: Time) -> Option<String> {
        let number = self.calls.len();
        if now < since + Duration::from_secs(number as u64) / self.route.rate {
            return None;
        }
        let method = self.route.methods[number % self.route.methods.len()];
        self.calls.push(Call {
            method,
            start: now,
            end: None,
            error: "no response".to_owned(),
        });
        Some(format!("{} {method} {number}", self.route.name))
    }

    /// Whether a call of each method has succeeded that started after this time.
    pub(crate) fn has_worked_since(&self, since: Time) -> bool {
        let successes = self.calls.iter().filter(|call| call.start > since && call.error.is_empty());
        self.route
            .methods
            .iter()
            .all(|method| successes.clone().any(|call| call.method == *method))
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.calls.iter().all(|call| call.end.is_some())
    }

    /// The open streams that have not delivered the last event of their source.
    pub(crate) fn streams_behind(&self, source: &Source) -> Vec<String> {
        let is_behind =
            |stream: &Stream| !stream.has_ended && stream.position_at(Time::MAX) < source.position(&stream.source);
        self.streams
            .iter()
            .filter(|(_, stream)| is_behind(stream))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Counts the calls that ended after the first fault began. `since_fault` gives the age of the latest fault.
    pub(crate) fn count_calls(
        &mut self,
        faults: &Range<Time>,
        source: &Source,
        since_fault: impl Fn(Time) -> Duration,
    ) {
        let calls = || self.calls.iter().filter(|call| call.end.is_none_or(|end| end >= faults.start));
        for call in calls() {
            self.harm.calls += 1;
            if call.error.is_empty() {
                continue;
            }
            // Another fault may have begun during the call.
            let after = since_fault(call.start).min(since_fault(call.end.unwrap_or(call.start)));
            let text = format!("{} after {:.1} s: {}", call.method, after.as_secs_f64(), call.error);
            self.harm.count(Kind::FailedCalls, text.clone());
            self.harm
                .note_disruption(if self.route.is_local { Duration::MAX } else { after }, text);
        }
        let mut ends: Vec<Time> = calls().filter(|call| call.error.is_empty()).filter_map(|call| call.end).collect();
        ends.push(faults.start);
        ends.sort_unstable();
        self.harm.longest_pause = ends.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();

        let Some((version, written)) = source.ticks().rfind(|(_, written)| *written + MAX_WAIT <= faults.end) else {
            return;
        };
        for (name, stream) in &self.streams {
            // Only a watch that requires a leader leaves a stalled member.
            if name.starts_with("leader") && !stream.has_ended && stream.position_at(faults.end) < version {
                self.harm.note_disruption(
                    since_fault(written),
                    format!("the stream {name} waited for the end of the fault"),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::source::TICK;

    fn at(second: u64) -> Time {
        Time::from_secs(second)
    }

    fn session(reports: &[&str]) -> Session {
        let mut session = Session::new(Route::named("clientv3-one").unwrap());
        reports.iter().for_each(|report| session.receive(report, at(0)).unwrap());
        session
    }

    #[test]
    fn a_gap_or_a_repeat_is_unexpected_but_an_observer_may_skip() {
        let unexpected = |source: &str, last: &str| {
            let reports = [&format!("stream s {source}")[..], "event s 1", last];
            session(&reports).harm.counts[Kind::UnexpectedResponses as usize]
        };
        assert_eq!(
            ["event s 1", "event s 2", "event s 3"].map(|last| unexpected(TICK, last)),
            [1, 0, 1]
        );
        assert_eq!(["event s 1", "event s 3"].map(|last| unexpected(ELECTION, last)), [1, 0]);
    }

    #[test]
    fn only_a_stale_response_a_gap_or_a_repeat_is_wrong() {
        let is_wrong = |source: &str, last: &str| {
            session(&[&format!("stream s {source}")[..], "event s 1", last])
                .wrong_response
                .is_some()
        };
        let reports = ["event s 1", "event s 2", "event s 3", "empty s", "stale get"];
        assert_eq!(reports.map(|last| is_wrong(TICK, last)), [true, false, true, false, true]);
        assert!(!is_wrong(ELECTION, "event s 1"));
    }

    #[test]
    fn a_failed_call_belongs_to_a_fault_that_began_during_it() {
        let mut session = session(&[]);
        session.next_call(at(0), at(44)).unwrap();
        session.receive("done 0 closed", at(46)).unwrap();
        let since_fault = |time: Time| time.checked_sub(at(45)).unwrap_or(time);
        session.count_calls(&(at(0)..at(60)), &Source::default(), since_fault);
        assert_eq!(session.harm.last_disruption.unwrap().0, at(1));
    }

    #[test]
    fn each_stream_and_lease_counts_once() {
        let harm = session(&["stream s tick", "ended s closed", "ended s closed", "lease 7", "lost 7", "lost 7"]).harm;
        assert_eq!(harm.counts, [0, 1, 0, 1]);
    }

    /// A stalled member can hold a call until just before its deadline.
    #[test]
    fn a_call_is_disrupted_only_if_it_fails() {
        for (start, end, error, disrupted) in [(11, 12, " timeout", true), (11, 16, "", false)] {
            let mut session = session(&[]);
            session.next_call(at(0), at(start)).unwrap();
            session.receive(&format!("done 0{error}"), at(end)).unwrap();
            session.count_calls(&(at(1)..at(15)), &Source::default(), |time| time - at(1));
            assert_eq!(
                session.harm.last_disruption.map(|(after, _)| after),
                disrupted.then(|| at(start - 1))
            );
        }
    }
}
