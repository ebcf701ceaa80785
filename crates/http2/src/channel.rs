//! The message queues of a streaming call, between a handler and its connection.
//!
//! Both directions share one briefly held lock, and both apply backpressure. The connection withholds `WINDOW_UPDATE`
//! while too many received bytes are unread. `send` and `ready` wait while the stream is blocked or the outgoing queue
//! is full.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body::Frame;
use parking_lot::Mutex;

use crate::body::BoxError;
use crate::ready::SlotWaker;
use crate::{Encoded, Status};

/// The call has ended, for example by a reset or a lost connection, so nothing more can be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the call has ended")]
pub struct SendError;

/// How the incoming messages end: cleanly, or with an error status.
pub(crate) type End = Result<(), Status>;

#[derive(Default)]
struct State {
    incoming: VecDeque<Bytes>,
    incoming_bytes: usize,
    incoming_end: Option<End>,
    /// The connection withholds `WINDOW_UPDATE` until the handler drains `incoming`.
    window_withheld: bool,
    receiver: Option<Waker>,
    receiver_dropped: bool,
    outgoing: VecDeque<Encoded>,
    outgoing_bytes: usize,
    senders: usize,
    /// A partly sent message is blocked on the peer, so senders should not produce another yet.
    blocked: bool,
    /// Tasks that wait for send capacity or for the end of the call.
    waiters: Vec<Waker>,
    /// The connection accepts no more outgoing messages.
    closed: bool,
}

/// The connection's handle to the queues of one call.
pub(crate) struct Shared {
    state: Mutex<State>,
    /// Set once the call has an HTTP/2 stream.
    connection: OnceLock<Arc<SlotWaker>>,
    incoming_limit: usize,
    outgoing_limit: usize,
}

/// The result of [`Shared::pop`].
pub(crate) enum Outgoing {
    Message(Encoded),
    /// The queue is empty, but a sender remains.
    Empty,
    /// The queue is empty, and all senders were dropped.
    End,
}

impl Shared {
    /// The limits are in bytes.
    pub(crate) fn new(incoming_limit: usize, outgoing_limit: usize) -> Arc<Shared> {
        Arc::new(Shared {
            state: Mutex::default(),
            connection: OnceLock::new(),
            incoming_limit,
            outgoing_limit,
        })
    }

    /// Binds the call to its stream, so that senders and the receiver wake the connection. Earlier activity woke
    /// nothing, so the connection must poll the queues once after this call.
    pub(crate) fn attach(&self, connection: Arc<SlotWaker>) {
        let first = self.connection.set(connection);
        assert!(first.is_ok(), "the call is already attached to a stream");
    }

    fn notify(&self) {
        if let Some(connection) = self.connection.get() {
            connection.notify();
        }
    }

    pub(crate) fn receiver(self: &Arc<Shared>) -> MessageReceiver {
        MessageReceiver { shared: self.clone() }
    }

    pub(crate) fn sender(self: &Arc<Shared>) -> MessageSender {
        self.state.lock().senders += 1;
        MessageSender { shared: self.clone() }
    }

    /// Queues a received message for the handler. Returns `false` if the connection should withhold `WINDOW_UPDATE`
    /// until the handler has read more.
    pub(crate) fn push(&self, message: Bytes) -> bool {
        let mut state = self.state.lock();
        if state.receiver_dropped || state.incoming_end.is_some() {
            return true;
        }
        state.incoming_bytes += queued_size(&message);
        state.incoming.push_back(message);
        let waker = state.receiver.take();
        state.window_withheld = state.incoming_bytes > self.incoming_limit;
        let has_capacity = !state.window_withheld;
        drop(state);
        wake(waker);
        has_capacity
    }

    /// Whether the connection may send `WINDOW_UPDATE`. If not, the receiver wakes it once the queue has drained to
    /// half the limit.
    pub(crate) fn has_receive_capacity(&self) -> bool {
        let mut state = self.state.lock();
        state.window_withheld = state.incoming_bytes > self.incoming_limit && !state.receiver_dropped;
        !state.window_withheld
    }

    /// Ends the incoming direction: the peer has half-closed the stream, or the call has failed.
    pub(crate) fn finish(&self, end: End) {
        let mut state = self.state.lock();
        state.incoming_end.get_or_insert(end);
        let waker = state.receiver.take();
        drop(state);
        wake(waker);
    }

    /// Ends both directions, and discards unsent messages.
    pub(crate) fn close(&self, end: End) {
        let mut state = self.state.lock();
        state.closed = true;
        state.outgoing.clear();
        state.outgoing_bytes = 0;
        state.incoming_end.get_or_insert(end);
        let receiver = state.receiver.take();
        let waiters = std::mem::take(&mut state.waiters);
        drop(state);
        wake(receiver);
        waiters.into_iter().for_each(Waker::wake);
    }

    /// Pauses senders until the next `pop`, because flow control or a full socket blocks the last popped message.
    pub(crate) fn block(&self) {
        self.state.lock().blocked = true;
    }

    /// Takes the next outgoing message. The caller must have framed all earlier ones.
    pub(crate) fn pop(&self) -> Outgoing {
        let mut state = self.state.lock();
        let was_blocked = std::mem::take(&mut state.blocked);
        let next = match state.outgoing.pop_front() {
            Some(message) => {
                state.outgoing_bytes -= message.len();
                Outgoing::Message(message)
            }
            None if state.senders == 0 => Outgoing::End,
            None => Outgoing::Empty,
        };
        let capacity_freed = was_blocked || matches!(next, Outgoing::Message(_));
        if capacity_freed && state.outgoing_bytes < self.outgoing_limit && !state.waiters.is_empty() {
            let waiters = std::mem::take(&mut state.waiters);
            drop(state);
            waiters.into_iter().for_each(Waker::wake);
        }
        next
    }

    fn has_send_capacity(&self, state: &State) -> bool {
        !state.blocked && state.outgoing_bytes < self.outgoing_limit
    }

    pub(crate) fn receiver_dropped(&self) -> bool {
        self.state.lock().receiver_dropped
    }
}

/// Includes the queue's entry, so that empty messages also fill the queue.
fn queued_size(message: &Bytes) -> usize {
    message.len() + size_of::<Bytes>()
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// Receives complete messages from the peer, in order. Reading replenishes the peer's flow control window.
pub struct MessageReceiver {
    shared: Arc<Shared>,
}

impl MessageReceiver {
    /// The next message; `None` when the peer has finished sending.
    ///
    /// # Errors
    /// On a server, `CANCELED` if the call was cancelled, or `RESOURCE_EXHAUSTED` for a message above the size limit.
    /// On a client, the call's status.
    pub async fn message(&mut self) -> Result<Option<Bytes>, Status> {
        std::future::poll_fn(|cx| self.poll_message(cx)).await
    }

    /// The polling form of [`MessageReceiver::message`].
    pub(crate) fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let mut state = self.shared.state.lock();
        if let Some(message) = state.incoming.pop_front() {
            state.incoming_bytes -= queued_size(&message);
            if state.window_withheld && state.incoming_bytes <= self.shared.incoming_limit / 2 {
                state.window_withheld = false;
                drop(state);
                self.shared.notify();
            }
            return Poll::Ready(Ok(Some(message)));
        }
        match &state.incoming_end {
            Some(Ok(())) => Poll::Ready(Ok(None)),
            Some(Err(status)) => Poll::Ready(Err(status.clone())),
            None => {
                match &mut state.receiver {
                    Some(waker) => waker.clone_from(cx.waker()),
                    none => *none = Some(cx.waker().clone()),
                }
                Poll::Pending
            }
        }
    }
}

impl Drop for MessageReceiver {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.receiver_dropped = true;
        state.incoming.clear();
        state.incoming_bytes = 0;
        let closed = state.closed;
        drop(state);
        if !closed {
            self.shared.notify();
        }
    }
}

/// For a non-gRPC request, each "message" is a chunk of the body.
impl http_body::Body for MessageReceiver {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.get_mut().poll_message(cx).map(|chunk| match chunk {
            Ok(chunk) => chunk.map(|chunk| Ok(Frame::data(chunk))),
            Err(status) => Some(Err(status.into())),
        })
    }

    fn is_end_stream(&self) -> bool {
        let state = self.shared.state.lock();
        state.incoming.is_empty() && matches!(state.incoming_end, Some(Ok(())))
    }
}

/// Sends messages to the peer. Clones share the call; on a client, dropping the last one half-closes the stream.
pub struct MessageSender {
    shared: Arc<Shared>,
}

impl MessageSender {
    /// Queues a message, after waiting for [`MessageSender::ready`].
    ///
    /// # Errors
    /// When the call has ended.
    pub async fn send(&self, message: Encoded) -> Result<(), SendError> {
        self.ready().await?;
        self.send_now(message)
    }

    /// Queues a message regardless of the queue limit, for callers that apply their own backpressure.
    ///
    /// # Errors
    /// When the call has ended.
    pub fn send_now(&self, message: Encoded) -> Result<(), SendError> {
        let mut state = self.shared.state.lock();
        if state.closed {
            return Err(SendError);
        }
        state.outgoing_bytes += message.len();
        state.outgoing.push_back(message);
        drop(state);
        self.shared.notify();
        Ok(())
    }

    /// Bytes queued and not yet framed.
    pub fn queued_bytes(&self) -> usize {
        self.shared.state.lock().outgoing_bytes
    }

    /// Whether [`MessageSender::send`] would queue a message without waiting.
    pub fn is_ready(&self) -> bool {
        let state = self.shared.state.lock();
        !state.closed && self.shared.has_send_capacity(&state)
    }

    /// Waits until the stream is not blocked and the queue is below its limit. Produce the next message only then, so
    /// that it holds no memory while the peer is not reading.
    ///
    /// # Errors
    /// When the call has ended.
    pub async fn ready(&self) -> Result<(), SendError> {
        std::future::poll_fn(|cx| self.poll_ready(cx)).await
    }

    /// The polling form of [`MessageSender::ready`].
    pub(crate) fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<Result<(), SendError>> {
        let mut state = self.shared.state.lock();
        if state.closed {
            return Poll::Ready(Err(SendError));
        }
        if self.shared.has_send_capacity(&state) {
            return Poll::Ready(Ok(()));
        }
        register_waker(&mut state.waiters, cx);
        Poll::Pending
    }

    pub fn is_closed(&self) -> bool {
        self.shared.state.lock().closed
    }

    /// Waits until the call has ended.
    pub async fn closed(&self) {
        std::future::poll_fn(|cx| {
            let mut state = self.shared.state.lock();
            if state.closed {
                return Poll::Ready(());
            }
            register_waker(&mut state.waiters, cx);
            Poll::Pending
        })
        .await;
    }
}

fn register_waker(waiters: &mut Vec<Waker>, cx: &Context<'_>) {
    if !waiters.iter().any(|waker| waker.will_wake(cx.waker())) {
        waiters.push(cx.waker().clone());
    }
}

impl Clone for MessageSender {
    fn clone(&self) -> MessageSender {
        self.shared.sender()
    }
}

impl Drop for MessageSender {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.senders -= 1;
        let last = state.senders == 0 && !state.closed;
        drop(state);
        if last {
            self.shared.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn empty_messages_exhaust_the_receive_capacity() {
        let shared = super::Shared::new(1000, 1000);
        assert!((0..1000).any(|_| !shared.push(bytes::Bytes::new())));
    }
}
