//! What this member knows of each peer: its last report, and whether the path to it carries large packets.
//!
//! Reports are small, so they pass where entries do not. A *path check* sends more than a jumbo frame in each direction
//! over a separate connection. One end's check is enough, because a firewall may let only one end connect.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Observation, Report};

#[derive(Debug, Default)]
struct Peer {
    /// `None` while its status is unknown, as for etcd.
    report: Option<Report>,
    heard_at: Duration,
    /// When the oldest path check since the last successful one began.
    checking_since: Option<Duration>,
    is_checked: bool,
    /// Its process has exited.
    is_gone: bool,
}

#[derive(Debug)]
pub(super) struct Peers {
    own_id: u64,
    election: Duration,
    clock: Duration,
    peers: BTreeMap<u64, Peer>,
}

impl Peers {
    pub(crate) fn new(own_id: u64, election: Duration) -> Peers {
        Peers {
            own_id,
            election,
            clock: Duration::ZERO,
            peers: BTreeMap::new(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    pub(crate) fn tick(&mut self, seen: &Observation, clock: Duration) {
        self.clock = clock;
        self.peers.retain(|id, _| seen.members.iter().any(|member| member.id.0 == *id));
        for id in seen.members.iter().map(|member| member.id.0) {
            if id == self.own_id {
                continue;
            }
            let peer = self.peers.entry(id).or_default();
            peer.is_checked &= peer.checking_since.is_none_or(|since| clock < since + self.election);
        }
    }

    pub(crate) fn receive(&mut self, from: u64, report: Report, clock: Duration) {
        // A peer that restarts with an earlier wall clock sends lower sequence numbers than before. So once its last
        // report is stale, any report is accepted.
        let is_old = self.fresh(from).is_some_and(|last| last.sequence >= report.sequence);
        if !is_old && let Some(peer) = self.peers.get_mut(&from) {
            peer.report = Some(report);
            peer.heard_at = clock;
            peer.is_gone = false;
        }
    }

    pub(crate) fn checks_started(&mut self) {
        for peer in self.peers.values_mut() {
            peer.checking_since.get_or_insert(self.clock);
        }
    }

    pub(crate) fn path_checked(&mut self, id: u64, sends_reports: bool) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.checking_since = None;
        peer.is_checked = true;
        peer.is_gone = false;
        if !sends_reports {
            // A peer that was rolled back to etcd sends no more reports, so its status becomes unknown again.
            peer.report = None;
        }
    }

    /// A large write has gone to this peer and come back, which proves as much as a path check.
    pub(crate) fn large_message_passed(&mut self, id: u64) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.checking_since = None;
            peer.is_checked = true;
        }
    }

    /// An exit is reported once, possibly before the first tick that knows the peer.
    pub(crate) fn gone(&mut self, id: u64) {
        let peer = self.peers.entry(id).or_default();
        peer.is_gone = true;
        peer.is_checked = false;
    }

    pub(crate) fn is_gone(&self, id: u64) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.is_gone)
    }

    /// The peer's last report, however old.
    pub(crate) fn last(&self, id: u64) -> Option<&Report> {
        self.peers.get(&id)?.report.as_ref()
    }

    /// The peer's last report, if it is no older than the peer's election timeout, so that all members agree on it.
    pub(crate) fn fresh(&self, id: u64) -> Option<&Report> {
        let peer = self.peers.get(&id).filter(|peer| !peer.is_gone)?;
        let age = self.clock.saturating_sub(peer.heard_at);
        peer.report.as_ref().filter(|report| age <= report.election())
    }

    /// The fresh report of a peer that also hears this member.
    pub(crate) fn in_contact(&self, id: u64) -> Option<&Report> {
        self.fresh(id).filter(|report| report.hears.contains(&self.own_id))
    }

    /// Whether messages of any size pass in both directions.
    pub(crate) fn reaches(&self, id: u64) -> bool {
        let Some(peer) = self.peers.get(&id) else { return false };
        match peer.report {
            None => peer.is_checked,
            Some(_) => self
                .in_contact(id)
                .is_some_and(|report| peer.is_checked || report.checked.contains(&self.own_id)),
        }
    }

    pub(crate) fn hears_unreached(&self) -> bool {
        self.peers.keys().any(|id| self.in_contact(*id).is_some() && !self.reaches(*id))
    }

    pub(crate) fn is_any_worried(&self) -> bool {
        self.peers.keys().filter_map(|id| self.fresh(*id)).any(|report| report.is_worried)
    }

    /// The median of the jitters that the peers report. Of two middle values, it is the higher one.
    pub(crate) fn median_jitter(&self) -> Option<Duration> {
        let present = self.peers.values().filter(|peer| !peer.is_gone);
        let mut jitters: Vec<u64> = present.filter_map(|peer| Some(peer.report.as_ref()?.jitter_us)).collect();
        jitters.sort_unstable();
        jitters.get(jitters.len() / 2).copied().map(Duration::from_micros)
    }

    pub(crate) fn heard(&self) -> impl Iterator<Item = u64> {
        self.peers.keys().copied().filter(|id| self.fresh(*id).is_some())
    }

    pub(crate) fn checked(&self) -> impl Iterator<Item = u64> {
        self.peers.iter().filter(|(_, peer)| peer.is_checked).map(|(id, _)| *id)
    }

    pub(crate) fn reached(&self) -> impl Iterator<Item = u64> {
        self.peers.keys().copied().filter(|id| self.reaches(*id))
    }
}
