//! The simulated Raft transport: messages, and snapshots for followers that are too far behind.

use api::MemberId;
use api::pb::raftpb;
use member::Input;

use super::SECOND;
use super::events::Event;
use super::incarnation::{Image, Incarnation, wire_len};
use super::injected::InjectedBug;
use super::run::Cluster;

impl Cluster {
    pub(super) fn deliver_message(&mut self, from: usize, to: usize, message: raftpb::Message) {
        let m = &message;
        let numbers = [
            m.r#type.unwrap_or(0) as u64,
            m.term.unwrap_or(0),
            m.index.unwrap_or(0),
            wire_len(m) << 8 | from as u64,
        ];
        let is_lost = self.network.is_cut(from, to) || self.network.is_too_large(from, to, wire_len(m));
        if is_lost || self.hosts[to].incarnation.is_none() || self.is_confirming(to) {
            self.trace.line(self.now, to, "lost: {m} of term {}, index {}, from m{f}", numbers);
            return;
        }
        let template = "receives: {m} of term {}, index {}, from m{f}";
        match m.r#type.and_then(|kind| raftpb::MessageType::try_from(kind).ok()) {
            Some(raftpb::MessageType::MsgHeartbeat | raftpb::MessageType::MsgHeartbeatResp) => {
                self.trace.hash_only(self.now, to, template, numbers)
            }
            _ => self.trace.line(self.now, to, template, numbers),
        }
        if !self.rejects_message(to, &message) {
            self.with_member(to, None, |receiver, out| receiver.receive_message(message, out));
        }
    }

    /// Whether the receiver rejects a message: it comes from a removed member, or is addressed to another member, such
    /// as this host's previous one.
    fn rejects_message(&mut self, to: usize, message: &raftpb::Message) -> bool {
        let sender = MemberId(message.from.unwrap_or(0));
        let knows_removal = |incarnation: &Incarnation| incarnation.parts.cluster.is_removed(sender);
        let incarnation = self.hosts[to].incarnation.as_ref();
        if let Some(incarnation) = incarnation.filter(|incarnation| incarnation.member.0 != message.to.unwrap_or(0)) {
            let is_known = incarnation.parts.cluster.member(sender).is_some() || knows_removal(incarnation);
            self.reach(if is_known {
                "a message for the host's previous member was rejected"
            } else {
                "a message from another cluster was rejected"
            });
            return true;
        }
        if !incarnation.is_some_and(knows_removal) {
            return false;
        }
        self.reach("a message from a removed member was rejected");
        true
    }

    /// Whether a reachable peer knows that this member was removed. A removed learner neither receives nor sends Raft
    /// messages, so it can learn that only because members keep dialling each other.
    pub(super) fn is_rejected_by_peer(&self, host: usize) -> bool {
        let Some(member) = self.hosts[host].incarnation.as_ref().map(|incarnation| incarnation.member) else {
            return false;
        };
        let mut others = self.hosts.iter().enumerate().filter(|(other, _)| *other != host);
        others.any(|(other, peer)| {
            let knows_removal = |incarnation: &Incarnation| incarnation.parts.cluster.is_removed(member);
            peer.incarnation.as_ref().is_some_and(knows_removal) && !self.network.is_cut(host, other)
        })
    }

    pub(super) fn send(&mut self, host: usize, incarnation: u64, message: raftpb::Message) {
        let peer = message.to.unwrap_or(0);
        let Some(to) = self.member_hosts.get(&peer).copied() else { return };
        // Raft tolerates duplicates, except that a duplicated MsgProp would be appended twice. The real transport never
        // duplicates one.
        let is_proposal = message.r#type == Some(raftpb::MessageType::MsgProp as i32);
        let once = is_proposal && self.options.planted != Some(InjectedBug::ProposalTwice);
        let arrivals = self.network.arrivals(self.now, (host, to), once, &mut self.rng);
        if arrivals.is_empty() && self.rng.one_in(2) {
            self.schedule(1_000, Event::Unreachable(host, incarnation, peer));
        }
        if arrivals.is_empty() && is_proposal && self.rng.one_in(2) {
            let stall = self.network.stall(self.now, true, &mut self.rng);
            self.schedule(1_000 + stall, Event::Unsent(host, incarnation, Box::new(message.clone())));
        }
        let mut stall = self.network.stall(self.now, is_proposal, &mut self.rng);
        if message.r#type() == raftpb::MessageType::MsgApp {
            stall += self.network.appends_held[to].saturating_sub(self.now);
        }
        let is_ack = message.r#type() == raftpb::MessageType::MsgAppResp;
        if is_ack && self.options.has_slow_acks && self.faults_ended_at.is_none() {
            stall += self.rng.between(SECOND / 20, SECOND / 5);
        }
        for at in arrivals {
            let copy = Box::new(message.clone());
            self.schedule(at - self.now + stall, Event::Message(host, to, copy));
        }
    }

    /// Sends a snapshot. It has its own connection, and can take much longer than a message.
    pub(super) fn send_image(&mut self, host: usize, incarnation: u64, image: Image) {
        let peer = image.message.to.unwrap_or(0);
        let arrival = self.member_hosts.get(&peer).copied().and_then(|to| {
            let arrivals = self.network.arrivals(self.now, (host, to), true, &mut self.rng);
            // Unlike a message, a snapshot is not held back for minutes: its connection would break, and the sender
            // would notice.
            let after = arrivals.first()? - self.now;
            (after < SECOND).then_some((to, after))
        });
        let Some((to, after)) = arrival else {
            return self.schedule(1_000, Event::SnapshotSent(host, incarnation, peer, false));
        };
        let transfer_time = self.rng.pick(&[1_000, 50_000, 1_500_000]);
        self.schedule(after + transfer_time, Event::Image(host, incarnation, to, Box::new(image)));
    }

    pub(super) fn deliver_image(&mut self, from: usize, incarnation: u64, to: usize, image: Image) {
        let peer = image.message.to.unwrap_or(0);
        let is_lost = self.network.is_cut(from, to)
            || self.network.is_too_large(from, to, image.bytes.len() as u64)
            || self.member_hosts.get(&peer) != Some(&to)
            || self.hosts[to].incarnation.is_none();
        let mut received = false;
        if !is_lost && !self.rejects_message(to, &image.message) {
            let size = image.bytes.len();
            let breaks = self.faults_ended_at.is_none() && self.rng.one_in(8);
            let delivered_bytes = if breaks { self.rng.below(size as u64) as usize } else { size };
            let index = image
                .message
                .snapshot
                .as_ref()
                .and_then(|snapshot| snapshot.metadata.as_ref()?.index);
            self.trace.mark(
                self.now,
                to,
                "is sent a snapshot: of index {}, {} bytes, {} arrive, from m{}",
                [index.unwrap_or(0), size as u64, delivered_bytes as u64, from as u64],
            );
            self.with_member(to, None, |receiver, out| {
                received = receiver.receive_snapshot(image, delivered_bytes, out)?;
                Ok(())
            });
        }
        let after = self.rng.between(100, 5_000);
        self.schedule(after, Event::SnapshotSent(from, incarnation, peer, received));
    }

    pub(super) fn snapshot_sent(&mut self, host: usize, incarnation: u64, peer: u64, received: bool) {
        self.with_member(host, Some(incarnation), |sender, out| {
            sender.step(Input::SnapshotSent(MemberId(peer), received), out)
        });
    }
}
