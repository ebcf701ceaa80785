//! The peer port's HTTP endpoints other than `/raft`: membership, versions, leases, promotions and hashes.
//!
//! `docs/internals/peer-protocol.md#other-endpoints` specifies their statuses, texts and headers. This module only translates
//! HTTP to calls of [`PeerMember`].

use std::sync::Arc;

use api::pb::etcdserverpb as pb;
use api::pb::leasepb;
use api::{ClusterId, LeaseId, MemberId};
use bytes::Bytes;
use gateway::{Body, BoxFuture, Versions, response, version_json};
use host::failpoint;
use http::header::{self, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use lifecycle::Lineage;
use member::{LeaseError, Member, Witness};
use prost::Message;
use serde::Deserialize;

use super::body::{members_json, read_body};
use super::healing::Healing;
use crate::peer_client::calls::NOT_A_LEARNER;
use crate::peer_client::failed_start::{self, FailedStart};
use crate::peer_client::healing::{RESPONDER, RESTORED};
use crate::peer_client::secret::SECRET_HASH;
use crate::peer_client::status::{PREDECESSOR_PATH, STATUS_PATH};
use crate::peer_client::{CLUSTER_ID, Promotion, RemoteHash, renewals};

/// The maximum body of a lease request.
const MAX_LEASE_BYTES: usize = 64 << 10;
/// The maximum body of a request to `/members/hashkv`, which holds one number.
const MAX_HASH_BYTES: usize = 64 << 10;
/// The maximum body of a report of a failed startup.
const MAX_FAILURE_BYTES: usize = 64 << 10;

/// The leader needs every member's version to raise the cluster's. Other responses could keep a voter from starting.
const SERVED_BY_SHADOW: [&str; 2] = ["/version", "/members/max-learners"];

/// The operations that the peer endpoints need from the member.
pub(crate) trait PeerMember: Send + Sync {
    fn cluster_id(&self) -> ClusterId;
    /// Sorted by ID.
    fn members(&self) -> Vec<Member>;
    fn versions(&self) -> Versions;
    /// The server version that the leader is told.
    fn offered_version(&self) -> String {
        api::SERVER_VERSION.to_owned()
    }
    /// Promotes a learner, and forwards the request if this member is not the leader. If authentication is enabled,
    /// `token` must be that of a user with the root role.
    fn promote(&self, id: MemberId, token: Option<Bytes>) -> BoxFuture<Promotion>;
    /// Whether a downgrade is in progress, after a linearizable read.
    fn downgrade_enabled(&self) -> BoxFuture<Result<bool, String>>;
    /// Waits about a second for all committed entries to be applied. Returns whether they were.
    fn catch_up(&self) -> BoxFuture<bool>;
    /// As [`PeerMember::catch_up`], for a request that depends only on these leases.
    fn catch_up_on(&self, _leases: Vec<LeaseId>) -> BoxFuture<bool> {
        self.catch_up()
    }
    /// As [`PeerMember::catch_up_on`] without leases, where this follower counts towards the quorum.
    fn catch_up_with(&self, _witness: Witness) -> BoxFuture<bool> {
        self.catch_up_on(Vec::new())
    }
    /// `--max-learners`
    fn max_learners(&self) -> usize {
        member::limits::MAX_LEARNERS
    }
    /// Records why the member with this name and one of these peer URLs cannot start. Returns whether it is a member.
    fn record_failed_start(&self, _name: &str, _peer_urls: &[String], _reason: &str) -> bool {
        false
    }
    /// See `member::shadow`.
    fn is_shadow(&self) -> bool {
        false
    }
    fn renew(&self, id: LeaseId) -> BoxFuture<Result<i64, LeaseError>>;
    /// Renews a lease without waiting, and returns its TTL. `None` makes the sender retry it outside the batch.
    fn renew_at_once(&self, id: LeaseId) -> Option<i64>;
    fn time_to_live(&self, id: LeaseId, keys: bool) -> Result<pb::LeaseTimeToLiveResponse, LeaseError>;
    /// The KV hash up to `revision`, or up to the current revision for 0. The error is the body of the response.
    fn hash_kv(&self, revision: i64) -> BoxFuture<Result<RemoteHash, String>>;
}

/// The HTTP handler of a member's peer endpoints.
pub(crate) struct PeerEndpoints {
    member: Arc<dyn PeerMember>,
    healing: Option<Healing>,
    lineage: Option<Lineage>,
}

/// Both sides are sent. `Err` lets a handler reject a request early with `?`.
type Handled = Result<Response<Body>, Box<Response<Body>>>;

impl PeerEndpoints {
    pub(crate) fn new(member: Arc<dyn PeerMember>) -> PeerEndpoints {
        PeerEndpoints {
            member,
            healing: None,
            lineage: None,
        }
    }

    pub(crate) fn with_healing(self, healing: Healing) -> PeerEndpoints {
        PeerEndpoints {
            healing: Some(healing),
            ..self
        }
    }

    pub(crate) fn with_lineage(self, lineage: Option<Lineage>) -> PeerEndpoints {
        PeerEndpoints { lineage, ..self }
    }

    /// Routes a request by its path.
    pub(crate) async fn handle(&self, request: Request<Body>) -> Response<Body> {
        self.route(request).await.unwrap_or_else(|rejection| *rejection)
    }

    async fn route(&self, request: Request<Body>) -> Handled {
        let (path, method) = (request.uri().path().to_owned(), request.method().clone());
        if self.member.is_shadow() && !SERVED_BY_SHADOW.contains(&path.as_str()) {
            return Err(response::error(
                StatusCode::SERVICE_UNAVAILABLE,
                "this member is a shadow, and does not serve that",
            )
            .into());
        }
        if let Some(healing) = self.healing.as_ref().filter(|healing| healing.serves(&path)) {
            return Ok(healing.handle(request).await);
        }
        if path == STATUS_PATH
            && let Some(healing) = &self.healing
        {
            require_method(&method, Method::GET, "GET")?;
            return Ok(response::ok("application/protobuf", Body::full(healing.status().await)));
        }
        match path.as_str() {
            "/members" => self.members(&method, request.headers().contains_key(RESPONDER)),
            "/version" => {
                require_method(&method, Method::GET, "GET")?;
                let body = version_json(&self.member.offered_version(), &self.member.versions());
                Ok(response::ok("application/json", Body::full(body)))
            }
            "/downgrade/enabled" => self.downgrade(&method).await,
            "/members/max-learners" => {
                require_method(&method, Method::GET, "GET")?;
                Ok(response::ok("text/plain", Body::full(self.member.max_learners().to_string())))
            }
            PREDECESSOR_PATH => {
                let lineage = self.lineage.as_ref().ok_or_else(response::not_found)?;
                require_method(&method, Method::GET, "GET")?;
                Ok(response::ok("application/json", Body::full(Bytes::from(lineage.encode()))))
            }
            "/members/hashkv" => self.hash_kv(request).await,
            failed_start::PATH => self.failed_start(request).await,
            "/leases" => self.renew(request).await,
            renewals::PATH => self.renew_batch(request).await,
            "/leases/internal" => self.time_to_live(request).await,
            path => match path.strip_prefix("/members/promote/") {
                Some(id) => {
                    let token = request.headers().get(header::AUTHORIZATION);
                    let token = token.map(|token| Bytes::copy_from_slice(token.as_bytes()));
                    self.promote(&method, id, token).await
                }
                None => Ok(response::not_found()),
            },
        }
    }

    fn with_cluster_id(&self, mut response: Response<Body>) -> Response<Body> {
        if let Ok(id) = HeaderValue::from_str(&self.member.cluster_id().to_string()) {
            response.headers_mut().insert(CLUSTER_ID, id);
        }
        response
    }

    fn members(&self, method: &Method, names_responder: bool) -> Handled {
        require_method(method, Method::GET, "GET")?;
        let mut response = response::ok("application/json", Body::full(members_json(&self.member.members())));
        if self.healing.as_ref().is_some_and(|healing| healing.is_restored) {
            response.headers_mut().insert(RESTORED, HeaderValue::from_static("true"));
        }
        if let Some(Ok(birth)) = self.healing.as_ref().and_then(Healing::birth).map(|it| it.to_string().parse()) {
            response.headers_mut().insert(peer::BIRTH_HEADER, birth);
        }
        if names_responder && let Some(Ok(id)) = self.healing.as_ref().map(|it| it.member_id().to_string().parse()) {
            response.headers_mut().insert(RESPONDER, id);
        }
        if let Some(hash) = self.healing.as_ref().and_then(Healing::own_secret_hash) {
            response.headers_mut().insert(SECRET_HASH, hash);
        }
        Ok(self.with_cluster_id(response))
    }

    async fn promote(&self, method: &Method, id: &str, token: Option<Bytes>) -> Handled {
        require_method(method, Method::POST, "POST")?;
        let Ok(number) = id.parse::<u64>() else {
            let text = format!("member {id} not found in cluster");
            return Ok(self.with_cluster_id(response::error(StatusCode::NOT_FOUND, &text)));
        };
        let reject = |status, text| response::error(status, text);
        Ok(self.with_cluster_id(match self.member.promote(MemberId(number), token).await {
            Promotion::Done(members) => response::ok("application/json", Body::full(members_json(&members))),
            Promotion::NotFound => reject(StatusCode::NOT_FOUND, "membership: ID not found"),
            Promotion::NotReady => reject(StatusCode::PRECONDITION_FAILED, api::Error::LearnerNotReady.message()),
            Promotion::NotLearner => reject(StatusCode::PRECONDITION_FAILED, NOT_A_LEARNER),
            Promotion::TimedOut | Promotion::Failed(_) => {
                let mut response =
                    response::ok("application/json", Body::full(r#"{"message":"Internal Server Error"}"#));
                *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
                response
            }
        }))
    }

    async fn downgrade(&self, method: &Method) -> Handled {
        require_method(method, Method::GET, "GET")?;
        Ok(self.with_cluster_id(match self.member.downgrade_enabled().await {
            Ok(enabled) => response::ok("text/plain", Body::full(enabled.to_string())),
            Err(error) => {
                response::error(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed linearized read: {error}"))
            }
        }))
    }

    async fn failed_start(&self, request: Request<Body>) -> Handled {
        require_method(request.method(), Method::POST, "POST")?;
        let body = read_body(request.into_body(), MAX_FAILURE_BYTES).await?;
        let failed = FailedStart::decode(body).map_err(|_| malformed())?;
        if !self.member.record_failed_start(&failed.name, &failed.peer_urls, &failed.reason) {
            return Err(response::error(StatusCode::CONFLICT, "the sender is not a member").into());
        }
        Ok(response::ok("text/plain", Body::full("")))
    }

    async fn hash_kv(&self, request: Request<Body>) -> Handled {
        #[derive(Deserialize)]
        struct HashRequest {
            #[serde(default)]
            revision: i64,
        }
        require_method(request.method(), Method::GET, "GET")?;
        let cluster_id = request.headers().get(CLUSTER_ID);
        if cluster_id
            .is_some_and(|id| !id.is_empty() && id.as_bytes() != self.member.cluster_id().to_string().as_bytes())
        {
            return Err(response::error(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch").into());
        }
        let body = read_body(request.into_body(), MAX_HASH_BYTES).await?;
        let decoded = serde_json::from_slice::<HashRequest>(&body).map_err(|_| malformed())?;
        Ok(match self.member.hash_kv(decoded.revision).await {
            Ok(hash) => match serde_json::to_vec(&hash) {
                Ok(json) => self.with_cluster_id(response::ok("application/json", Body::full(json))),
                Err(error) => response::error(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
            },
            Err(error) => response::error(StatusCode::BAD_REQUEST, &error),
        })
    }

    async fn renew(&self, request: Request<Body>) -> Handled {
        let decoded = self
            .lease_request(
                request,
                |body| pb::LeaseKeepAliveRequest::decode(body).ok(),
                |decoded| self.member.catch_up_on(vec![LeaseId(decoded.id)]),
            )
            .await?;
        failpoint("beforeServeHTTPLeaseRenew").await;
        Ok(match self.member.renew(LeaseId(decoded.id)).await {
            Ok(ttl) => protobuf(&pb::LeaseKeepAliveResponse {
                header: None,
                id: decoded.id,
                ttl,
            }),
            Err(LeaseError::NotFound) => response::error(StatusCode::NOT_FOUND, &LeaseError::NotFound.to_string()),
            Err(error) => response::error(StatusCode::BAD_REQUEST, &error.to_string()),
        })
    }

    async fn renew_batch(&self, request: Request<Body>) -> Handled {
        let witness = renewals::witness(request.headers());
        // A lease that has to wait for the applier is sent again alone, so that it delays no other.
        let catch_up = |_: &Vec<i64>| match witness {
            Some(witness) => self.member.catch_up_with(witness),
            None => self.member.catch_up_on(Vec::new()),
        };
        let ids = self.lease_request(request, renewals::decode, catch_up).await?;
        failpoint("beforeServeHTTPLeaseRenew").await;
        let renew = |id| self.member.renew_at_once(LeaseId(id)).unwrap_or(renewals::RETRY_SINGLY);
        Ok(response::ok(
            renewals::CONTENT_TYPE,
            Body::full(renewals::encode(ids.into_iter().map(renew))),
        ))
    }

    async fn time_to_live(&self, request: Request<Body>) -> Handled {
        let decoded = self
            .lease_request(
                request,
                |body| leasepb::LeaseInternalRequest::decode(body).ok(),
                |_| self.member.catch_up(),
            )
            .await?;
        // etcd's handler panics on an empty request, and its caller sees a closed connection.
        let decoded = decoded.lease_time_to_live_request.ok_or_else(malformed)?;
        failpoint("beforeLookupWhenForwardLeaseTimeToLive").await;
        Ok(match self.member.time_to_live(LeaseId(decoded.id), decoded.keys) {
            Ok(found) => protobuf(&leasepb::LeaseInternalResponse {
                lease_time_to_live_response: Some(found),
            }),
            Err(LeaseError::NotFound) => response::error(StatusCode::NOT_FOUND, &LeaseError::NotFound.to_string()),
            Err(error) => response::error(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
        })
    }

    async fn lease_request<M>(
        &self,
        request: Request<Body>,
        decode: fn(&[u8]) -> Option<M>,
        catch_up: impl FnOnce(&M) -> BoxFuture<bool>,
    ) -> Result<M, Box<Response<Body>>> {
        if request.method() != Method::POST {
            return Err(response::error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed").into());
        }
        let body = read_body(request.into_body(), MAX_LEASE_BYTES).await?;
        let decoded = decode(&body).ok_or_else(malformed)?;
        if catch_up(&decoded).await {
            return Ok(decoded);
        }
        Err(response::error(
            StatusCode::REQUEST_TIMEOUT,
            "waiting for node to catch up its applied index has timed out",
        )
        .into())
    }
}

fn malformed() -> Response<Body> {
    response::error(StatusCode::BAD_REQUEST, "error unmarshalling request")
}

fn protobuf(message: &impl Message) -> Response<Body> {
    response::ok("application/protobuf", Body::full(message.encode_to_vec()))
}

fn require_method(method: &Method, allowed: Method, name: &'static str) -> Result<(), Box<Response<Body>>> {
    if *method == allowed {
        return Ok(());
    }
    let mut response = response::error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(name));
    Err(Box::new(response))
}
