//! The sending side of a transfer in parts.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::pb::raftpb::Message;
use bytes::Bytes;
use http::StatusCode;
use tokio::time::Instant;

use super::{PATH, PROGRESS_PATH, SIZE_HEADER};
use crate::body::Body;
use crate::client::{HttpClient, Unanswered};
use crate::codec::encode_message;
use crate::hooks::Value;
use crate::pipeline::{PostError, post_request};
use crate::shared::Shared;
use crate::url::UrlPicker;

/// A request that keeps failing for this long ends the transfer.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// In bytes per second. A peer that verifies the image more slowly is taken to hang.
const MIN_VERIFY_RATE: u64 = 10 << 20;
const CONTENT_TYPE: &str = "application/octet-stream";

/// An image as numbered parts, none of them empty. `read` may block.
pub(crate) struct Parts {
    pub count: usize,
    pub read: Arc<dyn Fn(usize) -> io::Result<Bytes> + Send + Sync>,
}

/// A transfer that its receiver has accepted.
pub(crate) struct PartsSender<'s> {
    shared: &'s Arc<Shared>,
    urls: &'s UrlPicker,
    path: String,
    size: u64,
}

fn client(shared: &Arc<Shared>) -> HttpClient {
    HttpClient::new(shared.clone(), Some(shared.config.timing.post_answer))
}

/// Behind a buffering relay, a part can take any time after its last write. [`PartsSender::stalled`] limits that.
fn client_without_deadlines(shared: &Arc<Shared>) -> HttpClient {
    HttpClient::new(shared.clone(), None)
}

fn refusal(reason: &[u8]) -> PostError {
    io::Error::other(String::from_utf8_lossy(reason).trim_end()).into()
}

/// A proxy gives a server error while it cannot reach the peer.
fn is_temporary(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT
}

impl<'s> PartsSender<'s> {
    /// `None` if the peer does not know this request.
    pub(crate) async fn begin(
        (shared, urls): (&'s Arc<Shared>, &'s UrlPicker),
        message: &Message,
        size: u64,
    ) -> Result<Option<PartsSender<'s>>, PostError> {
        let url = urls.pick();
        let mut request = post_request(shared, &url, PATH, CONTENT_TYPE, Body::full(encode_message(message)))?;
        request.headers_mut().insert(SIZE_HEADER, size.into());
        let (status, body) = client(shared).send(&url, request).await.inspect_err(|_| urls.mark_failed(&url))?;
        if status == StatusCode::CONFLICT {
            return Err(refusal(&body));
        }
        if is_temporary(status) {
            urls.mark_failed(&url);
            return Err(PostError::Status {
                status,
                url: url.to_string(),
            });
        }
        let token = std::str::from_utf8(&body).ok().and_then(|token| token.parse::<u64>().ok());
        let path = token
            .filter(|_| status == StatusCode::CREATED)
            .map(|token| format!("{PATH}/{token}"));
        Ok(path.map(|path| PartsSender { shared, urls, path, size }))
    }

    /// Returns the number of bytes sent, once the peer has passed the snapshot to Raft.
    pub(crate) async fn send(self, parts: Parts) -> Result<u64, PostError> {
        let next = AtomicUsize::new(0);
        // Several at once, so that reading, compression, the network and the receiver's disk overlap.
        let worker = || self.send_some(&parts, &next);
        let sent = tokio::try_join!(worker(), worker(), worker(), worker())?;
        // This releases the image's pages while the peer verifies it.
        drop(parts);
        let mut client = client(self.shared);
        let timeout = self.shared.config.timing.snapshot_answer + Duration::from_secs(self.size / MIN_VERIFY_RATE);
        let deadline = Instant::now() + timeout;
        while self.post(&mut client, Bytes::new()).await? == StatusCode::ACCEPTED {
            if Instant::now() >= deadline {
                return Err(io::Error::other("the peer has not finished verifying the snapshot in time").into());
            }
        }
        Ok(<[u64; 4]>::from(sent).iter().sum())
    }

    async fn send_some(&self, parts: &Parts, next: &AtomicUsize) -> Result<u64, PostError> {
        let (mut client, mut sent) = (client_without_deadlines(self.shared), 0);
        while let Some(number) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|number| *number < parts.count) {
            let read = parts.read.clone();
            let part = tokio::task::spawn_blocking(move || read(number))
                .await
                .map_err(io::Error::other)??;
            sent += part.len() as u64;
            self.post(&mut client, part).await?;
        }
        Ok(sent)
    }

    /// Completes when two polls in a row fail, or show that no further data has arrived.
    async fn stalled(&self) {
        let timing = &self.shared.config.timing;
        let interval = timing.post_answer / 3;
        tokio::time::sleep(interval).await;
        let (mut received, mut misses) = (None, 0);
        while misses < 2 {
            let asked = tokio::time::timeout(interval, self.ask_for_progress());
            let (response, ()) = tokio::join!(asked, tokio::time::sleep(interval));
            let total = match response.ok().flatten() {
                Some((StatusCode::OK, body)) => {
                    std::str::from_utf8(&body).ok().and_then(|text| text.parse::<u64>().ok())
                }
                // An earlier release does not tell, so the part gets as long as the whole file would.
                Some((StatusCode::CONFLICT, _)) => return tokio::time::sleep(timing.snapshot_answer).await,
                _ => None,
            };
            misses = if total > received { 0 } else { misses + 1 };
            received = received.max(total);
        }
    }

    async fn ask_for_progress(&self) -> Option<(StatusCode, Bytes)> {
        let url = self.urls.pick();
        let request = post_request(self.shared, &url, PROGRESS_PATH, CONTENT_TYPE, Body::full(Bytes::new())).ok()?;
        client(self.shared).send(&url, request).await.ok()
    }

    /// Repeats the request until the peer itself responds.
    async fn post(&self, client: &mut HttpClient, body: Bytes) -> Result<StatusCode, PostError> {
        let (mut first_failure, mut pause) = (None, self.shared.config.timing.redial);
        loop {
            let url = self.urls.pick();
            let request = post_request(self.shared, &url, &self.path, CONTENT_TYPE, Body::full(body.clone()))?;
            let response = tokio::select! {
                response = client.send(&url, request) => response,
                () = self.stalled() => {
                    client.disconnect();
                    Err(Unanswered::Lost(io::Error::new(io::ErrorKind::TimedOut, "no more data reaches the peer")))
                }
            };
            let error = match response {
                Ok((status @ (StatusCode::NO_CONTENT | StatusCode::ACCEPTED), _)) => return Ok(status),
                Ok((StatusCode::CONFLICT, reason)) => return Err(refusal(&reason)),
                Ok((status, _)) => {
                    let error = PostError::Status {
                        status,
                        url: url.to_string(),
                    };
                    if !is_temporary(status) {
                        return Err(error);
                    }
                    error
                }
                Err(error) => error.into(),
            };
            self.urls.mark_failed(&url);
            if first_failure.get_or_insert_with(Instant::now).elapsed() >= RESUME_TIMEOUT {
                return Err(error);
            }
            let fields = [("error", Value::from(error.to_string()))];
            self.shared
                .warn_rate_limited("failed to send a part of a database snapshot; retrying", &fields);
            tokio::time::sleep(pause).await;
            pause = MAX_PAUSE.min(2 * pause);
        }
    }
}
