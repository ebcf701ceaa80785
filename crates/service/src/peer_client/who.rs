//! Who answers at a peer URL. No page says it, Go's members neither; but each takes messages for itself alone, so it is
//! sent one that means nothing, for one member after the other.

use std::fmt;
use std::time::Duration;

use api::pb::raftpb::{self, MessageType};
use api::{ClusterId, MemberId};
use http::{HeaderValue, StatusCode};
use member::cluster::{Member, Version};
use net::fetch::{Call, CallError};
use prost::Message;

use super::calls::{PROTOBUF, Peers, RemoteCluster, cluster_header};

/// A page that is not there passes for that of an etcd of the second version.
const OLDEST: Version = Version::new(3, 0, 0);

/// This process, as it has to be told from others that take themselves for the same member.
#[derive(Clone, Copy, Debug)]
pub struct Own {
    pub cluster: ClusterId,
    pub id: MemberId,
    /// As [`peer::Config::life`].
    pub life: u64,
}

/// Who answers at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Who {
    /// This very process.
    Itself,
    /// Another process that takes itself for this member.
    Twin,
    /// A member of the cluster, as it describes itself.
    Member(Member),
    /// Of this cluster, but none that it lists: a member that was removed.
    Unlisted,
    /// Of another cluster.
    Foreign(RemoteCluster),
    /// An etcd that serves clients there: the port is the wrong one of the two.
    ClientPort,
}

impl Who {
    /// Whether this is a member that will tell its name in a moment, as all do when they have started.
    pub fn is_nameless(&self) -> bool {
        matches!(self, Who::Member(member) if !member.is_started())
    }
}

impl fmt::Display for Who {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Who::Itself => out.write_str("this process itself"),
            Who::Twin => out.write_str(
                "another process with this member's ID: one of the two runs on a copy of the other's data directory",
            ),
            Who::Member(member) => write!(out, "member {} ({})", member.id(), member.name),
            Who::Unlisted => out.write_str("a removed member of this cluster"),
            Who::Foreign(cluster) => {
                let names: Vec<&str> = cluster.members.iter().map(|member| member.name.as_str()).collect();
                write!(out, "a member of another cluster, {} ({})", cluster.id, names.join(", "))
            }
            Who::ClientPort => out.write_str("the client port of an etcd, not a peer port"),
        }
    }
}

impl Peers {
    /// Finds out who answers at a peer URL.
    ///
    /// # Errors
    /// `CallError` when nobody does, or not as a member.
    pub async fn who(&self, url: &str, own: Own, limit: Duration) -> Result<Who, CallError> {
        let there = match self.members(url, limit).await {
            Err(CallError::Answer(_)) if self.tells_version(url, limit).await => return Ok(Who::ClientPort),
            there => there?,
        };
        if there.id != own.cluster {
            return Ok(Who::Foreign(there));
        }
        let (mut likely, others): (Vec<Member>, Vec<Member>) = there
            .members
            .into_iter()
            .partition(|member| member.peer_urls.iter().any(|at| at == url));
        likely.extend(others);
        if likely.iter().all(|member| member.id() != own.id) {
            likely.push(Member {
                id: own.id.0,
                ..Member::default()
            });
        }
        for member in likely {
            match self.life(url, own.cluster, member.id(), limit).await? {
                None => {}
                Some(life) if member.id() == own.id => {
                    return Ok(if life == own.life { Who::Itself } else { Who::Twin });
                }
                Some(_) => return Ok(Who::Member(member)),
            }
        }
        Ok(Who::Unlisted)
    }

    /// Whether an etcd answers there, on whichever port.
    async fn tells_version(&self, url: &str, limit: Duration) -> bool {
        let versions = self.version(url, limit).await;
        versions.is_ok_and(|versions| versions.server().is_some_and(|server| server >= OLDEST))
    }

    /// Whether this member answers there: its life, 0 for one of Go's; `None` when it is another one.
    ///
    /// # Errors
    /// `CallError` when there is no answer in time.
    pub async fn life(
        &self,
        url: &str,
        cluster: ClusterId,
        id: MemberId,
        limit: Duration,
    ) -> Result<Option<u64>, CallError> {
        // What a member tells itself, every other member drops when it comes from outside.
        let nothing = raftpb::Message {
            r#type: Some(MessageType::MsgHup as i32),
            to: Some(id.0),
            ..raftpb::Message::default()
        };
        let mut call = Call::post("/raft", PROTOBUF, nothing.encode_to_vec());
        call.headers.extend(cluster_header(cluster));
        let versions = [
            ("x-server-version", api::SERVER_VERSION),
            ("x-min-cluster-version", api::MIN_CLUSTER_VERSION),
        ];
        for (name, version) in versions {
            call.headers.insert(name, HeaderValue::from_static(version));
        }
        // Go does not end its answer to whoever it does not want to hear.
        let (status, headers) = self.ask_head(url, &call, limit).await?;
        let life = headers.get(peer::LIFE).and_then(|life| life.to_str().ok()?.parse().ok());
        Ok((status == StatusCode::NO_CONTENT).then_some(life.unwrap_or(0)))
    }
}
