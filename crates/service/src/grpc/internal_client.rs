//! An in-process client for the Lock and Election services. Its calls go through the ordinary handlers with the
//! original caller's credentials, so they pass the same checks.

use std::sync::Arc;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::{Code, Status};
use bytes::Bytes;
use http2::{Encoded, Reply};
use prost::Message;
use tokio::sync::mpsc;

use super::status::from_transport;
use super::streams::{Requests, Responses};
use super::{METHODS, Method, dispatch, watch};
use crate::auth::Caller;
use crate::node::Node;

/// The number of buffered watch responses. It is small, because their reader may be blocked on a slow client.
const WATCH_BUFFER: usize = 1;

/// Makes calls on behalf of `caller`.
#[derive(Clone)]
pub(super) struct InternalClient {
    pub node: Arc<Node>,
    pub caller: Caller,
}

/// The next result of an [`InternalWatch`].
pub(super) enum WatchUpdate {
    Events(pb::WatchResponse),
    /// The watch's revision is compacted. The caller must read the keys again.
    Compacted,
}

impl InternalClient {
    /// Makes a unary call.
    pub(crate) async fn call<A: Message + Default>(&self, method: Method, request: &impl Message) -> Result<A, Status> {
        let entry = METHODS
            .iter()
            .find(|entry| entry.method == method)
            .expect("every method is in the list");
        let response = match dispatch(&self.node, entry, self.caller.clone(), request.encode_to_vec().into(), false) {
            Reply::Ready(result) => result,
            Reply::Later(future) => future.await,
        };
        let response = response
            .map(Encoded::into_bytes)
            .map_err(|status| to_internal_error(from_transport(status)))?;
        A::decode(response).map_err(|error| Status::new(Code::Internal, error.to_string()))
    }

    /// Starts a watch, which runs until the result is dropped.
    pub(crate) fn watch(&self, create: pb::WatchCreateRequest) -> InternalWatch {
        let (requests, incoming) = mpsc::channel(1);
        let (outgoing, responses) = mpsc::channel(WATCH_BUFFER);
        let request = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        requests.try_send(request.encode_to_vec().into()).expect("the channel is empty");
        let serving = watch::serve(
            self.node.clone(),
            self.caller.clone(),
            Requests::Gateway(incoming, None),
            Responses::Gateway(outgoing, None),
            false,
        );
        tokio::spawn(serving);
        InternalWatch { responses }
    }
}

/// Keeps the message and drops the code, as etcd's in-process client does. Cancellations and prefix quota rejections
/// keep their code.
fn to_internal_error(status: Status) -> Status {
    match status.code {
        Code::Canceled => status,
        _ if member::is_rejection(&status) => status,
        _ => Status::new(Code::Unknown, status.message),
    }
}

/// A running watch. Dropping it cancels the watch.
pub(super) struct InternalWatch {
    responses: mpsc::Receiver<Bytes>,
}

impl InternalWatch {
    /// Waits for events or a compaction, and skips all other responses.
    pub(crate) async fn next(&mut self) -> Result<WatchUpdate, Status> {
        while let Some(response) = self.responses.recv().await {
            let response =
                pb::WatchResponse::decode(response).map_err(|error| Status::new(Code::Internal, error.to_string()))?;
            if response.canceled && response.compact_revision > 0 {
                return Ok(WatchUpdate::Compacted);
            }
            if response.canceled {
                return Err(Status::new(Code::Unknown, response.cancel_reason));
            }
            if !response.events.is_empty() {
                return Ok(WatchUpdate::Events(response));
            }
        }
        Err(api::Error::Stopped.into())
    }
}
