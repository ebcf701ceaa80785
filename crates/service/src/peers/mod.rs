//! The peer port: the Raft transport's view of the member, the other endpoints, and the checks of a starting member.

pub mod beside;
pub mod join;
mod member;
mod pages;
pub mod removal;
#[cfg(test)]
mod tests;
pub(crate) mod transport;

pub use member::NodeMember;
pub use net::dial::{BoxStream, Dialler, Stream};
pub use net::fetch::{Call, CallError, Client as Fetcher};
pub use pages::{PeerMember, PeerPages};
pub use removal as lookout;

pub use crate::peer_client::{
    CLUSTER_ID, Forwarded, Own, Peers, Promotion, RemoteCluster, RemoteHash, RemoteHeader, RemoteVersions, Who,
};
