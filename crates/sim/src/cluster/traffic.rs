//! The simulated Raft transport: messages, and snapshots for followers that are too far behind.

use api::MemberId;
use api::pb::raftpb;
use member::replicate::Input;

use super::SECOND;
use super::agenda::Event;
use super::life::{Image, Life, wire_len};
use super::planted::Planted;
use super::run::Cluster;

impl Cluster {
    pub(super) fn arrive(&mut self, from: usize, to: usize, message: raftpb::Message) {
        let m = &message;
        let numbers = [
            m.r#type.unwrap_or(0) as u64,
            m.term.unwrap_or(0),
            m.index.unwrap_or(0),
            wire_len(m) << 8 | from as u64,
        ];
        if self.network.is_cut(from, to) || self.hosts[to].life.is_none() {
            self.trace.line(self.now, to, "lost: {m} of term {}, index {}, from m{f}", numbers);
            return;
        }
        let heard = "hears: {m} of term {}, index {}, from m{f}";
        match m.r#type.and_then(|kind| raftpb::MessageType::try_from(kind).ok()) {
            Some(raftpb::MessageType::MsgHeartbeat | raftpb::MessageType::MsgHeartbeatResp) => {
                self.trace.count(self.now, to, heard, numbers)
            }
            _ => self.trace.line(self.now, to, heard, numbers),
        }
        if !self.turns_away(to, &message) {
            self.at(to, None, |l, out| l.hear(message, out));
        }
    }

    /// Whether the receiver rejects a message: it comes from a removed member, or is addressed to another member, such
    /// as this host's previous one.
    fn turns_away(&mut self, to: usize, message: &raftpb::Message) -> bool {
        let sender = MemberId(message.from.unwrap_or(0));
        let knows = |life: &Life| life.parts.cluster.is_removed(sender);
        let life = self.hosts[to].life.as_ref();
        if let Some(life) = life.filter(|life| life.member.0 != message.to.unwrap_or(0)) {
            let is_known = life.parts.cluster.member(sender).is_some() || knows(life);
            self.reach(if is_known {
                "a message for the member before was turned away"
            } else {
                "a message of another cluster was turned away"
            });
            return true;
        }
        if !life.is_some_and(knows) {
            return false;
        }
        self.reach("a message of a removed member was turned away");
        true
    }

    /// Whether a reachable peer knows that this member was removed. A removed learner neither receives nor sends Raft
    /// messages, so it can learn that only because members keep dialling each other.
    pub(super) fn is_turned_away(&self, host: usize) -> bool {
        let Some(member) = self.hosts[host].life.as_ref().map(|life| life.member) else {
            return false;
        };
        let mut others = self.hosts.iter().enumerate().filter(|(other, _)| *other != host);
        others.any(|(other, there)| {
            let knows = |life: &Life| life.parts.cluster.is_removed(member);
            there.life.as_ref().is_some_and(knows) && !self.network.is_cut(host, other)
        })
    }

    pub(super) fn send(&mut self, host: usize, life: u64, message: raftpb::Message) {
        let peer = message.to.unwrap_or(0);
        let Some(to) = self.places.get(&peer).copied() else { return };
        // Raft tolerates duplicates, except that a duplicated MsgProp would be appended twice. The real transport never
        // duplicates one.
        let is_proposal = message.r#type == Some(raftpb::MessageType::MsgProp as i32);
        let once = is_proposal && self.options.planted != Some(Planted::ProposalTwice);
        let arrivals = self.network.arrivals(self.now, (host, to), once, &mut self.chance);
        if arrivals.is_empty() && self.chance.one_in(2) {
            self.plan(1_000, Event::Unreachable(host, life, peer));
        }
        if arrivals.is_empty() && is_proposal && self.chance.one_in(2) {
            let stall = self.network.stall(self.now, true, &mut self.chance);
            self.plan(1_000 + stall, Event::Unsent(host, life, Box::new(message.clone())));
        }
        let mut stall = self.network.stall(self.now, is_proposal, &mut self.chance);
        if message.r#type() == raftpb::MessageType::MsgApp {
            stall += self.network.appends_held[to].saturating_sub(self.now);
        }
        for at in arrivals {
            let copy = Box::new(message.clone());
            self.plan(at - self.now + stall, Event::Message(host, to, copy));
        }
    }

    /// Sends a snapshot. It has its own connection, and can take much longer than a message.
    pub(super) fn send_image(&mut self, host: usize, life: u64, image: Image) {
        let peer = image.message.to.unwrap_or(0);
        let arrival = self.places.get(&peer).copied().and_then(|to| {
            let arrivals = self.network.arrivals(self.now, (host, to), true, &mut self.chance);
            // Unlike a message, a snapshot is not held back for minutes: its connection would break, and the sender
            // would notice.
            let after = arrivals.first()? - self.now;
            (after < SECOND).then_some((to, after))
        });
        let Some((to, after)) = arrival else {
            return self.plan(1_000, Event::SnapshotSent(host, life, peer, false));
        };
        let takes = self.chance.pick(&[1_000, 50_000, 1_500_000]);
        self.plan(after + takes, Event::Image(host, life, to, Box::new(image)));
    }

    pub(super) fn image_arrives(&mut self, from: usize, life: u64, to: usize, image: Image) {
        let peer = image.message.to.unwrap_or(0);
        let is_lost =
            self.network.is_cut(from, to) || self.places.get(&peer) != Some(&to) || self.hosts[to].life.is_none();
        let mut received = false;
        if !is_lost && !self.turns_away(to, &image.message) {
            let size = image.bytes.len();
            let breaks = self.calm_since.is_none() && self.chance.one_in(8);
            let arrives = if breaks { self.chance.below(size as u64) as usize } else { size };
            let index = image
                .message
                .snapshot
                .as_ref()
                .and_then(|snapshot| snapshot.metadata.as_ref()?.index);
            self.trace.mark(
                self.now,
                to,
                "is sent a snapshot: of index {}, {} bytes, {} arrive, from m{}",
                [index.unwrap_or(0), size as u64, arrives as u64, from as u64],
            );
            self.at(to, None, |l, out| {
                received = l.receive(image, arrives, out)?;
                Ok(())
            });
        }
        let after = self.chance.between(100, 5_000);
        self.plan(after, Event::SnapshotSent(from, life, peer, received));
    }

    pub(super) fn snapshot_sent(&mut self, host: usize, life: u64, peer: u64, received: bool) {
        self.at(host, Some(life), |l, out| {
            l.step(Input::SnapshotSent(MemberId(peer), received), out)
        });
    }
}
