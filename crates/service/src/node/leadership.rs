//! Notifies handlers of leader changes and of a lasting loss of the leader, and transfers leadership.
//!
//! The replicator reports the changes. Only Raft decides which member leads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{Code, Error, MemberId, Status};
use member::{Input, LEASE_RETRY_INTERVAL, Member, successor_wait};
use telemetry::log::{self, field};
use tokio::sync::{Notify, oneshot};

use super::Local;
use crate::queues::{RaftCommand, RaftQueue};

/// Streams that require a leader are cancelled only after this many election timeouts without one, because reopening a
/// stream costs more than retrying a request.
const MAX_NO_LEADER_CHECKS: u32 = 3;
/// etcd gives up on its leader up to an election timeout later than a fast failover does. So those streams also last for
/// this many election timeouts after the leader's last confirmation.
const MIN_SILENT_ELECTIONS: u32 = 4;

/// The leader's ID is in `Progress`.
pub(crate) struct Leadership {
    local: Arc<Local>,
    raft: Arc<RaftQueue>,
    /// Notified at each check from the [`MAX_NO_LEADER_CHECKS`]th without a leader. It is not kept, so that a stream
    /// that opens under the next leader is not cancelled.
    lost: Notify,
    /// This member has become the leader.
    elected: Notify,
    changed: Notify,
}

impl Leadership {
    pub(super) fn new(local: &Arc<Local>, raft: &Arc<RaftQueue>) -> Leadership {
        Leadership {
            local: local.clone(),
            raft: raft.clone(),
            lost: Notify::new(),
            elected: Notify::new(),
            changed: Notify::new(),
        }
    }

    /// Reports that the leader has changed or was lost.
    pub(crate) fn notify_changed(&self) {
        self.changed.notify_waiters();
    }

    /// Reports that this member is the leader, and knows the commit index.
    pub(crate) fn notify_elected(&self) {
        self.elected.notify_one();
    }

    /// Completes when this member has become the leader. Each notification wakes one waiter, and is kept if there is
    /// none.
    pub(crate) async fn wait_elected(&self) {
        self.elected.notified().await;
    }

    /// Completes when there has been no leader for several election timeouts.
    pub(crate) async fn wait_lost(&self) {
        self.lost.notified().await;
    }

    /// Checks for a leader once per election timeout, on behalf of [`Leadership::wait_lost`].
    pub(crate) async fn monitor_loss(self: Arc<Self>) {
        let election_timeout = self.local.limits.election;
        let mut leaderless_checks = 0;
        loop {
            tokio::time::sleep(election_timeout).await;
            leaderless_checks = if self.local.progress.leader() == 0 {
                leaderless_checks + 1
            } else {
                0
            };
            let silence = self
                .local
                .progress
                .condition
                .current_at()
                .map(|at| self.local.now().saturating_sub(at));
            // A failover is counted in Raft ticks, which lag on a busy host. Until it ends, new calls are still
            // admitted.
            if is_leader_lost(leaderless_checks, silence, election_timeout) && !self.local.progress.expects_leader() {
                self.lost.notify_waiters();
            }
        }
    }

    /// Transfers leadership to `target`, and waits until this member sees it as the leader.
    ///
    /// # Errors
    /// This member is not the leader, `target` is not a voter, or the transfer times out.
    pub(crate) async fn move_leader(&self, target: MemberId) -> Result<(), Status> {
        if self.local.progress.leader() != self.local.member_id.0 {
            return Err(Error::NotLeader.into());
        }
        if self.local.cluster.member(target).is_none_or(|member| member.is_learner) {
            return Err(Error::BadLeaderTransferee.into());
        }
        self.raft.execute(RaftCommand::Input(Input::PinLeader(target)));
        if self.transfer(target, self.local.limits.request_timeout).await {
            return Ok(());
        }
        Err(Status::new(
            Code::Unknown,
            "etcdserver: request timed out, leader transfer took too long",
        ))
    }

    /// Asks Raft to make `target` the leader. Returns whether that happened within `timeout`.
    async fn transfer(&self, target: MemberId, timeout: Duration) -> bool {
        let (started, old) = (Instant::now(), MemberId(self.local.progress.leader()));
        let fields = [
            field("local-member-id", self.local.member_id.to_string()),
            field("current-leader-member-id", old.to_string()),
            field("transferee-member-id", target.to_string()),
        ];
        log::info("leadership transfer starting", &fields);
        self.raft.execute(RaftCommand::Input(Input::TransferLeader(target)));
        while self.local.progress.leader() != target.0 {
            if started.elapsed() > timeout {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        log::info(
            "leadership transfer finished",
            &[
                field("local-member-id", self.local.member_id.to_string()),
                field("old-leader-member-id", old.to_string()),
                field("new-leader-member-id", target.to_string()),
                field("took", started.elapsed()),
            ],
        );
        true
    }

    /// Moves leadership away from a member that is about to be removed. Otherwise its uncommitted proposals would be
    /// lost, and writes would stop until the next election.
    pub(crate) async fn take_from(&self, leaving: MemberId) {
        if leaving == self.local.member_id {
            self.hand_over().await;
        } else if self.local.progress.leader() == leaving.0 {
            // Any member may request a transfer. If it times out, an election follows the removal.
            self.transfer(self.local.member_id, self.local.limits.election).await;
        }
    }

    /// If this member is the leader, transfers leadership to the best other voter, if there is one. It precedes a
    /// shutdown or this member's removal.
    pub(crate) async fn hand_over(&self) {
        if !self.can_hand_over() {
            return;
        }
        let Some(target) = self.find_successor().await else {
            if self.can_hand_over() {
                log::warn("skipped the leadership transfer: no other voter is known to be able to lead", &[]);
            }
            return;
        };
        if !self.transfer(target, self.local.limits.request_timeout).await {
            log::warn(
                "leadership transfer failed",
                &[
                    field("local-member-id", self.local.member_id.to_string()),
                    field("transferee-member-id", target.to_string()),
                ],
            );
        }
    }

    fn can_hand_over(&self) -> bool {
        self.local.progress.leader() == self.local.member_id.0 && self.local.has_other_voters()
    }

    /// Shortly after an election, a voter qualifies only by having all committed entries, which a new one briefly ends.
    async fn find_successor(&self) -> Option<MemberId> {
        let deadline = Instant::now() + successor_wait(self.local.limits.election);
        loop {
            let (sender, successor) = oneshot::channel();
            self.raft.execute(RaftCommand::Successor(sender));
            let successor = successor.await.ok()?;
            if successor.is_some() || !self.can_hand_over() || time_left(deadline).is_none() {
                return successor;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Transfers leadership before a shutdown, and keeps it from coming back during the drain.
    pub(crate) async fn retire(&self) {
        self.raft.execute(RaftCommand::Input(Input::Retire));
        self.hand_over().await;
    }

    /// Waits for a response from the leader; `None` once another member leads, as a frozen leader never responds.
    pub(super) async fn while_led_by<T>(&self, leader: MemberId, response: impl Future<Output = T>) -> Option<T> {
        let mut response = std::pin::pin!(response);
        loop {
            let changed = self.changed.notified();
            if self.local.progress.leader() != leader.0 {
                return None;
            }
            tokio::select! {
                biased;
                response = &mut response => return Some(response),
                () = changed => {}
            }
        }
    }

    /// Waits for a leader whose peer URLs are in the membership.
    ///
    /// # Errors
    /// `etcdserver: no leader` if there is none by `deadline`.
    pub(crate) async fn wait_leader(&self, deadline: Instant) -> Result<Member, Status> {
        loop {
            let leader = MemberId(self.local.progress.leader());
            if let Some(leader) = self.local.cluster.member(leader).filter(|leader| !leader.peer_urls.is_empty()) {
                return Ok(leader);
            }
            if time_left(deadline).is_none() {
                return Err(Error::NoLeader.into());
            }
            tokio::time::sleep(LEASE_RETRY_INTERVAL).await;
        }
    }
}

/// `silence` is the time since a leader last confirmed this member, if one has.
fn is_leader_lost(leaderless_checks: u32, silence: Option<Duration>, election_timeout: Duration) -> bool {
    let is_long = |silence| silence >= MIN_SILENT_ELECTIONS * election_timeout;
    leaderless_checks >= MAX_NO_LEADER_CHECKS && silence.is_none_or(is_long)
}

/// The time until `deadline`; `None` once it has passed.
pub(crate) fn time_left(deadline: Instant) -> Option<Duration> {
    deadline
        .checked_duration_since(Instant::now())
        .filter(|remaining| !remaining.is_zero())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_outlast_a_partition_that_etcd_would_not_notice() {
        let is_lost =
            |checks, millis| is_leader_lost(checks, Some(Duration::from_millis(millis)), Duration::from_secs(1));
        assert_eq!([is_lost(3, 3900), is_lost(2, 9000), is_lost(3, 4000)], [false, false, true]);
    }
}
