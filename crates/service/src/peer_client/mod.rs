//! Requests to other members outside Raft: versions, membership, leases, promotions and hashes.

pub(crate) mod calls;
pub(crate) mod failed_start;
pub(crate) mod healing;
mod identity;
mod long_call;
pub(crate) mod relay;
pub(crate) mod renewals;
pub(crate) mod secret;
pub(crate) mod status;

pub(crate) use calls::{Forwarded, Peers, Promotion, RemoteHash, RemoteHeader, RemoteVersions};
pub(crate) use identity::{LocalIdentity, PeerIdentity};

/// The header that carries the cluster ID, in hexadecimal.
pub(crate) const CLUSTER_ID: http::HeaderName = http::HeaderName::from_static("x-etcd-cluster-id");
