//! The interface to the member, which `service` implements: [`Rpc`] for the gateway, and [`StatusSource`] for the
//! health and debug endpoints.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use api::{MemberId, Status};
use bytes::Bytes;
use http2::Encoded;
use tokio::sync::mpsc;

pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send + 'static>>;

/// A request's gRPC metadata, in order of arrival. Names are lowercase, and the values of `-bin` names are decoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    pairs: Vec<(String, Bytes)>,
    remote: Option<SocketAddr>,
    certificate: Option<String>,
}

impl Metadata {
    /// Empty metadata for a request from `remote`.
    pub(crate) fn from(remote: Option<SocketAddr>) -> Metadata {
        Metadata {
            remote,
            ..Metadata::default()
        }
    }

    /// Empty metadata for a request on the connection of `peer`.
    pub(crate) fn of(peer: &crate::Peer) -> Metadata {
        Metadata {
            certificate: peer.common_name.clone(),
            ..Metadata::from(peer.address)
        }
    }

    /// The common name of the connection's client certificate. It authenticates no call of the gateway.
    pub fn certificate(&self) -> Option<&str> {
        self.certificate.as_deref()
    }

    /// The client's address.
    pub fn remote(&self) -> Option<SocketAddr> {
        self.remote
    }

    /// # Panics
    /// If the name has an uppercase letter.
    pub fn push(&mut self, name: impl Into<String>, value: impl Into<Bytes>) {
        let name = name.into();
        assert!(!name.bytes().any(|b| b.is_ascii_uppercase()), "metadata names are lower case");
        self.pairs.push((name, value.into()));
    }

    /// The first value for `name`, which must be lowercase.
    pub fn get(&self, name: &str) -> Option<&Bytes> {
        self.pairs.iter().find(|(n, _)| n == name).map(|(_, v)| v)
    }

    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        self.pairs.iter().map(|(n, v)| (n.as_str(), v))
    }
}

/// A call without its messages.
#[derive(Clone, Debug)]
pub struct Call {
    /// The gRPC path, such as `/etcdserverpb.KV/Range`.
    pub path: &'static str,
    pub metadata: Metadata,
    /// The client's `grpc-timeout`. The gateway enforces it, so it is only a hint for handlers.
    pub timeout: Option<Duration>,
}

/// The handlers that the gRPC transport and the gateway share. Messages are protobuf bytes.
///
/// Dropping a returned future cancels the call.
pub trait Rpc: Send + Sync + 'static {
    fn unary(&self, call: Call, request: Bytes) -> BoxFuture<Result<Encoded, Status>>;

    /// Runs a streaming call. `requests` closes after the client's last message. `responses` is bounded, so a slow
    /// client applies backpressure. The future yields the call's status after the last response was sent.
    fn stream(
        &self,
        call: Call,
        requests: mpsc::Receiver<Bytes>,
        responses: mpsc::Sender<Bytes>,
    ) -> BoxFuture<Result<(), Status>>;

    /// Reports a call that the gateway rejected because of the client's certificate.
    fn denied(&self, _call: Call, _reason: &'static str) {}

    /// Runs `work`, the encoding of a large response, on a thread where it blocks no connection.
    fn take_time(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<Result<(), Status>>;
}

/// The versions that `/version` reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions {
    /// Such as `3.7.0`. `None` until the cluster version is decided.
    pub cluster: Option<String>,
    /// Such as `3.7.0`. `None` if the database records no storage version.
    pub storage: Option<String>,
}

/// One active alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alarm {
    pub member: MemberId,
    /// An `etcdserverpb.AlarmType`: 1 is NOSPACE, 2 is CORRUPT. A client can also activate any other number.
    pub kind: i32,
}

/// The member's state, as the health and debug endpoints need it.
pub trait StatusSource: Send + Sync + 'static {
    fn versions(&self) -> Versions;
    fn has_leader(&self) -> bool;
    fn is_learner(&self) -> bool;
    /// Why the member is unfit to serve clients; `None` if it is fit.
    fn unfitness(&self) -> Option<String> {
        None
    }
    fn auth_enabled(&self) -> bool;
    fn alarms(&self) -> Vec<Alarm>;
    /// Reads one key, after a read index unless `serializable`. An authorization failure counts as healthy. The
    /// endpoint prints the error.
    fn read(&self, serializable: bool) -> BoxFuture<Result<(), String>>;
    /// The value of `raft.status` in `/debug/vars`, in JSON.
    fn raft_status(&self) -> BoxFuture<String>;
    /// The JSON of `/diagnostics`, or why the caller may not read it.
    fn diagnostics(&self, _caller: Metadata) -> BoxFuture<Result<Vec<u8>, String>> {
        Box::pin(async { Err("there is no recorder".to_owned()) })
    }
    /// The command line, for `/debug/vars`. By default only the program's name: arguments may hold credentials.
    fn command_line(&self) -> Vec<String> {
        std::env::args().take(1).collect()
    }
}
