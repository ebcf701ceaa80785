//! Gray failures, and what members do about them: status reports, path checks, verdicts and automatic transfers.

use std::time::Duration;

use api::MemberId;
use member::{Delays, FitnessSettings, Input, Report, Transfer, TransferCause, Verdict};

use super::SECOND;
use super::events::Event;
use super::incarnation::{Incarnation, Work};
use super::options::{Operations, Options};
use super::run::Cluster;

const DELAYS: Delays = Delays {
    slow: 3,
    recovery: 1,
    stable: 2,
    transfer_interval: Duration::from_secs(3),
    pin: Duration::from_secs(4),
};

/// The fitness settings of a run's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FitnessPolicy {
    /// As in etcd.
    None,
    Default,
    /// Each incarnation has its own priority and feature gate.
    Varied,
}

impl FitnessPolicy {
    pub(super) fn settings(self, member: MemberId, incarnation: u64) -> Option<FitnessSettings> {
        let variant = match self {
            FitnessPolicy::None => return None,
            FitnessPolicy::Default => 1,
            FitnessPolicy::Varied => (member.0 >> 16).wrapping_add(incarnation),
        };
        Some(FitnessSettings {
            backup: member::BackupKind::None,
            steps_aside: !variant.is_multiple_of(7),
            priority: [0, 50, 50, 100][variant as usize % 4],
            delays: DELAYS,
        })
    }
}

/// A replicator's effect that concerns fitness.
pub(crate) enum FitnessEffect {
    Report(Box<Report>),
    CheckPaths,
    Verdict(Verdict),
    Transfer(Transfer),
}

impl Options {
    /// Whether all members and links are alike, however slow or lossy.
    fn is_uniform(&self) -> bool {
        let restarts = self.upgrade_from.is_some() || self.operations != Operations::None;
        let holds_appends = self.slow_catch_up || self.is_sparse || self.has_slow_acks;
        let delays = self.late_permille + self.long_delay_permille > 0 || holds_appends || self.loss_percent > 1;
        self.fault_every == 0 && !self.has_gray_faults && !self.has_damage && !restarts && !delays
    }
}

impl Cluster {
    /// A member can be paused after a reply even in a run without other faults.
    fn is_uniform(&self) -> bool {
        self.options.is_uniform() && !self.hosts.iter().any(|host| host.was_paused)
    }

    /// Breaks single links, or makes them lose large messages, for some seconds.
    pub(super) fn inject_gray_fault(&mut self) {
        if self.faults_ended_at.is_some() {
            return;
        }
        let (host, duration) = (self.pick_target(), self.rng.between(SECOND, 8 * SECOND));
        self.schedule(duration, Event::Heal);
        let after = self.rng.between(duration / 2, 2 * duration);
        self.schedule(after, Event::GrayFault);
        let others: Vec<usize> = (0..self.hosts.len()).filter(|other| *other != host).collect();
        let others = if others.is_empty() || self.rng.one_in(2) {
            others
        } else {
            vec![self.rng.pick(&others)]
        };
        let (outbound, inbound) = self.rng.pick(&[(true, true), (true, false), (false, true)]);
        // A heartbeat is smaller than any of the limits.
        let max_bytes = self.rng.pick(&[0, 70, 70, 200]);
        for other in others {
            for (from, to) in [outbound.then_some((host, other)), inbound.then_some((other, host))]
                .into_iter()
                .flatten()
            {
                match max_bytes {
                    0 => self.network.cut(from, to),
                    _ => self.network.limit_size(from, to, max_bytes),
                }
                self.trace.mark(
                    self.now,
                    from,
                    "loses messages: to m{}, above {} bytes",
                    [to as u64, max_bytes, 0, 0],
                );
            }
        }
    }

    pub(super) fn dispatch_fitness(&mut self, host: usize, incarnation: u64, effect: FitnessEffect) {
        match effect {
            FitnessEffect::Report(report) => self.send_report(host, &report),
            FitnessEffect::CheckPaths => self.check_paths(host, incarnation),
            FitnessEffect::Verdict(verdict) => {
                let numbers = [u64::from(verdict != Verdict::Fit), u64::from(verdict.is_stalled()), 0, 0];
                self.trace.mark(self.now, host, "judges itself: unfit: {y}, stalled: {y}", numbers);
                self.reach(match verdict {
                    Verdict::Fit => "an unfit member recovered",
                    Verdict::Degraded(_) => "a member was degraded",
                    Verdict::Stalled(_) => "a member was stalled",
                });
                if verdict != Verdict::Fit && self.is_uniform() {
                    self.fail(format!("m{host} is {verdict:?}, although all members are alike"));
                }
            }
            FitnessEffect::Transfer(transfer) => self.check_transfer(host, transfer),
        }
    }

    fn check_transfer(&mut self, host: usize, transfer: Transfer) {
        let numbers = [transfer.target.0, u64::from(transfer.is_forced), 0, 0];
        self.trace
            .mark(self.now, host, "transfers leadership: to {x}, forced: {y}", numbers);
        self.reach(match transfer.cause {
            TransferCause::CannotReplicate => "a leader that could not replicate transferred leadership",
            TransferCause::Reach => "leadership moved to a member that reached more",
            TransferCause::Slow => "a slow leader transferred leadership",
            TransferCause::Priority => "leadership moved to a higher priority",
            TransferCause::Arbiter => "an arbiter transferred leadership",
            TransferCause::StalledDisk => "a leader with a stalled disk transferred leadership",
            TransferCause::Damaged => "a quarantined leader transferred leadership",
        });
        if self.is_uniform() && !matches!(transfer.cause, TransferCause::Priority | TransferCause::Arbiter) {
            self.fail(format!("m{host} starts {transfer:?}, although all members are alike"));
        }
        let is_limited = !matches!(
            transfer.cause,
            TransferCause::Arbiter | TransferCause::StalledDisk | TransferCause::Damaged
        );
        // The member counts the interval in ticks, of which one may come early. A drifting tick is rounded down.
        let interval = match transfer.cause {
            TransferCause::CannotReplicate => DELAYS
                .transfer_interval
                .min(member::OUTAGE_ELECTIONS * self.hosts[host].config.election()),
            _ => DELAYS.transfer_interval,
        };
        let interval = interval - Duration::from_micros(self.options.tick + 1_000);
        let Some(leader) = self.hosts[host].incarnation.as_mut().filter(|_| is_limited) else {
            return;
        };
        let elapsed = leader.transferred_at.replace(leader.now).map(|at| leader.now - at);
        if let Some(elapsed) = elapsed.filter(|elapsed| *elapsed < interval) {
            self.fail(format!("m{host} starts {transfer:?} only {elapsed:?} after its last transfer"));
        }
    }

    /// The hosts of this member's peers, and whether each accepts reports.
    fn running_peers(&self, host: usize) -> Vec<(usize, MemberId, bool)> {
        let Some(own) = &self.hosts[host].incarnation else {
            return Vec::new();
        };
        let peer = |(at, running): (usize, &Incarnation)| {
            let is_peer = at != host && own.parts.cluster.member(running.member).is_some();
            is_peer.then_some((at, running.member, running.sends_reports))
        };
        let running = self
            .hosts
            .iter()
            .enumerate()
            .filter_map(|(at, other)| Some((at, other.incarnation.as_ref()?)));
        running.filter_map(peer).collect()
    }

    fn send_report(&mut self, host: usize, report: &Report) {
        let Some(from) = self.hosts[host].incarnation.as_ref().map(|own| own.member) else {
            return;
        };
        for (to, ..) in self.running_peers(host) {
            let number = self.hosts[to].incarnation.as_ref().map_or(0, |peer| peer.number);
            // Two streams carry it.
            for _ in 0..2 {
                for at in self.network.arrivals(self.now, (host, to), true, &mut self.rng) {
                    let input = Input::Report(from, Box::new(report.clone()));
                    self.schedule(at - self.now, Event::Work(to, number, Work::Step(input)));
                }
            }
        }
    }

    fn check_paths(&mut self, host: usize, incarnation: u64) {
        for (to, member, sends_reports) in self.running_peers(host) {
            let carries = |from, to| !self.network.is_cut(from, to) && !self.network.is_too_large(from, to, u64::MAX);
            if carries(host, to) && carries(to, host) && self.hosts[to].pause_remaining(self.now) == 0 {
                let after = 2 * self.latency();
                self.schedule(
                    after,
                    Event::Work(host, incarnation, Work::Step(Input::PathChecked(member, sends_reports))),
                );
            }
        }
    }
}
