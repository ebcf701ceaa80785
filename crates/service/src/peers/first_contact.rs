//! Drives `member::bootstrap::FirstContact`: holds the peers' Raft messages back until this member's ID is confirmed.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::pb::raftpb::Message;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use member::bootstrap::{FirstContact, OpenError};
use member::replicate::Input;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::node::Node;
use crate::queues::RaftCommand;

/// Raft repeats a lost message, but only after a timeout that would delay the first election.
const MAX_HELD_MESSAGES: usize = 32;
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Peers are asked this often, and sooner when one sends a message.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// After enough confirmations, a slower peer has this long to object.
const OBJECTION_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Gate {
    is_closed: AtomicBool,
    held: Mutex<VecDeque<Message>>,
    arrived: Notify,
}

impl Gate {
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    /// Returns the message if the gate is open.
    pub fn pass(&self, message: Message) -> Option<Message> {
        if !self.is_closed.load(Ordering::Acquire) {
            return Some(message);
        }
        let mut held = self.held.lock();
        if !self.is_closed.load(Ordering::Acquire) {
            return Some(message);
        }
        if held.len() == MAX_HELD_MESSAGES {
            held.pop_front();
        }
        held.push_back(message);
        self.arrived.notify_one();
        None
    }

    pub fn open(&self, node: &Node) {
        let mut held = self.held.lock();
        for message in held.drain(..) {
            node.raft().send(RaftCommand::Input(Input::FromPeer(Box::new(message))));
        }
        self.is_closed.store(false, Ordering::Release);
    }

    /// Completes when enough of the `members` initial members have confirmed this member's ID.
    ///
    /// # Errors
    /// The ID has run before.
    pub async fn confirm(&self, node: &Node, members: usize) -> Result<(), OpenError> {
        let mut contact = FirstContact::new(node.member_id(), node.cluster_id(), members);
        while !contact.is_confirmed() {
            let others = node
                .cluster()
                .members()
                .into_iter()
                .filter(|member| member.id() != node.member_id());
            let urls =
                others.flat_map(|member| member.peer_urls.clone().into_iter().map(move |url| (member.id(), url)));
            let ask = async |(id, url): (_, String)| (id, node.peers().members(&url, CALL_TIMEOUT).await);
            let mut responses: FuturesUnordered<_> = urls.map(ask).collect();
            let mut timeout = CALL_TIMEOUT;
            while let Ok(Some((id, response))) = tokio::time::timeout(timeout, responses.next()).await {
                let Ok(remote) = response else { continue };
                contact.hear(id, &remote.into())?;
                if contact.is_confirmed() {
                    timeout = OBJECTION_TIMEOUT;
                }
            }
            if contact.is_confirmed() {
                break;
            }
            tokio::time::sleep(MIN_INTERVAL).await;
            let _ = tokio::time::timeout(POLL_INTERVAL, self.arrived.notified()).await;
        }
        Ok(())
    }
}
