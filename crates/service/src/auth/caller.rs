//! The origin of a call: its metadata, deadline, address and credentials.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use api::{Code, Status};
use gateway::{Metadata, Peer};
use member::Origin;

use crate::queues::Client;

/// The caller of an RPC, by the transport that it used. Metadata is read only on demand.
#[derive(Clone)]
pub(crate) enum Caller {
    Grpc(http2::Context),
    /// A call through the JSON gateway. A client certificate does not authenticate such a call.
    Gateway(Metadata),
    /// A call that this member makes on its own behalf.
    Itself,
}

impl Caller {
    pub(crate) fn metadata_value(&self, name: &str) -> Option<&[u8]> {
        match self {
            Caller::Grpc(context) => context.metadata.get(name),
            Caller::Gateway(metadata) => metadata.get(name).map(|value| &value[..]),
            Caller::Itself => None,
        }
    }

    /// The deadline that a gRPC client has set.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match self {
            Caller::Grpc(context) => context.deadline.map(tokio::time::Instant::into_std),
            Caller::Gateway(_) | Caller::Itself => None,
        }
    }

    /// The key by which the thread pools share their time among clients.
    pub(crate) fn client(&self) -> Client {
        match self {
            Caller::Grpc(context) => Client::Connection(Arc::as_ptr(&context.connection).cast::<()>() as usize),
            Caller::Gateway(metadata) => Client::Gateway(metadata.remote()),
            Caller::Itself => Client::Itself,
        }
    }

    /// The account for fair queueing: the user, else the certificate's common name, else the IP address.
    pub(crate) fn origin(&self, user: &str) -> Origin {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let identity = match (user, self.common_name().unwrap_or_default()) {
            ("", "") => hasher.hash_one(self.address().map(|address| address.ip())),
            ("", name) | (name, _) => hasher.hash_one(name),
        };
        Origin {
            identity,
            connection: hasher.hash_one(self.client()),
        }
    }

    /// Whether the client requires a leader (`WithRequireLeader` in clientv3).
    pub(crate) fn needs_leader(&self) -> bool {
        self.metadata_value("hasleader") == Some(b"true")
    }

    /// Whether the client opens a watch or keep-alive stream again when it ends. clientv3 always does; our client says so.
    pub(crate) fn reopens_streams(&self) -> bool {
        let Caller::Grpc(context) = self else { return false };
        context.metadata.is_grpc_go() && self.client_version().is_some()
            || self.metadata_value("quorate-movable").is_some()
    }

    /// The `client-api-version` metadata, which labels a metric.
    pub(crate) fn client_version(&self) -> Option<&[u8]> {
        self.metadata_value("client-api-version")
    }

    fn peer(&self) -> Option<&Peer> {
        match self {
            Caller::Grpc(context) => context.connection::<Peer>(),
            Caller::Gateway(_) | Caller::Itself => None,
        }
    }

    pub(crate) fn remote(&self) -> Option<SocketAddr> {
        self.peer().and_then(|peer| peer.address)
    }

    /// As [`Caller::remote`], also through the JSON gateway.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Caller::Gateway(metadata) => metadata.remote(),
            _ => self.remote(),
        }
    }

    /// The auth token, from etcd's `token` metadata or else from `authorization`, without a `Bearer ` prefix.
    pub(crate) fn token(&self) -> Option<&[u8]> {
        let token = self.metadata_value("token").or_else(|| self.metadata_value("authorization"))?;
        Some(token.strip_prefix(b"Bearer ").unwrap_or(token))
    }

    /// A copy with only the metadata that identifies the caller, which mostly saves an allocation.
    pub(crate) fn credentials(&self) -> Caller {
        let Caller::Grpc(context) = self else { return self.clone() };
        let mut metadata = http2::Metadata::new();
        for name in ["token", "authorization", "grpcgateway-accept"] {
            if let Some(value) = self.metadata_value(name) {
                metadata.push(name, value.to_vec());
            }
        }
        Caller::Grpc(http2::Context {
            connection: context.connection.clone(),
            metadata,
            deadline: context.deadline,
        })
    }

    /// The common name of the connection's client certificate, whether or not it authenticates the caller.
    pub(crate) fn certificate(&self) -> &str {
        match self {
            Caller::Gateway(metadata) => metadata.certificate(),
            _ => self.peer().and_then(|peer| peer.common_name.as_deref()),
        }
        .unwrap_or_default()
    }

    /// The common name that may authenticate the caller; empty for a TLS client without one. `None` without TLS and for
    /// calls through a JSON gateway: an external gateway presents its own certificate, not its client's.
    pub(crate) fn common_name(&self) -> Option<&str> {
        let peer = self.peer().filter(|peer| peer.tls)?;
        let is_proxied = self.metadata_value("grpcgateway-accept").is_some();
        (!is_proxied).then(|| peer.common_name.as_deref().unwrap_or_default())
    }
}

/// The status of a call that was dropped before its response: it timed out, or the client cancelled it.
pub(crate) fn cancellation_status(deadline: Option<Instant>) -> Status {
    if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
        Status::new(Code::DeadlineExceeded, "context deadline exceeded")
    } else {
        Status::new(Code::Canceled, "context canceled")
    }
}
