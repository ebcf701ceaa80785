//! Simulated watchers. Each watches a range from some revision on, and moves between members. Some list the range
//! first, as Kubernetes does, and list it again after a compaction cancels their watch.

use std::sync::Arc;

use api::pb::etcdserverpb::watch_create_request::FilterType;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{
    RangeRequest, ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use bytes::{Bytes, BytesMut};
use mvcc::{Polled, WatchStream};
use prost::Message;

use super::generator;
use super::incarnation::Incarnation;
use super::rng::SimRng;
use crate::checkers::Revision;
use crate::checkers::timeline::{Timeline, is_in_range};
use crate::checkers::watch_stream::WatchChecker;

pub(crate) struct Watcher {
    /// The host and incarnation that serve the stream.
    attached_to: Option<(usize, u64)>,
    stream: Option<WatchStream>,
    pub checker: WatchChecker,
    /// The watcher must list its range before its next watch.
    has_to_list: bool,
    lists: bool,
    /// [`super::InjectedBug::WatchLate`]: the number of revisions to skip when resuming after a compaction.
    pub skips: Revision,
}

/// Returns all responses that are ready on a stream, after a round trip through their wire encoding.
pub(super) fn drain_responses(stream: &WatchStream, store: &mvcc::Store) -> Result<Vec<WatchResponse>, String> {
    let (header, mut responses) = (ResponseHeader::default(), Vec::new());
    while stream.poll(store, &header, &mut responses).map_err(|error| error.to_string())? == Polled::More {}
    let decoded = responses.into_iter().map(|response| {
        let mut bytes = BytesMut::new();
        response.encode(&header, &mut bytes);
        WatchResponse::decode(bytes.freeze()).map_err(|error| error.to_string())
    });
    decoded.collect()
}

impl Watcher {
    /// Creates a random watcher. Watcher 0 always watches all keys from revision 1.
    pub(crate) fn new(number: usize, rng: &mut SimRng) -> Watcher {
        let all: (&[u8], &[u8]) = (&[0], &[0]);
        let (key, range_end) = if number == 0 {
            all
        } else {
            rng.pick(&[all, generator::RANGE, (b"k", b"l"), (b"u/1", b""), (b"lease/", b"lease0")])
        };
        let mut create = WatchCreateRequest {
            key: Bytes::from_static(key),
            range_end: Bytes::from_static(range_end),
            start_revision: 1,
            ..Default::default()
        };
        if number > 0 {
            create.start_revision = rng.pick(&[0, 1, 1, 20, 60]);
            create.prev_kv = rng.one_in(2);
            create.progress_notify = rng.one_in(2);
            create.filters = match rng.below(6) {
                0 => vec![FilterType::Noput as i32],
                1 => vec![FilterType::Nodelete as i32],
                _ => Vec::new(),
            };
        }
        let lists = number > 0 && rng.one_in(3);
        Watcher {
            has_to_list: lists,
            lists,
            attached_to: None,
            stream: None,
            checker: WatchChecker::new(create),
            skips: 0,
        }
    }

    pub(crate) fn is_attached_to(&self, host: usize, incarnation: u64) -> bool {
        self.attached_to == Some((host, incarnation))
    }

    pub(crate) fn host(&self) -> Option<usize> {
        self.attached_to.map(|(host, _)| host)
    }

    /// Resumes the watch on this member, after listing the range if that is due.
    ///
    /// # Errors
    /// If the list differs from the timeline.
    pub(crate) fn attach(&mut self, host: usize, incarnation: &Incarnation, timeline: &Timeline) -> Result<(), String> {
        if self.has_to_list && !self.list(incarnation, timeline)? {
            return Ok(());
        }
        let stream = incarnation.parts.store.watch_hub().open_stream(Arc::new(|| ()));
        let mut create = self.checker.request();
        if self.checker.compacted > 0 {
            create.start_revision += self.skips;
        }
        let create = RequestUnion::CreateRequest(create);
        stream.handle(WatchRequest {
            request_union: Some(create),
        });
        self.stream = Some(stream);
        self.attached_to = Some((host, incarnation.number));
        Ok(())
    }

    /// Lists the range in pages at one revision, and makes the watch start after it. Returns false if this member is
    /// behind the watcher.
    fn list(&mut self, incarnation: &Incarnation, timeline: &Timeline) -> Result<bool, String> {
        let create = self.checker.request();
        let mut request = RangeRequest {
            key: create.key.clone(),
            range_end: create.range_end.clone(),
            limit: 2,
            ..Default::default()
        };
        let mut found = Vec::new();
        loop {
            let page = incarnation.parts.store.range(&request).and_then(|response| response.into_message());
            let page = page.map_err(|error| format!("a list failed: {error}"))?;
            if request.revision == 0 {
                request.revision = page.header.map_or(0, |header| header.revision);
            }
            found.extend(page.kvs);
            match found.last().filter(|_| page.more) {
                Some(last) => request.key = [&last.key[..], &[0]].concat().into(),
                None => break,
            }
        }
        let revision = request.revision;
        if revision + 1 < create.start_revision {
            return Ok(false);
        }
        let mut state = timeline.state(revision);
        state.retain(|key, _| is_in_range(key, &create.key, &create.range_end));
        if !state.values().eq(&found) {
            return Err(format!("a list at revision {revision} returned {found:?}, expected {state:?}"));
        }
        self.checker.begin_at(revision + 1);
        self.has_to_list = false;
        Ok(true)
    }

    /// Drops the stream, as a lost connection does.
    pub(crate) fn detach(&mut self) {
        self.stream = None;
        self.attached_to = None;
    }

    /// Sends a progress request, or triggers a periodic progress notification.
    pub(crate) fn trigger_progress(&self, rng: &mut SimRng) {
        let Some(stream) = &self.stream else { return };
        match rng.below(3) {
            0 => stream.handle(WatchRequest {
                request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})),
            }),
            _ => stream.notify_progress(),
        }
    }

    /// Checks all responses that are ready.
    ///
    /// # Errors
    /// If a response violates etcd's watch guarantees.
    pub(crate) fn poll(&mut self, incarnation: &Incarnation, timeline: &Timeline) -> Result<(), String> {
        let Some(stream) = &self.stream else { return Ok(()) };
        for response in drain_responses(stream, &incarnation.parts.store)? {
            self.checker.observe(timeline, &response).map_err(|fault| fault.to_string())?;
            if response.canceled {
                if response.compact_revision == 0 {
                    return Err(format!("a watch was cancelled: {:?}", response.cancel_reason));
                }
                self.has_to_list = self.lists;
                self.detach();
                break;
            }
        }
        Ok(())
    }

    /// Reads the remaining events from this member. All of them up to revision `last` must arrive.
    ///
    /// # Errors
    /// As for [`Watcher::poll`], or if an event is missing.
    pub(crate) fn finish(
        &mut self,
        host: usize,
        incarnation: &Incarnation,
        timeline: &Timeline,
        last: Revision,
    ) -> Result<(), String> {
        // A compaction may cancel the first stream.
        for _ in 0..2 {
            self.attach(host, incarnation, timeline)?;
            self.poll(incarnation, timeline)?;
        }
        self.checker.finish(timeline, last).map_err(|fault| fault.to_string())
    }
}
