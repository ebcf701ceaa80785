//! Holds the peers' Raft messages back until `lifecycle::machine` has confirmed this member's ID.
//!
//! It asks each peer in two ways: over HTTP, which etcd also serves, and by a note, which also works if only the peer can
//! open connections.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::MemberId;
use api::pb::raftpb::Message;
use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use lifecycle::{ExistingCluster, FirstContact, reported_members};
use member::Input;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::endpoints::members_json;
use crate::node::Node;
use crate::peer_client::calls::members_from_json;
use crate::peer_client::relay::{MEMBERS_REQUEST, MEMBERS_RESPONSE};
use crate::queues::RaftCommand;

/// Raft repeats a lost message, but only after a timeout that would delay the first election.
const MAX_HELD_MESSAGES: usize = 32;
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Peers are asked this often, and sooner when one sends a message.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// After enough confirmations, a slower peer has this long to object.
const OBJECTION_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) struct Gate {
    is_closed: AtomicBool,
    held: Mutex<VecDeque<Message>>,
    arrived: Notify,
    /// See [`ExistingCluster::is_restored`].
    is_restored: bool,
    /// In this process's notes, so that a response to an earlier process confirms nothing.
    incarnation: u64,
    /// The memberships that have arrived as notes.
    reported: Mutex<BTreeMap<MemberId, ExistingCluster>>,
}

impl Gate {
    pub(crate) fn new(is_restored: bool, incarnation: u64) -> Gate {
        Gate {
            is_closed: AtomicBool::new(false),
            held: Mutex::default(),
            arrived: Notify::new(),
            is_restored,
            incarnation,
            reported: Mutex::default(),
        }
    }

    /// Responds to a new member's [`MEMBERS_REQUEST`].
    pub(crate) fn respond(&self, node: &Node, to: MemberId, mut request: Bytes) {
        let Some((incarnation, transport)) = request.try_get_u64().ok().zip(node.transport()) else {
            return;
        };
        let head = [MEMBERS_RESPONSE, self.is_restored.into()];
        let members = members_json(&reported_members(node.cluster(), node.progress()));
        transport.send_note(to, [&head[..], &incarnation.to_be_bytes(), &members].concat().into());
    }

    /// Takes a [`MEMBERS_RESPONSE`]. The transport has checked the cluster ID.
    pub(crate) fn receive(&self, node: &Node, from: MemberId, mut response: Bytes) {
        let (Ok(is_restored), Ok(incarnation)) = (response.try_get_u8(), response.try_get_u64()) else {
            return;
        };
        if incarnation == self.incarnation
            && self.is_closed.load(Ordering::Acquire)
            && let Ok(members) = members_from_json(&response)
        {
            let reported = ExistingCluster {
                cluster_id: node.cluster_id(),
                members,
                is_restored: is_restored != 0,
            };
            self.reported.lock().insert(from, reported);
        }
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    /// Returns the message if the gate is open.
    pub(crate) fn pass(&self, message: Message) -> Option<Message> {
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

    pub(crate) fn open(&self, node: &Node) {
        let mut held = self.held.lock();
        for message in held.drain(..) {
            node.raft().send(RaftCommand::Input(Input::FromPeer(Box::new(message))));
        }
        self.is_closed.store(false, Ordering::Release);
    }

    /// See [`lifecycle::Action::Contact`]. A round that settles nothing ends with a pause.
    pub(crate) async fn contact(&self, node: &Node, mut contact: FirstContact) -> Vec<(MemberId, ExistingCluster)> {
        let mut others = node.cluster().members();
        others.retain(|member| member.id() != node.member_id());
        let request = Bytes::from([&[MEMBERS_REQUEST], &self.incarnation.to_be_bytes()[..]].concat());
        if let Some(transport) = node.transport() {
            others
                .iter()
                .for_each(|member| _ = transport.send_note(member.id(), request.clone()));
        }
        let urls = others
            .iter()
            .flat_map(|member| member.peer_urls.clone().into_iter().map(move |url| (member.id(), url)));
        // A stale name can lead to another member, even to this one, which must not confirm itself.
        let ask = async |(id, url): (_, String)| {
            let expected = Some((node.cluster_id(), id));
            (id, node.peers().members_of(&url, expected, CALL_TIMEOUT).await)
        };
        let mut responses: FuturesUnordered<_> = urls.map(ask).collect();
        let mut settles = |id, cluster: &ExistingCluster| contact.hear(id, cluster).is_err() || contact.is_confirmed();
        let mut reports = Vec::new();
        let mut is_settled = false;
        loop {
            let timeout = if is_settled { OBJECTION_TIMEOUT } else { CALL_TIMEOUT };
            let Ok(Some((id, response))) = tokio::time::timeout(timeout, responses.next()).await else {
                break;
            };
            if let Ok(cluster) = response.map(ExistingCluster::from) {
                is_settled |= settles(id, &cluster);
                reports.push((id, cluster));
            }
        }
        if !is_settled && !self.reported.lock().is_empty() {
            tokio::time::sleep(OBJECTION_TIMEOUT).await;
        }
        for (id, cluster) in std::mem::take(&mut *self.reported.lock()) {
            is_settled |= settles(id, &cluster);
            reports.push((id, cluster));
        }
        if !is_settled {
            tokio::time::sleep(MIN_INTERVAL).await;
            let _ = tokio::time::timeout(POLL_INTERVAL, self.arrived.notified()).await;
        }
        reports
    }
}
