//! The peer endpoints for a damaged or empty member: a verified copy of the database, and automatic joins.
//!
//! The peer port may admit callers that are no members. So each request that returns data or changes the membership is
//! verified by a call to the peer URL of the member that it names.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{MemberId, Status};
use backend::VerifiedImage;
use bytes::Bytes;
use config::{Config, Feature};
use gateway::{Body, response};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use lifecycle::{Admissions, Admit, ExistingCluster, RepairFiles, TicketFile, token_hash};
use member::{Member, Outgoing, Urgency};
use parking_lot::Mutex;
use prost::Message;
use telemetry::log::{self, field};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::body::{members_json, read_body};
use crate::node::{DatabaseCopy, Node};
use crate::peer_client::CLUSTER_ID;
use crate::peer_client::healing::{
    APPLICANT, IMAGE_PATH, JOIN_PATH, JoinRequest, MemberRequest, Offer, PROMOTE_PATH, REPAIR_PATH,
};
use crate::peer_client::secret::{self, SECRET, SECRET_HASH};
use crate::peer_client::status;
use crate::queues::Client;

const MAX_REQUEST_BYTES: usize = 64 << 10;
/// A part of an image. At a round trip of 10 ms, that allows 400 MB/s.
const PART_BYTES: u64 = 4 << 20;
/// An image that is not read for this long is released, because it keeps pages from being reused.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(2);

/// The image that one member is fetching.
struct Loan {
    token: u64,
    /// Of the secret that the member has proven to be its own.
    secret_hash: HeaderValue,
    image: Arc<DatabaseCopy>,
    read_at: Instant,
    _only_one: OwnedSemaphorePermit,
}

pub(crate) struct Healing {
    node: Arc<Node>,
    name: String,
    token_hash: u64,
    files: RepairFiles,
    ticket: TicketFile,
    /// The startup has rebuilt the checksums, and could not record that.
    lacks_marker: bool,
    /// The feature gate `SelfRepair`.
    donates: bool,
    admits: bool,
    /// `--auto-join-insecure`
    admits_without_tls: bool,
    /// See `lifecycle::Opened::is_restored`.
    pub is_restored: bool,
    /// See `lifecycle::Status::counted`.
    counted: Vec<u64>,
    loans: Arc<Semaphore>,
    loan: Arc<Mutex<Option<Loan>>>,
    /// Held during an admission, so that applicants take turns.
    admissions: tokio::sync::Mutex<Admissions>,
}

fn text(status: Status) -> String {
    status.message.into_owned()
}

impl Healing {
    pub(crate) fn new(
        node: Arc<Node>,
        config: &Config,
        files: RepairFiles,
        ticket: TicketFile,
        is_restored: bool,
        counted: Vec<u64>,
    ) -> Healing {
        let is_rebuilt = node.backend.rebuilt_checksums().is_some() && node.store.revision() > 1;
        Healing {
            lacks_marker: is_rebuilt && files.is_verified(),
            node,
            name: config.name.clone(),
            token_hash: token_hash(&config.initial_cluster_token),
            files,
            ticket,
            donates: config.feature_gates.is_enabled(Feature::SelfRepair),
            admits: config.auto_join,
            admits_without_tls: config.auto_join_insecure,
            is_restored,
            counted,
            loans: Arc::new(Semaphore::new(1)),
            loan: Arc::default(),
            admissions: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn serves(&self, path: &str) -> bool {
        [REPAIR_PATH, IMAGE_PATH].contains(&path) && self.donates || [JOIN_PATH, PROMOTE_PATH].contains(&path)
    }

    pub(crate) async fn handle(&self, request: Request<Body>) -> Response<Body> {
        let (head, body) = request.into_parts();
        if head
            .headers
            .get(CLUSTER_ID)
            .is_none_or(|id| *id != self.node.cluster_id.to_string())
        {
            return response::error(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch");
        }
        let body = match read_body(body, MAX_REQUEST_BYTES).await {
            Ok(body) => body,
            Err(rejection) => return rejection,
        };
        let secret_hash = head.headers.get(SECRET).map(secret::hash);
        let result = match (head.method, head.uri.path()) {
            (Method::POST, REPAIR_PATH) => self.offer(body, secret_hash).await,
            (Method::POST, IMAGE_PATH) => self.read_part(body, secret_hash).await,
            (Method::POST, JOIN_PATH) => self.admit(body).await,
            (Method::POST, _) => self.promote(body, secret_hash).await,
            _ => return response::error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"),
        };
        match result {
            Ok(body) => response::ok("application/octet-stream", Body::full(body)),
            Err(reason) => response::error(StatusCode::CONFLICT, &reason),
        }
    }

    /// The body of `/members/status`.
    pub(crate) async fn status(&self) -> Bytes {
        let (node, files) = (&self.node, self.files.clone());
        let read = tokio::time::timeout(node.limits.election, node.reads.read_index());
        let is_current = node.progress.leader() != 0 && read.await.is_ok_and(|read| read.is_ok());
        let is_verified = tokio::task::spawn_blocking(move || files.is_verified()).await.unwrap_or(false);
        let members = lifecycle::reported_members(&node.cluster, &node.progress);
        let json = members_json(&members);
        let status = lifecycle::Status {
            name: self.name.clone(),
            is_quarantined: node.damage.notice(),
            state: node.condition.state().name().to_owned(),
            reason: node.condition.reason(),
            token: Some(self.token_hash),
            empty_for: None,
            vacancy: None,
            counted: self.counted.clone(),
            member: Some(node.member_id),
            cluster: Some(ExistingCluster {
                cluster_id: node.cluster_id,
                birth: node.birth,
                members,
                is_restored: self.is_restored,
            }),
            // It has a request of its own.
            lineage: None,
            claim: None,
            is_current,
            offers_copy: self.donates,
            is_verified: is_verified && !self.lacks_marker,
            database_bytes: node.backend.size(),
        };
        status::encode_status(status, json)
    }

    pub(crate) fn member_id(&self) -> MemberId {
        self.node.member_id
    }

    pub(crate) fn birth(&self) -> Option<api::Birth> {
        self.node.birth
    }

    /// What `/members` shows while this member may ask for its promotion, or for a copy.
    pub(crate) fn own_secret_hash(&self) -> Option<HeaderValue> {
        let may_ask = self.node.cluster.is_local_learner() || self.node.condition.state().is_quarantined();
        may_ask.then(|| self.node.peers.secret_hash())
    }

    /// Returns the member that the request names and the hash of its secret, if the caller is that member.
    async fn verify(&self, body: Bytes, secret_hash: Option<HeaderValue>) -> Result<(MemberId, HeaderValue), String> {
        let id = MemberId(MemberRequest::decode(body).map_err(|error| error.to_string())?.member);
        let member = self.node.cluster.member(id).ok_or_else(|| format!("{id} is not a member"))?;
        let secret_hash = secret_hash.ok_or_else(|| {
            format!(
                "the caller gives no proof that it is member {id}; if it is older than 0.4.0, upgrade it to 0.4.0 first"
            )
        })?;
        for url in &member.peer_urls {
            let shown = self.node.peers.waiting_header(url, SECRET_HASH, CALLBACK_TIMEOUT).await;
            if shown.is_some_and(|shown| secret_hash == shown) {
                return Ok((id, secret_hash));
            }
        }
        let urls = member.peer_urls.join(",");
        Err(format!(
            "this member does not reach the caller at {urls}, the address of member {id}"
        ))
    }

    async fn check_working(&self) -> Result<(), String> {
        if self.node.damage.notice() {
            return Err("this member is quarantined".to_owned());
        }
        self.node.reads.read_index().await.map_err(text)
    }

    /// The other member takes no disk snapshot after its request, so the read index lets its WAL continue from the image.
    async fn offer(&self, body: Bytes, secret_hash: Option<HeaderValue>) -> Result<Bytes, String> {
        let (receiver, secret_hash) = self.verify(body, secret_hash).await?;
        let busy = |_| "another member is being repaired".to_owned();
        let _only_one = self.loans.clone().try_acquire_owned().map_err(busy)?;
        self.check_working().await?;
        // The read index may have applied its removal.
        self.node
            .cluster
            .member(receiver)
            .ok_or_else(|| format!("{receiver} is not a member"))?;
        self.node.commits.commit().await.map_err(text)?;
        let node = self.node.clone();
        let taken = self.node.pools.read_cold(Client::Itself, move || Outgoing::take(&node.backend));
        let outgoing = taken.await.map_err(text)?.map_err(|error| error.to_string())?;
        let image = DatabaseCopy::new(&self.node.copies, outgoing.view(), Urgency::Hurried);
        let context = Outgoing::context(image.prepare(Client::Itself).await.map_err(text)?);
        let mut offer = Offer {
            token: self.node.ids.next(),
            size: image.size(),
            ..Offer::default()
        };
        (offer.message.snapshot, offer.message.context) = (Some(outgoing.snapshot().clone()), Some(context));
        let fields = [field("remote-peer-id", receiver.to_string()), field("bytes", offer.size)];
        log::info("sending a copy of the database to a damaged member", &fields);
        let (token, read_at) = (offer.token, Instant::now());
        *self.loan.lock() = Some(Loan {
            token,
            secret_hash,
            image,
            read_at,
            _only_one,
        });
        let loan = self.loan.clone();
        tokio::spawn(async move {
            while loan.lock().as_ref().is_some_and(|loan| loan.token == token) {
                tokio::time::sleep(Duration::from_secs(1)).await;
                loan.lock().take_if(|loan| loan.read_at.elapsed() > IDLE_TIMEOUT);
            }
        });
        Ok(offer.encode_to_vec().into())
    }

    /// A request for the end of the image releases it.
    async fn read_part(&self, body: Bytes, secret_hash: Option<HeaderValue>) -> Result<Bytes, String> {
        let MemberRequest { token, offset, length, .. } =
            MemberRequest::decode(body).map_err(|error| error.to_string())?;
        let length = if length == 0 { PART_BYTES } else { length.min(PART_BYTES) };
        let is_own = |loan: &&mut Loan| loan.token == token && Some(&loan.secret_hash) == secret_hash.as_ref();
        let image = {
            let mut current = self.loan.lock();
            let loan = current.as_mut().filter(is_own).ok_or("the copy was released")?;
            loan.read_at = Instant::now();
            if offset >= loan.image.size() {
                *current = None;
                return Ok(Bytes::new());
            }
            loan.image.clone()
        };
        let read = move |image: &mut VerifiedImage| {
            let mut part = vec![0; length.min(image.size() - offset) as usize];
            image.read(offset, &mut part).map(|()| part.into())
        };
        image.run(Client::Itself, read).await.map_err(text)
    }

    fn check_auto_join(&self) -> Result<(), String> {
        match self.admits {
            true => Ok(()),
            false => Err("this member runs without --auto-join".to_owned()),
        }
    }

    /// Only over TLS does a call to the applicant prove that it has a member's certificate.
    fn check_secure(&self, peer_urls: &[String]) -> Result<(), String> {
        let is_secure = |url: &String| compat::url::parse(url).is_ok_and(|url| url.is_secure());
        match self.admits_without_tls || peer_urls.iter().all(is_secure) {
            true => Ok(()),
            false => Err("a peer URL without TLS needs --auto-join-insecure at the leader".to_owned()),
        }
    }

    /// Whether the recovery of this cluster still expects a member at these addresses.
    async fn is_invited(&self, peer_urls: &[String]) -> bool {
        let ticket = self.ticket.clone();
        let found = tokio::task::spawn_blocking(move || ticket.invitation()).await;
        matches!(found, Ok(Ok(Some(it))) if it.cluster() == self.node.cluster_id && it.includes(peer_urls))
    }

    /// Returns the membership, once that has an unstarted member at the applicant's URLs.
    async fn admit(&self, body: Bytes) -> Result<Bytes, String> {
        let node = &self.node;
        let request = JoinRequest::decode(body).map_err(|error| error.to_string())?;
        let automatic = self.check_auto_join().and_then(|()| self.check_secure(&request.peer_urls));
        if !self.is_invited(&request.peer_urls).await {
            automatic.clone()?;
        }
        let mut admissions = self.admissions.try_lock().map_err(|_| "another member is being admitted")?;
        if !node.leads() {
            return Err("this member is not the leader".to_owned());
        }
        if request.name.is_empty() || request.peer_urls.is_empty() {
            return Err("the request lacks a name or a peer URL".to_owned());
        }
        if !request.has_checked_cluster {
            return Err("the applicant runs a release before 0.4.0; upgrade it to 0.4.0 first".to_owned());
        }
        // Otherwise a process with a copy of a member's flags could remove that member.
        for url in request.peer_urls.iter().filter(|_| !request.is_trial) {
            if node.peers.waiting_header(url, APPLICANT, CALLBACK_TIMEOUT).await.as_ref() != Some(&request.applicant) {
                return Err(format!("the leader does not reach this process at {url}"));
            }
        }
        let applicant = Member {
            name: request.name,
            peer_urls: request.peer_urls,
            ..Member::default()
        };
        let log = |message, id: MemberId| {
            let urls = field("peer-urls", applicant.peer_urls.clone());
            log::warn(message, &[field("member-id", id.to_string()), field("name", &applicant.name), urls]);
        };
        loop {
            node.reads.read_index().await.map_err(text)?;
            let members = node.cluster.members();
            match admissions.next(&applicant, &members, node.membership.max_learners(), node.now())? {
                _ if request.is_trial => return Ok(Bytes::new()),
                Admit::Done => return Ok(members_json(&members)),
                Admit::Remove(former) => {
                    // An invitation removes no member.
                    automatic.clone()?;
                    node.membership
                        .remove(former)
                        .await
                        .map_err(|status| self.explain(status, &applicant))?;
                    admissions.removed(&applicant, node.now());
                    log("removed a member that has lost its data and asks to join again", former);
                }
                Admit::AddLearner => {
                    let id = member::derive_member_id(&applicant.peer_urls, "", Some(node.ids.next()));
                    let learner = Member {
                        id: id.0,
                        peer_urls: applicant.peer_urls.clone(),
                        is_learner: true,
                        ..Member::default()
                    };
                    node.membership
                        .add(learner)
                        .await
                        .map_err(|status| self.explain(status, &applicant))?;
                    log("added a learner that asks to join", id);
                }
            }
        }
    }

    /// The guards for the quorum do not say which member is in the way.
    fn explain(&self, refusal: Status, applicant: &Member) -> String {
        let node = &self.node;
        let is_absent = |member: &&Member| {
            member.id() != node.member_id
                && member.name != applicant.name
                && node.transport.active_since(member.id()).is_none()
        };
        let absent: Vec<String> = node
            .cluster
            .members()
            .iter()
            .filter(is_absent)
            .map(member::Member::describe)
            .collect();
        if absent.is_empty() {
            return text(refusal);
        }
        let (refusal, absent) = (text(refusal), absent.join(", "));
        format!(
            "{refusal}: the leader does not reach {absent}; start it, or remove it if it is gone (etcdctl member remove)"
        )
    }

    async fn promote(&self, body: Bytes, secret_hash: Option<HeaderValue>) -> Result<Bytes, String> {
        let (id, _) = self.verify(body, secret_hash).await?;
        let peer_urls = self.node.cluster.member(id).map(|member| member.peer_urls).unwrap_or_default();
        if !self.is_invited(&peer_urls).await {
            self.check_auto_join()?;
        }
        self.node.membership.promote_locally(id).await.map_err(text)?;
        log::info(
            "promoted a learner that has joined automatically",
            &[field("member-id", id.to_string())],
        );
        Ok(Bytes::new())
    }
}
