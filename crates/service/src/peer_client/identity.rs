//! Identifies the process that responds at a peer URL.
//!
//! No endpoint reports that, in etcd or here. But a member accepts only Raft messages that are addressed to it, so the
//! probe posts a harmless message for each member ID in turn.

use std::fmt;
use std::time::Duration;

use api::pb::raftpb::{self, MessageType};
use api::{Birth, ClusterId, MemberId};
use http::{HeaderValue, StatusCode};
use member::{Member, Version};
use net::{Call, CallError};
use prost::Message;

use super::calls::{PROTOBUF, Peers, RemoteCluster, cluster_header};

/// [`Peers::version`] reports a 404 as version 2.0.0, so only later versions prove that an etcd responds.
const MIN_VERSION: Version = Version::new(3, 0, 0);

/// Distinguishes this process from others that run as the same member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalIdentity {
    pub cluster: ClusterId,
    pub birth: Option<Birth>,
    pub id: MemberId,
    /// The process incarnation, as in [`peer::Config::life`].
    pub life: u64,
}

/// The process that responds at a peer URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerIdentity {
    /// This process.
    Itself,
    /// Another process with this member's ID.
    Twin,
    /// Another member of this cluster, as listed in its own membership.
    Member(Member),
    /// A process of this cluster that is not in its own membership: a removed member.
    Unlisted,
    /// A member of another cluster.
    Foreign(RemoteCluster),
    /// The URL is an etcd's client port, not its peer port.
    ClientPort,
}

impl PeerIdentity {
    /// Whether this is a member that has not published its name yet, which each does soon after it starts.
    pub(crate) fn is_nameless(&self) -> bool {
        matches!(self, PeerIdentity::Member(member) if !member.is_started())
    }
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerIdentity::Itself => out.write_str("this process itself"),
            PeerIdentity::Twin => out.write_str(
                "another process with this member's ID: one of the two runs on a copy of the other's data directory",
            ),
            PeerIdentity::Member(member) => write!(out, "member {} ({})", member.id(), member.name),
            PeerIdentity::Unlisted => out.write_str("a removed member of this cluster"),
            PeerIdentity::Foreign(cluster) => {
                let names: Vec<&str> = cluster.members.iter().map(|member| member.name.as_str()).collect();
                write!(out, "a member of another cluster, {} ({})", cluster.id, names.join(", "))
            }
            PeerIdentity::ClientPort => out.write_str("an etcd client port, not a peer port"),
        }
    }
}

impl Peers {
    /// Identifies the process at a peer URL. Members that advertise this URL are tried first.
    ///
    /// # Errors
    /// Nothing responds, or the response is not an etcd's.
    pub(crate) async fn identify(
        &self,
        url: &str,
        local: LocalIdentity,
        timeout: Duration,
    ) -> Result<PeerIdentity, CallError> {
        let remote = match self.members(url, timeout).await {
            Err(CallError::Answer(_)) if self.serves_version(url, timeout).await => {
                return Ok(PeerIdentity::ClientPort);
            }
            remote => remote?,
        };
        if remote.id != local.cluster || Birth::differ(remote.birth, local.birth) {
            return Ok(PeerIdentity::Foreign(remote));
        }
        let (mut candidates, others): (Vec<Member>, Vec<Member>) = remote
            .members
            .into_iter()
            .partition(|member| member.peer_urls.iter().any(|at| at == url));
        candidates.extend(others);
        if candidates.iter().all(|member| member.id() != local.id) {
            candidates.push(Member {
                id: local.id.0,
                ..Member::default()
            });
        }
        for member in candidates {
            match self.probe_incarnation(url, local.cluster, member.id(), timeout).await? {
                None => {}
                Some(incarnation) if member.id() == local.id => {
                    return Ok(if incarnation == local.life {
                        PeerIdentity::Itself
                    } else {
                        PeerIdentity::Twin
                    });
                }
                Some(_) => return Ok(PeerIdentity::Member(member)),
            }
        }
        Ok(PeerIdentity::Unlisted)
    }

    /// Whether an etcd responds at `url`. Both its client and its peer port serve `/version`.
    async fn serves_version(&self, url: &str, timeout: Duration) -> bool {
        let versions = self.version(url, timeout).await;
        versions.is_ok_and(|versions| versions.server().is_some_and(|server| server >= MIN_VERSION))
    }

    /// Checks whether member `id` responds at `url`. Returns its process incarnation, which is 0 for etcd, or `None` if
    /// the message is rejected.
    ///
    /// # Errors
    /// The connection fails or times out.
    pub(crate) async fn probe_incarnation(
        &self,
        url: &str,
        cluster: ClusterId,
        id: MemberId,
        timeout: Duration,
    ) -> Result<Option<u64>, CallError> {
        // MsgHup is a local message, which Raft drops when it arrives from the network.
        let probe = raftpb::Message {
            r#type: Some(MessageType::MsgHup as i32),
            to: Some(id.0),
            ..raftpb::Message::default()
        };
        let mut call = Call::post("/raft", PROTOBUF, probe.encode_to_vec());
        call.headers.extend(cluster_header(cluster));
        let versions = [
            ("x-server-version", api::SERVER_VERSION),
            ("x-min-cluster-version", api::MIN_CLUSTER_VERSION),
        ];
        for (name, version) in versions {
            call.headers.insert(name, HeaderValue::from_static(version));
        }
        // Reads only the headers, because etcd does not finish the body of a rejection.
        let (status, headers) = self.request_headers(url, &call, timeout).await?;
        let incarnation = headers
            .get(peer::INCARNATION_HEADER)
            .and_then(|incarnation| incarnation.to_str().ok()?.parse().ok());
        Ok((status == StatusCode::NO_CONTENT).then_some(incarnation.unwrap_or(0)))
    }
}
