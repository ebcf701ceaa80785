//! Our half of a stream: the body of the answer to a peer's GET, endless until the peer goes.
//!
//! Messages queue up, within bounds; whatever is there when the connection can take more becomes one chunk, so that one
//! write carries many frames. Who brings them writes them, if the connection rests, else its task does.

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
use crate::outlet::Outlet;
use crate::seam::{Level, Value};
use crate::shared::Shared;
use crate::status::Status;

/// Messages that wait for a stream.
pub const STREAM_QUEUE: usize = 4096;
/// Messages after which a chunk goes out even if more wait.
const CHUNK_MESSAGES: usize = 2048;
/// Bytes after which a chunk goes out even if more wait.
const CHUNK_BYTES: usize = 128 * 1024;
/// Who has messages more often than this leaves them to the connection's task, which writes more at a time.
const REST: Duration = Duration::from_micros(300);
/// A chunk's length as HTTP/1.1 has it, in as many digits as any takes.
const CHUNK_HEAD: &[u8; 10] = b"00000000\r\n";

/// The two streams between two members, in each direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    MsgApp,
    Message,
}

impl StreamKind {
    /// As in the path.
    pub fn path_name(self) -> &'static str {
        match self {
            StreamKind::MsgApp => "msgapp",
            StreamKind::Message => "message",
        }
    }

    /// As in the log.
    pub fn log_name(self) -> &'static str {
        match self {
            StreamKind::MsgApp => "stream MsgApp v2",
            StreamKind::Message => "stream Message",
        }
    }
}

/// A connection's stream, between those who have messages and the connection's task.
struct Line {
    queued: VecDeque<Message>,
    /// Ends after what is queued.
    closed: bool,
    /// The connection's task, while it waits for messages.
    task: Option<Waker>,
    /// The way past the task.
    outlet: Option<Outlet>,
    /// Reused for what takes that way.
    chunk: BytesMut,
    /// When somebody last had messages.
    pushed: Instant,
}

/// What the messages of one connection become.
struct Encoder {
    kind: StreamKind,
    msgapp: MsgAppEncoder,
}

impl Encoder {
    /// Puts the messages, or as many as one chunk takes, behind what is there.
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

/// A connection, as its peer's slot has it.
struct Connection {
    line: Mutex<Line>,
    /// Belongs to the connection's task while it has something to write, else to who holds the line.
    encoder: Mutex<Encoder>,
}

/// A message that a stream does not take.
pub(crate) enum Unqueued {
    Full(Message),
    /// There is no connection.
    Closed(Message),
}

/// The place where a peer's connection of one kind is attached.
pub(crate) struct Slot {
    kind: StreamKind,
    attached: Mutex<Option<Arc<Connection>>>,
    detached: Notify,
}

impl Slot {
    pub fn new(kind: StreamKind) -> Slot {
        Slot {
            kind,
            attached: Mutex::new(None),
            detached: Notify::new(),
        }
    }

    /// Queues the message if there is room for it. It leaves with the next [`Slot::push`].
    #[allow(clippy::result_large_err)] // it is what came in
    pub fn offer(&self, message: Message) -> Result<(), Unqueued> {
        let attached = self.attached.lock();
        let Some(connection) = &*attached else {
            return Err(Unqueued::Closed(message));
        };
        let mut line = connection.line.lock();
        if line.queued.len() >= STREAM_QUEUE {
            return Err(Unqueued::Full(message));
        }
        line.queued.push_back(message);
        Ok(())
    }

    /// Writes what is queued if the connection rests, else has its task do it.
    pub fn push(&self, shared: &Shared, peer: MemberId) {
        let Some(connection) = self.attached.lock().clone() else { return };
        let mut line = connection.line.lock();
        if line.queued.is_empty() {
            return;
        }
        let now = Instant::now();
        let rests = now - std::mem::replace(&mut line.pushed, now) > REST && line.task.is_some();
        // Only a fenced proposal is retried if it is written to a peer that has gone. The task checks for that first.
        let is_unfenced = |message: &Message| message.r#type() == MessageType::MsgProp && message.term() == 0;
        let rests = rests && !line.queued.iter().any(is_unfenced);
        if let Some(outlet) = line.outlet.clone().filter(|outlet| rests && outlet.is_free()) {
            let Line { queued, chunk, .. } = &mut *line;
            chunk.extend_from_slice(CHUNK_HEAD);
            connection.encoder.lock().put(queued, chunk);
            let length = chunk.len() - CHUNK_HEAD.len();
            for (place, digit) in chunk[..CHUNK_HEAD.len() - 2].iter_mut().rev().enumerate() {
                *digit = b"0123456789abcdef"[length >> (4 * place) & 15];
            }
            chunk.extend_from_slice(b"\r\n");
            shared.metrics.sent_bytes(peer, length as u64);
            let is_written = outlet.write(chunk);
            chunk.clear();
            if chunk.capacity() > CHUNK_BYTES {
                *chunk = BytesMut::new();
            }
            if is_written && queued.is_empty() {
                return;
            }
        }
        let task = line.task.take();
        // It may run at once, and wants the line.
        drop(line);
        if let Some(task) = task {
            task.wake();
        }
    }

    pub fn is_open(&self) -> bool {
        self.attached.lock().is_some()
    }

    /// Waits until the peer has no connection here.
    pub async fn closed(&self) {
        loop {
            let detached = self.detached.notified();
            if !self.is_open() {
                return;
            }
            detached.await;
        }
    }

    /// Ends the stream after what is queued.
    pub fn close(&self) {
        if let Some(connection) = self.attached.lock().take() {
            close(&connection.line);
        }
    }

    /// Makes the body for a new connection, which takes the place of an older one.
    pub fn attach(
        self: &Arc<Slot>,
        shared: &Arc<Shared>,
        peer: MemberId,
        status: &Arc<Status>,
        outlet: Option<Outlet>,
    ) -> StreamBody {
        if let Some(outlet) = &outlet {
            // The answer's head comes first.
            outlet.hold();
        }
        let line = Line {
            queued: VecDeque::new(),
            closed: false,
            task: None,
            outlet: outlet.clone(),
            chunk: BytesMut::new(),
            pushed: Instant::now(),
        };
        let encoder = Encoder {
            kind: self.kind,
            msgapp: MsgAppEncoder::default(),
        };
        let connection = Arc::new(Connection {
            line: Mutex::new(line),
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
            close(&replaced.line);
        }
        let period = shared.config.timing.link_heartbeat;
        let mut heartbeat = interval_at(Instant::now() + period, period);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        StreamBody {
            shared: shared.clone(),
            peer,
            status: status.clone(),
            slot: self.clone(),
            connection,
            outlet,
            taken: VecDeque::new(),
            heartbeat,
        }
    }

    /// Takes this connection off, if it is still the one in use.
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

fn close(line: &Mutex<Line>) {
    let task = {
        let mut line = line.lock();
        line.closed = true;
        line.task.take()
    };
    if let Some(task) = task {
        task.wake();
    }
}

/// One connection's stream.
pub struct StreamBody {
    shared: Arc<Shared>,
    peer: MemberId,
    status: Arc<Status>,
    slot: Arc<Slot>,
    connection: Arc<Connection>,
    outlet: Option<Outlet>,
    /// What is written next. Nobody waits for the line while it is encoded.
    taken: VecDeque<Message>,
    heartbeat: Interval,
}

impl StreamBody {
    pub(crate) fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut out = BytesMut::new();
        // Also on a busy stream: the peer's patience is with the connection, but its own link check is with us.
        if self.heartbeat.poll_tick(cx).is_ready() {
            match self.slot.kind {
                StreamKind::MsgApp => put_msgapp_heartbeat(&mut out),
                StreamKind::Message => put_link_heartbeat(&mut out),
            }
        }
        if self.taken.is_empty() {
            let mut line = self.connection.line.lock();
            std::mem::swap(&mut self.taken, &mut line.queued);
            if self.taken.is_empty() && out.is_empty() {
                if line.closed {
                    return Poll::Ready(None);
                }
                // The heartbeat's timer holds our waker, too: a tick that was ready has written.
                line.task = Some(cx.waker().clone());
                return Poll::Pending;
            }
            line.task = None;
        }
        self.connection.encoder.lock().put(&mut self.taken, &mut out);
        if let Some(outlet) = &self.outlet {
            outlet.hold();
        }
        self.shared.metrics.sent_bytes(self.peer, out.len() as u64);
        Poll::Ready(Some(out.freeze()))
    }
}

impl Drop for StreamBody {
    /// The connection is gone: by the peer's or the network's doing, if it was still the one in use.
    fn drop(&mut self) {
        if !self.slot.detach(&self.connection) {
            return;
        }
        self.status.deactivate(self.slot.kind.log_name(), "write", "connection closed");
        let fields = [
            ("stream-writer-type", Value::from(self.slot.kind.log_name())),
            ("remote-peer-id", self.peer.into()),
        ];
        self.shared
            .log(Level::Warn, "lost TCP streaming connection with remote peer", &fields);
        let queued = std::mem::take(&mut self.connection.line.lock().queued);
        let unsent = self.taken.drain(..).chain(queued);
        unsent.for_each(|message| self.shared.lost_unsent(self.peer, message));
    }
}
