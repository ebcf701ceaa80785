//! The peer port: the Raft transport's view of the member, the other endpoints, and the checks of a starting member.

pub mod endpoints;
pub(crate) mod first_contact;
pub(crate) mod healing;
pub mod join;
mod member;
pub mod preflight;
pub mod removal;
pub(crate) mod succession;
#[cfg(test)]
mod tests;
pub(crate) mod transport;

pub use endpoints::{PeerEndpoints, PeerMember};
pub use member::NodeMember;
pub use net::dialler::{BoxStream, Dialler, Stream};
pub use net::fetch::{Call, CallError, Client as Fetcher};
pub use removal as lookout;

pub use crate::peer_client::{
    CLUSTER_ID, Forwarded, LocalIdentity, PeerIdentity, Peers, Promotion, RemoteCluster, RemoteHash, RemoteHeader,
    RemoteVersions,
};
