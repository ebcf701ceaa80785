//! Injects the faults of the network.

use std::time::Duration;

use testkit::network::{CLIENTS, Link};

use super::catalogue::Kind;
use super::injection::Injection;
use super::step::Aim;
use crate::hosts::journal::{Effect, Span};

/// The largest packet that passes a link that loses large ones.
pub(crate) const SMALL_PACKET_BYTES: usize = 1000;

/// The links that a fault impairs, as seen from its member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    AllPeers(Direction),
    OnePeer(Direction),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    In,
    Out,
    Both,
}

pub(crate) fn shape(kind: Kind) -> Option<Shape> {
    Some(match kind {
        Kind::Isolate | Kind::LossyLinks | Kind::SlowLinks | Kind::ThinLinks | Kind::ThinConnections => {
            Shape::AllPeers(Direction::Both)
        }
        Kind::CutIncoming | Kind::LargeIncoming | Kind::RejectIncoming => Shape::AllPeers(Direction::In),
        Kind::CutOutgoing | Kind::LargeOutgoing => Shape::AllPeers(Direction::Out),
        Kind::CutLink | Kind::RejectLink => Shape::OnePeer(Direction::Both),
        Kind::CutLinkIn | Kind::LargeOnLink => Shape::OnePeer(Direction::In),
        Kind::CutLinkOut => Shape::OnePeer(Direction::Out),
        _ => return None,
    })
}

pub(crate) fn cut() -> Link {
    Link {
        is_cut: true,
        ..Link::default()
    }
}

pub(crate) fn rejecting() -> Link {
    Link {
        rejected_port: Some(2380),
        ..Link::default()
    }
}

impl Injection<'_> {
    pub(crate) fn impair_links(&mut self, shape: Shape) -> anyhow::Result<()> {
        let host = self.target();
        let others: Vec<u8> = self.site.roster().into_iter().filter(|peer| *peer != host).collect();
        let other = match self.site.leader() {
            Some(leader) if self.step.aim == Aim::Follower && leader != host => leader,
            _ => self.rng.pick(&others),
        };
        let (hosts, mut peers, direction) = match shape {
            Shape::AllPeers(direction) => (vec![host], self.site.all_hosts(), direction),
            Shape::OnePeer(direction) => (vec![host, other], vec![other], direction),
        };
        if self.step.kind == Kind::LossyLinks && self.step.amount.is_none() {
            peers.push(CLIENTS);
        }
        let is_shared = self.step.aim == Aim::All;
        let mut links = Vec::new();
        for end in if is_shared { self.site.all_hosts() } else { vec![host] } {
            for peer in peers.iter().copied().filter(|peer| *peer != end) {
                links.extend((direction != Direction::Out).then_some((peer, end)));
                links.extend((direction != Direction::In).then_some((end, peer)));
            }
        }
        let (conditions, detail) = self.conditions();
        let span = self.begin(Span {
            links: links.clone(),
            ..Span::new(if is_shared { Effect::None } else { Effect::Links }, &hosts)
        });
        span.describe(&detail);
        span.impair(links, conditions);
        self.hold();
        Ok(())
    }

    fn conditions(&mut self) -> (Link, String) {
        let mut link = Link::default();
        let mut detail = String::new();
        match self.step.kind {
            Kind::LargeIncoming | Kind::LargeOutgoing | Kind::LargeOnLink => link.max_bytes = Some(SMALL_PACKET_BYTES),
            Kind::RejectIncoming | Kind::RejectLink => link = rejecting(),
            Kind::LossyLinks => {
                if self.step.amount.is_none() {
                    link.delay = Duration::from_millis(self.rng.between(5, 50));
                    link.jitter = link.delay / 5;
                }
                link.loss = 10 * self.amount_between(1, 10);
                detail = format!("{:?}, {} per 1000 lost", link.delay, link.loss);
            }
            Kind::SlowLinks => {
                link.delay = Duration::from_millis(self.amount_between(5, 50).into());
                detail = format!("{:?}", link.delay);
            }
            Kind::ThinLinks | Kind::ThinConnections => {
                link.limits_each_connection = self.step.kind == Kind::ThinConnections;
                let rate = self.step.amount.unwrap_or(self.rng.pick(&[125_000, 500_000, 2_000_000]));
                link.bytes_per_second = Some(rate);
                detail = format!("{rate} bytes per second");
            }
            _ => link = cut(),
        }
        (link, detail)
    }
}
