//! Membership changes that a client requests: `member::cluster::guards` checks them, then they are proposed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::InternalAuthenticateRequest;
use api::{Code, Error, MemberId, Status};
use member::{
    AuthResponse, Body, EntryKind, Guards, LEASE_RETRY_INTERVAL, Member, MemberChange, ROOT, Rejection,
    ReplicationStatus, Response, STABLE_AFTER,
};
use telemetry::log::{self, error_field, field};
use tokio::sync::oneshot;

use super::leadership::time_left;
use super::{Callers, Damage, Leadership, Local, Proposer, Reads, TransportSlot, encode};
use crate::auth::Caller;
use crate::peer_client::{LocalIdentity, PeerIdentity, Peers, Promotion};
use crate::queues::{RaftCommand, RaftQueue};

/// The timeout of each request that probes a new peer URL.
const ADDRESS_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The time between attempts to promote a learner that is catching up.
const PROMOTION_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How long a promotion waits for a disconnected learner, which may be starting.
const LEARNER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A request that the guards check.
#[derive(Clone, Copy)]
enum Action {
    Add,
    Remove,
    Promote,
}

pub(crate) struct Membership {
    pub(super) peers: Peers,
    pub(super) local: Arc<Local>,
    pub(super) raft: Arc<RaftQueue>,
    pub(super) transport: Arc<TransportSlot>,
    pub(super) reads: Arc<Reads>,
    pub(super) callers: Arc<Callers>,
    pub(super) proposer: Arc<Proposer>,
    pub(super) leadership: Arc<Leadership>,
    pub(super) damage: Arc<Damage>,
    pub(super) learner_limit: LearnerLimit,
}

impl Membership {
    pub(super) fn with_guards<T>(&self, check: impl FnOnce(&Guards<'_>) -> T) -> T {
        check(&Guards {
            local: self.local.member_id,
            members: self.local.cluster.members(),
            uptime: &|id| self.transport.uptime(id),
            strict: self.local.limits.strict_reconfig,
            stable_after: STABLE_AFTER,
        })
    }

    /// A member that has not applied the last change would judge by the wrong members, so it catches up and checks
    /// again. The first check spares the caller that wait if there is no quorum.
    async fn check_guards(
        &self,
        action: Action,
        member: &Member,
        check: impl Fn(&Guards<'_>) -> Result<(), Rejection>,
    ) -> Result<(), Status> {
        let run = || self.with_guards(&check).map_err(|rejection| self.reject(action, member, rejection));
        run()?;
        self.reads.read_index().await?;
        run()
    }

    /// Logs a guard's rejection in etcd's words.
    fn reject(&self, action: Action, member: &Member, rejection: Rejection) -> Status {
        let reason = match (rejection, action) {
            (Rejection::NotEnoughStarted, _) => "not enough healthy members",
            (Rejection::NotEnoughConnected, Action::Add) => {
                "local member has not been connected to majority peers, reconfigure breaks active quorum"
            }
            (Rejection::NotEnoughConnected, _) => {
                "local member has not been connected to all peers, reconfigure breaks active quorum"
            }
            _ => return Error::from(rejection).into(),
        };
        let verb = match action {
            Action::Add => "add",
            Action::Remove => "remove",
            Action::Promote => "promote",
        };
        self.log_rejection(
            &format!("rejecting member {verb} request; {reason}"),
            member,
            Error::from(rejection),
        )
    }

    /// Adds a member, as voter or learner.
    ///
    /// # Errors
    /// A peer URL is in use, a quorum guard or the learner limit rejects the change, it is invalid, or it times out.
    pub(crate) async fn add(&self, member: Member) -> Result<Vec<Member>, Status> {
        self.check_peer_urls_unused(&member).await?;
        self.damage.check_can_send_snapshot().await.map_err(|status| {
            self.log_rejection("rejecting member add request; cannot send a snapshot", &member, status)
        })?;
        self.check_guards(Action::Add, &member, |guards| guards.check_add(member.is_learner))
            .await?;
        if !member.is_learner {
            self.warn_if_quorum_at_risk(&member);
            return self.propose_change(MemberChange::Add(member), None).await;
        }
        let _adding = self.learner_limit.adding.lock().await;
        let add = MemberChange::Add(member.clone());
        match self.check_learner_limits(&add).await {
            Ok(limit) => self.propose_change(add, limit).await,
            Err(status) => Err(self.log_rejection("rejecting learner add request", &member, status)),
        }
    }

    /// Rejects a peer URL at which another member of any cluster, or a client port, already responds, even under
    /// another host name. A member that is added there could never join, but would count toward the quorum.
    async fn check_peer_urls_unused(&self, candidate: &Member) -> Result<(), Status> {
        let Some(transport) = self.transport.get() else {
            return Ok(());
        };
        let local = LocalIdentity {
            birth: self.local.birth,
            cluster: self.local.cluster_id,
            id: self.local.member_id,
            life: transport.incarnation(),
        };
        let members = self.local.cluster.members();
        // The membership itself rejects a URL that a member has with the same text.
        let is_new = |url: &&String| members.iter().all(|member| !member.peer_urls.contains(url));
        for url in candidate.peer_urls.iter().filter(is_new) {
            let identity = match self.peers.identify(url, local, ADDRESS_PROBE_TIMEOUT).await {
                Ok(PeerIdentity::Itself) => self
                    .local
                    .cluster
                    .member(self.local.member_id)
                    .map_or(PeerIdentity::Itself, PeerIdentity::Member),
                Ok(identity) => identity,
                // This is the usual case: the new member has not started yet.
                Err(_) => continue,
            };
            let is_taken = match &identity {
                PeerIdentity::Member(responder) => {
                    responder.id() != candidate.id() && members.iter().any(|member| member.id() == responder.id())
                }
                PeerIdentity::Foreign(_) | PeerIdentity::ClientPort => true,
                // A removed member exits soon, and a new one may reuse its address.
                PeerIdentity::Itself | PeerIdentity::Twin | PeerIdentity::Unlisted => false,
            };
            if is_taken {
                let error = Error::PeerURLExist;
                let text = format!("{}: at {url} answers {identity}", error.message());
                return Err(self.log_rejection(
                    "rejecting a peer URL at which another process responds",
                    candidate,
                    Status::new(error.code(), text),
                ));
            }
        }
        Ok(())
    }

    /// A new voter counts toward the quorum immediately, but votes only once it has started. Warns if that leaves no
    /// quorum, or no spare voter.
    fn warn_if_quorum_at_risk(&self, member: &Member) {
        let text = match self.with_guards(|guards| guards.spare_voters_after_add()) {
            Some(0) => "adding a voting member: until it has started, the loss of any other member stops all writes",
            None => "adding a voting member: all writes stop until it has started",
            Some(_) => return,
        };
        log::warn(
            text,
            &[
                field("added-member-id", member.id().to_string()),
                field("added-member-peer-urls", member.peer_urls.clone()),
                field(
                    "advice",
                    "add members with `etcdctl member add --learner` and promote them once they have caught up",
                ),
            ],
        );
    }

    /// Removes a member.
    ///
    /// # Errors
    /// As for `add_member`.
    pub(crate) async fn remove(&self, id: MemberId) -> Result<Vec<Member>, Status> {
        let member = self.local.cluster.member(id).unwrap_or_default();
        self.check_guards(Action::Remove, &member, |guards| guards.check_remove(id)).await?;
        self.leadership.take_from(id).await;
        self.propose_change(MemberChange::Remove(id.0), None).await
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    /// A peer URL is in use, the change is invalid, or it times out.
    pub(crate) async fn update(&self, mut member: Member) -> Result<Vec<Member>, Status> {
        self.check_peer_urls_unused(&member).await?;
        // etcd before 3.5.37 and 3.6.18 takes this flag from the entry, and would count a learner as a voter.
        self.reads.read_index().await?;
        member.is_learner = self.local.cluster.member(member.id()).is_some_and(|known| known.is_learner);
        self.propose_change(MemberChange::Update(member), None).await
    }

    fn log_rejection(&self, text: &str, member: &Member, error: impl Into<Status>) -> Status {
        let status = error.into();
        log::warn(
            text,
            &[
                field("local-member-id", self.local.member_id.to_string()),
                field("requested-member-id", member.id().to_string()),
                error_field(&status.message),
            ],
        );
        status
    }

    /// Proposes the change, and returns the members once it is applied. Raft has the new configuration by then, so the
    /// next change may follow immediately.
    async fn propose_change(&self, change: MemberChange, max_learners: Option<usize>) -> Result<Vec<Member>, Status> {
        let id = self.local.ids.next();
        let data = change.to_entry(id, max_learners);
        match self.proposer.propose_without_admission(id, EntryKind::ConfChange, data).await? {
            Response::Members(members) => {
                log::info(
                    "applied a configuration change through raft",
                    &[
                        field("local-member-id", self.local.member_id.to_string()),
                        field("raft-conf-change", change.kind().as_str_name()),
                        field("raft-conf-change-node-id", MemberId(change.member_id()).to_string()),
                    ],
                );
                Ok(members)
            }
            other => Err(Status::new(
                Code::Internal,
                format!("unexpected response to a membership change: {other:?}"),
            )),
        }
    }

    /// Promotes a learner to a voter. The caller must already have passed [`Callers::require_root`]. While the learner
    /// is catching up, this retries until `deadline`, which saves the client its own retry loop.
    ///
    /// # Errors
    /// As for `add_member`, and when the learner is not ready in time.
    pub(crate) async fn promote(
        &self,
        id: MemberId,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<Vec<Member>, Status> {
        let started = Instant::now();
        loop {
            let mut result = self.promote_locally(id).await;
            let is_leader = result != Err(Error::NotLeader.into());
            if !is_leader {
                result = self.forward_promotion(id, caller).await;
            }
            let next = Instant::now() + PROMOTION_RETRY_INTERVAL;
            let may_catch_up = self.transport.active_since(id).is_some() || next < started + LEARNER_CONNECT_TIMEOUT;
            if result == Err(Error::LearnerNotReady.into()) && may_catch_up && next < deadline {
                tokio::time::sleep(PROMOTION_RETRY_INTERVAL).await;
                continue;
            }
            match &result {
                _ if !is_leader => {}
                Ok(_) => self.local.metrics.server_learner_promote_successes.inc(),
                Err(status) => self.local.metrics.server_learner_promote_failures.with(&[&status.message]).inc(),
            }
            return result;
        }
    }

    /// A token with which to forward a request to another member. The caller must already have passed
    /// [`Callers::require_root`].
    ///
    /// It is the caller's own token if it has one. A certificate cannot be forwarded, so this member then issues a
    /// token for the user `root`. That yields `None` if `root` has no password.
    async fn token_to_forward(&self, caller: &Caller) -> Option<Vec<u8>> {
        if let Some(token) = caller.token() {
            return Some(token.to_vec());
        }
        if caller.common_name().is_none() || !self.local.auth.is_enabled() {
            return None;
        }
        let entry = InternalAuthenticateRequest {
            name: ROOT.to_owned(),
            password: String::new(),
            simple_token: self.callers.simple_token_prefix(),
        };
        match self.proposer.propose(Body::Authenticate, &encode(&entry)).await {
            Ok(Response::Auth(
                _,
                AuthResponse::Authenticated {
                    asker: auth_info,
                    simple_token,
                },
            )) => self.callers.token_for(&auth_info, simple_token).ok().map(String::into_bytes),
            _ => None,
        }
    }

    /// Only the leader knows whether a learner is ready. It requires root, so the request carries a token.
    async fn forward_promotion(&self, id: MemberId, caller: &Caller) -> Result<Vec<Member>, Status> {
        let token = self.token_to_forward(caller).await;
        let deadline = Instant::now() + self.local.limits.request_timeout;
        while let Some(remaining) = time_left(deadline) {
            let leader = self.leadership.wait_leader(deadline).await?;
            for url in &leader.peer_urls {
                match self.peers.promote(url, id, token.as_deref(), remaining).await {
                    Promotion::Done(members) => return Ok(members),
                    Promotion::NotFound => return Err(Error::MemberNotFound.into()),
                    Promotion::NotReady => return Err(Error::LearnerNotReady.into()),
                    Promotion::NotLearner => return Err(Error::MemberNotLearner.into()),
                    Promotion::TimedOut => return Err(Error::Timeout.into()),
                    Promotion::Failed(_) if token.is_none() && self.local.auth.is_enabled() => {
                        return Err(certificate_not_forwardable(&leader));
                    }
                    Promotion::Failed(error) => log::warn(
                        "failed to forward a promotion to the leader",
                        &[field("address", url), error_field(&error)],
                    ),
                }
            }
            tokio::time::sleep(LEASE_RETRY_INTERVAL).await;
        }
        Err(Error::Timeout.into())
    }

    pub(crate) async fn promote_locally(&self, id: MemberId) -> Result<Vec<Member>, Status> {
        let check = async || {
            let status = self.replication_status().await?;
            Ok::<_, Status>(self.with_guards(|guards| guards.check_promote(id, &status)))
        };
        let mut checked = check().await?;
        // As in `check_guards`. The learner's own addition may also be unapplied.
        if matches!(checked, Ok(()) | Err(Rejection::UnknownLearner)) {
            self.reads.read_index().await?;
            checked = check().await?;
        }
        match checked {
            Ok(()) => self.propose_change(MemberChange::Promote(id.0), None).await,
            Err(Rejection::UnknownLearner) => {
                let is_member = self.local.cluster.member(id).is_some();
                Err(if is_member { Error::LearnerNotReady } else { Error::MemberNotFound }.into())
            }
            Err(rejection) => {
                Err(self.reject(Action::Promote, &self.local.cluster.member(id).unwrap_or_default(), rejection))
            }
        }
    }

    /// Raft's current view of every member's progress.
    ///
    /// # Errors
    /// The member has stopped.
    pub(crate) async fn replication_status(&self) -> Result<ReplicationStatus, Status> {
        let (sender, receiver) = oneshot::channel();
        self.raft.execute(RaftCommand::Status(sender));
        receiver.await.map_err(|_| Error::Stopped.into())
    }
}

/// The error when the leader rejects a promotion that had no token. A retry through this member cannot succeed.
fn certificate_not_forwardable(leader: &Member) -> Status {
    let urls = leader.client_urls.join(",");
    let text = format!(
        "etcdserver: a client certificate cannot be forwarded; {} ({urls})",
        api::ASK_THE_LEADER
    );
    Status::new(Code::PermissionDenied, text)
}

/// Converts members for a response to a client.
pub(crate) fn to_pb(members: Vec<Member>) -> Vec<api::pb::etcdserverpb::Member> {
    members.iter().map(Member::to_pb).collect()
}

pub(crate) struct LearnerLimit {
    /// `--max-learners`
    pub local: usize,
    /// `--assume-equal-max-learners`
    pub assume_equal: bool,
    /// Held from the check until the learner is added, so that concurrent requests see each other.
    pub adding: tokio::sync::Mutex<()>,
}
