//! Calls that a handler makes for its client, through the handlers that the client would reach by itself: what those
//! check is checked.

use std::sync::Arc;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::{Code, Status};
use bytes::Bytes;
use http2::{Encoded, Reply};
use prost::Message;
use tokio::sync::mpsc;

use super::status::from_transport;
use super::streams::{Answers, Requests};
use super::{METHODS, Method, dispatch, watch};
use crate::auth::Caller;
use crate::node::Node;

/// Answers of a watch that may wait. Whoever reads it may wait itself, for a client.
const WATCH_ANSWERS: usize = 1;

/// Whoever a handler calls for.
#[derive(Clone)]
pub(super) struct Inner {
    pub node: Arc<Node>,
    pub caller: Caller,
}

/// What became of a watched range.
pub(super) enum Seen {
    Events(pb::WatchResponse),
    /// The history that it would begin with is compacted: look at the keys again.
    Compacted,
}

impl Inner {
    /// One unary call.
    pub async fn call<A: Message + Default>(&self, method: Method, request: &impl Message) -> Result<A, Status> {
        let entry = METHODS
            .iter()
            .find(|entry| entry.method == method)
            .expect("every method is in the list");
        let answer = match dispatch(&self.node, entry, self.caller.clone(), request.encode_to_vec().into()) {
            Reply::Ready(result) => result,
            Reply::Later(future) => future.await,
        };
        let answer = answer.map(Encoded::into_bytes).map_err(|status| through(from_transport(status)))?;
        A::decode(answer).map_err(|error| Status::new(Code::Internal, error.to_string()))
    }

    /// Watches until it is dropped.
    pub fn watch(&self, create: pb::WatchCreateRequest) -> Watching {
        let (requests, incoming) = mpsc::channel(1);
        let (outgoing, answers) = mpsc::channel(WATCH_ANSWERS);
        let request = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        requests.try_send(request.encode_to_vec().into()).expect("the channel is empty");
        let serving = watch::serve(
            self.node.clone(),
            self.caller.clone(),
            Requests::Gateway(incoming, None),
            Answers::Gateway(outgoing, None),
        );
        tokio::spawn(serving);
        Watching { answers }
    }
}

/// As etcd's own client passes errors on inside the server: the text stays, the code is lost.
fn through(status: Status) -> Status {
    match status.code {
        Code::Canceled => status,
        _ if member::prefix_quota::is_rejection(&status) => status,
        _ => Status::new(Code::Unknown, status.message),
    }
}

/// A watch under way.
pub(super) struct Watching {
    answers: mpsc::Receiver<Bytes>,
}

impl Watching {
    /// The next events.
    pub async fn next(&mut self) -> Result<Seen, Status> {
        while let Some(answer) = self.answers.recv().await {
            let answer =
                pb::WatchResponse::decode(answer).map_err(|error| Status::new(Code::Internal, error.to_string()))?;
            if answer.canceled && answer.compact_revision > 0 {
                return Ok(Seen::Compacted);
            }
            if answer.canceled {
                return Err(Status::new(Code::Unknown, answer.cancel_reason));
            }
            if !answer.events.is_empty() {
                return Ok(Seen::Events(answer));
            }
        }
        Err(api::Error::Stopped.into())
    }
}
