//! The revision from which a client would resume each watcher of a stream, judged by the responses that it has had.
//!
//! It follows clientv3: a watcher resumes after its last event or progress notification, or else at its start revision.
//! Without a start revision, clientv3 resumes at the revision of the watcher's creation, and can repeat an older event.

use std::collections::{HashMap, VecDeque};

use mvcc::{NO_WATCHER, RawWatchResponse};
use prost::Message;

/// The part of an `mvccpb.Event` that matters here. Decoding it copies no key or value.
#[derive(Message)]
struct Event {
    #[prost(message, required, tag = "2")]
    kv: KeyValue,
}

#[derive(Message)]
struct KeyValue {
    #[prost(int64, tag = "3")]
    mod_revision: i64,
}

#[derive(Default)]
pub(super) struct ResumePoints {
    /// The start revisions of the create requests that have no response yet, in order.
    requested: VecDeque<i64>,
    /// By watch ID; 0 if the watcher has no exact point.
    next_revisions: HashMap<i64, i64>,
}

impl ResumePoints {
    pub(crate) fn requested(&mut self, start_revision: i64) {
        self.requested.push_back(start_revision);
    }

    pub(crate) fn sent(&mut self, response: &RawWatchResponse) {
        let id = response.watch_id;
        let start = if response.created { self.requested.pop_front() } else { None };
        if response.canceled {
            self.next_revisions.remove(&id);
        } else if let Some(start) = start {
            self.next_revisions.insert(id, start);
        } else if id == NO_WATCHER {
            self.next_revisions.values_mut().for_each(|next| *next = response.revision + 1);
        } else if !response.fragment
            && let Some(next) = self.next_revisions.get_mut(&id)
        {
            *next = match response.events.last() {
                Some(event) => Event::decode(&event[..]).map_or(0, |event| event.kv.mod_revision + 1),
                None => response.revision + 1,
            };
        }
    }

    /// Whether every watcher would resume exactly where it is, after a compaction at this revision.
    pub(crate) fn survive(&self, compacted: i64) -> bool {
        self.next_revisions.values().all(|next| *next > compacted.max(0))
    }
}

#[cfg(test)]
mod tests {
    use api::pb::mvccpb;
    use bytes::Bytes;

    use super::*;

    fn response(watch_id: i64, revision: i64) -> RawWatchResponse {
        RawWatchResponse {
            watch_id,
            revision,
            ..RawWatchResponse::default()
        }
    }

    /// A stream whose watchers have these start revisions, and the IDs 0 and so on.
    fn stream(starts: &[i64]) -> ResumePoints {
        let mut points = ResumePoints::default();
        starts.iter().for_each(|start| points.requested(*start));
        for id in 0..starts.len() as i64 {
            points.sent(&RawWatchResponse {
                created: true,
                ..response(id, 10)
            });
        }
        points
    }

    #[test]
    fn one_quiet_watcher_keeps_the_whole_stream_from_moving() {
        let mut points = stream(&[5, 40]);
        assert_eq!([4, 5].map(|compacted| points.survive(compacted)), [true, false]);
        points.sent(&RawWatchResponse {
            canceled: true,
            ..response(0, 30)
        });
        assert!(points.survive(30));
    }

    #[test]
    fn a_watcher_without_a_start_revision_needs_a_response_first() {
        for id in [0, NO_WATCHER] {
            let mut points = stream(&[0]);
            assert!(!points.survive(-1));
            points.sent(&response(id, 20));
            assert_eq!([20, 21].map(|compacted| points.survive(compacted)), [true, false]);
        }
    }

    #[test]
    fn a_watcher_resumes_after_its_last_complete_event_and_not_after_the_header() {
        let event = mvccpb::Event {
            kv: Some(mvccpb::KeyValue {
                key: "key".into(),
                mod_revision: 12,
                ..mvccpb::KeyValue::default()
            }),
            ..mvccpb::Event::default()
        };
        let events: std::sync::Arc<[Bytes]> = [event.encode_to_vec().into()].into();
        let with_event = |fragment| RawWatchResponse {
            events: events.clone().into(),
            fragment,
            ..response(0, 30)
        };
        let mut points = stream(&[5]);
        points.sent(&with_event(true));
        assert!(!points.survive(5));
        points.sent(&with_event(false));
        assert_eq!([12, 13].map(|compacted| points.survive(compacted)), [true, false]);
    }
}
