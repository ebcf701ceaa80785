//! Forwards calls to the cluster with the client's metadata, and unary calls with its deadline.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use api::methods::METHODS;
use api::pb::etcdserverpb::MemberListRequest;
use arc_swap::ArcSwap;
use bytes::Bytes;
use client::Client;
use http2::{Code, Context, Encoded, MessageReceiver, MessageSender, Metadata, Status};
use prost::DecodeError;
use telemetry::log::{self, error_field, field};
use tokio::time::Instant;

use super::namespace::{Namespace, NamespaceError};

/// The delay before a call that certainly reached no member is retried on the next one.
const BACKOFF: Duration = Duration::from_millis(25);
const MAX_TRIES: u32 = 100;

/// The gRPC paths, in the order of `METHODS`.
static PATHS: LazyLock<Vec<String>> =
    LazyLock::new(|| METHODS.iter().map(|entry| format!("/{}/{}", entry.service, entry.name)).collect());

pub fn path(index: usize) -> &'static str {
    &PATHS[index]
}

/// The cluster to which the proxy forwards.
#[derive(Clone)]
pub struct Upstream {
    client: Arc<ArcSwap<Client>>,
    pub namespace: Option<Namespace>,
}

impl Upstream {
    pub fn new(client: Client, namespace: Option<Namespace>) -> Upstream {
        Upstream {
            client: Arc::new(ArcSwap::from_pointee(client)),
            namespace,
        }
    }

    /// A client of the current endpoints. It does not follow later changes, so do not cache it.
    pub fn client(&self) -> Client {
        Client::clone(&self.client.load())
    }

    /// Refreshes the endpoints from the member list every `interval`. Calls in flight stay on their connections.
    pub async fn auto_sync<E: std::fmt::Display>(
        self,
        interval: Duration,
        connect: impl Fn(&[String]) -> Result<Client, E>,
    ) {
        let mut known: Vec<String> = self.client().options().endpoints.iter().map(ToString::to_string).collect();
        loop {
            tokio::time::sleep(interval).await;
            let found = match self.client().member_list(&MemberListRequest { linearizable: true }).await {
                Ok(list) => list.members,
                Err(error) => {
                    log::warn("auto sync endpoints failed", &[error_field(&error.message)]);
                    continue;
                }
            };
            // A learner serves few request types, and an unstarted member has no URLs.
            let urls = found
                .into_iter()
                .filter(|member| !member.is_learner)
                .flat_map(|member| member.client_ur_ls);
            let urls: Vec<String> = urls.collect();
            if urls.is_empty() || urls == known {
                continue;
            }
            match connect(&urls) {
                Ok(client) => {
                    log::info("set etcd endpoints by autoSync", &[field("endpoints", urls.clone())]);
                    self.client.store(Arc::new(client));
                    known = urls;
                }
                Err(error) => log::warn("auto sync endpoints failed", &[error_field(&error)]),
            }
        }
    }

    /// Forwards a unary call, adding and stripping the namespace prefix.
    pub async fn forward(&self, index: usize, cx: &Context, message: &Bytes) -> Result<Bytes, Status> {
        let method = METHODS[index].method;
        let Some(namespace) = &self.namespace else {
            return self.unary(path(index), cx, message.clone()).await;
        };
        let message = namespace.prefix_request(method, message).map_err(namespace_status)?;
        let response = self.unary(path(index), cx, message).await?;
        namespace.strip_response(method, response).map_err(malformed)
    }

    pub async fn unary(&self, path: &'static str, cx: &Context, message: impl Into<Encoded>) -> Result<Bytes, Status> {
        let message = message.into();
        let mut tries = 0;
        loop {
            let timeout = cx.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            let error = match self.client().connection().await {
                Err(error) => to_grpc_status(error),
                Ok(connection) => match connection.unary(path, &cx.metadata, timeout, message.clone()).await {
                    Ok(response) => return Ok(response),
                    Err(error) if !error.unprocessed => return Err(error.status),
                    Err(error) => error.status,
                },
            };
            tries += 1;
            if error.code != Code::UNAVAILABLE || tries >= MAX_TRIES {
                return Err(error);
            }
            tokio::time::sleep(BACKOFF).await;
        }
    }

    pub async fn stream(
        &self,
        path: &'static str,
        metadata: &Metadata,
    ) -> Result<(MessageSender, MessageReceiver), Status> {
        self.client()
            .connection()
            .await
            .map_err(to_grpc_status)?
            .stream(path, metadata, None)
    }
}

pub fn to_grpc_status(status: api::Status) -> Status {
    Status::new(http2::Code(status.code as u8), status.message)
}

pub fn malformed(error: DecodeError) -> Status {
    Status::new(Code::INTERNAL, format!("grpc: error unmarshalling request: {error}"))
}

pub fn namespace_status(error: NamespaceError) -> Status {
    match error {
        NamespaceError::EmptyKey => to_grpc_status(api::Error::EmptyKey.into()),
        NamespaceError::Quotas => to_grpc_status(api::Status::new(api::Code::FailedPrecondition, error.to_string())),
        NamespaceError::Decode(error) => malformed(error),
    }
}
