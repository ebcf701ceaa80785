//! Forwards calls to the cluster with the client's metadata, and unary calls with its deadline.

use std::sync::LazyLock;
use std::time::Duration;

use api::pb::etcdserverpb::MemberListRequest;
use api::{METHODS, Method};
use bytes::Bytes;
use client::{Client, Failover, RetryPolicy};
use http2::{Code, Context, Status};
use prost::DecodeError;
use telemetry::log::{self, error_field, field};
use tokio::time::Instant;

use super::namespace::{Namespace, NamespaceError};

/// The gRPC paths, in the order of `METHODS`.
static PATHS: LazyLock<Vec<String>> =
    LazyLock::new(|| METHODS.iter().map(|entry| format!("/{}/{}", entry.service, entry.name)).collect());

pub(crate) fn path(index: usize) -> &'static str {
    &PATHS[index]
}

/// The cluster to which the proxy forwards.
#[derive(Clone)]
pub(crate) struct Upstream {
    pub client: Client,
    pub namespace: Option<Namespace>,
}

impl Upstream {
    pub(crate) fn new(client: Client, namespace: Option<Namespace>) -> Upstream {
        client.spread();
        client.log_failovers(log_failover);
        Upstream { client, namespace }
    }

    /// The client for one caller's requests.
    pub(crate) fn client_for(&self, cx: &Context) -> Client {
        let timeout = cx.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        self.client.with_timeout(timeout).forwarding(cx.metadata.clone())
    }

    /// Refreshes the endpoints from the member list every `interval`.
    pub(crate) async fn auto_sync<E: std::fmt::Display>(
        self,
        interval: Duration,
        connect: impl Fn(&[String]) -> Result<Client, E>,
    ) {
        let mut known: Vec<String> = self.client.endpoints().iter().map(ToString::to_string).collect();
        loop {
            tokio::time::sleep(interval).await;
            let found = match self.client.member_list(&MemberListRequest { linearizable: true }).await {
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
                    self.client.set_endpoints(client.endpoints());
                    known = urls;
                }
                Err(error) => log::warn("auto sync endpoints failed", &[error_field(&error)]),
            }
        }
    }

    /// Forwards a unary call, adding and stripping the namespace prefix.
    pub(crate) async fn forward(&self, index: usize, cx: &Context, message: &Bytes) -> Result<Bytes, Status> {
        let method = METHODS[index].method;
        let Some(namespace) = &self.namespace else {
            return self.unary(index, cx, message.clone()).await;
        };
        let message = namespace.prefix_request(method, message).map_err(namespace_status)?;
        let response = self.unary(index, cx, message).await?;
        namespace.strip_response(method, response).map_err(malformed)
    }

    async fn unary(&self, index: usize, cx: &Context, message: Bytes) -> Result<Bytes, Status> {
        let (client, policy) = (self.client_for(cx), retry_policy(METHODS[index].method));
        client
            .unary_bytes(path(index), message.into(), policy)
            .await
            .map_err(to_grpc_status)
    }
}

fn retry_policy(method: Method) -> RetryPolicy {
    use Method as M;
    match method {
        M::Range | M::LeaseTimeToLive | M::LeaseLeases | M::MemberList | M::Leader | M::Authenticate => {
            RetryPolicy::Yes
        }
        M::HealthCheck => RetryPolicy::Yes,
        _ => RetryPolicy::UnlessSent,
    }
}

fn log_failover(failover: Failover<'_>) {
    match failover {
        Failover::Moved { from, to, cause } => log::warn(
            "left an endpoint that does not serve",
            &[field("from", from.to_string()), field("to", to.to_string()), field("cause", cause)],
        ),
        Failover::Unreachable(error) => {
            log::warn("no endpoint is reachable; calls wait", &[error_field(&error.message)])
        }
    }
}

pub(crate) fn to_grpc_status(status: api::Status) -> Status {
    Status::new(http2::Code(status.code as u8), status.message)
}

pub(crate) fn malformed(error: DecodeError) -> Status {
    Status::new(Code::INTERNAL, format!("grpc: error unmarshalling request: {error}"))
}

pub(crate) fn namespace_status(error: NamespaceError) -> Status {
    match error {
        NamespaceError::EmptyKey => to_grpc_status(api::Error::EmptyKey.into()),
        NamespaceError::Quotas | NamespaceError::Backup => {
            to_grpc_status(api::Status::new(api::Code::FailedPrecondition, error.to_string()))
        }
        NamespaceError::Decode(error) => malformed(error),
    }
}
