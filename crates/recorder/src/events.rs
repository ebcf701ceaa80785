//! Changes in a member's state, for the console's timeline.

use std::collections::VecDeque;
use std::time::Duration;

use api::pb::quorate::Event;
use parking_lot::Mutex;

use crate::recorder::{RETENTION, age_ms};

const MAX_EVENTS: usize = 256;
const MAX_REASON_BYTES: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Started,
    LeaderLost,
    PeerLost,
    PeerConnected,
    Unfit,
    Fit,
    Transfer,
    Quarantined,
    Alarm,
    AlarmCleared,
    PeerFailed,
}

impl EventKind {
    fn name(self) -> &'static str {
        match self {
            EventKind::Started => "started",
            EventKind::LeaderLost => "leader-lost",
            EventKind::PeerLost => "peer-lost",
            EventKind::PeerConnected => "peer-connected",
            EventKind::Unfit => "unfit",
            EventKind::Fit => "fit",
            EventKind::Transfer => "transfer",
            EventKind::Quarantined => "quarantined",
            EventKind::Alarm => "alarm",
            EventKind::AlarmCleared => "alarm-cleared",
            EventKind::PeerFailed => "peer-failed",
        }
    }
}

#[derive(Default)]
pub struct Events(Mutex<VecDeque<(Duration, EventKind, String)>>);

impl Events {
    /// Anyone who can read `/diagnostics` sees `detail`, so it must not name a key or a client.
    pub fn add(&self, now: Duration, kind: EventKind, detail: &str) {
        let mut events = self.0.lock();
        if events.len() == MAX_EVENTS {
            // A flapping link must not push out rarer events.
            let oldest_alike = events.iter().position(|(_, other, _)| *other == kind);
            events.remove(oldest_alike.unwrap_or(0));
        }
        events.push_back((now, kind, detail.to_owned()));
    }

    /// Another member has reported why it cannot start. That may name a key, so only root sees it.
    pub fn add_failed_start(&self, now: Duration, peer: api::MemberId, reason: &str) {
        let reason = compat::strconv::printable(&reason[..reason.floor_char_boundary(MAX_REASON_BYTES)]);
        self.add(now, EventKind::PeerFailed, &format!("{peer} {reason}"));
    }

    pub(crate) fn report(&self, now: Duration) -> Vec<Event> {
        let aged = |(time, kind, detail): &(Duration, EventKind, String)| Event {
            age_ms: age_ms(now, *time),
            kind: kind.name().to_owned(),
            detail: detail.clone(),
        };
        self.0
            .lock()
            .iter()
            .filter(|(time, ..)| *time + RETENTION >= now)
            .map(aged)
            .collect()
    }
}

pub(crate) fn redact(event: &mut Event) {
    if let Some((peer, _)) = event.detail.split_once(' ').filter(|_| event.kind == EventKind::PeerFailed.name()) {
        event.detail = format!("{peer} see its log");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rare_event_outlasts_frequent_ones_until_it_expires() {
        let (events, seconds) = (Events::default(), Duration::from_secs);
        events.add(seconds(0), EventKind::Alarm, "NOSPACE");
        (1..1000).for_each(|at| events.add(seconds(at), EventKind::PeerLost, "2"));
        let kept = events.report(seconds(1000));
        assert_eq!((kept.len(), &*kept[0].kind, kept[0].age_ms), (MAX_EVENTS, "alarm", 1_000_000));
        assert_eq!(events.report(RETENTION + seconds(1))[0].kind, "peer-lost");
    }
}
