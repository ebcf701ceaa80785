//! A watch that resumes after its connection fails.

use std::time::Duration;

use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use api::{Code, Error, Status};

use crate::channel::is_stale_token;
use crate::{Client, Receiver, Sender};

/// The delay before reopening the stream.
const RETRY_DELAY: Duration = Duration::from_millis(100);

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
            client: client.with_movable_streams(),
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
                match self.open_stream().await {
                    Ok(stream) => self.stream = Some(stream),
                    Err(error) => self.back_off(error).await?,
                }
                continue;
            };
            let next = receiver.message().await;
            let is_rejected = match &next {
                Ok(Some(response)) => response.created && is_stale_token(&response.cancel_reason),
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
                Ok(Some(response)) => {
                    self.advance_start_revision(&response);
                    if response.canceled || !response.created {
                        return Ok(response);
                    }
                }
                Ok(None) => self.back_off(Status::new(Code::Unavailable, "the stream has ended")).await?,
                Err(error) => self.back_off(error).await?,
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

    async fn open_stream(&self) -> Result<(Sender<WatchRequest>, Receiver<WatchResponse>), Status> {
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
    fn advance_start_revision(&mut self, response: &WatchResponse) {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let next = match response.events.last().and_then(|event| event.kv.as_ref()) {
            Some(last) => last.mod_revision + 1,
            None if response.canceled => return,
            // Without a start revision, the watch begins after the revision at which it was created.
            None if response.created && self.request.start_revision == 0 => revision + 1,
            None if response.created => return,
            // A progress notification: all events up to this revision were delivered.
            None => revision + 1,
        };
        self.request.start_revision = next.max(self.request.start_revision);
    }

    /// Drops the stream, and waits before a retry. Returns `error` if it is not retryable.
    async fn back_off(&mut self, error: Status) -> Result<(), Status> {
        self.stream = None;
        let is_fatal = !matches!(error.code, Code::Unavailable | Code::Internal) || error.is(Error::NoLeader);
        if is_fatal {
            return Err(error);
        }
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }
}
