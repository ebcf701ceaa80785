//! The store's revision history as watchers observe it, against which responses and lease expiries are checked.
//!
//! The first watcher to see a revision records it. All other watchers and all responses must agree with that record.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use api::pb::etcdserverpb::{RangeRequest, WatchResponse};
use api::pb::mvccpb::event::EventType;
use api::pb::mvccpb::{Event, KeyValue};
use bytes::Bytes;
use client::Client;
use sim::checkers::leases::Leases;
use sim::checkers::responses::{self, Call};
use sim::checkers::timeline::{Keys, Timeline};
use sim::checkers::watch_stream::WatchChecker;
use sim::checkers::{Nanos, Revision, Value, watches};

use super::recorder::{RANGE, parse_key};
use super::source::{ELECTION, QUIET, TICK};

/// The prefix of leased keys. The lease ID follows it.
pub(crate) const LEASE_PREFIX: &str = "lease/";

/// The range that `RequestGenerator` uses.
const GENERATED_KEYS: (&[u8], &[u8]) = (b"u/", b"u0");

/// The prefixes at which the libraries' sessions, and the steps that cause load, put one value several times.
const REPEATED_KEYS: [&str; 6] = ["load", TICK, QUIET, ELECTION, "lock/", "/"];

pub(crate) struct History {
    timeline: Mutex<Timeline>,
    /// Each TTL that a client got, and when a watcher first saw each lease's expiry. They are compared at the end,
    /// because a response can arrive after the expiry that it contradicts.
    leases: Mutex<Leases>,
    expiries: Mutex<BTreeMap<i64, Nanos>>,
}

impl Default for History {
    fn default() -> History {
        History {
            timeline: Mutex::default(),
            leases: Mutex::new(Leases::new(0)),
            expiries: Mutex::default(),
        }
    }
}

impl History {
    /// A history that continues from `keys`, the store's content at `revision`.
    pub(crate) fn starting_at(revision: Revision, keys: &Keys) -> History {
        History {
            timeline: Mutex::new(Timeline::starting_at(revision, keys)),
            ..History::default()
        }
    }

    fn timeline(&self) -> MutexGuard<'_, Timeline> {
        self.timeline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The first revision whose changes are recorded.
    pub(crate) fn first_revision(&self) -> Revision {
        self.timeline().first_revision()
    }

    /// The newest revision that any watcher has seen.
    pub(crate) fn last_revision(&self) -> Revision {
        self.timeline().last()
    }

    /// The highest revision to which a client may have compacted the store.
    pub(crate) fn compacted(&self) -> Revision {
        self.timeline().compacted
    }

    /// Records that a client is about to compact the store.
    pub(crate) fn allow_compaction(&self, revision: Revision) {
        let mut timeline = self.timeline();
        timeline.compacted = timeline.compacted.max(revision);
    }

    /// # Errors
    /// `kvs`, a range of all keys, is not the store's content at `revision`.
    pub(crate) fn check_keys(&self, revision: Revision, kvs: Vec<KeyValue>) -> anyhow::Result<()> {
        let mut expected = self.timeline().state(revision);
        let summary = |kv: &KeyValue| {
            let checksum = crc32c::crc32c(&kv.value);
            format!("version {} from revision {} with the CRC {checksum:x}", kv.version, kv.mod_revision)
        };
        for mut kv in kvs {
            detach_key_value(&mut kv);
            let wanted = expected.remove(&kv.key);
            if wanted.as_ref() != Some(&kv) {
                let wanted = wanted.as_ref().map_or(String::from("absent"), summary);
                anyhow::bail!("at revision {revision}, {:?} is {}, not {wanted}", kv.key, summary(&kv));
            }
        }
        match expected.keys().next() {
            Some(key) => anyhow::bail!("at revision {revision}, {key:?} is missing"),
            None => Ok(()),
        }
    }

    /// The changes of the keys that the recorder writes, as one watch that no compaction has interrupted.
    pub(crate) fn recorded_changes(&self) -> anyhow::Result<watches::Watch> {
        let timeline = self.timeline();
        let mut watch = watches::Watch {
            first: timeline.first_revision(),
            last: timeline.last(),
            events: Vec::new(),
        };
        for event in timeline.between(watch.first, watch.last).flat_map(|(_, events)| events) {
            let Some(kv) = event.kv.as_ref().filter(|kv| kv.key.starts_with(RANGE.0)) else {
                continue;
            };
            let value = if event.r#type == EventType::Put as i32 {
                Some(Value(std::str::from_utf8(&kv.value)?.parse()?))
            } else {
                None
            };
            watch.events.push(watches::Event {
                key: parse_key(kv).map_err(|status| anyhow::anyhow!("{}", status.message))?,
                revision: kv.mod_revision,
                value,
                version: kv.version,
                create_revision: kv.create_revision,
            });
        }
        Ok(watch)
    }

    /// Records and checks a response to a watch of all keys from the first revision.
    ///
    /// # Errors
    /// The response contradicts the history.
    pub(crate) fn observe(
        &self,
        follower: &mut WatchChecker,
        response: &WatchResponse,
        now: Nanos,
    ) -> anyhow::Result<()> {
        let mut response = response.clone();
        for event in &mut response.events {
            [&mut event.kv, &mut event.prev_kv].into_iter().flatten().for_each(detach_key_value);
        }
        let mut timeline = self.timeline();
        let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        for events in response.events.chunk_by(|a, b| revision(a) == revision(b)) {
            let at = revision(&events[0]);
            if at > timeline.last() {
                let changes = events.iter().map(|event| Event {
                    prev_kv: None,
                    ..event.clone()
                });
                let recorded = timeline.record(at, changes.collect());
                recorded.map_err(|violation| anyhow::anyhow!("watch: {violation}"))?;
            }
        }
        follower
            .observe(&timeline, &response)
            .map_err(|violation| anyhow::anyhow!("watch: {violation}"))?;
        drop(timeline);
        response.events.iter().for_each(|event| self.note_expiry(event, now));
        Ok(())
    }

    fn note_expiry(&self, event: &Event, now: Nanos) {
        let key = event.kv.as_ref().and_then(|kv| std::str::from_utf8(&kv.key).ok());
        if let Some(id) = key.and_then(|key| key.strip_prefix(LEASE_PREFIX)?.parse().ok())
            && event.r#type == EventType::Delete as i32
        {
            self.expiries
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .entry(id)
                .or_insert(now);
        }
    }

    pub(crate) fn has_expiries(&self) -> bool {
        !self.expiries.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// Records that a grant or renewal, sent at `started`, returned a TTL of `seconds`.
    pub(crate) fn record_ttl(&self, lease: i64, started: Nanos, seconds: i64) {
        self.leases
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .record_ttl(lease, started, seconds);
    }

    /// Checks lease expiries and all responses, and returns the number of responses. Every revision must have been observed.
    /// Afterwards, the history knows only the keys of these calls.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn check(&self, calls: &[Call]) -> anyhow::Result<usize> {
        let mut leases = self.leases.lock().unwrap_or_else(PoisonError::into_inner);
        for (id, at) in self.expiries.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            leases.record_revoked(*id, *at).map_err(|early| anyhow::anyhow!("{early}"))?;
        }
        let mut timeline = self.timeline();
        timeline.retain_range(GENERATED_KEYS.0, GENERATED_KEYS.1);
        if let Some((first, second)) = responses::find_duplicate_put_except(&timeline, &REPEATED_KEYS) {
            anyhow::bail!("revisions {first} and {second} are the same write");
        }
        responses::check(&timeline, calls).map_err(|violation| anyhow::anyhow!("{violation}"))
    }
}

/// Whether any leased key is left. A failed read counts as true.
pub(crate) async fn has_leases(client: &Client) -> bool {
    let request = RangeRequest {
        key: LEASE_PREFIX.into(),
        range_end: "lease0".into(),
        count_only: true,
        ..Default::default()
    };
    client.range(&request).await.map_or(true, |response| response.count > 0)
}

/// Copies the key and the value, so that they do not keep the whole response's buffer alive. Strips the padding from
/// the value, unless it is corrupt.
fn detach_key_value(kv: &mut KeyValue) {
    let mut value = &kv.value[..];
    if kv.key.starts_with(RANGE.0)
        && let Some(dot) = value.iter().position(|byte| *byte == b'.')
        && value[dot + 1..].iter().all(|byte| *byte == b'x')
    {
        value = &value[..dot];
    }
    kv.value = Bytes::copy_from_slice(value);
    kv.key = Bytes::copy_from_slice(&kv.key);
}

#[cfg(test)]
mod tests {
    use api::pb::etcdserverpb::{self as pb, ResponseHeader, WatchCreateRequest};

    use super::*;

    fn put(key: &str, revision: i64) -> Event {
        let kv = KeyValue {
            key: key.to_owned().into(),
            value: "1.xx".into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        };
        Event {
            kv: Some(kv),
            ..Default::default()
        }
    }

    fn deleted(key: &str, revision: i64) -> Event {
        let kv = KeyValue {
            key: key.to_owned().into(),
            mod_revision: revision,
            ..Default::default()
        };
        Event {
            r#type: EventType::Delete as i32,
            kv: Some(kv),
            prev_kv: None,
        }
    }

    fn watch_response(events: Vec<Event>) -> WatchResponse {
        WatchResponse {
            events,
            ..Default::default()
        }
    }

    fn follower() -> WatchChecker {
        WatchChecker::new(WatchCreateRequest {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
            start_revision: 1,
            ..Default::default()
        })
    }

    #[test]
    fn divergent_watchers_and_gaps_are_detected() {
        let history = History::default();
        let (mut first, mut second) = (follower(), follower());
        let all = watch_response(vec![put("f/1", 2), put("u/1", 3)]);
        history.observe(&mut first, &all, 0).unwrap();
        history.observe(&mut second, &watch_response(vec![put("f/1", 2)]), 0).unwrap();
        assert!(history.observe(&mut second, &watch_response(vec![put("u/2", 3)]), 0).is_err());
        assert!(
            history.observe(&mut first, &watch_response(vec![put("u/3", 5)]), 0).is_err(),
            "revision 4 is missing"
        );
    }

    #[test]
    fn an_early_lease_expiry_is_detected() {
        for (expired_at, is_early) in [(2_900_000_000, true), (3_100_000_000, false)] {
            let history = History::default();
            let events = watch_response(vec![put("lease/7", 2), deleted("lease/7", 3)]);
            history.observe(&mut follower(), &events, expired_at).unwrap();
            // A deposed leader's response can arrive after the expiry.
            history.record_ttl(7, 0, 3);
            assert_eq!(history.check(&[]).is_err(), is_early);
        }
    }

    #[test]
    fn a_range_is_compared_with_the_keys_of_earlier_windows() {
        let kv = |key, revision| put(key, revision).kv.unwrap();
        let history = History::starting_at(7, &Keys::from([("old".into(), kv("old", 3))]));
        let mut follower = follower();
        follower.begin_at(8);
        history.observe(&mut follower, &watch_response(vec![put("f/1", 8)]), 0).unwrap();
        history.check_keys(8, vec![kv("f/1", 8), kv("old", 3)]).unwrap();
        assert!(history.check_keys(8, vec![kv("f/1", 8)]).is_err());
        assert!(history.check_keys(8, vec![kv("f/1", 8), kv("old", 4)]).is_err());
        assert!(history.check_keys(7, vec![kv("f/1", 8), kv("old", 3)]).is_err());
    }

    #[test]
    fn a_wrong_response_is_detected() {
        let history = History::default();
        history.observe(&mut follower(), &watch_response(vec![put("u/1", 2)]), 0).unwrap();
        for (count, is_valid) in [(1, true), (0, false)] {
            let header = ResponseHeader {
                revision: 2,
                ..Default::default()
            };
            let call = Call {
                client: 0,
                request: pb::request_op::Request::RequestRange(RangeRequest {
                    key: "u/1".into(),
                    count_only: true,
                    ..Default::default()
                }),
                stale: None,
                begun: 0,
                ended: 1,
                response: pb::response_op::Response::ResponseRange(pb::RangeResponse {
                    header: Some(header),
                    count,
                    ..Default::default()
                }),
            };
            assert_eq!(history.check(&[call]).is_ok(), is_valid);
        }
    }
}
