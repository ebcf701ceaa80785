//! The two directions of a streaming call, over either gRPC or the JSON gateway.

use std::sync::Arc;

use api::{Code, Status};
use bytes::Bytes;
use http2::{Encoded, MessageReceiver, MessageSender};
use tokio::sync::mpsc;

use super::call_metrics::CallMetrics;
use super::status::from_transport;

/// Messages from the client.
pub(crate) enum Requests {
    Http2(MessageReceiver),
    /// Also used by the internal client, whose calls have no metrics.
    Gateway(mpsc::Receiver<Bytes>, Option<Arc<CallMetrics>>),
}

/// Messages to the client. Sending waits while the client is slow, so handlers await [`Responses::ready`] before they
/// build a large message.
pub(crate) enum Responses {
    Http2(MessageSender),
    Gateway(mpsc::Sender<Bytes>, Option<Arc<CallMetrics>>),
}

impl Requests {
    /// The next message; `None` once the client has closed its side.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        match self {
            Requests::Http2(receiver) => receiver.message().await.map_err(from_transport),
            Requests::Gateway(receiver, metrics) => {
                let message = receiver.recv().await;
                if let (Some(message), Some(metrics)) = (&message, metrics) {
                    metrics.received(message.len());
                }
                Ok(message)
            }
        }
    }

    /// The request of a server-streaming call.
    pub(crate) async fn single(&mut self) -> Result<Bytes, Status> {
        self.next()
            .await?
            .ok_or_else(|| Status::new(Code::Internal, "the request has no message"))
    }
}

impl Responses {
    pub(crate) async fn send(&self, message: Encoded) -> Result<(), Status> {
        match self {
            Responses::Http2(sender) => sender.send(message).await.map_err(|_| client_cancelled()),
            Responses::Gateway(sender, metrics) => {
                let message = message.into_bytes();
                if let Some(metrics) = metrics {
                    metrics.sent(message.len());
                }
                sender.send(message).await.map_err(|_| client_cancelled())
            }
        }
    }

    /// Whether a message can be sent without waiting.
    pub(crate) fn is_ready(&self) -> bool {
        match self {
            Responses::Http2(sender) => sender.is_ready(),
            Responses::Gateway(sender, _) => sender.capacity() > 0 && !sender.is_closed(),
        }
    }

    /// Waits until a message can be sent.
    pub(crate) async fn ready(&self) -> Result<(), Status> {
        match self {
            Responses::Http2(sender) => sender.ready().await.map_err(|_| client_cancelled()),
            Responses::Gateway(sender, _) => sender.reserve().await.map(drop).map_err(|_| client_cancelled()),
        }
    }

    /// Completes when the client has cancelled or disconnected.
    pub(crate) async fn closed(&self) {
        match self {
            Responses::Http2(sender) => sender.closed().await,
            Responses::Gateway(sender, _) => sender.closed().await,
        }
    }
}

fn client_cancelled() -> Status {
    Status::new(Code::Canceled, "context canceled")
}
