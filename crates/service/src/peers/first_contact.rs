//! Holds the peers' Raft messages back until [`lifecycle::Lifecycle`] has confirmed this member's ID.
//!
//! It asks each peer in two ways: over HTTP, which etcd also serves, and by a note, which also works if only the peer can
//! open connections. [`ContactRound`] decides how long to wait for them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::MemberId;
use api::pb::raftpb::Message;
use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use lifecycle::{ContactRound, ExistingCluster, FirstContact, reported_members};
use member::Input;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::body::members_json;
use crate::node::{Local, Node, TransportSlot};
use crate::peer_client::Peers;
use crate::peer_client::calls::members_from_json;
use crate::peer_client::relay::{MEMBERS_REQUEST, MEMBERS_RESPONSE};
use crate::queues::{RaftCommand, RaftQueue};

/// Raft repeats a lost message, but only after a timeout that would delay the first election.
const MAX_HELD_MESSAGES: usize = 32;

pub(crate) struct Gate {
    local: Arc<Local>,
    raft: Arc<RaftQueue>,
    transport: Arc<TransportSlot>,
    peers: Peers,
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
    pub(crate) fn new(node: &Node, is_restored: bool, incarnation: u64) -> Gate {
        Gate {
            local: node.local.clone(),
            raft: node.raft.clone(),
            transport: node.transport.clone(),
            peers: node.peers.clone(),
            is_closed: AtomicBool::new(false),
            held: Mutex::default(),
            arrived: Notify::new(),
            is_restored,
            incarnation,
            reported: Mutex::default(),
        }
    }

    /// Responds to a new member's [`MEMBERS_REQUEST`].
    pub(crate) fn respond(&self, to: MemberId, mut request: Bytes) {
        let Some((incarnation, transport)) = request.try_get_u64().ok().zip(self.transport.get()) else {
            return;
        };
        let head = [MEMBERS_RESPONSE, self.is_restored.into()];
        let members = members_json(&reported_members(&self.local.cluster, &self.local.progress));
        transport.send_note(to, [&head[..], &incarnation.to_be_bytes(), &members].concat().into());
    }

    /// Takes a [`MEMBERS_RESPONSE`]. The transport has checked the cluster ID.
    pub(crate) fn receive(&self, from: MemberId, mut response: Bytes) {
        let (Ok(is_restored), Ok(incarnation)) = (response.try_get_u8(), response.try_get_u64()) else {
            return;
        };
        if incarnation == self.incarnation
            && self.is_closed.load(Ordering::Acquire)
            && let Ok(members) = members_from_json(&response)
        {
            let reported = ExistingCluster {
                cluster_id: self.local.cluster_id,
                birth: self.local.birth,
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

    pub(crate) fn open(&self) {
        let mut held = self.held.lock();
        for message in held.drain(..) {
            self.raft.send(RaftCommand::Input(Input::FromPeer(Box::new(message))));
        }
        self.is_closed.store(false, Ordering::Release);
    }

    /// See [`lifecycle::Action::Contact`].
    pub(crate) async fn contact(&self, contact: FirstContact) -> Vec<(MemberId, ExistingCluster)> {
        let mut others = self.local.cluster.members();
        others.retain(|member| member.id() != self.local.member_id);
        let request = Bytes::from([&[MEMBERS_REQUEST], &self.incarnation.to_be_bytes()[..]].concat());
        if let Some(transport) = self.transport.get() {
            others
                .iter()
                .for_each(|member| _ = transport.send_note(member.id(), request.clone()));
        }
        let urls = others
            .iter()
            .flat_map(|member| member.peer_urls.clone().into_iter().map(move |url| (member.id(), url)));
        // A stale name can lead to another member, even to this one, which must not confirm itself.
        let ask = async |(id, url): (_, String)| {
            let expected = Some((self.local.cluster_id, id));
            (id, self.peers.members_of(&url, expected, ContactRound::CALL_TIMEOUT).await)
        };
        let mut responses: FuturesUnordered<_> = urls.map(ask).collect();
        let mut round = ContactRound::new(contact);
        while let Ok(Some((id, response))) = timeout(round.response_timeout(), responses.next()).await {
            if let Ok(cluster) = response {
                round.hear(id, cluster.into());
            }
        }
        let has_notes = !self.reported.lock().is_empty();
        if let Some(delay) = round.delay_before_notes(has_notes) {
            sleep(delay).await;
        }
        let notes = std::mem::take(&mut *self.reported.lock());
        notes.into_iter().for_each(|(id, cluster)| round.hear(id, cluster));
        if let Some(pause) = round.pause() {
            sleep(pause.fixed).await;
            let _ = timeout(pause.unless_message, self.arrived.notified()).await;
        }
        round.into_reports()
    }
}
