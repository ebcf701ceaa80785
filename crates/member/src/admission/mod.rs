//! Write admission: decides when a client's write enters the Raft log.
//!
//! Invariants:
//!
//! - An admitted write counts against the window until it is applied or lost, whether or not its caller still waits.
//! - A write that is cancelled, expired or rejected while queued never enters the Raft log.
//! - Queued writes share the window by bytes: first among identities, then among the connections of an identity.
//! - A full queue rejects the newest write of its heaviest client.
//!
//! The replicator owns this state machine and supplies the time.

mod estimator;
pub(crate) mod gate;
pub(crate) mod mixed;
mod queue;
mod schedule;
#[cfg(test)]
mod tests;
mod window;

use std::time::Duration;

use api::Term;
use api::pb::etcdserverpb::RequestHeader;
use bytes::Bytes;

pub(crate) use self::queue::FairQueue;
pub(crate) use self::window::Window;
use crate::entry::{EntryKind, Proposal, ProposalId};
use crate::propose::{Body, wrap_request, wrapped_len};
use crate::request::summarize;

/// Memory that a write takes in addition to its payload.
const OVERHEAD_BYTES: u64 = 256;
/// Writes up to this cost are scheduled separately from their connection's large ones.
const SMALL_BYTES: u64 = 8 << 10;

/// The client that a write is accounted to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// A hash of the user, the certificate or the address.
    pub identity: u64,
    pub connection: u64,
}

/// A write that is submitted for admission.
#[derive(Clone, Debug)]
pub struct Submission {
    pub origin: Origin,
    /// When the caller times out, on the clock of [`crate::replicate::Replicator::set_time`].
    pub deadline: Duration,
    /// When it began to wait, on the same clock.
    pub submitted: Duration,
    pub content: Content,
}

#[derive(Clone, Debug)]
pub enum Content {
    /// Framed only when admitted, so that a queued request shares its handler's buffer.
    Request(RequestHeader, Body, Bytes),
    /// Proposed by another member.
    Forwarded(Proposal),
    /// Proposed by another member, and valid only while this member leads this term.
    Fenced(Proposal, Term),
    /// A request whose earlier attempt can never commit.
    Retry(Proposal),
}

impl Submission {
    pub fn id(&self) -> ProposalId {
        match &self.content {
            Content::Request(header, ..) => ProposalId(header.id),
            Content::Forwarded(proposal) | Content::Fenced(proposal, _) | Content::Retry(proposal) => proposal.id,
        }
    }

    pub(crate) fn cost(&self) -> u64 {
        cost(match &self.content {
            Content::Request(header, body, raw) => wrapped_len(header, *body, raw.len()),
            Content::Forwarded(proposal) | Content::Fenced(proposal, _) | Content::Retry(proposal) => {
                proposal.data.len()
            }
        })
    }

    pub(crate) fn is_exempt(&self) -> bool {
        let body = match &self.content {
            Content::Request(_, body, _) => Some(*body),
            Content::Forwarded(proposal) | Content::Fenced(proposal, _) | Content::Retry(proposal) => {
                summarize(proposal.data.clone()).and_then(|summary| summary.body)
            }
        };
        body.is_some_and(|body| is_exempt(body, self.cost()))
    }

    pub(crate) fn into_proposal(self) -> Proposal {
        match self.content {
            Content::Request(header, body, raw) => Proposal {
                id: ProposalId(header.id),
                kind: EntryKind::Normal,
                data: wrap_request(&header, body, &raw),
                of_leader: false,
            },
            Content::Forwarded(proposal) | Content::Fenced(proposal, _) | Content::Retry(proposal) => proposal,
        }
    }
}

/// What an entry of this length counts against the budgets.
pub(crate) fn cost(len: usize) -> u64 {
    len as u64 + OVERHEAD_BYTES
}

/// Whether a request skips admission, because it keeps the cluster or a session alive or reduces the load.
pub(crate) fn is_exempt(body: Body, cost: u64) -> bool {
    let is_load = matches!(body, Body::Put | Body::DeleteRange | Body::Txn | Body::LeaseGrant);
    !is_load && cost <= SMALL_BYTES
}
