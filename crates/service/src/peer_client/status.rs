//! `/members/status`: who responds at a peer URL, and in which state (`docs/internals/peer-protocol.md#status`).

use std::time::Duration;

use api::{Birth, ClusterId, MemberId};
use bytes::Bytes;
use http::StatusCode;
use lifecycle::{Claim, ExistingCluster, Lineage, Status};
use net::{Call, CallError};
use prost::Message;

use super::calls::{Peers, members_from_json};

pub(crate) const STATUS_PATH: &str = "/members/status";
pub(crate) const PREDECESSOR_PATH: &str = "/members/predecessor";

/// The encoding of a [`Status`].
#[derive(Clone, PartialEq, Message)]
struct StatusMessage {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    state: String,
    #[prost(string, tag = "3")]
    reason: String,
    #[prost(fixed64, optional, tag = "4")]
    token: Option<u64>,
    #[prost(fixed64, optional, tag = "5")]
    empty_for: Option<u64>,
    #[prost(fixed64, optional, tag = "6")]
    member: Option<u64>,
    #[prost(fixed64, optional, tag = "7")]
    cluster: Option<u64>,
    /// The body of `/members`.
    #[prost(bytes = "bytes", tag = "8")]
    members: Bytes,
    #[prost(bool, tag = "9")]
    is_restored: bool,
    #[prost(bool, tag = "10")]
    is_current: bool,
    #[prost(bool, tag = "11")]
    is_quarantined: bool,
    #[prost(bool, tag = "12")]
    offers_copy: bool,
    #[prost(bool, tag = "13")]
    is_verified: bool,
    #[prost(uint64, tag = "14")]
    database_bytes: u64,
    #[prost(fixed64, optional, tag = "15")]
    birth: Option<u64>,
    #[prost(message, optional, tag = "16")]
    claim: Option<ClaimMessage>,
    #[prost(fixed64, optional, tag = "17")]
    vacancy: Option<u64>,
    #[prost(fixed64, repeated, tag = "18")]
    counted: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct ClaimMessage {
    #[prost(fixed64, tag = "1")]
    member: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
}

/// `members` is the JSON of the members in `status.cluster`.
pub fn encode_status(status: Status, members: Bytes) -> Bytes {
    let message = StatusMessage {
        name: status.name,
        state: status.state,
        reason: status.reason,
        token: status.token,
        empty_for: status.empty_for,
        vacancy: status.vacancy,
        counted: status.counted,
        member: status.member.map(|id| id.0),
        cluster: status.cluster.as_ref().map(|cluster| cluster.cluster_id.0),
        members,
        birth: status.cluster.as_ref().and_then(|cluster| cluster.birth).map(u64::from),
        claim: status.claim.map(
            |Claim {
                 member,
                 last: (term, index),
             }| ClaimMessage {
                member: member.0,
                term,
                index,
            },
        ),
        is_restored: status.cluster.is_some_and(|cluster| cluster.is_restored),
        is_current: status.is_current,
        is_quarantined: status.is_quarantined,
        offers_copy: status.offers_copy,
        is_verified: status.is_verified,
        database_bytes: status.database_bytes,
    };
    message.encode_to_vec().into()
}

pub fn decode_status(body: Bytes) -> Option<Status> {
    let message = StatusMessage::decode(body).ok()?;
    let cluster = match message.cluster {
        Some(id) => Some(ExistingCluster {
            cluster_id: ClusterId(id),
            birth: message.birth.map(Birth),
            members: members_from_json(&message.members).ok()?,
            is_restored: message.is_restored,
        }),
        None => None,
    };
    Some(Status {
        name: message.name,
        state: message.state,
        reason: message.reason,
        token: message.token,
        empty_for: message.empty_for,
        vacancy: message.vacancy,
        counted: message.counted,
        member: message.member.map(MemberId),
        cluster,
        lineage: None,
        claim: message.claim.map(|claim| Claim {
            member: MemberId(claim.member),
            last: (claim.term, claim.index),
        }),
        is_current: message.is_current,
        is_quarantined: message.is_quarantined,
        offers_copy: message.offers_copy,
        is_verified: message.is_verified,
        database_bytes: message.database_bytes,
    })
}

fn no_member(url: &str) -> CallError {
    CallError::Answer(format!("{url}: the response is not that of a member"))
}

impl Peers {
    /// # Errors
    /// Nothing responds that could be a member.
    pub(crate) async fn status(&self, url: &str, timeout: Duration) -> Result<Status, CallError> {
        let response = self.request(url, &Call::get(STATUS_PATH), timeout).await?;
        let status = match response.status {
            StatusCode::OK => decode_status(response.body),
            StatusCode::NOT_FOUND => return self.infer_status(url, timeout).await.ok_or_else(|| no_member(url)),
            _ => None,
        };
        let mut status = status.ok_or_else(|| no_member(url))?;
        if status.member.is_some() {
            status.lineage = self.lineage(url, timeout).await;
        }
        Ok(status)
    }

    /// `None` unless a member responds that has recorded its recovery.
    async fn lineage(&self, url: &str, timeout: Duration) -> Option<Lineage> {
        let response = self.request(url, &Call::get(PREDECESSOR_PATH), timeout).await.ok()?;
        Lineage::decode(&response.body)
    }

    /// For etcd.
    async fn infer_status(&self, url: &str, timeout: Duration) -> Option<Status> {
        let id = self.members(url, timeout).await.ok()?.id;
        // It succeeds only after a linearizable read.
        let is_current = self.downgrade_enabled(url, timeout).await.is_ok();
        let cluster = self.members(url, timeout).await.ok().filter(|remote| remote.id == id)?;
        let listed = cluster.members.iter().find(|member| member.peer_urls.iter().any(|at| at == url));
        let mut member = None;
        if let Some(listed) = listed {
            member = self
                .probe_incarnation(url, id, listed.id(), timeout)
                .await
                .ok()?
                .map(|_| listed.id());
        }
        Some(Status {
            member,
            cluster: Some(cluster.into()),
            is_current,
            ..Status::default()
        })
    }
}
