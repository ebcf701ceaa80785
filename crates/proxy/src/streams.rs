//! Forwards the streaming calls other than Watch.

use api::pb::etcdserverpb::LeaseKeepAliveRequest;
use api::{METHODS, Method};
use bytes::Bytes;
use client::{Client, LeaseKeeper, Observation};
use http2::{Code, Context, Encoded, MessageReceiver, MessageSender, Status};
use prost::Message;

use super::upstream::{Upstream, malformed, namespace_status, path, to_grpc_status};

/// A keep-alive stream reads no further request while this many renewals are in flight.
const MAX_RENEWALS: usize = 4096;

pub(crate) async fn serve(
    upstream: &Upstream,
    index: usize,
    cx: Context,
    requests: MessageReceiver,
    responses: MessageSender,
) -> Result<(), Status> {
    let client = upstream.client_for(&cx);
    let forward = async {
        match METHODS[index].method {
            Method::LeaseKeepAlive => keep_alive(&client, requests, &responses).await,
            Method::Observe => observe(upstream, &client, only_request(requests).await?, &responses).await,
            _ => relay(upstream, &client, index, only_request(requests).await?, &responses).await,
        }
    };
    tokio::select! {
        ended = forward => ended,
        () = responses.closed() => Err(Status::canceled()),
    }
}

async fn only_request(mut requests: MessageReceiver) -> Result<Bytes, Status> {
    requests
        .message()
        .await?
        .ok_or_else(|| Status::new(Code::INTERNAL, "the call has no request message"))
}

async fn send(responses: &MessageSender, message: Encoded) -> Result<(), Status> {
    responses.send(message).await.map_err(|_| Status::canceled())
}

/// Renews a lease only when the client asks, so that it expires with its client.
async fn keep_alive(client: &Client, mut requests: MessageReceiver, responses: &MessageSender) -> Result<(), Status> {
    let (mut keeper, mut is_receiving) = (LeaseKeeper::new(client), true);
    while is_receiving || keeper.in_flight() > 0 {
        tokio::select! {
            request = requests.message(), if is_receiving && keeper.in_flight() < MAX_RENEWALS => match request? {
                Some(message) => keeper.renew(LeaseKeepAliveRequest::decode(message).map_err(malformed)?.id),
                None => is_receiving = false,
            },
            renewal = keeper.next() => send(responses, Encoded::message(&renewal.map_err(to_grpc_status)?.0)).await?,
        }
    }
    Ok(())
}

async fn observe(
    upstream: &Upstream,
    client: &Client,
    mut request: Bytes,
    responses: &MessageSender,
) -> Result<(), Status> {
    if let Some(namespace) = &upstream.namespace {
        request = namespace.prefix_request(Method::Observe, &request).map_err(namespace_status)?;
    }
    let mut observation = Observation::new(client, request.into());
    loop {
        let mut leader = observation.next().await.map_err(to_grpc_status)?;
        if let Some((namespace, kv)) = upstream.namespace.as_ref().zip(leader.kv.as_mut()) {
            namespace.strip(kv);
        }
        send(responses, Encoded::message(&leader)).await?;
    }
}

/// After its first response, such a call cannot move to another member.
async fn relay(
    upstream: &Upstream,
    client: &Client,
    index: usize,
    mut request: Bytes,
    responses: &MessageSender,
) -> Result<(), Status> {
    let method = METHODS[index].method;
    if let Some(namespace) = &upstream.namespace {
        request = namespace.prefix_request(method, &request).map_err(namespace_status)?;
    }
    let mut receiver = client
        .server_stream::<()>(path(index), request.into())
        .await
        .map_err(to_grpc_status)?;
    while let Some(mut message) = receiver.bytes().await.map_err(to_grpc_status)? {
        if let Some(namespace) = &upstream.namespace {
            message = namespace.strip_response(method, message).map_err(malformed)?;
        }
        send(responses, message.into()).await?;
    }
    Ok(())
}
