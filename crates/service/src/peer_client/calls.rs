//! Requests to other members outside Raft, one function per endpoint (`docs/internals/peer-protocol.md#other-endpoints`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;
use api::pb::leasepb;
use api::{ClusterId, LeaseId, MemberId};
use backend::schema::StoredMember;
use bytes::Bytes;
use compat::url::{self, Url};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use lifecycle::ExistingCluster;
use member::{Member, Version, Witness};
use net::{Call, CallError, Client, Dialler, FullResponse};
use prost::Message;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::CLUSTER_ID;
use super::relay::Relay;
use super::renewals::Renewals;

pub(super) const PROTOBUF: &str = "application/protobuf";
/// The body by which etcd tells this refusal of a promotion from another with the same status.
pub(crate) const NOT_A_LEARNER: &str = "membership: can only promote a learner member";

/// The response of `/members`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteCluster {
    pub id: ClusterId,
    pub birth: Option<api::Birth>,
    /// Sorted by ID.
    pub members: Vec<Member>,
    /// See [`ExistingCluster::is_restored`].
    pub is_restored: bool,
}

impl From<RemoteCluster> for ExistingCluster {
    fn from(remote: RemoteCluster) -> ExistingCluster {
        ExistingCluster {
            cluster_id: remote.id,
            birth: remote.birth,
            members: remote.members,
            is_restored: remote.is_restored,
        }
    }
}

/// The response of `/version`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct RemoteVersions {
    /// The version of the member's binary.
    #[serde(rename = "etcdserver", default)]
    pub server: String,
    /// The cluster version; `not_decided` while there is none.
    #[serde(rename = "etcdcluster", default)]
    pub cluster: String,
}

impl RemoteVersions {
    pub(crate) fn server(&self) -> Option<Version> {
        self.server.parse().ok()
    }
}

/// The response of `/members/hashkv`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemoteHash {
    #[serde(default)]
    pub header: RemoteHeader,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub hash: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub compact_revision: i64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub hash_revision: i64,
}

/// The header of a [`RemoteHash`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemoteHeader {
    /// The member's current revision.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revision: i64,
}

fn is_zero<N: Default + PartialEq>(number: &N) -> bool {
    *number == N::default()
}

/// The result of a lease request that was forwarded to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Forwarded<T> {
    Done(T),
    /// The lease does not exist. A retry would not help.
    NotFound,
    /// The request failed. It may succeed later, or on another leader.
    Failed(String),
}

/// The result of a learner promotion on the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Promotion {
    Done(Vec<Member>),
    NotFound,
    NotReady,
    NotLearner,
    /// The leader reported a timeout.
    TimedOut,
    Failed(String),
}

/// The HTTP client for other members' peer endpoints.
#[derive(Clone)]
pub(crate) struct Peers {
    client: Arc<Client>,
    dialler: Arc<Dialler>,
    pub(super) renewals: Arc<Renewals>,
    pub(crate) relay: Arc<Relay>,
    /// Each single lease call needs a connection, and so a file descriptor.
    lease_calls: Arc<Semaphore>,
    /// See [`super::secret`].
    pub(super) secret: HeaderValue,
}

impl Peers {
    pub(crate) fn new(dialler: Dialler) -> Peers {
        let dialler = Arc::new(dialler);
        Peers {
            client: Arc::new(Client::new(dialler.clone())),
            dialler,
            renewals: Arc::default(),
            relay: Arc::default(),
            lease_calls: Arc::new(Semaphore::new(host::lease_connections())),
            secret: super::secret::generate(),
        }
    }

    pub(crate) fn dialler(&self) -> &Arc<Dialler> {
        &self.dialler
    }

    /// With a member's own TLS settings and source address.
    pub(crate) fn of(prepared: &config::Prepared) -> Peers {
        let (tls, trust) = prepared.tls.dialling.clone();
        Peers::new(Dialler::new(tls, trust).from_address(prepared.config.member_local_address()))
    }

    pub(super) async fn request(&self, url: &str, call: &Call, timeout: Duration) -> Result<FullResponse, CallError> {
        let url: Url = url::parse(url).map_err(|error| CallError::Connection(error.to_string()))?;
        self.client.call(&url, call, timeout).await
    }

    pub(super) async fn request_headers(
        &self,
        url: &str,
        call: &Call,
        timeout: Duration,
    ) -> Result<(StatusCode, HeaderMap), CallError> {
        let url: Url = url::parse(url).map_err(|error| CallError::Connection(error.to_string()))?;
        self.client.head(&url, call, timeout).await
    }

    /// Fetches the cluster ID and the membership from one member.
    ///
    /// # Errors
    /// The request fails, or its response is not a member list.
    pub(crate) async fn members(&self, url: &str, timeout: Duration) -> Result<RemoteCluster, CallError> {
        self.members_of(url, None, timeout).await
    }

    /// As [`Peers::members`], and fails if the responder says that it is another member of the expected cluster.
    pub(crate) async fn members_of(
        &self,
        url: &str,
        expected: Option<(ClusterId, MemberId)>,
        timeout: Duration,
    ) -> Result<RemoteCluster, CallError> {
        let mut call = Call::get("/members");
        if expected.is_some() {
            call.headers.insert(super::healing::RESPONDER, HeaderValue::from_static("?"));
        }
        let response = self.request(url, &call, timeout).await?;
        expect_ok(url, &response)?;
        let number = |name| u64::from_str_radix(response.headers.get(name)?.to_str().ok()?, 16).ok();
        let id = number(CLUSTER_ID)
            .ok_or_else(|| CallError::Answer(format!("{url}: no cluster id in the header of /members")))?;
        if let (Some((cluster, member)), Some(responder)) = (expected, response.headers.get(super::healing::RESPONDER))
            && cluster == ClusterId(id)
            && *responder != member.to_string()
        {
            return Err(CallError::Answer(format!("{url}: another member than {member} responds")));
        }
        Ok(RemoteCluster {
            id: ClusterId(id),
            birth: number(peer::BIRTH_HEADER).map(api::Birth),
            is_restored: response.headers.contains_key(super::healing::RESTORED),
            members: members_from_json(&response.body).map_err(|error| CallError::Answer(format!("{url}: {error}")))?,
        })
    }

    /// Fetches a member's server and cluster versions.
    ///
    /// # Errors
    /// The request fails, or its response is invalid.
    pub(crate) async fn version(&self, url: &str, timeout: Duration) -> Result<RemoteVersions, CallError> {
        let response = self.request(url, &Call::get("/version"), timeout).await?;
        // etcd before 2.1 lacks this endpoint.
        if response.status == StatusCode::NOT_FOUND {
            return Ok(RemoteVersions {
                server: "2.0.0".to_owned(),
                cluster: "2.0.0".to_owned(),
            });
        }
        expect_ok(url, &response)?;
        serde_json::from_slice(&response.body).map_err(|error| CallError::Answer(format!("{url}: {error}")))
    }

    /// Whether a downgrade is in progress. The member responds only after a linearizable read. etcd before 3.5 lacks
    /// the endpoint, which counts as false.
    ///
    /// # Errors
    /// The request fails, or its response is invalid.
    pub(crate) async fn downgrade_enabled(&self, url: &str, timeout: Duration) -> Result<bool, CallError> {
        let response = self.request(url, &Call::get("/downgrade/enabled"), timeout).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(false);
        }
        expect_ok(url, &response)?;
        match response.text().as_str() {
            "true" => Ok(true),
            "false" => Ok(false),
            other => Err(CallError::Answer(format!("{url}: expected true or false, got: {other}"))),
        }
    }

    /// A member's `--max-learners`. `None` if it is unreachable or does not report it, as etcd does not.
    pub(crate) async fn max_learners(&self, url: &str, timeout: Duration) -> Option<usize> {
        let response = self.request(url, &Call::get("/members/max-learners"), timeout).await.ok()?;
        response.text().parse().ok().filter(|_| response.status == StatusCode::OK)
    }

    /// Forwards a renewal to the leader, in a batch if possible. Returns the TTL in seconds.
    /// With a `witness`, the caller must discard the result if it has left that term meanwhile.
    pub(crate) async fn renew(
        &self,
        witness: Option<Witness>,
        url: &str,
        id: LeaseId,
        timeout: Duration,
    ) -> Forwarded<i64> {
        let started = Instant::now();
        if let Some(result) = self.renew_batched(witness, url, id, timeout).await {
            return result;
        }
        let timeout = timeout.saturating_sub(started.elapsed());
        let request = pb::LeaseKeepAliveRequest { id: id.0 };
        let call = Call::post("/leases", PROTOBUF, request.encode_to_vec());
        match self.lease_request::<pb::LeaseKeepAliveResponse>(url, &call, timeout).await {
            Forwarded::Done(response) if response.id == id.0 => Forwarded::Done(response.ttl),
            Forwarded::Done(_) => Forwarded::Failed("lease: renew id mismatch".to_owned()),
            Forwarded::NotFound => Forwarded::NotFound,
            Forwarded::Failed(error) => Forwarded::Failed(error),
        }
    }

    /// Forwards a time-to-live request to the leader.
    pub(crate) async fn time_to_live(
        &self,
        url: &str,
        id: LeaseId,
        keys: bool,
        timeout: Duration,
    ) -> Forwarded<pb::LeaseTimeToLiveResponse> {
        let request = leasepb::LeaseInternalRequest {
            lease_time_to_live_request: Some(pb::LeaseTimeToLiveRequest { id: id.0, keys }),
        };
        let call = Call::post("/leases/internal", PROTOBUF, request.encode_to_vec());
        match self.lease_request::<leasepb::LeaseInternalResponse>(url, &call, timeout).await {
            Forwarded::Done(response) => match response.lease_time_to_live_response {
                Some(response) if response.id == id.0 => Forwarded::Done(response),
                _ => Forwarded::Failed("lease: renew id mismatch".to_owned()),
            },
            Forwarded::NotFound => Forwarded::NotFound,
            Forwarded::Failed(error) => Forwarded::Failed(error),
        }
    }

    async fn lease_request<A: Message + Default>(&self, url: &str, call: &Call, timeout: Duration) -> Forwarded<A> {
        let sending = Box::pin(async {
            let _slot = self.lease_calls.acquire().await;
            self.request_or_relay(url, call, timeout).await
        });
        let response = match tokio::time::timeout(timeout, sending).await.unwrap_or(Err(CallError::TimedOut)) {
            Ok(response) => response,
            Err(error) => return Forwarded::Failed(error.to_string()),
        };
        match response.status {
            StatusCode::OK => {
                A::decode(response.body).map_or_else(|error| Forwarded::Failed(error.to_string()), Forwarded::Done)
            }
            StatusCode::NOT_FOUND => Forwarded::NotFound,
            StatusCode::REQUEST_TIMEOUT => {
                Forwarded::Failed("waiting for node to catch up its applied index has timed out".to_owned())
            }
            status => {
                Forwarded::Failed(format!("lease: unknown error(status {}, {})", status.as_u16(), response.text()))
            }
        }
    }

    /// Forwards a learner's promotion to the leader.
    pub(crate) async fn promote(&self, url: &str, id: MemberId, token: Option<&[u8]>, timeout: Duration) -> Promotion {
        let mut call = Call::get(format!("/members/promote/{}", id.0));
        call.method = Method::POST;
        if let Some(token) = token.and_then(|token| HeaderValue::from_bytes(token).ok()) {
            call.headers.insert(http::header::AUTHORIZATION, token);
        }
        let response = match self.request(url, &call, timeout).await {
            Ok(response) => response,
            Err(error) => return Promotion::Failed(error.to_string()),
        };
        let text = response.text();
        match response.status {
            StatusCode::OK => members_from_json(&response.body)
                .map_or_else(|error| Promotion::Failed(error.to_string()), Promotion::Done),
            StatusCode::NOT_FOUND => Promotion::NotFound,
            StatusCode::REQUEST_TIMEOUT => Promotion::TimedOut,
            StatusCode::PRECONDITION_FAILED if text.contains(api::Error::LearnerNotReady.message()) => {
                Promotion::NotReady
            }
            StatusCode::PRECONDITION_FAILED if text.contains(NOT_A_LEARNER) => Promotion::NotLearner,
            _ => Promotion::Failed(format!("member promote: unknown error({text})")),
        }
    }

    /// Fetches a member's KV hash up to `revision`, or up to its current revision for 0.
    ///
    /// # Errors
    /// The request fails, or its response is invalid. For a compacted or future revision, the error contains the
    /// member's message.
    pub(crate) async fn hash_kv(
        &self,
        url: &str,
        cluster: ClusterId,
        revision: i64,
        timeout: Duration,
    ) -> Result<RemoteHash, CallError> {
        let body = if revision == 0 {
            "{}".to_owned()
        } else {
            format!("{{\"revision\":{revision}}}")
        };
        let mut call = Call::get("/members/hashkv");
        call.headers = cluster_header(cluster);
        call.headers
            .insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        call.body = Bytes::from(body);
        let response = self.request(url, &call, timeout).await?;
        expect_ok(url, &response)?;
        serde_json::from_slice(&response.body).map_err(|error| CallError::Answer(format!("{url}: {error}")))
    }
}

/// Headers that name the cluster for which a request is intended.
pub(super) fn cluster_header(cluster: ClusterId) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Ok(id) = HeaderValue::from_str(&cluster.to_string()) {
        headers.insert(CLUSTER_ID, id);
    }
    headers
}

pub fn members_from_json(json: &[u8]) -> Result<Vec<Member>, serde_json::Error> {
    let stored: Vec<StoredMember> = serde_json::from_slice(json)?;
    let mut members: Vec<Member> = stored.into_iter().map(Member::from).collect();
    members.sort_by_key(|member| member.id);
    Ok(members)
}

fn expect_ok(url: &str, response: &FullResponse) -> Result<(), CallError> {
    if response.status == StatusCode::OK {
        return Ok(());
    }
    Err(CallError::Answer(format!("{url}: {}: {}", response.status, response.text())))
}
