//! A call's surroundings: what came with it beside its message.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use api::{Code, Status};
use gateway::{Metadata, Peer};
use member::admission::Origin;

use crate::queues::Client;

/// Who calls, by which door. Looks at nothing until it is asked.
#[derive(Clone)]
pub enum Caller {
    Grpc(http2::Context),
    /// The JSON gateway: its certificates name nobody.
    Gateway(Metadata),
    /// This member itself.
    Itself,
}

impl Caller {
    pub(crate) fn field(&self, name: &str) -> Option<&[u8]> {
        match self {
            Caller::Grpc(context) => context.metadata.get(name),
            Caller::Gateway(metadata) => metadata.get(name).map(|value| &value[..]),
            Caller::Itself => None,
        }
    }

    /// When it gives up by itself.
    pub fn deadline(&self) -> Option<Instant> {
        match self {
            Caller::Grpc(context) => context.deadline.map(tokio::time::Instant::into_std),
            Caller::Gateway(_) | Caller::Itself => None,
        }
    }

    /// With whom it takes turns where work is done for it.
    pub fn client(&self) -> Client {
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

    /// The client asks not to be served without a leader.
    pub fn needs_leader(&self) -> bool {
        self.field("hasleader") == Some(b"true")
    }

    /// `client-api-version`, for the metrics.
    pub fn client_version(&self) -> Option<&[u8]> {
        self.field("client-api-version")
    }

    fn peer(&self) -> Option<&Peer> {
        match self {
            Caller::Grpc(context) => context.connection::<Peer>(),
            Caller::Gateway(_) | Caller::Itself => None,
        }
    }

    pub fn remote(&self) -> Option<SocketAddr> {
        self.peer().and_then(|peer| peer.address)
    }

    /// As [`Caller::remote`], also through the JSON gateway.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Caller::Gateway(metadata) => metadata.remote(),
            _ => self.remote(),
        }
    }

    /// The token, under etcd's own name or HTTP's.
    pub fn token(&self) -> Option<&[u8]> {
        let token = self.field("token").or_else(|| self.field("authorization"))?;
        Some(token.strip_prefix(b"Bearer ").unwrap_or(token))
    }

    /// A copy with only the metadata that identifies the caller, which mostly saves an allocation.
    pub(crate) fn credentials(&self) -> Caller {
        let Caller::Grpc(context) = self else { return self.clone() };
        let mut metadata = http2::Metadata::new();
        for name in ["token", "authorization", "grpcgateway-accept"] {
            if let Some(value) = self.field(name) {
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

    /// The name in the client's certificate; empty for one without. A gateway that somebody else runs shows its own,
    /// not its client's.
    pub fn common_name(&self) -> Option<&str> {
        let peer = self.peer().filter(|peer| peer.tls)?;
        let passed_on = self.field("grpcgateway-accept").is_some();
        (!passed_on).then(|| peer.common_name.as_deref().unwrap_or_default())
    }
}

/// How a call ends that nobody waits for any more.
pub(crate) fn given_up(deadline: Option<Instant>) -> Status {
    if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
        Status::new(Code::DeadlineExceeded, "context deadline exceeded")
    } else {
        Status::new(Code::Canceled, "context canceled")
    }
}
