//! What members say to each other outside of consensus: versions, the membership, leases and promotions for the leader,
//! hashes.
//!
//! HTTP/1.1 on the peer port, both sides of it. Consensus itself (`/raft` and below) is the business of another crate.

pub mod beside;
mod calls;
pub mod join;
pub mod lookout;
mod member;
mod pages;
mod renewals;
#[cfg(test)]
mod tests;
mod who;

pub use calls::{Forwarded, Peers, Promotion, RemoteCluster, RemoteHash, RemoteHeader, RemoteVersions};
pub use member::NodeMember;
pub use net::dial::{BoxStream, Dialler, Stream};
pub use net::fetch::{Call, CallError, Client as Fetcher};
pub use pages::{PeerMember, PeerPages};
pub use who::{Own, Who};

/// The header that names the cluster.
pub const CLUSTER_ID: http::HeaderName = http::HeaderName::from_static("x-etcd-cluster-id");
