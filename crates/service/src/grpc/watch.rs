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
use mvcc::watch::{HistoryError, Polled, WatchAnswer, WatchStream, progress_interval};
use recorder::{Client, Counts, event_key};
use telemetry::metrics::Metrics;
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;
use world::Rng;

use super::rights::Rights;
use super::streams::{Answers, Requests};
use super::{Method, decode};
use crate::auth::Caller;
use crate::node::Node;

/// The stream reads no further request while this many responses are queued.
const MOST_WAITING: usize = 1024;

/// Events of at least this average size are sent from their shared buffers, without a copy.
const SHARED_EVENT_BYTES: usize = 4096;

/// Serves a watch stream until the client cancels it or an error occurs.
pub async fn serve(node: Arc<Node>, caller: Caller, mut requests: Requests, answers: Answers) -> Result<(), Status> {
    let wake = Arc::new(Notify::new());
    let waker = wake.clone();
    let stream = Arc::new(node.store().watch_hub().open_stream(Arc::new(move || waker.notify_one())));
    let interval = progress_interval(node.limits().watch_progress_interval, world::os::SplitMix::from_os().next_u64());
    let mut progress = tokio::time::interval_at(tokio::time::Instant::now() + interval, interval);
    progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut outlet = Outlet::new(&node, &caller, &stream, &answers);
    let (mut half_closed, mut asked, mut lagging) = (false, false, None);
    loop {
        // After a request for old revisions, read the requests that follow it first, so that one scan of the history
        // serves them all.
        if !(std::mem::take(&mut asked) && stream.is_behind()) {
            outlet.send().await?;
        }
        let stuck = outlet.has_more() && !answers.is_ready();
        lagging = (stuck || stream.is_behind()).then(|| lagging.unwrap_or_else(|| node.mark_lagging(&stream, &caller)));
        tokio::select! {
            biased;
            request = requests.next(), if !half_closed && stream.backlog() < MOST_WAITING => match request {
                Ok(Some(message)) => {
                    if let Some(tracer) = node.tracer() {
                        tracer.note(&caller, Method::Watch, &message);
                    }
                    let request = decode::<WatchRequest>(message.clone())?;
                    let permitted = outlet.rights.check(&node, &request).await;
                    if matches!(request.request_union, Some(RequestUnion::CreateRequest(_))) {
                        node.audit_stream(Method::Watch, &caller, &message, &permitted);
                    }
                    match permitted {
                        Ok(()) => stream.handle(request),
                        Err(status) => stream.refuse(&status.to_string()),
                    }
                    (outlet.more, asked) = (true, true);
                }
                // The client has closed its side of the stream, but still receives events.
                Ok(None) => half_closed = true,
                Err(status) if status.code == Code::Canceled => return Err(Error::WatchCanceled.into()),
                Err(status) => {
                    node.metrics().network_server_stream_failures_total.with(&["receive", "watch"]).inc();
                    return Err(status);
                }
            },
            () = wake.notified() => outlet.more = true,
            _ = progress.tick(), if !stuck => {
                stream.notify_progress();
                outlet.more = true;
            }
            ready = answers.ready(), if stuck => ready.map_err(|_| Error::WatchCanceled)?,
            () = answers.closed() => return Err(Error::WatchCanceled.into()),
            () = std::future::ready(()), if outlet.has_more() && !stuck => {}
        }
    }
}

/// Moves responses from the hub to the client, only while the client can accept them.
struct Outlet<'s> {
    node: &'s Arc<Node>,
    caller: &'s Caller,
    stream: &'s Arc<WatchStream>,
    answers: &'s Answers,
    rights: Rights<'s>,
    client: Client,
    /// The hub may have more responses.
    more: bool,
    /// Responses taken from the hub, in reverse order. `header` was read just before them.
    taken: Vec<WatchAnswer>,
    header: ResponseHeader,
}

impl<'s> Outlet<'s> {
    fn new(node: &'s Arc<Node>, caller: &'s Caller, stream: &'s Arc<WatchStream>, answers: &'s Answers) -> Outlet<'s> {
        Outlet {
            node,
            caller,
            stream,
            answers,
            rights: Rights::new(node, caller),
            client: Client::default(),
            more: false,
            taken: Vec::new(),
            header: ResponseHeader::default(),
        }
    }

    /// Sends until the hub is drained or the client blocks. A lagging stream returns after one batch of history, so
    /// that the caller can read requests in between.
    async fn send(&mut self) -> Result<(), Status> {
        let mut polled = false;
        while (self.more || !self.taken.is_empty()) && self.answers.is_ready() {
            let Some(answer) = self.taken.pop() else {
                if std::mem::replace(&mut polled, true) && self.stream.is_behind() {
                    break;
                }
                self.header = self.node.header(0);
                self.more =
                    poll(self.node, self.caller, self.stream, &self.header, &mut self.taken).await? == Polled::More;
                self.rights.review(self.node, self.stream, &mut self.taken).await;
                self.taken.reverse();
                continue;
            };
            let begun = Instant::now();
            failpoint("beforeSendWatchResponse").await;
            self.answers.send(encode(&answer, &self.header)).await?;
            sent(self.node.metrics(), &answer, begun);
            self.count(&answer);
        }
        Ok(())
    }

    fn count(&mut self, answer: &WatchAnswer) {
        let traffic = &self.node.recorder().traffic;
        if !traffic.is_sampling() {
            return;
        }
        // A JWT is too expensive to verify for every response.
        if self.client.user.is_none() {
            self.client = self.node.traffic_client(self.caller);
        }
        for event in answer.events.iter() {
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
        self.more || !self.taken.is_empty()
    }
}

/// Appends the hub's responses to `ready`. A lagging stream has to read history, which runs on the read pool so that it
/// blocks neither this connection's other calls nor this thread's other connections.
async fn poll(
    node: &Arc<Node>,
    caller: &Caller,
    stream: &Arc<WatchStream>,
    header: &ResponseHeader,
    ready: &mut Vec<WatchAnswer>,
) -> Result<Polled, Status> {
    let failed = |error: HistoryError| Status::new(Code::Unknown, error.to_string());
    if !stream.is_behind() {
        return stream.poll(node.store(), header, ready).map_err(failed);
    }
    let (here, stream, header) = (node.clone(), stream.clone(), *header);
    let catch_up = move || {
        let mut ready = Vec::new();
        let polled = stream.poll(here.store(), &header, &mut ready)?;
        Ok((polled, ready))
    };
    let (polled, more) = node.pools().reads.run(caller.client(), catch_up).await?.map_err(failed)?;
    ready.extend(more);
    Ok(polled)
}

/// Records the time to send a response in etcd's send loop metrics.
fn sent(metrics: &Metrics, answer: &WatchAnswer, begun: Instant) {
    let took = begun.elapsed();
    let events = answer.events.len();
    if events > 0 {
        metrics
            .debugging_server_watch_send_loop_watch_stream_duration_seconds
            .observe_duration(took);
        metrics
            .debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds
            .observe(took.as_secs_f64() / events as f64);
    } else if answer.created || answer.canceled {
        metrics
            .debugging_server_watch_send_loop_control_stream_duration_seconds
            .observe_duration(took);
    } else {
        metrics
            .debugging_server_watch_send_loop_progress_duration_seconds
            .observe_duration(took);
    }
}

fn encode(answer: &WatchAnswer, header: &ResponseHeader) -> Encoded {
    let len = answer.encoded_len(header);
    if len < SHARED_EVENT_BYTES * answer.events.len().max(1) {
        let mut out = Vec::with_capacity(len);
        answer.encode(header, &mut out);
        return Encoded::from(out);
    }
    let mut out = Encoded::builder();
    answer.encode_frame(header, out.buffer());
    for event in answer.events.iter() {
        WatchAnswer::event_prefix(event, out.buffer());
        out.share(event);
    }
    out.finish()
}
