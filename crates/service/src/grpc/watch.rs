//! The Watch service: connects a client's stream to a stream of the watch hub.
//!
//! One task passes requests to the hub, and takes responses from it only as flow control allows. A slow client
//! therefore leaves its events in the hub's bounded queue.

use std::sync::Arc;
use std::time::Instant;

use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{ResponseHeader, WatchRequest};
use api::{Code, Error, Status};
use host::failpoint;
use http2::Encoded;
use mvcc::{Polled, RawWatchResponse, WatchStream, progress_interval};
use parking_lot::Mutex;
use recorder::{Client, Counts, event_key};
use telemetry::metrics::Metrics;
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;
use world::Rng;
use world::cold::if_cached;

use super::resume_points::ResumePoints;
use super::streams::{Requests, Responses};
use super::watch_permissions::WatchPermissions;
use super::{Method, decode, redirect};
use crate::auth::Caller;
use crate::node::Node;

/// The stream reads no further request while this many responses are queued.
const MAX_BACKLOG: usize = 1024;

/// Events of at least this average size are sent from their shared buffers, without a copy.
const SHARED_EVENT_BYTES: usize = 4096;

/// Serves a watch stream until the client cancels it or an error occurs, or it must move to another member.
/// `is_direct` is false for one step of a larger call, such as a lock, which never moves.
pub(crate) async fn serve(
    node: Arc<Node>,
    caller: Caller,
    mut requests: Requests,
    responses: Responses,
    is_direct: bool,
) -> Result<(), Status> {
    let resume_points = Mutex::new(ResumePoints::default());
    let can_resume = || resume_points.lock().survive(node.store.compact_revision());
    let mut ended = std::pin::pin!(redirect::ended_watch(&node, &caller, can_resume));
    let wake = Arc::new(Notify::new());
    let waker = wake.clone();
    let stream = Arc::new(node.store.watch_hub().open_stream(Arc::new(move || waker.notify_one())));
    let interval = progress_interval(node.limits.watch_progress_interval, world::SplitMix::from_os().next_u64());
    let mut progress = tokio::time::interval_at(tokio::time::Instant::now() + interval, interval);
    progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let _listed = node.diagnostics.list_watch_stream(&stream, &caller);
    let mut sender = ResponseSender::new(&node, &caller, &stream, &responses, &resume_points);
    let (mut half_closed, mut got_request, mut lagging) = (false, false, None);
    loop {
        // After a request for old revisions, read the requests that follow it first, so that one scan of the history
        // serves them all.
        if !(std::mem::take(&mut got_request) && stream.is_behind()) {
            sender.send().await?;
        }
        let blocked = sender.has_more() && !responses.is_ready();
        lagging = (blocked || stream.is_behind())
            .then(|| lagging.unwrap_or_else(|| node.diagnostics.mark_lagging(&stream, &caller)));
        tokio::select! {
            biased;
            status = &mut ended, if is_direct => return Err(status),
            request = requests.next(), if !half_closed && stream.backlog() < MAX_BACKLOG => match request {
                Ok(Some(message)) => {
                    if let Some(tracer) = node.tracer.get() {
                        tracer.trace_message(&caller, Method::Watch, &message);
                    }
                    let request = decode::<WatchRequest>(message.clone())?;
                    let permitted = sender.permissions.check(&node, &request).await;
                    if let Some(RequestUnion::CreateRequest(create)) = &request.request_union {
                        resume_points.lock().requested(create.start_revision);
                        node.auditor.record_stream(Method::Watch, &caller, &message, &permitted);
                    }
                    match permitted {
                        Ok(()) => stream.handle(request),
                        Err(status) => stream.refuse(&status.to_string()),
                    }
                    (sender.needs_poll, got_request) = (true, true);
                }
                // The client has closed its side of the stream, but still receives events.
                Ok(None) => half_closed = true,
                Err(status) if status.code == Code::Canceled => return Err(Error::WatchCanceled.into()),
                Err(status) => {
                    node.metrics.network_server_stream_failures_total.with(&["receive", "watch"]).inc();
                    return Err(status);
                }
            },
            () = wake.notified() => sender.needs_poll = true,
            _ = progress.tick(), if !blocked => {
                stream.notify_progress();
                sender.needs_poll = true;
            }
            ready = responses.ready(), if blocked => ready.map_err(|_| Error::WatchCanceled)?,
            () = responses.closed() => return Err(Error::WatchCanceled.into()),
            () = std::future::ready(()), if sender.has_more() && !blocked => {}
        }
    }
}

/// Moves responses from the hub to the client, only while the client can accept them.
struct ResponseSender<'s> {
    node: &'s Arc<Node>,
    caller: &'s Caller,
    stream: &'s Arc<WatchStream>,
    responses: &'s Responses,
    resume_points: &'s Mutex<ResumePoints>,
    permissions: WatchPermissions<'s>,
    client: Client,
    /// The hub may have more responses.
    needs_poll: bool,
    /// Responses taken from the hub, in reverse order. `header` was read just before them.
    pending: Vec<RawWatchResponse>,
    header: ResponseHeader,
}

impl<'s> ResponseSender<'s> {
    fn new(
        node: &'s Arc<Node>,
        caller: &'s Caller,
        stream: &'s Arc<WatchStream>,
        responses: &'s Responses,
        resume_points: &'s Mutex<ResumePoints>,
    ) -> ResponseSender<'s> {
        ResponseSender {
            node,
            caller,
            stream,
            responses,
            resume_points,
            permissions: WatchPermissions::new(node, caller),
            client: Client::default(),
            needs_poll: false,
            pending: Vec::new(),
            header: ResponseHeader::default(),
        }
    }

    /// Sends until the hub is drained or the client blocks. A lagging stream returns after one batch of history, so
    /// that the caller can read requests in between.
    async fn send(&mut self) -> Result<(), Status> {
        let mut polled = false;
        while (self.needs_poll || !self.pending.is_empty()) && self.responses.is_ready() {
            let Some(response) = self.pending.pop() else {
                if std::mem::replace(&mut polled, true) && self.stream.is_behind() {
                    break;
                }
                self.header = self.node.header(0);
                self.needs_poll =
                    poll(self.node, self.caller, self.stream, &self.header, &mut self.pending).await? == Polled::More;
                self.permissions.recheck(self.node, self.stream, &mut self.pending).await;
                self.pending.reverse();
                continue;
            };
            let started = Instant::now();
            failpoint("beforeSendWatchResponse").await;
            self.responses.send(encode(&response, &self.header)).await?;
            self.resume_points.lock().sent(&response);
            observe_send(&self.node.metrics, &response, started);
            self.record_traffic(&response);
            if response.canceled {
                self.record_cancellation(&response);
            }
        }
        Ok(())
    }

    /// A watcher's error ends no call, so no metric counts it.
    fn record_cancellation(&self, response: &RawWatchResponse) {
        let error = match response.compact_revision {
            0 if response.cancel_reason.is_empty() => return,
            0 => response.cancel_reason.rsplit(" desc = ").next().unwrap_or_default(),
            _ => Error::Compacted.message(),
        };
        let failed = recorder::Failed {
            method: "Watch",
            error,
            key: &[],
            address: self.caller.address(),
            request_bytes: 0,
        };
        self.node.recorder.failures.add(self.node.now(), &failed);
    }

    fn record_traffic(&mut self, response: &RawWatchResponse) {
        let traffic = &self.node.recorder.traffic;
        if !traffic.is_sampling() {
            return;
        }
        // A JWT is too expensive to verify for every response.
        if self.client.user.is_none() {
            self.client = self.node.diagnostics.traffic_client(self.caller);
        }
        for event in response.events.iter() {
            let counts = Counts {
                watch_events: 1,
                watch_bytes: event.len() as u64,
                ..Counts::default()
            };
            traffic.count_for_samples(event_key(event), &self.client, &counts);
        }
    }

    /// Whether there may be a response to send.
    fn has_more(&self) -> bool {
        self.needs_poll || !self.pending.is_empty()
    }
}

/// Appends the hub's responses to `ready`. A lagging stream has to read history, which runs on the read pool so that it
/// blocks neither this connection's other calls nor this thread's other connections. The previous values of a large
/// transaction count as history.
async fn poll(
    node: &Arc<Node>,
    caller: &Caller,
    stream: &Arc<WatchStream>,
    header: &ResponseHeader,
    ready: &mut Vec<RawWatchResponse>,
) -> Result<Polled, Status> {
    let is_long = stream.is_behind() || stream.has_long_lookup();
    let inline = if is_long {
        None
    } else {
        if_cached(|| stream.poll(&node.store, header, ready))
    };
    let polled = match inline {
        Some(polled) => polled,
        None => {
            // An attempt that meets a cold page keeps the responses before it.
            let polled_so_far = Arc::new(Mutex::new(Vec::new()));
            let (store, stream, header, out) = (node.store.clone(), stream.clone(), *header, polled_so_far.clone());
            let poll = move || stream.poll(&store, &header, &mut out.lock());
            let polled = if is_long {
                node.pools.read_history(caller.client(), poll).await?
            } else {
                node.pools.read_cold(caller.client(), poll).await?
            };
            ready.append(&mut polled_so_far.lock());
            polled
        }
    };
    node.damage.check_trusted()?;
    polled.map_err(|error| match node.damage.notice() {
        true => node.damage.error(error),
        false => Status::new(Code::Unknown, error.to_string()),
    })
}

/// Records the time to send a response in etcd's send loop metrics.
fn observe_send(metrics: &Metrics, response: &RawWatchResponse, started: Instant) {
    let took = started.elapsed();
    let events = response.events.len();
    if events > 0 {
        metrics
            .debugging_server_watch_send_loop_watch_stream_duration_seconds
            .observe_duration(took);
        metrics
            .debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds
            .observe(took.as_secs_f64() / events as f64);
    } else if response.created || response.canceled {
        metrics
            .debugging_server_watch_send_loop_control_stream_duration_seconds
            .observe_duration(took);
    } else {
        metrics
            .debugging_server_watch_send_loop_progress_duration_seconds
            .observe_duration(took);
    }
}

fn encode(response: &RawWatchResponse, header: &ResponseHeader) -> Encoded {
    let len = response.encoded_len(header);
    if len < SHARED_EVENT_BYTES * response.events.len().max(1) {
        let mut out = Vec::with_capacity(len);
        response.encode(header, &mut out);
        return Encoded::from(out);
    }
    let mut out = Encoded::builder();
    response.encode_frame(header, out.buffer());
    for event in response.events.iter() {
        RawWatchResponse::event_prefix(event, out.buffer());
        out.share(event);
    }
    out.finish()
}
