//! The peer port: the Raft transport's view of the member, the other endpoints, and the checks of a starting member.

mod endpoints;
pub(crate) mod first_contact;
pub(crate) mod healing;
pub mod join;
mod member;
pub mod preflight;
pub mod removal;
#[cfg(test)]
mod tests;
pub(crate) mod transport;

pub use endpoints::{PeerEndpoints, PeerMember};
pub use member::NodeMember;
pub use net::dial::{BoxStream, Dialler, Stream};
pub use net::fetch::{Call, CallError, Client as Fetcher};
pub use removal as lookout;

pub use crate::deprecated::peers::*;
pub use crate::peer_client::{
    CLUSTER_ID, Forwarded, LocalIdentity, PeerIdentity, Peers, Promotion, RemoteCluster, RemoteHash, RemoteHeader,
    RemoteVersions,
};

/// The encodings of the status, repair and join messages. Only the fuzzer needs them outside this crate.
#[doc(hidden)]
pub mod messages {
    pub use super::endpoints::members_json;
    pub use crate::peer_client::calls::members_from_json;
    pub use crate::peer_client::healing::{JoinRequest, Offer};
    pub use crate::peer_client::status::{decode as decode_status, encode as encode_status};
}
