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
use stream::{EventFilter, NO_WATCH, Progress, Stream, progress_response, revision};

/// The delay before a failed upstream watch is recreated.
const BACKOFF: Duration = Duration::from_millis(100);
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";

/// What must be equal for a watch to be shared.
#[derive(Clone, PartialEq, Eq, Hash)]
struct WatchKey {
    key: Bytes,
    range_end: Bytes,
    /// The call's metadata, by which the cluster authorizes it.
    metadata: Vec<(Bytes, Bytes)>,
}

/// All watches of the proxy.
pub struct Watches {
    upstream: Upstream,
    metrics: Arc<Metrics>,
    shared: Mutex<HashMap<WatchKey, Vec<Arc<SharedWatch>>>>,
}

/// An upstream watch, and the client watches that it feeds.
struct SharedWatch {
    watch_key: WatchKey,
    state: Mutex<State>,
    /// Notified when the last watcher leaves.
    abandoned: Notify,
    /// Notified when a client requests progress.
    progress_requested: Notify,
}

struct State {
    /// The first revision that has not been delivered.
    next_revision: i64,
    header: ResponseHeader,
    watchers: Vec<Watcher>,
    /// No watcher can join.
    is_closed: bool,
}

/// One watch of a client.
struct Watcher {
    id: i64,
    stream: Arc<Stream>,
    /// The first revision that it receives.
    start_revision: i64,
    filter: EventFilter,
    progress_notify: bool,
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
        responses: MessageSender,
    ) -> Result<(), Status> {
        let stream = Stream::new(responses);
        let _cleanup = CleanupGuard {
            watches: &self,
            stream: &stream,
        };
        let mut is_receiving = true;
        // Lookups for new watches overlap; the requests take effect in order.
        let mut prepared = FuturesOrdered::new();
        loop {
            tokio::select! {
                            request = requests.message(), if is_receiving && prepared.len() < MAX_PREPARED => match request? {
                                Some(message) => prepared.push_back(self.prepare(&cx, message)),
                                // The client has half-closed, and still receives events.
                                None => is_receiving = false,
                            },
            Some(request) = prepared.next() => self.handle(&cx, &stream, request?).await?,
                            () = stream.failed.notified() => {
                                return Err(stream.failure.get().cloned().unwrap_or_else(Status::canceled));
                            }
                            () = stream.responses.closed() => return Err(Status::canceled()),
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
            namespace.prefix_range(key, range_end);
        }
        let header = self.current_header(cx, key, range_end).await;
        Ok(Prepared::Create(request, header))
    }

    async fn handle(self: &Arc<Watches>, cx: &Context, stream: &Arc<Stream>, request: Prepared) -> Result<(), Status> {
        match request {
            Prepared::Create(request, header) => self.create(cx, stream, request, header),
            Prepared::Other(Some(RequestUnion::CancelRequest(request))) => {
                if let Some(shared) = self.leave(stream, request.watch_id) {
                    stream.send_response(&WatchResponse {
                        header: Some(shared.state.lock().header),
                        watch_id: request.watch_id,
                        canceled: true,
                        ..WatchResponse::default()
                    });
                }
            }
            Prepared::Other(Some(RequestUnion::ProgressRequest(_))) => self.request_progress(cx, stream).await?,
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
        let reject = |reason: &str| {
            stream.send_response(&WatchResponse {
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
            id if stream.watches.lock().contains_key(&id) => return reject(DUPLICATE_ID),
            id => id,
        };
        let header = match header {
            Ok(header) => header,
            Err(error) => return reject(&error.message),
        };
        stream.send_response(&WatchResponse {
            header: Some(header),
            watch_id: id,
            created: true,
            ..WatchResponse::default()
        });
        let without = |kind: FilterType| !request.filters.contains(&(kind as i32));
        let watcher = Watcher {
            id,
            stream: stream.clone(),
            start_revision: if request.start_revision > 0 {
                request.start_revision
            } else {
                header.revision + 1
            },
            filter: EventFilter {
                puts: without(FilterType::Noput),
                deletes: without(FilterType::Nodelete),
                prev_kv: request.prev_kv,
            },
            progress_notify: request.progress_notify,
        };
        let watch_key = WatchKey {
            key,
            range_end,
            metadata: cx.metadata.iter().map(|(name, value)| (name.clone(), value.clone())).collect(),
        };
        self.join(watch_key, header, watcher);
    }

    /// Fetches the cluster's current revision with a count-only read, which also checks the client's permission for the
    /// range.
    async fn current_header(&self, cx: &Context, key: &Bytes, range_end: &Bytes) -> Result<ResponseHeader, Status> {
        let request = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            count_only: true,
            ..RangeRequest::default()
        };
        let response = self.upstream.unary(path::RANGE, cx, Encoded::message(&request)).await?;
        let response =
            RangeResponse::decode(response).map_err(|error| Status::new(Code::INTERNAL, error.to_string()))?;
        Ok(response.header.unwrap_or_default())
    }

    /// Adds a watcher to a shared watch that has not passed its start revision, or starts a new one.
    fn join(self: &Arc<Watches>, watch_key: WatchKey, header: ResponseHeader, watcher: Watcher) {
        let (id, stream) = (watcher.id, watcher.stream.clone());
        let mut all = self.shared.lock();
        let candidates = all.entry(watch_key.clone()).or_default();
        for shared in candidates.iter() {
            let mut state = shared.state.lock();
            if !state.is_closed && state.next_revision <= watcher.start_revision {
                stream.watches.lock().insert(id, shared.clone());
                state.watchers.push(watcher);
                self.metrics.grpc_proxy_watchers_coalescing_total.add(1);
                return;
            }
        }
        let shared = Arc::new(SharedWatch {
            watch_key,
            state: Mutex::new(State {
                next_revision: watcher.start_revision,
                header,
                watchers: vec![watcher],
                is_closed: false,
            }),
            abandoned: Notify::new(),
            progress_requested: Notify::new(),
        });
        stream.watches.lock().insert(id, shared.clone());
        candidates.push(shared.clone());
        tokio::spawn(self.clone().run_shared(shared));
    }

    /// Removes a client's watch. Returns its shared watch, or `None` if the ID is unknown.
    fn leave(&self, stream: &Arc<Stream>, id: i64) -> Option<Arc<SharedWatch>> {
        let shared = stream.watches.lock().remove(&id)?;
        let mut state = shared.state.lock();
        let before = state.watchers.len();
        state
            .watchers
            .retain(|watcher| watcher.id != id || !Arc::ptr_eq(&watcher.stream, stream));
        if state.watchers.is_empty() {
            state.is_closed = true;
            shared.abandoned.notify_one();
        } else if state.watchers.len() < before {
            self.metrics.grpc_proxy_watchers_coalescing_total.add(-1);
        }
        drop(state);
        Some(shared)
    }

    /// Keeps an upstream watch running until its last watcher leaves or the cluster cancels it.
    async fn run_shared(self: Arc<Watches>, shared: Arc<SharedWatch>) {
        while let Err(status) = self.run_stream(&shared).await {
            // As in etcd's client, the watch resumes after these transient errors. "No leader" is reported, because the
            // client asked for it with require-leader.
            let is_transient = matches!(status.code, Code::UNAVAILABLE | Code::INTERNAL)
                && status.message != Error::NoLeader.message();
            if !is_transient {
                for watcher in self.close(&shared) {
                    watcher.stream.fail(status.clone());
                }
                break;
            }
            tokio::time::sleep(BACKOFF).await;
        }
        let mut all = self.shared.lock();
        if let Some(candidates) = all.get_mut(&shared.watch_key) {
            candidates.retain(|other| !Arc::ptr_eq(other, &shared));
            if candidates.is_empty() {
                all.remove(&shared.watch_key);
            }
        }
    }

    /// Runs one upstream stream. Returns `Ok` if the watch was cancelled or has no watchers left.
    async fn run_stream(&self, shared: &SharedWatch) -> Result<(), Status> {
        let start_revision = {
            let state = shared.state.lock();
            if state.is_closed {
                return Ok(());
            }
            state.next_revision
        };
        let mut metadata = Metadata::new();
        for (name, value) in &shared.watch_key.metadata {
            metadata.push(name.clone(), value.clone());
        }
        // An unfit member may end this stream, because `run_shared` resumes the watch.
        metadata.push("quorate-movable", "true");
        let (sender, mut responses) = self.upstream.stream(path::WATCH, &metadata).await?;
        let send = |union| {
            let request = WatchRequest {
                request_union: Some(union),
            };
            // If the stream has ended, the receiver reports why.
            let _ = sender.send_now(Encoded::message(&request));
        };
        send(RequestUnion::CreateRequest(WatchCreateRequest {
            key: shared.watch_key.key.clone(),
            range_end: shared.watch_key.range_end.clone(),
            start_revision,
            progress_notify: true,
            prev_kv: true,
            ..WatchCreateRequest::default()
        }));
        loop {
            tokio::select! {
                response = responses.message() => {
                    let Some(response) = response? else {
                        return Err(Status::new(Code::UNAVAILABLE, "the upstream watch was closed"));
                    };
                    let response = WatchResponse::decode(response).map_err(|error| Status::new(Code::INTERNAL,
                        error.to_string()))?;
                    if response.canceled {
                        self.cancel(shared, &response);
                        return Ok(());
                    }
                    self.deliver(shared, response);
                }
                () = shared.progress_requested.notified() => send(RequestUnion::ProgressRequest(WatchProgressRequest {})),
                () = shared.abandoned.notified() => return Ok(()),
            }
        }
    }

    /// Closes a shared watch to new watchers, and removes and returns its current ones.
    fn close(&self, shared: &SharedWatch) -> Vec<Watcher> {
        let mut state = shared.state.lock();
        state.is_closed = true;
        let watchers = std::mem::take(&mut state.watchers);
        let coalesced = watchers.len().saturating_sub(1) as i64;
        self.metrics.grpc_proxy_watchers_coalescing_total.add(-coalesced);
        watchers
    }

    /// Relays the cluster's cancellation to all watchers, such as after a compaction or a revoked permission.
    fn cancel(&self, shared: &SharedWatch, response: &WatchResponse) {
        for watcher in self.close(shared) {
            watcher.stream.watches.lock().remove(&watcher.id);
            watcher.stream.send_response(&WatchResponse {
                watch_id: watcher.id,
                created: false,
                ..response.clone()
            });
        }
    }

    fn deliver(&self, shared: &SharedWatch, mut response: WatchResponse) {
        let header = response.header.unwrap_or_default();
        if let Some(namespace) = &self.upstream.namespace {
            let pairs = response
                .events
                .iter_mut()
                .flat_map(|event| event.kv.iter_mut().chain(&mut event.prev_kv));
            pairs.for_each(|kv| namespace.strip(kv));
        }
        let mut state = shared.state.lock();
        state.header = header;
        if response.created {
            return;
        }
        if response.events.is_empty() {
            // A progress notification: all events up to its revision have been delivered.
            state.next_revision = state.next_revision.max(header.revision + 1);
            for watcher in &state.watchers {
                if response.watch_id == NO_WATCH {
                    watcher.stream.on_progress(shared, header);
                } else if watcher.progress_notify {
                    let watch_id = watcher.id;
                    watcher.stream.send_response(&WatchResponse {
                        header: Some(header),
                        watch_id,
                        ..WatchResponse::default()
                    });
                }
            }
            return;
        }
        let coalesced = (state.watchers.len() as u64).saturating_sub(1) * response.events.len() as u64;
        self.metrics.grpc_proxy_events_coalescing_total.add(coalesced);
        state.next_revision = response.events.iter().map(revision).max().unwrap_or_default() + 1;
        let first = response.events.iter().map(revision).min().unwrap_or_default();
        // Most watchers have the same filter, so encode once per filter.
        let mut encoded: Vec<(EventFilter, Bytes)> = Vec::new();
        for watcher in &state.watchers {
            let events = match encoded.iter().find(|(filter, _)| *filter == watcher.filter) {
                Some((_, events)) if watcher.start_revision <= first => events.clone(),
                _ => {
                    let events = watcher.filter.encode(&response.events, watcher.start_revision);
                    if watcher.start_revision <= first {
                        encoded.push((watcher.filter, events.clone()));
                    }
                    events
                }
            };
            if !events.is_empty() {
                watcher.stream.send_events(header, watcher.id, &events);
            }
        }
    }

    /// Handles a progress request. The response is sent once every shared watch of the stream has reported its
    /// progress.
    async fn request_progress(&self, cx: &Context, stream: &Arc<Stream>) -> Result<(), Status> {
        let mut awaited: Vec<Arc<SharedWatch>> = Vec::new();
        for shared in stream.watches.lock().values() {
            if !awaited.iter().any(|known| Arc::ptr_eq(known, shared)) {
                awaited.push(shared.clone());
            }
        }
        if awaited.is_empty() {
            let header = self.current_header(cx, &Bytes::from_static(&[0]), &Bytes::new()).await?;
            stream.send_response(&progress_response(header));
            return Ok(());
        }
        let targets = awaited.clone();
        let header = ResponseHeader {
            revision: i64::MAX,
            ..ResponseHeader::default()
        };
        *stream.progress.lock() = Some(Progress { awaited, header });
        targets.iter().for_each(|shared| shared.progress_requested.notify_one());
        Ok(())
    }
}

/// Removes a stream's watches when it ends for any reason.
struct CleanupGuard<'w> {
    watches: &'w Watches,
    stream: &'w Arc<Stream>,
}

impl Drop for CleanupGuard<'_> {
    fn drop(&mut self) {
        let ids: Vec<i64> = self.stream.watches.lock().keys().copied().collect();
        for id in ids {
            self.watches.leave(self.stream, id);
        }
    }
}
