//! The two directions of a streaming call, over either gRPC or the JSON gateway.

use std::sync::Arc;

use api::{Code, Status};
use bytes::Bytes;
use http2::{Encoded, MessageReceiver, MessageSender};
use tokio::sync::mpsc;

use super::status::from_transport;
use super::tally::Tally;

/// Messages from the client.
pub enum Requests {
    Http2(MessageReceiver),
    /// Also used by the internal client, whose calls have no metrics.
    Gateway(mpsc::Receiver<Bytes>, Option<Arc<Tally>>),
}

/// Messages to the client. Sending waits while the client is slow, so handlers await [`Responses::ready`] before they
/// build a large message.
pub enum Answers {
    Http2(MessageSender),
    Gateway(mpsc::Sender<Bytes>, Option<Arc<Tally>>),
}

impl Requests {
    /// The next message; `None` once the client has closed its side.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        match self {
            Requests::Http2(receiver) => receiver.message().await.map_err(from_transport),
            Requests::Gateway(receiver, tally) => {
                let message = receiver.recv().await;
                if let (Some(message), Some(tally)) = (&message, tally) {
                    tally.received(message.len());
                }
                Ok(message)
            }
        }
    }

    /// The request of a server-streaming call.
    pub async fn only(&mut self) -> Result<Bytes, Status> {
        self.next()
            .await?
            .ok_or_else(|| Status::new(Code::Internal, "the request has no message"))
    }
}

impl Answers {
    pub async fn send(&self, message: Encoded) -> Result<(), Status> {
        match self {
            Answers::Http2(sender) => sender.send(message).await.map_err(|_| gone()),
            Answers::Gateway(sender, tally) => {
                let message = message.into_bytes();
                if let Some(tally) = tally {
                    tally.sent(message.len());
                }
                sender.send(message).await.map_err(|_| gone())
            }
        }
    }

    /// Whether a message can be sent without waiting.
    pub fn is_ready(&self) -> bool {
        match self {
            Answers::Http2(sender) => sender.is_ready(),
            Answers::Gateway(sender, _) => sender.capacity() > 0 && !sender.is_closed(),
        }
    }

    /// Waits until a message can be sent.
    pub async fn ready(&self) -> Result<(), Status> {
        match self {
            Answers::Http2(sender) => sender.ready().await.map_err(|_| gone()),
            Answers::Gateway(sender, _) => sender.reserve().await.map(drop).map_err(|_| gone()),
        }
    }

    /// Completes when the client has cancelled or disconnected.
    pub async fn closed(&self) {
        match self {
            Answers::Http2(sender) => sender.closed().await,
            Answers::Gateway(sender, _) => sender.closed().await,
        }
    }
}

fn gone() -> Status {
    Status::new(Code::Canceled, "context canceled")
}
