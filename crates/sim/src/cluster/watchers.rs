//! Simulated watchers. Each watches a range from some revision on, and moves between members. Some list the range
//! first, as Kubernetes does, and list it again after a compaction cancels their watch.

use std::sync::Arc;

use api::pb::etcdserverpb::watch_create_request::FilterType;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{
    RangeRequest, ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use bytes::{Bytes, BytesMut};
use mvcc::watch::{Polled, WatchStream};
use prost::Message;

use super::chance::Chance;
use super::life::Life;
use super::users;
use crate::checkers::Revision;
use crate::checkers::follow::Follower;
use crate::checkers::timeline::{Timeline, is_in_range};

pub struct Watcher {
    /// The host and incarnation that serve the stream.
    at: Option<(usize, u64)>,
    stream: Option<WatchStream>,
    pub follower: Follower,
    /// The watcher must list its range before its next watch.
    has_to_list: bool,
    lists: bool,
    /// [`super::InjectedBug::WatchLate`]: the number of revisions to skip when resuming after a compaction.
    pub skips: Revision,
}

/// Returns all responses that are ready on a stream, after a round trip through their wire encoding.
pub(super) fn responses(stream: &WatchStream, store: &mvcc::Store) -> Result<Vec<WatchResponse>, String> {
    let (header, mut answers) = (ResponseHeader::default(), Vec::new());
    while stream.poll(store, &header, &mut answers).map_err(|error| error.to_string())? == Polled::More {}
    let decoded = answers.into_iter().map(|answer| {
        let mut bytes = BytesMut::new();
        answer.encode(&header, &mut bytes);
        WatchResponse::decode(bytes.freeze()).map_err(|error| error.to_string())
    });
    decoded.collect()
}

impl Watcher {
    /// Creates a random watcher. Watcher 0 always watches all keys from revision 1.
    pub fn new(number: usize, chance: &mut Chance) -> Watcher {
        let all: (&[u8], &[u8]) = (&[0], &[0]);
        let (key, range_end) = if number == 0 {
            all
        } else {
            chance.pick(&[all, users::RANGE, (b"k", b"l"), (b"u/1", b""), (b"lease/", b"lease0")])
        };
        let mut wants = WatchCreateRequest {
            key: Bytes::from_static(key),
            range_end: Bytes::from_static(range_end),
            start_revision: 1,
            ..Default::default()
        };
        if number > 0 {
            wants.start_revision = chance.pick(&[0, 1, 1, 20, 60]);
            wants.prev_kv = chance.one_in(2);
            wants.progress_notify = chance.one_in(2);
            wants.filters = match chance.below(6) {
                0 => vec![FilterType::Noput as i32],
                1 => vec![FilterType::Nodelete as i32],
                _ => Vec::new(),
            };
        }
        let lists = number > 0 && chance.one_in(3);
        Watcher {
            has_to_list: lists,
            lists,
            at: None,
            stream: None,
            follower: Follower::new(wants),
            skips: 0,
        }
    }

    pub fn is_at(&self, host: usize, life: u64) -> bool {
        self.at == Some((host, life))
    }

    pub fn host(&self) -> Option<usize> {
        self.at.map(|(host, _)| host)
    }

    /// Resumes the watch on this member, after listing the range if that is due.
    ///
    /// # Errors
    /// If the list differs from the timeline.
    pub fn attach(&mut self, host: usize, life: &Life, timeline: &Timeline) -> Result<(), String> {
        if self.has_to_list && !self.list(life, timeline)? {
            return Ok(());
        }
        let stream = life.parts.store.watch_hub().open_stream(Arc::new(|| ()));
        let mut create = self.follower.request();
        if self.follower.compacted > 0 {
            create.start_revision += self.skips;
        }
        let create = RequestUnion::CreateRequest(create);
        stream.handle(WatchRequest {
            request_union: Some(create),
        });
        self.stream = Some(stream);
        self.at = Some((host, life.number));
        Ok(())
    }

    /// Lists the range in pages at one revision, and makes the watch start after it. Returns false if this member is
    /// behind the watcher.
    fn list(&mut self, life: &Life, timeline: &Timeline) -> Result<bool, String> {
        let wants = self.follower.request();
        let mut request = RangeRequest {
            key: wants.key.clone(),
            range_end: wants.range_end.clone(),
            limit: 2,
            ..Default::default()
        };
        let mut found = Vec::new();
        loop {
            let page = life.parts.store.range(&request).and_then(|answer| answer.into_message());
            let page = page.map_err(|error| format!("a list: {error}"))?;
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
        if revision + 1 < wants.start_revision {
            return Ok(false);
        }
        let mut state = timeline.state(revision);
        state.retain(|key, _| is_in_range(key, &wants.key, &wants.range_end));
        if !state.values().eq(&found) {
            return Err(format!("a list at revision {revision} shows {found:?}, and there was {state:?}"));
        }
        self.follower.begin_at(revision + 1);
        self.has_to_list = false;
        Ok(true)
    }

    /// Drops the stream, as a lost connection does.
    pub fn detach(&mut self) {
        self.stream = None;
        self.at = None;
    }

    /// Sends a progress request, or triggers a periodic progress notification.
    pub fn disturb(&self, chance: &mut Chance) {
        let Some(stream) = &self.stream else { return };
        match chance.below(3) {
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
    pub fn poll(&mut self, life: &Life, timeline: &Timeline) -> Result<(), String> {
        let Some(stream) = &self.stream else { return Ok(()) };
        for answer in responses(stream, &life.parts.store)? {
            self.follower.hear(timeline, &answer).map_err(|fault| fault.to_string())?;
            if answer.canceled {
                if answer.compact_revision == 0 {
                    return Err(format!("a watch was cancelled: {:?}", answer.cancel_reason));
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
    pub fn finish(&mut self, host: usize, life: &Life, timeline: &Timeline, last: Revision) -> Result<(), String> {
        // A compaction may cancel the first stream.
        for _ in 0..2 {
            self.attach(host, life, timeline)?;
            self.poll(life, timeline)?;
        }
        self.follower.finish(timeline, last).map_err(|fault| fault.to_string())
    }
}
