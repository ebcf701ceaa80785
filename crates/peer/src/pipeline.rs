//! The pipeline: one POST per message, for peers without an open stream and for remotes.

use std::io;
use std::sync::Arc;

use api::MemberId;
use api::pb::raftpb::{Message, MessageType};
use http::{HeaderValue, Method, Request, StatusCode};
use tokio::sync::{
    Mutex,
    mpsc::{self, error::TrySendError},
    watch,
};

use crate::body::Body;
use crate::client::{self, HttpClient, Unanswered};
use crate::codec::encode_message;
use crate::reader::precondition_error;
use crate::shared::{Shared, Task};
use crate::status::Status;
use crate::url::{PeerUrl, UrlPicker};

/// Capacity of a pipeline's queue, in messages.
pub(crate) const PIPELINE_QUEUE: usize = 64;
/// Maximum POSTs in flight per pipeline.
const WORKERS: usize = 4;

pub(crate) struct Pipeline {
    queue: mpsc::Sender<Message>,
    reset: watch::Sender<()>,
    _workers: Vec<Task>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum PostError {
    #[error(transparent)]
    NoResponse(#[from] Unanswered),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Precondition(String),
    #[error("unexpected http status {status} while posting to {url}")]
    Status { status: StatusCode, url: String },
}

impl Pipeline {
    pub(crate) fn start(shared: &Arc<Shared>, peer: MemberId, urls: &Arc<UrlPicker>, status: &Arc<Status>) -> Pipeline {
        let (queue, queued) = mpsc::channel(PIPELINE_QUEUE);
        let queued = Arc::new(Mutex::new(queued));
        let reset = watch::Sender::new(());
        let worker = |_| {
            let worker = Worker {
                shared: shared.clone(),
                peer,
                urls: urls.clone(),
                status: status.clone(),
                queued: queued.clone(),
                http_client: HttpClient::new(shared.clone(), Some(shared.config.timing.post_answer)),
            };
            Task::spawn(shared, worker.run(reset.subscribe()))
        };
        Pipeline {
            queue,
            _workers: (0..WORKERS).map(worker).collect(),
            reset,
        }
    }

    /// A send on it closes the pipeline's connections, with the POSTs in flight. Whatever silenced a stream has
    /// probably silenced them too.
    pub(crate) fn reset_signal(&self) -> watch::Sender<()> {
        self.reset.clone()
    }

    /// Returns the message if the queue is full.
    #[allow(clippy::result_large_err)] // returns the argument to the caller
    pub(crate) fn try_enqueue(&self, message: Message) -> Result<(), Message> {
        self.queue.try_send(message).map_err(|error| match error {
            TrySendError::Full(message) | TrySendError::Closed(message) => message,
        })
    }
}

struct Worker {
    shared: Arc<Shared>,
    peer: MemberId,
    urls: Arc<UrlPicker>,
    status: Arc<Status>,
    queued: Arc<Mutex<mpsc::Receiver<Message>>>,
    http_client: HttpClient,
}

impl Worker {
    async fn run(mut self, mut reset: watch::Receiver<()>) {
        loop {
            let next = self.queued.lock().await.recv().await;
            let Some(message) = next else {
                return;
            };
            if reset.has_changed().unwrap_or(false) {
                reset.mark_unchanged();
                self.http_client.disconnect();
            }
            // The host waits for the result of a MsgSnap.
            let may_abandon = message.r#type() != MessageType::MsgSnap;
            tokio::select! {
                () = self.post(message) => {}
                Ok(()) = reset.changed(), if may_abandon => {
                    self.http_client.disconnect();
                    self.shared.host.report_unreachable(self.peer);
                }
            }
        }
    }

    async fn post(&mut self, message: Message) {
        let body = encode_message(&message);
        let length = body.len() as u64;
        let is_snapshot = message.r#type() == MessageType::MsgSnap;
        let url = self.urls.pick();
        let posted = match post_request(&self.shared, &url, "/raft", "application/protobuf", Body::full(body)) {
            Ok(request) => self.http_client.send(&url, request).await.map_err(PostError::from),
            Err(error) => Err(error.into()),
        };
        let result =
            posted.and_then(|(status, body)| check_post_response(&self.shared, self.peer, &url, status, &body));
        match result {
            Ok(()) => {
                self.status.activate();
                self.shared.metrics.sent_bytes(self.peer, length);
            }
            Err(error) => {
                self.urls.mark_failed(&url);
                self.status.deactivate("pipeline", "write", &error.to_string());
                match error {
                    PostError::NoResponse(Unanswered::Unsent(_)) => self.shared.report_unsent(self.peer, message),
                    _ => self.shared.host.report_unreachable(self.peer),
                }
                self.shared.metrics.sent_failure(self.peer);
                if is_snapshot {
                    self.shared.host.report_snapshot(self.peer, false);
                }
                return;
            }
        }
        if is_snapshot {
            self.shared.host.report_snapshot(self.peer, true);
        }
    }
}

/// Builds a POST with the headers that identify this member.
pub(crate) fn post_request(
    shared: &Shared,
    url: &PeerUrl,
    path: &str,
    content_type: &'static str,
    body: Body,
) -> io::Result<Request<Body>> {
    let mut request = client::request(url, Method::POST, path).body(body).map_err(io::Error::other)?;
    request.headers_mut().extend(shared.headers.clone());
    request.headers_mut().insert("content-type", HeaderValue::from_static(content_type));
    Ok(request)
}

/// Checks the response to a message or snapshot POST. Only stream responses can report this member's removal.
pub(crate) fn check_post_response(
    shared: &Shared,
    peer: MemberId,
    url: &PeerUrl,
    status: StatusCode,
    body: &[u8],
) -> Result<(), PostError> {
    match status {
        StatusCode::NO_CONTENT => Ok(()),
        StatusCode::PRECONDITION_FAILED => Err(PostError::Precondition(precondition_error(shared, peer, body))),
        status => Err(PostError::Status {
            status,
            url: url.to_string(),
        }),
    }
}
