//! Snapshot transfer: one POST that carries a MsgSnap, followed by the database image.
//!
//! The image is streamed through a small queue of chunks, and is never fully in memory. If it differs from its
//! announced size, the sender aborts the connection, so that the receiver cannot accept it as complete. A Quorate
//! member gets it in [`crate::parts`] instead.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use api::MemberId;
use api::pb::raftpb::Message;
use bytes::{Bytes, BytesMut};
use tokio::sync::{mpsc, watch};

use crate::body::{Body, RequestBody};
use crate::client::HttpClient;
use crate::codec::put_stream_message;
use crate::hooks::{Level, Value};
use crate::parts::{Parts, PartsReader, PartsSender};
use crate::pipeline::{PostError, check_post_response, post_request};
use crate::shared::Shared;
use crate::status::Status;
use crate::url::UrlPicker;

/// Maximum outgoing snapshots in flight, across all peers.
pub(crate) const SNAPSHOTS_IN_FLIGHT: usize = 16;
/// Capacity of an outgoing image's queue, in chunks.
const IMAGE_QUEUE: usize = 8;

/// An outgoing database image.
pub struct Image {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    size: u64,
    remaining: u64,
    parts: Option<Parts>,
}

/// The producer's end of an [`Image`].
pub struct ImageWriter {
    chunks: mpsc::Sender<io::Result<Bytes>>,
}

/// Creates an image of `size` bytes, and the writer that supplies them.
pub fn image(size: u64) -> (ImageWriter, Image) {
    let (sender, chunks) = mpsc::channel(IMAGE_QUEUE);
    let image = Image {
        chunks,
        size,
        remaining: size,
        parts: None,
    };
    (ImageWriter { chunks: sender }, image)
}

impl ImageWriter {
    /// Like [`ImageWriter::write`], for threads outside the runtime.
    ///
    /// # Errors
    /// The transfer has ended. The caller should stop writing.
    pub fn blocking_write(&self, chunk: Bytes) -> io::Result<()> {
        let sent = self.chunks.blocking_send(Ok(chunk));
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    /// Queues a chunk, and waits while the queue is full.
    ///
    /// # Errors
    /// The transfer has ended. The caller should stop writing.
    pub async fn write(&self, chunk: Bytes) -> io::Result<()> {
        let sent = self.chunks.send(Ok(chunk)).await;
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Image {
    /// Offers the same image as `count` parts, none of them empty. `read` may block. If the peer accepts them, the
    /// [`ImageWriter`] is closed.
    #[must_use]
    pub fn with_parts(self, count: usize, read: impl Fn(usize) -> io::Result<Bytes> + Send + Sync + 'static) -> Image {
        let parts = Some(Parts {
            count,
            read: Arc::new(read),
        });
        Image { parts, ..self }
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let invalid = |text| Poll::Ready(Some(Err(io::Error::new(io::ErrorKind::InvalidData, text))));
        match ready!(self.chunks.poll_recv(cx)) {
            Some(Ok(chunk)) => match self.remaining.checked_sub(chunk.len() as u64) {
                Some(remaining) => {
                    self.remaining = remaining;
                    Poll::Ready(Some(Ok(chunk)))
                }
                None => invalid("the snapshot is longer than its announced size"),
            },
            Some(Err(error)) => Poll::Ready(Some(Err(error))),
            None if self.remaining > 0 => invalid("the snapshot is shorter than its announced size"),
            None => Poll::Ready(None),
        }
    }
}

/// An incoming database image.
pub struct ImageReader(Source);

enum Source {
    /// The image bytes that were read along with the MsgSnap, and the rest.
    Whole(Option<Bytes>, RequestBody),
    Parts(PartsReader),
}

impl ImageReader {
    pub(crate) fn new(first: Bytes, body: RequestBody) -> ImageReader {
        ImageReader(Source::Whole((!first.is_empty()).then_some(first), body))
    }

    pub(crate) fn of_parts(parts: PartsReader) -> ImageReader {
        ImageReader(Source::Parts(parts))
    }

    /// The image's size, if each chunk is one of [`Image::with_parts`]. Those arrive in any order, and can repeat.
    pub fn size_if_in_parts(&self) -> Option<u64> {
        match &self.0 {
            Source::Whole(..) => None,
            Source::Parts(parts) => Some(parts.size),
        }
    }

    /// Returns the next chunk, or `None` once the image is complete.
    ///
    /// # Errors
    /// The sender aborted or timed out. The caller must discard the partial image.
    pub async fn chunk(&mut self) -> Option<io::Result<Bytes>> {
        match &mut self.0 {
            Source::Whole(first @ Some(_), _) => first.take().map(Ok),
            Source::Whole(None, body) => body.chunk().await,
            Source::Parts(parts) => parts.next().await,
        }
    }
}

/// Sends one snapshot to one peer.
pub(crate) struct SnapshotSender {
    pub shared: Arc<Shared>,
    pub peer: MemberId,
    pub urls: Arc<UrlPicker>,
    pub status: Arc<Status>,
    /// The last transfer failed because its parts did not arrive, so the next one is a single stream, as in etcd.
    pub have_parts_failed: Arc<AtomicBool>,
    /// Of all transfers to this peer. It closes when the peer is removed.
    pub highest_term: watch::Receiver<u64>,
}

impl SnapshotSender {
    /// Sends the snapshot, and always reports the outcome to Raft.
    pub(crate) async fn run(mut self, message: Message, image: Image) {
        let started = Instant::now();
        let size = image.size();
        let index = message.snapshot.as_ref().and_then(|s| s.metadata.as_ref()).map_or(0, |m| m.index());
        let fields = [
            ("snapshot-index", Value::from(index)),
            ("remote-peer-id", self.peer.into()),
            ("bytes", size.into()),
        ];
        self.shared.log(Level::Info, "sending database snapshot", &fields);
        self.shared.metrics.snapshot_send_started(self.peer);
        let (term, mut highest_term) = (message.term(), self.highest_term.clone());
        let (sent, is_cancelled) = tokio::select! {
            biased;
            _ = highest_term.wait_for(|highest| *highest > term) => (Err(io::Error::other("stopped").into()), true),
            sent = self.post(message, image) => (sent, false),
        };
        let host = &self.shared.host;
        match sent {
            Ok(bytes) => {
                self.status.activate();
                host.report_snapshot(self.peer, true);
                let [index, peer, size] = fields;
                let fields = [index, peer, size, ("sent-bytes", bytes.into())];
                self.shared.log(Level::Info, "sent database snapshot", &fields);
                self.shared.metrics.sent_bytes(self.peer, bytes);
                self.shared.metrics.snapshot_send_ended(self.peer, Some(started.elapsed()));
            }
            Err(error) => {
                let [index, peer, bytes] = fields;
                let fields = [index, peer, bytes, ("error", Value::from(error.to_string()))];
                self.shared.log(Level::Warn, "failed to send database snapshot", &fields);
                // A later term's transfer, or the peer's removal, says nothing about the connection.
                if !is_cancelled {
                    self.status.deactivate("sendMsgSnap", "post", &error.to_string());
                    host.report_unreachable(self.peer);
                    self.shared.metrics.sent_failure(self.peer);
                }
                host.report_snapshot(self.peer, false);
                self.shared.metrics.snapshot_send_ended(self.peer, None);
            }
        }
    }

    async fn post(&mut self, message: Message, mut image: Image) -> Result<u64, PostError> {
        if let Some(parts) = image.parts.take()
            && !self.have_parts_failed.swap(false, Ordering::Relaxed)
            && let Some(sender) = PartsSender::begin((&self.shared, &self.urls), &message, image.size).await?
        {
            drop(image);
            let sent = sender.send(parts).await;
            let has_failed = matches!(sent, Err(PostError::NoResponse(_) | PostError::Status { .. }));
            self.have_parts_failed.store(has_failed, Ordering::Relaxed);
            return sent;
        }
        // This also limits writes: on a thin link, a full send buffer takes long to accept more.
        let idle_timeout = Some(self.shared.config.timing.snapshot_answer);
        let mut head = BytesMut::new();
        put_stream_message(&message, &mut head);
        let total = head.len() as u64 + image.size();
        let body = Body::Image {
            head: Some(head.freeze()),
            image,
        };
        let url = self.urls.pick();
        let request = post_request(&self.shared, &url, "/raft/snapshot", "application/octet-stream", body)?;
        let mut http_client = HttpClient::new(self.shared.clone(), idle_timeout);
        let response = http_client.send(&url, request).await;
        let result = response
            .map_err(PostError::from)
            .and_then(|(status, body)| check_post_response(&self.shared, self.peer, &url, status, &body));
        if result.is_err() {
            self.urls.mark_failed(&url);
        }
        result.map(|()| total)
    }
}
