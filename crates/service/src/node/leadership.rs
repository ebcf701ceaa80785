//! Notifies handlers of leader changes and of a lasting loss of the leader, and transfers leadership.
//!
//! The replicator reports the changes. Only Raft decides which member leads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{Code, Error, MemberId, Status};
use member::cluster::Member;
use member::lessor::call::RETRY_INTERVAL;
use member::replicate::Input;
use telemetry::log::{self, field};
use tokio::sync::{Notify, watch};

use super::Node;
use crate::queues::RaftCommand;

/// Streams that require a leader are cancelled only after this many election timeouts without one, because reopening a
/// stream costs more than retrying a request.
const PATIENCE_ELECTIONS: u32 = 3;

/// Notifications about leadership. The leader's ID is in `Progress`.
pub struct Leadership {
    /// True after [`MAX_NO_LEADER_CHECKS`] consecutive checks without a leader.
    lost: watch::Sender<bool>,
    /// This member has become the leader.
    begun: Notify,
    changed: Notify,
}

impl Default for Leadership {
    fn default() -> Leadership {
        Leadership {
            lost: watch::Sender::new(false),
            begun: Notify::new(),
            changed: Notify::new(),
        }
    }
}

impl Leadership {
    /// Reports that the leader has changed or was lost.
    pub fn changed(&self) {
        self.changed.notify_waiters();
    }

    /// Reports that this member is the leader, and knows the commit index.
    pub fn begun(&self) {
        self.begun.notify_one();
    }

    /// Completes when this member has become the leader. Each notification wakes one waiter, and is kept if there is
    /// none.
    pub async fn wait_begun(&self) {
        self.begun.notified().await;
    }

    /// Completes when there has been no leader for several election timeouts.
    pub async fn lost(&self) {
        let mut lost = self.lost.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = lost.wait_for(|lost| *lost).await;
    }
}

/// Checks for a leader once per election timeout, on behalf of [`Leadership::wait_lost`].
pub async fn watch_for_loss(node: Arc<Node>, election: Duration) {
    let mut without = 0;
    let mut looks = tokio::time::interval(election);
    loop {
        looks.tick().await;
        without = if node.progress().leader() == 0 { without + 1 } else { 0 };
        let lost = without >= PATIENCE_ELECTIONS;
        node.leadership.lost.send_if_modified(|was| std::mem::replace(was, lost) != lost);
    }
}

impl Node {
    /// Transfers leadership to `target`, and waits until this member sees it as the leader.
    ///
    /// # Errors
    /// This member is not the leader, `target` is not a voter, or the transfer times out.
    pub async fn move_leader(&self, target: MemberId) -> Result<(), Status> {
        if self.progress().leader() != self.member_id().0 {
            return Err(Error::NotLeader.into());
        }
        if self.cluster().member(target).is_none_or(|member| member.is_learner) {
            return Err(Error::BadLeaderTransferee.into());
        }
        if self.transfer(target, self.limits.request_timeout).await {
            return Ok(());
        }
        Err(Status::new(
            Code::Unknown,
            "etcdserver: request timed out, leader transfer took too long",
        ))
    }

    /// Asks Raft to make `target` the leader. Returns whether that happened within `timeout`.
    async fn transfer(&self, target: MemberId, limit: Duration) -> bool {
        let (begun, old) = (Instant::now(), MemberId(self.progress().leader()));
        let fields = [
            field("local-member-id", self.member_id().to_string()),
            field("current-leader-member-id", old.to_string()),
            field("transferee-member-id", target.to_string()),
        ];
        log::info("leadership transfer starting", &fields);
        self.raft.execute(RaftCommand::Input(Input::TransferLeader(target)));
        while self.progress().leader() != target.0 {
            if begun.elapsed() > limit {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        log::info(
            "leadership transfer finished",
            &[
                field("local-member-id", self.member_id().to_string()),
                field("old-leader-member-id", old.to_string()),
                field("new-leader-member-id", target.to_string()),
                field("took", begun.elapsed()),
            ],
        );
        true
    }

    /// Moves leadership away from a member that is about to be removed. Otherwise its uncommitted proposals would be
    /// lost, and writes would stop until the next election.
    pub async fn take_leadership_from(&self, leaving: MemberId) {
        if leaving == self.member_id() {
            self.hand_leadership_over().await;
        } else if self.progress().leader() == leaving.0 {
            // Any member may request a transfer. If it times out, an election follows the removal.
            self.transfer(self.member_id(), self.limits.election).await;
        }
    }

    /// If this member is the leader, transfers leadership to the voter that has been connected longest, if there is
    /// one. It precedes a shutdown or this member's removal.
    pub async fn hand_leadership_over(&self) {
        if self.progress().leader() != self.member_id().0 {
            return;
        }
        let Some(target) = self.with_guards(|guards| guards.successor()) else {
            return;
        };
        if !self.transfer(target, self.limits.request_timeout).await {
            log::warn(
                "leadership transfer failed",
                &[
                    field("local-member-id", self.member_id().to_string()),
                    field("transferee-member-id", target.to_string()),
                ],
            );
        }
    }

    /// Waits for a response from the leader; `None` once another member leads, as a frozen leader never responds.
    pub(super) async fn while_led_by<T>(&self, leader: MemberId, answer: impl Future<Output = T>) -> Option<T> {
        let mut answer = std::pin::pin!(answer);
        loop {
            let changed = self.leadership.changed.notified();
            if self.progress().leader() != leader.0 {
                return None;
            }
            tokio::select! {
                biased;
                answer = &mut answer => return Some(answer),
                () = changed => {}
            }
        }
    }

    /// Waits for a leader whose peer URLs are in the membership.
    ///
    /// # Errors
    /// `etcdserver: no leader` if there is none by `deadline`.
    pub async fn wait_leader(&self, deadline: Instant) -> Result<Member, Status> {
        loop {
            let leader = MemberId(self.progress().leader());
            if let Some(leader) = self.cluster().member(leader).filter(|leader| !leader.peer_urls.is_empty()) {
                return Ok(leader);
            }
            if time_left(deadline).is_none() {
                return Err(Error::NoLeader.into());
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The time until `deadline`; `None` once it has passed.
pub fn time_left(deadline: Instant) -> Option<Duration> {
    deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tells_of_loss_and_of_beginning() {
        let leadership = Leadership::default();
        leadership.begun();
        leadership.wait_begun().await;
        leadership.lost.send_replace(true);
        leadership.lost().await;
    }
}
