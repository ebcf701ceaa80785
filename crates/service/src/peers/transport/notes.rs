//! Dispatches the notes from other Quorate members: status reports, relayed lease requests, and first contacts.

use std::sync::Arc;

use api::MemberId;
use bytes::{Buf, Bytes};
use gateway::Body;
use member::{Input, Report};
use peer::RECEIVE_QUEUE;
use prost::Message;

use super::MemberHost;
use crate::node::Node;
use crate::peer_client::relay::{self, Request};
use crate::peers::{NodeMember, PeerEndpoints};

/// A larger response, such as the keys of a huge lease, would hold up heartbeats.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Lets the node's lease requests use the transport.
pub(super) fn connect_relay(node: &Arc<Node>) {
    // The node owns the relay.
    let weak = Arc::downgrade(node);
    let send = move |url: &str, note| {
        let Some(node) = weak.upgrade() else { return false };
        let member = node
            .cluster
            .members()
            .into_iter()
            .find(|member| member.peer_urls.iter().any(|own| own == url));
        node.transport
            .get()
            .zip(member)
            .is_some_and(|(transport, member)| transport.send_note(member.id(), note))
    };
    node.peers.relay.connect(node.limits.election, node.ids.next(), Box::new(send));
}

/// Ignores a note that it cannot decode, because a later release may add kinds.
pub(super) fn receive(host: &MemberHost, from: MemberId, mut note: Bytes) {
    let MemberHost { node, first_contact, .. } = host;
    match note.try_get_u8() {
        Ok(relay::REPORT) if node.raft.waiting() < RECEIVE_QUEUE => {
            if let Ok(report) = Report::decode(note) {
                host.queue(Input::Report(from, Box::new(report)));
            }
        }
        Ok(relay::REQUEST) => {
            if let Some(request) = Request::decode(note) {
                tokio::spawn(serve(node.clone(), from, request));
            }
        }
        Ok(relay::RESPONSE) => drop(node.peers.relay.receive(note)),
        Ok(relay::MEMBERS_REQUEST) => first_contact.respond(from, note),
        Ok(relay::MEMBERS_RESPONSE) => first_contact.receive(from, note),
        _ => {}
    }
}

async fn serve(node: Arc<Node>, from: MemberId, request: Request) -> Option<bool> {
    let endpoints = PeerEndpoints::new(Arc::new(NodeMember::new(node.clone())));
    let call = request.to_http(from)?.map(Body::full);
    let (head, body) = endpoints.handle(call).await.into_parts();
    let body = body.collect(MAX_RESPONSE_BYTES).await.ok()?;
    Some(node.transport.get()?.send_note(from, request.response(head.status, &body)))
}
