//! Requests to other members outside Raft: versions, membership, leases, promotions and hashes.

pub mod calls;
pub(crate) mod failed_start;
pub mod healing;
pub(crate) mod identity;
mod long_call;
pub(crate) mod relay;
pub(crate) mod renewals;
pub(crate) mod secret;
pub mod status;

pub use calls::{Forwarded, Peers, Promotion, RemoteCluster, RemoteHash, RemoteHeader, RemoteVersions};
pub use identity::{LocalIdentity, PeerIdentity};

/// The header that carries the cluster ID, in hexadecimal.
pub const CLUSTER_ID: http::HeaderName = http::HeaderName::from_static("x-etcd-cluster-id");
