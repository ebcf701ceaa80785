//! Changes of the membership that a client asks for: the guards before, the proposal, and the wait behind.
//!
//! What must hold before a change is proposed is `docs/peer-protocol.md#changes-of-members`; what every member checks
//! when it applies one is the member's own business.

use std::time::{Duration, Instant};

use api::{Code, Error, MemberId, Status};
use member::apply::Response;
use member::cluster::{Member, MemberChange};
use member::replicate::{EntryKind, ReplicationStatus};
use telemetry::log::{self, error_field, field};
use tokio::sync::oneshot;

use super::Node;
use super::leadership::{FORWARD_PAUSE, time_left};
use crate::auth::Caller;
use crate::peers::{Own, Promotion, Who};
use crate::threads::RaftCommand;

/// How long a member must have been in touch to count as connected.
const HEALTHY: Duration = Duration::from_secs(5);

/// How far a learner must be with the leader's log to become a voter.
const READY_SHARE: f64 = 0.9;

/// How long whoever is at the address of a new member may take to answer.
const ADDRESS_LIMIT: Duration = Duration::from_secs(1);

/// Between two looks at a learner that is catching up.
const PROMOTION_PAUSE: Duration = Duration::from_millis(200);

/// How long a learner that is to be promoted may take to get in touch: it may just be starting.
const START_LIMIT: Duration = Duration::from_secs(2);

/// The voters, as the guards count them.
struct Voters {
    all: usize,
    started: usize,
}

impl Voters {
    fn of<'m>(members: impl IntoIterator<Item = &'m Member>) -> Voters {
        let voters = members.into_iter().filter(|member| !member.is_learner);
        voters.fold(Voters { all: 0, started: 0 }, |count, member| Voters {
            all: count.all + 1,
            started: count.started + usize::from(member.is_started()),
        })
    }
}

/// Whether a quorum of started voters is left when another, not started yet, is added.
fn may_add_voter(members: &[Member]) -> bool {
    let voters = Voters::of(members);
    // A cluster restored to one member is grown from there.
    (voters.all, voters.started) == (1, 1) || voters.started > voters.all.div_ceil(2)
}

/// Whether one is left when this voter is gone.
fn may_remove_voter(members: &[Member], id: MemberId) -> bool {
    let others = Voters::of(members.iter().filter(|member| member.id() != id));
    others.started > others.all / 2
}

/// Whether one is left when a learner, which counts as started, becomes a voter.
fn may_promote(members: &[Member]) -> bool {
    let voters = Voters::of(members);
    voters.started + 1 > voters.all.div_ceil(2)
}

/// How many of these members that are up may go before there is no quorum; `None` when there is none.
fn spare_voters(voters: usize, up: usize) -> Option<usize> {
    up.checked_sub(voters / 2 + 1)
}

impl Node {
    /// Whether this member has been in touch since then at the latest. With oneself one always is.
    pub fn is_connected_since(&self, id: MemberId, since: Instant) -> bool {
        id == self.member_id || self.active_since(id).is_some_and(|active| active < since)
    }

    fn connected(&self, members: &[Member]) -> usize {
        let Some(since) = Instant::now().checked_sub(HEALTHY) else {
            return 1;
        };
        let voters = members.iter().filter(|member| !member.is_learner);
        voters.filter(|member| self.is_connected_since(member.id(), since)).count()
    }

    /// Adds a member, as voter or learner.
    ///
    /// # Errors
    /// A guard's refusal, the membership's, or a time-out.
    pub async fn add_member(&self, member: Member) -> Result<Vec<Member>, Status> {
        self.check_free(&member).await?;
        if self.limits.strict_reconfig {
            let members = self.cluster.members();
            if !member.is_learner && !may_add_voter(&members) {
                return Err(self.refuse_change(
                    "rejecting member add request; not enough healthy members",
                    &member,
                    Error::MemberNotEnoughStarted,
                ));
            }
            let voters = Voters::of(&members).all;
            if voters > 1 && self.connected(&members) <= voters.div_ceil(2) {
                let text = "rejecting member add request; local member has not been connected to majority peers, \
                            reconfigure breaks active quorum";
                return Err(self.refuse_change(text, &member, Error::Unhealthy));
            }
        }
        if !member.is_learner {
            self.warn_of_lost_quorum(&member);
            return self.change_members(MemberChange::Add(member)).await;
        }
        let _adding = self.learner_limit.adding.lock().await;
        let add = MemberChange::Add(member.clone());
        match self.check_learner_limits(&add).await {
            Ok(limit) => self.propose_change(add, limit).await,
            Err(status) => Err(self.refuse_change("rejecting learner add request", &member, status)),
        }
    }

    /// Refuses an address at which another member answers, of this cluster or another, under whatever name: whoever is
    /// added there never comes, and counts.
    async fn check_free(&self, wanted: &Member) -> Result<(), Status> {
        let Some(transport) = self.transport.get() else {
            return Ok(());
        };
        let own = Own {
            cluster: self.cluster_id,
            id: self.member_id,
            life: transport.life(),
        };
        let members = self.cluster.members();
        // Those that members have under the same text are refused by the membership itself.
        let is_new = |url: &&String| members.iter().all(|member| !member.peer_urls.contains(url));
        for url in wanted.peer_urls.iter().filter(is_new) {
            let who = match self.peers.who(url, own, ADDRESS_LIMIT).await {
                Ok(Who::Itself) => self.cluster.member(self.member_id).map_or(Who::Itself, Who::Member),
                Ok(who) => who,
                // As a rule, who is added has not started yet.
                Err(_) => continue,
            };
            let is_taken = match &who {
                Who::Member(there) => {
                    there.id() != wanted.id() && members.iter().any(|member| member.id() == there.id())
                }
                Who::Foreign(_) | Who::ClientPort => true,
                // Members that were removed end soon, and others may take their places.
                Who::Itself | Who::Twin | Who::Unlisted => false,
            };
            if is_taken {
                let error = Error::PeerURLExist;
                let text = format!("{}: at {url} answers {who}", error.message());
                return Err(self.refuse_change(
                    "rejecting an address for a member; somebody else answers there",
                    wanted,
                    Status::new(error.code(), text),
                ));
            }
        }
        Ok(())
    }

    /// A new voter counts at once, but votes only when it has started: says so where that leaves no quorum, or just
    /// one.
    fn warn_of_lost_quorum(&self, member: &Member) {
        let members = self.cluster.members();
        let in_touch = |voter: &&Member| voter.id() == self.member_id || self.active_since(voter.id()).is_some();
        let voters = members.iter().filter(|member| !member.is_learner);
        let up = voters.clone().filter(in_touch).count();
        let text = match spare_voters(voters.count() + 1, up) {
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
    pub async fn remove_member(&self, id: MemberId) -> Result<Vec<Member>, Status> {
        let members = self.cluster.members();
        let target = members.iter().find(|member| member.id() == id);
        if self.limits.strict_reconfig && !target.is_some_and(|member| member.is_learner) {
            let named = target.cloned().unwrap_or_default();
            if !may_remove_voter(&members, id) {
                return Err(self.refuse_change(
                    "rejecting member remove request; not enough healthy members",
                    &named,
                    Error::MemberNotEnoughStarted,
                ));
            }
            // One that is down already is no part of the quorum that works.
            let is_up = id == self.member_id || self.active_since(id).is_some();
            let voters = Voters::of(&members).all;
            if is_up && self.connected(&members) < 2 + voters.saturating_sub(1) / 2 {
                let text = "rejecting member remove request; local member has not been connected to all peers, \
                            reconfigure breaks active quorum";
                return Err(self.refuse_change(text, &named, Error::Unhealthy));
            }
        }
        self.take_leadership_from(id).await;
        self.change_members(MemberChange::Remove(id.0)).await
    }

    /// Gives a member other peer URLs.
    ///
    /// # Errors
    /// The membership's refusal, or a time-out.
    pub async fn update_member(&self, member: Member) -> Result<Vec<Member>, Status> {
        self.check_free(&member).await?;
        self.change_members(MemberChange::Update(member)).await
    }

    fn refuse_change(&self, text: &str, member: &Member, error: impl Into<Status>) -> Status {
        let status = error.into();
        log::warn(
            text,
            &[
                field("local-member-id", self.member_id.to_string()),
                field("requested-member-id", member.id().to_string()),
                error_field(&status.message),
            ],
        );
        status
    }

    /// Has the change put in order and applied; the members after it. Raft has taken note of it by then, so that the
    /// next change may follow.
    async fn change_members(&self, change: MemberChange) -> Result<Vec<Member>, Status> {
        self.propose_change(change, None).await
    }

    async fn propose_change(&self, change: MemberChange, max_learners: Option<usize>) -> Result<Vec<Member>, Status> {
        let id = self.ids.next();
        let data = change.to_entry_with_limit(id, max_learners);
        match self.submit(id, EntryKind::ConfChange, data).await? {
            Response::Members(members) => {
                log::info(
                    "applied a configuration change through raft",
                    &[
                        field("local-member-id", self.member_id.to_string()),
                        field("raft-conf-change", change.kind().as_str_name()),
                        field("raft-conf-change-node-id", MemberId(change.member_id()).to_string()),
                    ],
                );
                Ok(members)
            }
            other => Err(Status::new(
                Code::Internal,
                format!("a change of members was answered with {other:?}"),
            )),
        }
    }

    /// Makes a voter of a learner, for a caller who may do so. One that is still catching up is waited for until then:
    /// whoever wants a voter would only ask again.
    ///
    /// # Errors
    /// As for `add_member`, and when the learner is not ready in time.
    pub async fn promote_member(&self, id: MemberId, caller: &Caller, until: Instant) -> Result<Vec<Member>, Status> {
        let begun = Instant::now();
        loop {
            let mut result = self.promote_here(id).await;
            let leads = result != Err(Error::NotLeader.into());
            if !leads {
                result = self.promote_at_leader(id, caller).await;
            }
            let next = Instant::now() + PROMOTION_PAUSE;
            let is_coming = self.active_since(id).is_some() || next < begun + START_LIMIT;
            if result == Err(Error::LearnerNotReady.into()) && is_coming && next < until {
                tokio::time::sleep(PROMOTION_PAUSE).await;
                continue;
            }
            match &result {
                _ if !leads => {}
                Ok(_) => self.metrics.server_learner_promote_successes.inc(),
                Err(status) => self.metrics.server_learner_promote_failures.with(&[&status.message]).inc(),
            }
            return result;
        }
    }

    /// Only the leader knows whether a learner is ready. It is asked with a token, since it lets nobody but root.
    async fn promote_at_leader(&self, id: MemberId, caller: &Caller) -> Result<Vec<Member>, Status> {
        let token = self.token_to_pass_on(caller).await;
        let deadline = Instant::now() + self.limits.request_timeout;
        while let Some(left) = time_left(deadline) {
            let leader = self.wait_leader(deadline).await?;
            for url in &leader.peer_urls {
                match self.peers.promote(url, id, token.as_deref(), left).await {
                    Promotion::Done(members) => return Ok(members),
                    Promotion::NotFound => return Err(Error::MemberNotFound.into()),
                    Promotion::NotReady => return Err(Error::LearnerNotReady.into()),
                    Promotion::NotLearner => return Err(Error::MemberNotLearner.into()),
                    Promotion::TimedOut => return Err(Error::Timeout.into()),
                    Promotion::Failed(_) if token.is_none() && self.auth.is_enabled() => return Err(unproven(&leader)),
                    Promotion::Failed(error) => log::warn(
                        "failed to forward a promotion to the leader",
                        &[field("address", url), error_field(&error)],
                    ),
                }
            }
            tokio::time::sleep(FORWARD_PAUSE).await;
        }
        Err(Error::Timeout.into())
    }

    async fn promote_here(&self, id: MemberId) -> Result<Vec<Member>, Status> {
        let status = self.replication_status().await?;
        let place = |wanted: MemberId| status.peers.iter().find(|peer| peer.id == wanted);
        let Some(own) = place(self.member_id).filter(|_| status.leader == self.member_id) else {
            return Err(Error::NotLeader.into());
        };
        let Some(learner) = place(id) else {
            // The member that answered its addition may have applied it before this one.
            self.read_index().await?;
            let is_member = self.cluster.member(id).is_some();
            return Err(if is_member { Error::LearnerNotReady } else { Error::MemberNotFound }.into());
        };
        if (learner.matched as f64) < READY_SHARE * own.matched as f64 {
            return Err(Error::LearnerNotReady.into());
        }
        let members = self.cluster.members();
        if self.limits.strict_reconfig && !may_promote(&members) {
            let member = members.into_iter().find(|member| member.id() == id).unwrap_or_default();
            return Err(self.refuse_change(
                "rejecting member promote request; not enough healthy members",
                &member,
                Error::MemberNotEnoughStarted,
            ));
        }
        self.change_members(MemberChange::Promote(id.0)).await
    }

    /// What consensus knows of all members at this moment.
    ///
    /// # Errors
    /// When the member stops.
    pub async fn replication_status(&self) -> Result<ReplicationStatus, Status> {
        let (sender, receiver) = oneshot::channel();
        self.raft.bring(RaftCommand::Status(sender));
        receiver.await.map_err(|_| Error::Stopped.into())
    }
}

/// The leader saw no proof that a client is root, and never will.
fn unproven(leader: &Member) -> Status {
    let urls = leader.client_urls.join(",");
    let text = format!("etcdserver: a certificate can't be passed on to the leader: ask it yourself ({urls})");
    Status::new(Code::PermissionDenied, text)
}

/// What clients are told of a member.
pub fn to_pb(members: Vec<Member>) -> Vec<api::pb::etcdserverpb::Member> {
    members.iter().map(Member::to_pb).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `v` a started voter, `V` one that has not started, `l` a learner.
    fn members(text: &str) -> Vec<Member> {
        let member = |(place, kind): (usize, char)| Member {
            id: place as u64 + 1,
            name: if kind == 'V' { String::new() } else { "m".to_owned() },
            is_learner: kind == 'l',
            ..Member::default()
        };
        text.chars().enumerate().map(member).collect()
    }

    #[test]
    fn a_voter_that_has_not_started_weighs() {
        assert_eq!(spare_voters(2, 1), None, "the second member of a cluster");
        assert_eq!(spare_voters(3, 2), Some(0));
        assert_eq!(spare_voters(4, 3), Some(0));
        assert_eq!(spare_voters(5, 4), Some(1));
    }

    #[test]
    fn guards_keep_a_started_quorum() {
        for (text, add, promote) in [
            ("v", true, true),
            ("V", false, false),
            ("vv", true, true),
            ("vV", false, true),
            ("vvv", true, true),
            ("vvV", false, true),
            ("vVV", false, false),
            ("vvvv", true, true),
            ("vvvV", true, true),
            ("vvvvv", true, true),
            ("vvvvV", true, true),
            ("vvvVV", false, true),
            ("vvl", true, true),
        ] {
            assert_eq!(may_add_voter(&members(text)), add, "add to {text}");
            assert_eq!(may_promote(&members(text)), promote, "promote in {text}");
        }
        for (text, id, remove) in [
            ("v", 1, false),
            ("vv", 2, true),
            ("vV", 2, true),
            ("vV", 1, false),
            ("vvV", 3, true),
            ("vvV", 1, false),
            ("vvv", 1, true),
            ("vvvv", 1, true),
            ("vvvV", 1, true),
            ("vvVV", 1, false),
        ] {
            assert_eq!(may_remove_voter(&members(text), MemberId(id)), remove, "remove {id} of {text}");
        }
    }
}
