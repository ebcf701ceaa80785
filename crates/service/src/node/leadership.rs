//! Whether there is a leader, since when, what its loss means to those who want to be served by a member that has one,
//! and how leadership is handed over.
//!
//! Told by the thread of the replicator; asked by handlers. Never decides who leads.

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

/// Streams are cut only when there has been no leader for so many elections: to open them again costs more than to
/// refuse a request.
const PATIENCE_ELECTIONS: u32 = 3;

/// What this member knows of its leader, beyond who it is.
pub struct Leadership {
    /// Leads somebody, or has nobody for a long time?
    lost: watch::Sender<bool>,
    /// This member has begun to lead.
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
    /// Another leader is known, or none.
    pub fn changed(&self) {
        self.changed.notify_waiters();
    }

    /// This member leads, and knows what is committed.
    pub fn begun(&self) {
        self.begun.notify_one();
    }

    /// Ends when this member has begun to lead, once for each time.
    pub async fn wait_begun(&self) {
        self.begun.notified().await;
    }

    /// Ends when there has been no leader for a long time.
    pub async fn lost(&self) {
        let mut lost = self.lost.subscribe();
        // The sender lives in this very structure.
        let _ = lost.wait_for(|lost| *lost).await;
    }
}

/// Looks once an election whether there is a leader.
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
    /// Hands leadership over, and waits until this member knows the new leader.
    ///
    /// # Errors
    /// When the target can't lead, or does not do so in time.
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

    /// Asks consensus to make this member the leader; whether it is in time.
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

    /// Before a member is removed: another one leads. Else all that its leader has not finished by then is lost, and
    /// nothing is written until the others have elected a new one.
    pub async fn take_leadership_from(&self, leaving: MemberId) {
        if leaving == self.member_id() {
            self.hand_leadership_over().await;
        } else if self.progress().leader() == leaving.0 {
            // It asks as any other member may. If that is too late, the election comes.
            self.transfer(self.member_id(), self.limits.election).await;
        }
    }

    /// Before this member stops: another one leads, if this one does and there is one in touch. Whoever has been so for
    /// longest.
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

    /// The leader, as soon as there is one that the membership knows.
    ///
    /// # Errors
    /// `etcdserver: no leader` when there is none until then.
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

/// The time until then; `None` when it is over.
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
