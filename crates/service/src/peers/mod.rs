//! The peer port: the Raft transport's view of the member, the other endpoints, and the checks of a starting member.

mod body;
pub(crate) mod endpoints;
pub(crate) mod first_contact;
pub(crate) mod healing;
pub(crate) mod join;
mod member;
pub(crate) mod preflight;
pub(crate) mod removal;
pub(crate) mod succession;
#[cfg(test)]
mod tests;
pub(crate) mod transport;

pub use body::members_json;
pub(crate) use endpoints::PeerEndpoints;
pub(crate) use member::NodeMember;
