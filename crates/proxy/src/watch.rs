//! Watches: all who watch the same range with the same token share one watch upstream.
//!
//! A client's watch begins at a revision that is known before it joins, so it never hears of what was before, however
//! far the shared one lags behind. One that asks for history that the shared one has passed gets a watch upstream of
//! its own, which others may join.

mod stream;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::Error;
use api::pb::etcdserverpb::watch_create_request::FilterType;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use bytes::Bytes;
use client::path;
use futures_util::stream::{FuturesOrdered, StreamExt};
use http2::{Code, Context, Encoded, MessageReceiver, MessageSender, Metadata, Status};
use parking_lot::Mutex;
use prost::Message;
use telemetry::metrics::Metrics;
use tokio::sync::Notify;

use super::upstream::{Upstream, malformed};
use stream::{NO_WATCH, Progress, Stream, Wants, at, revision};

/// Before a lost watch upstream is made anew.
const BACKOFF: Duration = Duration::from_millis(100);
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";

/// What must be equal for a watch to be shared.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Subject {
    key: Bytes,
    range_end: Bytes,
    /// What the cluster judges a call by.
    metadata: Vec<(Bytes, Bytes)>,
}

/// All watches of the proxy.
pub struct Watches {
    upstream: Upstream,
    metrics: Arc<Metrics>,
    shared: Mutex<HashMap<Subject, Vec<Arc<Shared>>>>,
}

/// One watch upstream.
struct Shared {
    subject: Subject,
    state: Mutex<State>,
    /// The last watcher has left.
    abandoned: Notify,
    /// Somebody wants to know how far it is.
    asked: Notify,
}

struct State {
    /// The first revision whose events are still to come.
    next: i64,
    header: ResponseHeader,
    watchers: Vec<Watcher>,
    /// Nobody can join any more.
    over: bool,
}

/// One watch of a client.
struct Watcher {
    id: i64,
    stream: Arc<Stream>,
    /// The first revision that it is told of.
    from: i64,
    wants: Wants,
    progress: bool,
}

/// Requests of one stream that wait for the cluster together.
const MAX_PREPARED: usize = 256;

enum Prepared {
    /// With its range inside the namespace, and the cluster's position or the reason to refuse it.
    Create(WatchCreateRequest, Result<ResponseHeader, Status>),
    Other(Option<RequestUnion>),
}

impl Watches {
    pub fn new(upstream: Upstream, metrics: Arc<Metrics>) -> Arc<Watches> {
        Arc::new(Watches {
            upstream,
            metrics,
            shared: Mutex::default(),
        })
    }

    /// Serves a client's stream until it is gone.
    pub async fn serve(
        self: Arc<Watches>,
        cx: Context,
        mut requests: MessageReceiver,
        answers: MessageSender,
    ) -> Result<(), Status> {
        let stream = Stream::new(answers);
        let _leaving = Leaving {
            watches: &self,
            stream: &stream,
        };
        let mut more = true;
        // Lookups for new watches overlap; the requests take effect in order.
        let mut prepared = FuturesOrdered::new();
        loop {
            tokio::select! {
                            request = requests.message(), if more && prepared.len() < MAX_PREPARED => match request? {
                                Some(message) => prepared.push_back(self.prepare(&cx, message)),
                                // The client has said all it wants to say and goes on listening.
                                None => more = false,
                            },
            Some(request) = prepared.next() => self.handle(&cx, &stream, request?).await?,
                            () = stream.failed.notified() => {
                                return Err(stream.failure.get().cloned().unwrap_or_else(Status::canceled));
                            }
                            () = stream.answers.closed() => return Err(Status::canceled()),
                        }
        }
    }

    async fn prepare(&self, cx: &Context, message: Bytes) -> Result<Prepared, Status> {
        let mut request = match WatchRequest::decode(message).map_err(malformed)?.request_union {
            Some(RequestUnion::CreateRequest(request)) => request,
            other => return Ok(Prepared::Other(other)),
        };
        let WatchCreateRequest { key, range_end, .. } = &mut request;
        if key.is_empty() {
            *key = Bytes::from_static(&[0]);
        }
        if !range_end.is_empty() && range_end[..] != [0] && range_end <= key {
            return Ok(Prepared::Create(request, Err(Status::new(Code::UNKNOWN, EMPTY_RANGE))));
        }
        if let Some(namespace) = &self.upstream.namespace {
            namespace.enclose(key, range_end);
        }
        let header = self.now(cx, key, range_end).await;
        Ok(Prepared::Create(request, header))
    }

    async fn handle(self: &Arc<Watches>, cx: &Context, stream: &Arc<Stream>, request: Prepared) -> Result<(), Status> {
        match request {
            Prepared::Create(request, header) => self.create(cx, stream, request, header),
            Prepared::Other(Some(RequestUnion::CancelRequest(request))) => {
                if let Some(shared) = self.leave(stream, request.watch_id) {
                    stream.tell(&WatchResponse {
                        header: Some(shared.state.lock().header),
                        watch_id: request.watch_id,
                        canceled: true,
                        ..WatchResponse::default()
                    });
                }
            }
            Prepared::Other(Some(RequestUnion::ProgressRequest(_))) => self.progress(cx, stream).await?,
            Prepared::Other(_) => {}
        }
        Ok(())
    }

    fn create(
        self: &Arc<Watches>,
        cx: &Context,
        stream: &Arc<Stream>,
        request: WatchCreateRequest,
        header: Result<ResponseHeader, Status>,
    ) {
        let refuse = |reason: &str| {
            stream.tell(&WatchResponse {
                header: Some(ResponseHeader::default()),
                watch_id: NO_WATCH,
                created: true,
                canceled: true,
                cancel_reason: reason.to_owned(),
                ..WatchResponse::default()
            });
        };
        let (key, range_end) = (request.key, request.range_end);
        let id = match request.watch_id {
            0 => stream.free_id(),
            id if stream.watches.lock().contains_key(&id) => return refuse(DUPLICATE_ID),
            id => id,
        };
        let header = match header {
            Ok(header) => header,
            Err(error) => return refuse(&error.message),
        };
        stream.tell(&WatchResponse {
            header: Some(header),
            watch_id: id,
            created: true,
            ..WatchResponse::default()
        });
        let without = |kind: FilterType| !request.filters.contains(&(kind as i32));
        let watcher = Watcher {
            id,
            stream: stream.clone(),
            from: if request.start_revision > 0 {
                request.start_revision
            } else {
                header.revision + 1
            },
            wants: Wants {
                puts: without(FilterType::Noput),
                deletes: without(FilterType::Nodelete),
                previous: request.prev_kv,
            },
            progress: request.progress_notify,
        };
        let subject = Subject {
            key,
            range_end,
            metadata: cx.metadata.iter().map(|(name, value)| (name.clone(), value.clone())).collect(),
        };
        self.join(subject, header, watcher);
    }

    /// Where the cluster is, told to who may read this range.
    async fn now(&self, cx: &Context, key: &Bytes, range_end: &Bytes) -> Result<ResponseHeader, Status> {
        let request = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            count_only: true,
            ..RangeRequest::default()
        };
        let answer = self.upstream.unary(path::RANGE, cx, Encoded::message(&request)).await?;
        let answer = RangeResponse::decode(answer).map_err(|error| Status::new(Code::INTERNAL, error.to_string()))?;
        Ok(answer.header.unwrap_or_default())
    }

    /// Adds a watcher to a watch that has not passed its beginning; makes one if there is none.
    fn join(self: &Arc<Watches>, subject: Subject, header: ResponseHeader, watcher: Watcher) {
        let (id, stream) = (watcher.id, watcher.stream.clone());
        let mut all = self.shared.lock();
        let same = all.entry(subject.clone()).or_default();
        for shared in same.iter() {
            let mut state = shared.state.lock();
            if !state.over && state.next <= watcher.from {
                stream.watches.lock().insert(id, shared.clone());
                state.watchers.push(watcher);
                self.metrics.grpc_proxy_watchers_coalescing_total.add(1);
                return;
            }
        }
        let shared = Arc::new(Shared {
            subject,
            state: Mutex::new(State {
                next: watcher.from,
                header,
                watchers: vec![watcher],
                over: false,
            }),
            abandoned: Notify::new(),
            asked: Notify::new(),
        });
        stream.watches.lock().insert(id, shared.clone());
        same.push(shared.clone());
        tokio::spawn(self.clone().follow(shared));
    }

    /// Takes a client's watch away; the shared one it belonged to, if there was such a watch.
    fn leave(&self, stream: &Arc<Stream>, id: i64) -> Option<Arc<Shared>> {
        let shared = stream.watches.lock().remove(&id)?;
        let mut state = shared.state.lock();
        let before = state.watchers.len();
        state
            .watchers
            .retain(|watcher| watcher.id != id || !Arc::ptr_eq(&watcher.stream, stream));
        if state.watchers.is_empty() {
            state.over = true;
            shared.abandoned.notify_one();
        } else if state.watchers.len() < before {
            self.metrics.grpc_proxy_watchers_coalescing_total.add(-1);
        }
        drop(state);
        Some(shared)
    }

    /// Keeps a watch upstream until its last watcher has left or the cluster has ended it.
    async fn follow(self: Arc<Watches>, shared: Arc<Shared>) {
        while let Err(status) = self.listen(&shared).await {
            // As etcd's client: these pass, and the watch goes on where it was. But who asked to be told of a lost
            // leader is told.
            let passes = matches!(status.code, Code::UNAVAILABLE | Code::INTERNAL)
                && status.message != Error::NoLeader.message();
            if !passes {
                for watcher in self.end(&shared) {
                    watcher.stream.fail(status.clone());
                }
                break;
            }
            tokio::time::sleep(BACKOFF).await;
        }
        let mut all = self.shared.lock();
        if let Some(same) = all.get_mut(&shared.subject) {
            same.retain(|other| !Arc::ptr_eq(other, &shared));
            if same.is_empty() {
                all.remove(&shared.subject);
            }
        }
    }

    /// One stream upstream. `Ok` when there is nothing left to listen for.
    async fn listen(&self, shared: &Shared) -> Result<(), Status> {
        let start_revision = {
            let state = shared.state.lock();
            if state.over {
                return Ok(());
            }
            state.next
        };
        let mut metadata = Metadata::new();
        for (name, value) in &shared.subject.metadata {
            metadata.push(name.clone(), value.clone());
        }
        let (sender, mut answers) = self.upstream.stream(path::WATCH, &metadata).await?;
        let ask = |union| {
            let request = WatchRequest {
                request_union: Some(union),
            };
            // A call that has ended says why below.
            let _ = sender.send_now(Encoded::message(&request));
        };
        ask(RequestUnion::CreateRequest(WatchCreateRequest {
            key: shared.subject.key.clone(),
            range_end: shared.subject.range_end.clone(),
            start_revision,
            progress_notify: true,
            prev_kv: true,
            ..WatchCreateRequest::default()
        }));
        loop {
            tokio::select! {
                answer = answers.message() => {
                    let Some(answer) = answer? else {
                        return Err(Status::new(Code::UNAVAILABLE, "the upstream watch was closed"));
                    };
                    let answer = WatchResponse::decode(answer).map_err(|error| Status::new(Code::INTERNAL,
                        error.to_string()))?;
                    if answer.canceled {
                        self.cancel(shared, &answer);
                        return Ok(());
                    }
                    self.deliver(shared, answer);
                }
                () = shared.asked.notified() => ask(RequestUnion::ProgressRequest(WatchProgressRequest {})),
                () = shared.abandoned.notified() => return Ok(()),
            }
        }
    }

    /// Nobody can join from here on; those who watch are handed out.
    fn end(&self, shared: &Shared) -> Vec<Watcher> {
        let mut state = shared.state.lock();
        state.over = true;
        let watchers = std::mem::take(&mut state.watchers);
        let coalesced = watchers.len().saturating_sub(1) as i64;
        self.metrics.grpc_proxy_watchers_coalescing_total.add(-coalesced);
        watchers
    }

    /// The cluster has ended the watch: its beginning is compacted, or it is not allowed any more.
    fn cancel(&self, shared: &Shared, answer: &WatchResponse) {
        for watcher in self.end(shared) {
            watcher.stream.watches.lock().remove(&watcher.id);
            watcher.stream.tell(&WatchResponse {
                watch_id: watcher.id,
                created: false,
                ..answer.clone()
            });
        }
    }

    fn deliver(&self, shared: &Shared, mut answer: WatchResponse) {
        let header = answer.header.unwrap_or_default();
        if let Some(namespace) = &self.upstream.namespace {
            let pairs = answer
                .events
                .iter_mut()
                .flat_map(|event| event.kv.iter_mut().chain(&mut event.prev_kv));
            pairs.for_each(|pair| namespace.strip(pair));
        }
        let mut state = shared.state.lock();
        state.header = header;
        if answer.created {
            return;
        }
        if answer.events.is_empty() {
            // All up to here has been told.
            state.next = state.next.max(header.revision + 1);
            for watcher in &state.watchers {
                if answer.watch_id == NO_WATCH {
                    watcher.stream.is_at(shared, header);
                } else if watcher.progress {
                    let watch_id = watcher.id;
                    watcher.stream.tell(&WatchResponse {
                        header: Some(header),
                        watch_id,
                        ..WatchResponse::default()
                    });
                }
            }
            return;
        }
        let coalesced = (state.watchers.len() as u64).saturating_sub(1) * answer.events.len() as u64;
        self.metrics.grpc_proxy_events_coalescing_total.add(coalesced);
        state.next = answer.events.iter().map(revision).max().unwrap_or_default() + 1;
        let first = answer.events.iter().map(revision).min().unwrap_or_default();
        // Most want the same: that is encoded once.
        let mut encoded: Vec<(Wants, Bytes)> = Vec::new();
        for watcher in &state.watchers {
            let events = match encoded.iter().find(|(wants, _)| *wants == watcher.wants) {
                Some((_, events)) if watcher.from <= first => events.clone(),
                _ => {
                    let events = watcher.wants.encode(&answer.events, watcher.from);
                    if watcher.from <= first {
                        encoded.push((watcher.wants, events.clone()));
                    }
                    events
                }
            };
            if !events.is_empty() {
                watcher.stream.send(header, watcher.id, &events);
            }
        }
    }

    /// Answers how far all watches of a stream are, once each of them has said so.
    async fn progress(&self, cx: &Context, stream: &Arc<Stream>) -> Result<(), Status> {
        let mut awaited: Vec<Arc<Shared>> = Vec::new();
        for shared in stream.watches.lock().values() {
            if !awaited.iter().any(|known| Arc::ptr_eq(known, shared)) {
                awaited.push(shared.clone());
            }
        }
        if awaited.is_empty() {
            let header = self.now(cx, &Bytes::from_static(&[0]), &Bytes::new()).await?;
            stream.tell(&at(header));
            return Ok(());
        }
        let asked = awaited.clone();
        let header = ResponseHeader {
            revision: i64::MAX,
            ..ResponseHeader::default()
        };
        *stream.progress.lock() = Some(Progress { awaited, header });
        asked.iter().for_each(|shared| shared.asked.notify_one());
        Ok(())
    }
}

/// Takes a stream's watches away when it ends, however it does.
struct Leaving<'w> {
    watches: &'w Watches,
    stream: &'w Arc<Stream>,
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        let ids: Vec<i64> = self.stream.watches.lock().keys().copied().collect();
        for id in ids {
            self.watches.leave(self.stream, id);
        }
    }
}
