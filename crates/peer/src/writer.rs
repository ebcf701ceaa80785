//! The sending side of a stream: the response body of a peer's GET, which lasts until the peer disconnects.
//!
//! Messages wait in a bounded queue, and are batched into one chunk whenever the connection is writable. The sending
//! thread writes the chunk itself if the connection is idle. Otherwise the connection's task does.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use api::MemberId;
use api::pb::raftpb::{Message, MessageType};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::codec::{MsgAppEncoder, put_link_heartbeat, put_msgapp_heartbeat, put_stream_message};
use crate::direct_write::DirectWriter;
use crate::hooks::{Level, Value};
use crate::notes::is_note;
use crate::shared::Shared;
use crate::status::Status;

/// Capacity of a stream's queue, in messages.
pub(crate) const STREAM_QUEUE: usize = 4096;
/// Maximum messages per chunk.
const CHUNK_MESSAGES: usize = 2048;
/// A chunk takes no further message once it has this many bytes.
const CHUNK_BYTES: usize = 128 * 1024;
/// Flushes at shorter intervals are left to the connection's task, which writes larger batches.
const MIN_DIRECT_WRITE_INTERVAL: Duration = Duration::from_micros(300);
/// A placeholder for an HTTP/1.1 chunk size line, wide enough for any chunk.
const CHUNK_SIZE_LINE: &[u8; 10] = b"00000000\r\n";

/// The two streams that a member opens to each peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    MsgApp,
    Message,
}

impl StreamKind {
    /// The name in the URL path.
    pub(crate) fn path_name(self) -> &'static str {
        match self {
            StreamKind::MsgApp => "msgapp",
            StreamKind::Message => "message",
        }
    }

    /// The name in log messages.
    pub(crate) fn log_name(self) -> &'static str {
        match self {
            StreamKind::MsgApp => "stream MsgApp v2",
            StreamKind::Message => "stream Message",
        }
    }
}

/// The state that sending threads share with the connection's task.
struct SendQueue {
    queued: VecDeque<Message>,
    /// The stream ends once `queued` is drained.
    closed: bool,
    /// The connection's task, while it waits for messages.
    task: Option<Waker>,
    /// Bypasses the task. `None` if the connection does not support direct writes.
    direct_writer: Option<DirectWriter>,
    /// A reusable buffer for direct writes.
    chunk: BytesMut,
    /// The time of the last flush that had messages.
    last_flush: Instant,
    /// The time of the last chunk, including link heartbeats.
    last_chunk: Instant,
    idle_timeout: Duration,
}

impl SendQueue {
    /// Whether this process has been paused for so long that the peer has closed the stream. A write would still
    /// succeed, and its proposals would be lost.
    fn has_expired(&self) -> bool {
        self.task.is_some() && self.last_chunk.elapsed() >= self.idle_timeout
    }
}

/// The frame encoder of one connection.
struct Encoder {
    kind: StreamKind,
    msgapp: MsgAppEncoder,
}

impl Encoder {
    /// Moves messages from `queued` to the end of `out`, until the chunk is full.
    fn put(&mut self, queued: &mut VecDeque<Message>, out: &mut BytesMut) {
        let mut messages = 0;
        while messages < CHUNK_MESSAGES && out.len() < CHUNK_BYTES {
            let Some(message) = queued.pop_front() else { return };
            match self.kind {
                StreamKind::MsgApp => self.msgapp.put(&message, out),
                StreamKind::Message => put_stream_message(&message, out),
            }
            messages += 1;
        }
    }
}

/// An attached stream connection.
struct Connection {
    accepts_notes: bool,
    queue: Mutex<SendQueue>,
    /// Used by the connection's task while it has data to write, otherwise by the holder of the `queue` lock.
    encoder: Mutex<Encoder>,
}

/// Returns the message that a stream could not queue.
pub(crate) enum EnqueueError {
    Full(Message),
    /// There is no connection.
    Closed(Message),
}

/// The outgoing stream of one kind to one peer (etcd's `streamWriter`). At most one connection is attached.
pub(crate) struct StreamWriter {
    kind: StreamKind,
    attached: Mutex<Option<Arc<Connection>>>,
    detached: Notify,
}

impl StreamWriter {
    pub(crate) fn new(kind: StreamKind) -> StreamWriter {
        StreamWriter {
            kind,
            attached: Mutex::new(None),
            detached: Notify::new(),
        }
    }

    /// Queues a message, which is sent on the next [`StreamWriter::flush`].
    #[allow(clippy::result_large_err)] // returns the argument to the caller
    pub(crate) fn try_enqueue(&self, message: Message) -> Result<(), EnqueueError> {
        let attached = self.attached.lock();
        let Some(connection) = attached.as_ref().filter(|stream| stream.accepts_notes || !is_note(&message)) else {
            return Err(EnqueueError::Closed(message));
        };
        let mut queue = connection.queue.lock();
        if queue.has_expired() {
            return Err(EnqueueError::Closed(message));
        }
        if queue.queued.len() >= STREAM_QUEUE {
            return Err(EnqueueError::Full(message));
        }
        queue.queued.push_back(message);
        Ok(())
    }

    /// Writes the queued messages directly if the connection is idle. Otherwise wakes the connection's task.
    pub(crate) fn flush(&self, shared: &Shared, peer: MemberId) {
        let Some(connection) = self.attached.lock().clone() else { return };
        let mut queue = connection.queue.lock();
        if queue.queued.is_empty() {
            return;
        }
        let now = Instant::now();
        let write_directly =
            now - std::mem::replace(&mut queue.last_flush, now) > MIN_DIRECT_WRITE_INTERVAL && queue.task.is_some();
        // An unfenced proposal is not retried if it is written to a peer that has exited. Leave it to the task, which
        // first checks for a closed connection.
        let is_unfenced = |message: &Message| message.r#type() == MessageType::MsgProp && message.term() == 0;
        let write_directly = write_directly && !queue.queued.iter().any(is_unfenced);
        if let Some(direct_writer) = queue
            .direct_writer
            .clone()
            .filter(|direct_writer| write_directly && direct_writer.is_idle())
        {
            queue.last_chunk = now;
            let SendQueue { queued, chunk, .. } = &mut *queue;
            chunk.extend_from_slice(CHUNK_SIZE_LINE);
            connection.encoder.lock().put(queued, chunk);
            let length = chunk.len() - CHUNK_SIZE_LINE.len();
            for (position, digit) in chunk[..CHUNK_SIZE_LINE.len() - 2].iter_mut().rev().enumerate() {
                *digit = b"0123456789abcdef"[length >> (4 * position) & 15];
            }
            chunk.extend_from_slice(b"\r\n");
            shared.metrics.sent_bytes(peer, length as u64);
            let is_written = direct_writer.write(chunk);
            chunk.clear();
            if chunk.capacity() > CHUNK_BYTES {
                *chunk = BytesMut::new();
            }
            if is_written && queued.is_empty() {
                return;
            }
        }
        let task = queue.task.take();
        // The task may run at once, and needs the lock.
        drop(queue);
        if let Some(task) = task {
            task.wake();
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.attached.lock().is_some()
    }

    /// Waits until no connection is attached.
    pub(crate) async fn closed(&self) {
        loop {
            let detached = self.detached.notified();
            if !self.is_open() {
                return;
            }
            detached.await;
        }
    }

    /// Ends the stream once the queued messages are written.
    pub(crate) fn close(&self) {
        if let Some(connection) = self.attached.lock().take() {
            close(&connection.queue);
        }
    }

    /// Attaches a new connection, closes any previous one, and returns the response body.
    pub(crate) fn attach(
        self: &Arc<StreamWriter>,
        shared: &Arc<Shared>,
        peer: MemberId,
        status: &Arc<Status>,
        direct_writer: Option<DirectWriter>,
        accepts_notes: bool,
    ) -> StreamBody {
        if let Some(direct_writer) = &direct_writer {
            // The response headers must be written first.
            direct_writer.block_until_flush();
        }
        let queue = SendQueue {
            queued: VecDeque::new(),
            closed: false,
            task: None,
            direct_writer: direct_writer.clone(),
            chunk: BytesMut::new(),
            last_flush: Instant::now(),
            last_chunk: Instant::now(),
            idle_timeout: shared.config.timing.silence,
        };
        let encoder = Encoder {
            kind: self.kind,
            msgapp: MsgAppEncoder::default(),
        };
        let connection = Arc::new(Connection {
            accepts_notes,
            queue: Mutex::new(queue),
            encoder: Mutex::new(encoder),
        });
        let replaced = self.attached.lock().replace(connection.clone());
        status.activate();
        let fields = [
            ("stream-writer-type", Value::from(self.kind.log_name())),
            ("remote-peer-id", peer.into()),
        ];
        let message = if replaced.is_some() {
            "closed TCP streaming connection with remote peer; established a new one"
        } else {
            "established TCP streaming connection with remote peer"
        };
        shared.log(Level::Info, message, &fields);
        if let Some(replaced) = replaced {
            close(&replaced.queue);
        }
        let period = shared.config.timing.link_heartbeat;
        let mut heartbeat = interval_at(Instant::now() + period, period);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        StreamBody {
            shared: shared.clone(),
            peer,
            status: status.clone(),
            writer: self.clone(),
            connection,
            direct_writer,
            batch: VecDeque::new(),
            heartbeat,
        }
    }

    /// Detaches `connection`. Returns false if it was already replaced or closed.
    fn detach(&self, connection: &Arc<Connection>) -> bool {
        let mut attached = self.attached.lock();
        let current = attached.as_ref().is_some_and(|attached| Arc::ptr_eq(attached, connection));
        if current {
            *attached = None;
            self.detached.notify_waiters();
        }
        current
    }
}

fn close(queue: &Mutex<SendQueue>) {
    let task = {
        let mut queue = queue.lock();
        queue.closed = true;
        queue.task.take()
    };
    if let Some(task) = task {
        task.wake();
    }
}

/// The response body of one stream connection.
pub struct StreamBody {
    shared: Arc<Shared>,
    peer: MemberId,
    status: Arc<Status>,
    writer: Arc<StreamWriter>,
    connection: Arc<Connection>,
    direct_writer: Option<DirectWriter>,
    /// Messages taken from the queue, so that they can be encoded without holding its lock.
    batch: VecDeque<Message>,
    heartbeat: Interval,
}

impl StreamBody {
    pub(crate) fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut out = BytesMut::new();
        // Link heartbeats are sent at a fixed interval, even on a busy stream.
        if self.heartbeat.poll_tick(cx).is_ready() {
            match self.writer.kind {
                StreamKind::MsgApp => put_msgapp_heartbeat(&mut out),
                StreamKind::Message => put_link_heartbeat(&mut out),
            }
        }
        let mut queue = self.connection.queue.lock();
        if self.batch.is_empty() {
            if queue.has_expired() {
                return Poll::Ready(None);
            }
            std::mem::swap(&mut self.batch, &mut queue.queued);
            if self.batch.is_empty() && out.is_empty() {
                if queue.closed {
                    return Poll::Ready(None);
                }
                // `poll_tick` returned `Pending`, since `out` is empty, so the heartbeat timer has the waker too.
                queue.task = Some(cx.waker().clone());
                return Poll::Pending;
            }
            queue.task = None;
        }
        queue.last_chunk = Instant::now();
        drop(queue);
        self.connection.encoder.lock().put(&mut self.batch, &mut out);
        if let Some(direct_writer) = &self.direct_writer {
            direct_writer.block_until_flush();
        }
        self.shared.metrics.sent_bytes(self.peer, out.len() as u64);
        Poll::Ready(Some(out.freeze()))
    }
}

impl Drop for StreamBody {
    /// If the connection is still attached, the peer or the network closed it: reports that, and the unsent messages.
    fn drop(&mut self) {
        if !self.writer.detach(&self.connection) {
            return;
        }
        self.status.deactivate(self.writer.kind.log_name(), "write", "connection closed");
        let fields = [
            ("stream-writer-type", Value::from(self.writer.kind.log_name())),
            ("remote-peer-id", self.peer.into()),
        ];
        self.shared
            .log(Level::Warn, "lost TCP streaming connection with remote peer", &fields);
        let queued = std::mem::take(&mut self.connection.queue.lock().queued);
        let unsent = self.batch.drain(..).chain(queued);
        unsent.for_each(|message| self.shared.report_unsent(self.peer, message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(idle_timeout: Duration, task: Option<Waker>) -> bool {
        let (kind, now) = (StreamKind::Message, Instant::now());
        let queue = SendQueue {
            queued: VecDeque::new(),
            closed: false,
            task,
            direct_writer: None,
            chunk: BytesMut::new(),
            last_flush: now,
            last_chunk: now,
            idle_timeout,
        };
        let writer = StreamWriter::new(kind);
        *writer.attached.lock() = Some(Arc::new(Connection {
            accepts_notes: false,
            queue: Mutex::new(queue),
            encoder: Mutex::new(Encoder {
                kind,
                msgapp: MsgAppEncoder::default(),
            }),
        }));
        writer.try_enqueue(Message::default()).is_ok()
    }

    #[test]
    fn a_stream_expires_only_while_its_task_is_idle() {
        assert!(accepts(Duration::MAX, Some(Waker::noop().clone())));
        assert!(!accepts(Duration::ZERO, Some(Waker::noop().clone())));
        assert!(accepts(Duration::ZERO, None));
    }
}
