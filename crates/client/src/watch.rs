//! A watch that resumes after its connection fails.

use std::time::Duration;

use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use api::{Code, Error, Status};

use crate::channel::is_stale_token;
use crate::{Client, Receiver, Sender};

/// The delay before reopening the stream.
const PAUSE: Duration = Duration::from_millis(100);

/// One watch on its own stream. If the stream fails, the watch resumes after the last event that it returned.
pub struct Watch {
    client: Client,
    request: WatchCreateRequest,
    stream: Option<(Sender<WatchRequest>, Receiver<WatchResponse>)>,
    /// Token rejections since the last response.
    rejections: u32,
}

impl Watch {
    /// The watch starts on the first call of [`Watch::next`].
    pub fn new(client: &Client, request: WatchCreateRequest) -> Watch {
        Watch {
            client: client.clone(),
            request,
            stream: None,
            rejections: 0,
        }
    }

    /// Returns the next response with events, a progress notification or a cancellation (`canceled`). Cancel safe.
    ///
    /// # Errors
    /// A status that is not retryable.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            let Some((_, receiver)) = &mut self.stream else {
                match self.begin().await {
                    Ok(stream) => self.stream = Some(stream),
                    Err(error) => self.pause(error).await?,
                }
                continue;
            };
            let next = receiver.message().await;
            let is_rejected = match &next {
                Ok(Some(answer)) => answer.created && is_stale_token(&answer.cancel_reason),
                Ok(None) => false,
                Err(error) => is_stale_token(&error.message),
            };
            self.rejections = if is_rejected { self.rejections + 1 } else { 0 };
            if is_rejected && self.client.may_log_in(self.rejections) {
                receiver.reject_token();
                self.stream = None;
                continue;
            }
            match next {
                Ok(Some(answer)) => {
                    self.remember(&answer);
                    if answer.canceled || !answer.created {
                        return Ok(answer);
                    }
                }
                Ok(None) => self.pause(Status::new(Code::Unavailable, "the stream has ended")).await?,
                Err(error) => self.pause(error).await?,
            }
        }
    }

    /// Requests a progress notification, which [`Watch::next`] returns. Does nothing while no stream is open.
    pub async fn request_progress(&self) {
        if let Some((sender, _)) = &self.stream {
            let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
            // If the stream has ended, `next` reopens it.
            let _ = sender
                .send(&WatchRequest {
                    request_union: Some(progress),
                })
                .await;
        }
    }

    async fn begin(&self) -> Result<(Sender<WatchRequest>, Receiver<WatchResponse>), Status> {
        let (sender, receiver) = self.client.watch().await?;
        let create = RequestUnion::CreateRequest(self.request.clone());
        // If the stream has already ended, the receiver reports the status.
        let _ = sender
            .send(&WatchRequest {
                request_union: Some(create),
            })
            .await;
        Ok((sender, receiver))
    }

    /// Advances the revision at which a new stream would resume.
    fn remember(&mut self, answer: &WatchResponse) {
        let revision = answer.header.as_ref().map_or(0, |header| header.revision);
        let next = match answer.events.last().and_then(|event| event.kv.as_ref()) {
            Some(last) => last.mod_revision + 1,
            None if answer.canceled => return,
            // Without a start revision, the watch begins after the revision at which it was created.
            None if answer.created && self.request.start_revision == 0 => revision + 1,
            None if answer.created => return,
            // A progress notification: all events up to this revision were delivered.
            None => revision + 1,
        };
        self.request.start_revision = next.max(self.request.start_revision);
    }

    /// Drops the stream, and waits before a retry. Returns `error` if it is not retryable.
    async fn pause(&mut self, error: Status) -> Result<(), Status> {
        self.stream = None;
        let halts = !matches!(error.code, Code::Unavailable | Code::Internal) || error.is(Error::NoLeader);
        if halts {
            return Err(error);
        }
        tokio::time::sleep(PAUSE).await;
        Ok(())
    }
}
