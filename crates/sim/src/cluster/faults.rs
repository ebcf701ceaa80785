//! Injects faults, and ends the fault phase.

use api::pb::raftpb;
use member::propose::Body;
use member::replicate::Input;
use world::sim::Fault;

use super::SECOND;
use super::agenda::Event;
use super::housekeeping::NOBODY;
use super::life::{Out, Stop};
use super::requests::Request;
use super::run::Cluster;
use super::trace::NONE;

impl Cluster {
    /// Injects one random fault and schedules the next.
    pub(super) fn fault(&mut self) {
        if self.calm_since.is_some() {
            return;
        }
        let after = 1 + self.chance.below(2 * self.options.fault_every);
        self.plan(after, Event::Fault);
        let host = self.victim();
        let weights = self.options.weights.list();
        let total: u64 = weights.iter().sum();
        if total == 0 {
            return;
        }
        let mut drawn = self.chance.below(total);
        let kind = weights.iter().position(|weight| {
            let here = drawn < *weight;
            drawn = drawn.saturating_sub(*weight);
            here
        });
        match kind {
            Some(0) => {
                self.cut_off(&[host]);
                self.burst(host);
            }
            Some(1) => self.one_way(host),
            Some(2) => self.split(),
            Some(3) => self.power_cut(host),
            Some(4) => self.end_in_call(host, Fault::PowerCut),
            Some(5) => self.kill(host),
            Some(6) => self.end_in_call(host, Fault::Kill),
            Some(7) => self.pause(host),
            Some(8) => self.slow_log(host),
            Some(9) => self.slow_apply(host),
            Some(10) => self.transfer(host),
            Some(12) => self.defragment(host),
            Some(13) => self.failing_disk(host),
            Some(14) => self.full_disk(host),
            Some(15) => self.damage(host, false),
            Some(16) => self.damage(host, true),
            _ => self.leave(host),
        }
    }

    /// Delays appends for some seconds after an election, to one follower or to all.
    pub(super) fn slow_catch_up(&mut self) {
        if !self.options.slow_catch_up || self.calm_since.is_some() || self.laws.terms() < 2 {
            return;
        }
        let time = self.chance.between(3 * SECOND, 9 * SECOND);
        self.trace.mark(self.now, NONE, "appends are held back: for {s} s", [time, 0, 0, 0]);
        match self.chance.below(2 * self.hosts.len() as u64) as usize {
            host if host < self.hosts.len() => self.network.appends_held[host] = self.now + time,
            _ => self.network.appends_held.fill(self.now + time),
        }
    }

    /// Gives a partitioned leader more entries than its successor will overwrite.
    fn burst(&mut self, host: usize) {
        for _ in 0..if self.options.has_idle_periods { 12 } else { 0 } {
            let (body, raw) = (Body::AuthStatus, Vec::new());
            self.at(host, None, |life, out| life.request(NOBODY, Request::Propose { body, raw }, out));
        }
    }

    /// Pauses the clients, so that the end of the Raft log stays unchanged for some seconds.
    pub(super) fn begin_idle_period(&mut self, is_due: bool) {
        if is_due && self.options.has_idle_periods && self.options.fault_every > 0 && self.now >= self.idle_until {
            self.idle_until = self.now + self.chance.between(SECOND, 6 * SECOND);
            self.trace
                .mark(self.now, NONE, "clients are idle: for {s} s", [self.idle_until - self.now, 0, 0, 0]);
        }
    }

    /// Picks a random host or, half of the time, the leader if there is one.
    fn victim(&mut self) -> usize {
        let host = self.chance.below(self.hosts.len() as u64) as usize;
        let leads = |host: &super::host::Host| host.life.as_ref().is_some_and(super::life::Life::leads);
        match self.hosts.iter().position(leads) {
            Some(leader) if self.chance.one_in(2) => leader,
            _ => host,
        }
    }

    fn mend_later(&mut self) {
        let after = self.chance.between(200_000, 5 * SECOND);
        self.plan(after, Event::Mend);
    }

    /// Partitions `group` from all other hosts, in both directions.
    pub(super) fn cut_off(&mut self, group: &[usize]) {
        for host in 0..self.hosts.len() {
            for member in group.iter().filter(|_| !group.contains(&host)) {
                self.network.cut(host, *member);
                self.network.cut(*member, host);
            }
            self.trace.mark(
                self.now,
                host,
                "is cut off from some: is it on the side of the few: {y}",
                [u64::from(group.contains(&host)), 0, 0, 0],
            );
        }
        self.mend_later();
    }

    /// Cuts some of the host's links in one direction: either inbound or outbound.
    fn one_way(&mut self, host: usize) {
        let deaf = self.chance.one_in(2);
        self.refuse_connections(host);
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            if self.chance.one_in(3) {
                continue;
            }
            let (from, to) = if deaf { (other, host) } else { (host, other) };
            self.network.cut(from, to);
            self.trace
                .mark(self.now, from, "is not heard any more by another: by m{}", [to as u64, 0, 0, 0]);
        }
        self.mend_later();
    }

    fn split(&mut self) {
        let group: Vec<usize> = (0..self.hosts.len()).filter(|_| self.chance.one_in(2)).collect();
        self.cut_off(&group);
    }

    /// Cuts the power of one host, or sometimes of all.
    fn power_cut(&mut self, host: usize) {
        let all = self.chance.one_in(4);
        for host in (0..self.hosts.len()).filter(|other| all || *other == host) {
            if self.hosts[host].life.is_some() {
                self.trace.mark(
                    self.now,
                    host,
                    "loses power: after call {} of its disk",
                    [self.hosts[host].disk.calls(), 0, 0, 0],
                );
                self.hosts[host].power_cut(&mut self.chance);
                self.start_again(host);
            }
        }
    }

    fn kill(&mut self, host: usize) {
        if self.hosts[host].life.is_some() {
            self.trace.mark(
                self.now,
                host,
                "is killed: after call {} of its disk",
                [self.hosts[host].disk.calls(), 0, 0, 0],
            );
            self.hosts[host].kill(&mut self.chance);
            self.start_again(host);
        }
    }

    /// Kills a member right after a vote or a snapshot. It is back while candidates still request its vote, or before
    /// the next entry.
    pub(super) fn restart(&mut self, host: usize, life: u64) {
        if self.hosts[host].life.as_ref().is_some_and(|l| l.number == life) {
            self.trace.mark(self.now, host, "is killed, and restarts at once", [0; 4]);
            self.hosts[host].kill(&mut self.chance);
            let after = self.chance.between(500, 30_000);
            self.plan(after, Event::Start(host));
        }
    }

    fn end_in_call(&mut self, host: usize, fault: Fault) {
        let within = self.chance.pick(&[10, 60, 300]);
        self.hosts[host].end_within(within, fault, &mut self.chance);
        self.trace.mark(
            self.now,
            host,
            "is to end in the middle of a call to its disk: one of the next {}, killed: {y}",
            [within, u64::from(fault == Fault::Kill), 0, 0],
        );
    }

    /// Pauses a member, like SIGSTOP or like a suspended host, whose monotonic clock also stops.
    pub(super) fn pause(&mut self, host: usize) {
        let time = self.chance.between(100_000, 4 * SECOND);
        let sleeps = self.chance.one_in(3);
        let what = if sleeps {
            "sleeps, and its clock: for {s} s"
        } else {
            "stands still: for {s} s"
        };
        self.trace.mark(self.now, host, what, [time, 0, 0, 0]);
        self.hosts[host].pause(self.now, time, sleeps);
    }

    /// Pauses a member right after it has replied to a client.
    pub(super) fn pause_after_answer(&mut self, host: usize) {
        let leads = self.hosts[host].life.as_ref().is_some_and(super::life::Life::leads);
        self.reach(if leads {
            "a leader stood still just after it answered"
        } else {
            "a follower stood still just after it answered"
        });
        self.pause(host);
    }

    fn slow_log(&mut self, host: usize) {
        let time = self.chance.between(SECOND, 4 * SECOND);
        self.trace.mark(self.now, host, "has a slow log: for {s} s", [time, 0, 0, 0]);
        self.hosts[host].slow_log_until = self.now + time;
    }

    fn slow_apply(&mut self, host: usize) {
        let time = self.chance.between(SECOND, 4 * SECOND);
        self.trace.mark(self.now, host, "applies slowly: for {s} s", [time, 0, 0, 0]);
        self.hosts[host].slow_apply_until = self.now + time;
    }

    /// Transfers leadership to this host's member.
    fn transfer(&mut self, host: usize) {
        let Some(member) = self.hosts[host].life.as_ref().map(|life| life.member) else {
            return;
        };
        self.trace.mark(self.now, host, "is to take over as leader", [0; 4]);
        for other in 0..self.hosts.len() {
            self.at(other, None, |life, out| match life.leads() {
                true => life.step(Input::TransferLeader(member), out),
                false => Ok(()),
            });
        }
    }

    fn failing_disk(&mut self, host: usize) {
        let within = self.chance.pick(&[5, 40, 200]);
        self.trace.mark(
            self.now,
            host,
            "has a disk that will fail: in one of the next {} calls",
            [within, 0, 0, 0],
        );
        self.hosts[host].fail_within(within, &mut self.chance);
    }

    fn full_disk(&mut self, host: usize) {
        let free = self.chance.pick(&[0, 5_000, 50_000]);
        self.trace
            .mark(self.now, host, "has a full disk: {} bytes are left", [free, 0, 0, 0]);
        self.hosts[host].fill_disk(free);
        self.mend_later();
    }

    /// Starts an online defragmentation.
    pub(super) fn defragment(&mut self, host: usize) {
        self.trace.mark(self.now, host, "is defragmented", [0; 4]);
        self.at(host, None, |life, _| {
            life.defragment();
            Ok(())
        });
    }

    /// Shuts the member down gracefully, and schedules its restart.
    pub(super) fn leave(&mut self, host: usize) {
        let Some(life) = self.hosts[host].life.take() else { return };
        self.trace.mark(self.now, host, "stops cleanly", [0; 4]);
        let mut out = Out::default();
        let left = life.leave(&mut out);
        for message in out.sends {
            self.send(host, u64::MAX, message);
        }
        match left {
            Err(_) if !self.hosts[host].is_dead() && self.hosts[host].is_sick() => {
                self.hosts[host].kill(&mut self.chance)
            }
            Err(Stop(reason)) if !self.hosts[host].is_dead() => self.fail(format!("m{host} does not stop: {reason}")),
            Err(_) => self.hosts[host].bury(&mut self.chance),
            Ok(()) => {}
        }
        self.start_again(host);
    }

    /// Ends the fault phase, and starts the probes and checks for recovery.
    pub(super) fn calm(&mut self) {
        self.trace.mark(self.now, NONE, "all faults are over", [0; 4]);
        self.calm_since = Some(self.now);
        self.network.calm();
        self.impostor = None;
        for host in &mut self.hosts {
            host.heal_disk();
            host.wake(self.now);
            host.slow_log_until = 0;
            host.slow_apply_until = 0;
        }
        for host in 0..self.hosts.len() {
            let after = self.chance.between(SECOND, 3 * SECOND);
            self.plan(after, Event::Client(self.options.clients as usize + host));
        }
        self.plan(SECOND, Event::Look);
    }
}

/// Whether the message grants a vote.
pub(super) fn is_vote(message: &raftpb::Message) -> bool {
    message.r#type == Some(raftpb::MessageType::MsgVoteResp as i32) && !message.reject.unwrap_or(false)
}
