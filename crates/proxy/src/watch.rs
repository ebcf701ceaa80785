//! Watch coalescing: client watches with the same range and metadata, including the token, share one upstream watch.
//!
//! A client watch's start revision is fixed before it joins, so it receives no earlier events, however far the shared
//! watch lags. If every shared watch has passed that revision, it gets a new upstream watch, which others may join.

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

/// The delay before a failed upstream watch is recreated.
const BACKOFF: Duration = Duration::from_millis(100);
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";

/// What must be equal for a watch to be shared.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Subject {
    key: Bytes,
    range_end: Bytes,
    /// The call's metadata, by which the cluster authorizes it.
    metadata: Vec<(Bytes, Bytes)>,
}

/// All watches of the proxy.
pub struct Watches {
    upstream: Upstream,
    metrics: Arc<Metrics>,
    shared: Mutex<HashMap<Subject, Vec<Arc<Shared>>>>,
}

/// An upstream watch, and the client watches that it feeds.
struct Shared {
    subject: Subject,
    state: Mutex<State>,
    /// Notified when the last watcher leaves.
    abandoned: Notify,
    /// Notified when a client requests progress.
    asked: Notify,
}

struct State {
    /// The first revision that has not been delivered.
    next: i64,
    header: ResponseHeader,
    watchers: Vec<Watcher>,
    /// No watcher can join.
    over: bool,
}

/// One watch of a client.
struct Watcher {
    id: i64,
    stream: Arc<Stream>,
    /// The first revision that it receives.
    from: i64,
    wants: Wants,
    progress: bool,
}

/// How many requests of one stream may wait for the cluster at once.
const MAX_PREPARED: usize = 256;

enum Prepared {
    /// The request with its namespaced range, and the cluster's current header or the reason to reject it.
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

    /// Serves a client's watch stream until it ends.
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
                                // The client has half-closed, and still receives events.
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

    /// Fetches the cluster's current revision with a count-only read, which also checks the client's permission for the
    /// range.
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

    /// Adds a watcher to a shared watch that has not passed its start revision, or starts a new one.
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

    /// Removes a client's watch. Returns its shared watch, or `None` if the ID is unknown.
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

    /// Keeps an upstream watch running until its last watcher leaves or the cluster cancels it.
    async fn follow(self: Arc<Watches>, shared: Arc<Shared>) {
        while let Err(status) = self.listen(&shared).await {
            // As in etcd's client, the watch resumes after these transient errors. "No leader" is reported, because the
            // client asked for it with require-leader.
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

    /// Runs one upstream stream. Returns `Ok` if the watch was cancelled or has no watchers left.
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
            // If the stream has ended, the receiver reports why.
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

    /// Closes a shared watch to new watchers, and removes and returns its current ones.
    fn end(&self, shared: &Shared) -> Vec<Watcher> {
        let mut state = shared.state.lock();
        state.over = true;
        let watchers = std::mem::take(&mut state.watchers);
        let coalesced = watchers.len().saturating_sub(1) as i64;
        self.metrics.grpc_proxy_watchers_coalescing_total.add(-coalesced);
        watchers
    }

    /// Relays the cluster's cancellation to all watchers, such as after a compaction or a revoked permission.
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
            // A progress notification: all events up to its revision have been delivered.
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
        // Most watchers have the same filter, so encode once per filter.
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

    /// Handles a progress request. The response is sent once every shared watch of the stream has reported its
    /// progress.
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

/// Removes a stream's watches when it ends for any reason.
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
