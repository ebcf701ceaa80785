//! Injects faults, and ends the fault phase.

use api::pb::raftpb;
use member::{Body, Input};
use world::sim::Fault;

use super::SECOND;
use super::events::Event;
use super::housekeeping::NO_CALLER;
use super::incarnation::{Output, Stop};
use super::requests::Request;
use super::run::Cluster;
use super::trace::NO_HOST;

impl Cluster {
    /// Injects one random fault and schedules the next.
    pub(super) fn inject_fault(&mut self) {
        if self.faults_ended_at.is_some() {
            return;
        }
        let after = 1 + self.rng.below(2 * self.options.fault_every);
        self.schedule(after, Event::Fault);
        let host = self.pick_target();
        let weights = self.options.weights.list();
        let total: u64 = weights.iter().sum();
        if total == 0 {
            return;
        }
        let mut drawn = self.rng.below(total);
        let kind = weights.iter().position(|weight| {
            let here = drawn < *weight;
            drawn = drawn.saturating_sub(*weight);
            here
        });
        match kind {
            Some(0) => {
                self.partition(&[host]);
                self.burst(host);
            }
            Some(1) => self.partition_one_way(host),
            Some(2) => self.partition_randomly(),
            Some(3) => self.power_cut(host),
            Some(4) => self.crash_during_disk_call(host, Fault::PowerCut),
            Some(5) => self.kill(host),
            Some(6) => self.crash_during_disk_call(host, Fault::Kill),
            Some(7) => self.pause(host),
            Some(8) => self.slow_wal(host),
            Some(9) => self.slow_apply(host),
            Some(10) => self.transfer_leadership(host),
            Some(12) => self.defragment(host),
            Some(13) => self.failing_disk(host),
            Some(14) => self.full_disk(host),
            Some(15) => self.corrupt_disk(host, false),
            Some(16) => self.corrupt_disk(host, true),
            _ => self.restart_cleanly(host),
        }
    }

    /// Delays appends for some seconds after an election, to one follower or to all.
    pub(super) fn slow_catch_up(&mut self) {
        if !self.options.slow_catch_up || self.faults_ended_at.is_some() || self.invariants.terms() < 2 {
            return;
        }
        let duration = self.rng.between(3 * SECOND, 9 * SECOND);
        self.trace
            .mark(self.now, NO_HOST, "appends are held back: for {s} s", [duration, 0, 0, 0]);
        match self.rng.below(2 * self.hosts.len() as u64) as usize {
            host if host < self.hosts.len() => self.network.appends_held[host] = self.now + duration,
            _ => self.network.appends_held.fill(self.now + duration),
        }
    }

    /// Gives a partitioned leader more entries than its successor will overwrite.
    fn burst(&mut self, host: usize) {
        for _ in 0..if self.options.has_idle_periods { 12 } else { 0 } {
            let (body, raw) = (Body::AuthStatus, Vec::new());
            self.with_member(host, None, |incarnation, out| {
                incarnation.request(NO_CALLER, Request::Propose { body, raw }, out)
            });
        }
    }

    /// Pauses the clients, so that the end of the Raft log stays unchanged for some seconds.
    pub(super) fn begin_idle_period(&mut self, is_due: bool) {
        if is_due && self.options.has_idle_periods && self.options.fault_every > 0 && self.now >= self.idle_until {
            self.idle_until = self.now + self.rng.between(SECOND, 6 * SECOND);
            self.trace.mark(
                self.now,
                NO_HOST,
                "clients are idle: for {s} s",
                [self.idle_until - self.now, 0, 0, 0],
            );
        }
    }

    /// Picks a random host or, half of the time, the leader if there is one.
    pub(super) fn pick_target(&mut self) -> usize {
        let host = self.rng.below(self.hosts.len() as u64) as usize;
        let leads =
            |host: &super::host::Host| host.incarnation.as_ref().is_some_and(super::incarnation::Incarnation::leads);
        match self.hosts.iter().position(leads) {
            Some(leader) if self.rng.one_in(2) => leader,
            _ => host,
        }
    }

    fn schedule_heal(&mut self) {
        let after = self.rng.between(200_000, 5 * SECOND);
        self.schedule(after, Event::Heal);
    }

    /// Partitions `group` from all other hosts, in both directions.
    pub(super) fn partition(&mut self, group: &[usize]) {
        for host in 0..self.hosts.len() {
            for member in group.iter().filter(|_| !group.contains(&host)) {
                self.network.cut(host, *member);
                self.network.cut(*member, host);
            }
            self.trace.mark(
                self.now,
                host,
                "is partitioned: in the minority: {y}",
                [u64::from(group.contains(&host)), 0, 0, 0],
            );
        }
        self.schedule_heal();
    }

    /// Cuts some of the host's links in one direction: either inbound or outbound.
    fn partition_one_way(&mut self, host: usize) {
        let is_inbound = self.rng.one_in(2);
        self.refuse_connections(host);
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            if self.rng.one_in(3) {
                continue;
            }
            let (from, to) = if is_inbound { (other, host) } else { (host, other) };
            self.network.cut(from, to);
            self.trace
                .mark(self.now, from, "loses its one-way link: to m{}", [to as u64, 0, 0, 0]);
        }
        self.schedule_heal();
    }

    fn partition_randomly(&mut self) {
        let group: Vec<usize> = (0..self.hosts.len()).filter(|_| self.rng.one_in(2)).collect();
        self.partition(&group);
    }

    /// Cuts the power of one host, or sometimes of all.
    fn power_cut(&mut self, host: usize) {
        let all = self.rng.one_in(4);
        for host in (0..self.hosts.len()).filter(|other| all || *other == host) {
            if self.hosts[host].is_up() {
                self.trace.mark(
                    self.now,
                    host,
                    "loses power: after call {} of its disk",
                    [self.hosts[host].disk.calls(), 0, 0, 0],
                );
                self.hosts[host].power_cut(&mut self.rng);
                self.schedule_restart(host);
            }
        }
    }

    fn kill(&mut self, host: usize) {
        if self.hosts[host].is_up() {
            self.trace.mark(
                self.now,
                host,
                "is killed: after call {} of its disk",
                [self.hosts[host].disk.calls(), 0, 0, 0],
            );
            self.hosts[host].kill(&mut self.rng);
            self.schedule_restart(host);
        }
    }

    /// Kills a member right after a vote or a snapshot. It is back while candidates still request its vote, or before
    /// the next entry.
    pub(super) fn restart(&mut self, host: usize, incarnation: u64) {
        if self.hosts[host]
            .incarnation
            .as_ref()
            .is_some_and(|running| running.number == incarnation)
        {
            self.trace.mark(self.now, host, "is killed, and restarts at once", [0; 4]);
            self.hosts[host].kill(&mut self.rng);
            let after = self.rng.between(500, 30_000);
            self.schedule(after, Event::Start(host));
        }
    }

    fn crash_during_disk_call(&mut self, host: usize, fault: Fault) {
        let within = self.rng.pick(&[10, 60, 300]);
        self.hosts[host].crash_within(within, fault, &mut self.rng);
        self.trace.mark(
            self.now,
            host,
            "will crash during a disk call: one of the next {}, killed: {y}",
            [within, u64::from(fault == Fault::Kill), 0, 0],
        );
    }

    /// Pauses a member, like SIGSTOP or like a suspended host, whose monotonic clock also stops.
    pub(super) fn pause(&mut self, host: usize) {
        let duration = self.rng.between(100_000, 4 * SECOND);
        let stops_clock = self.rng.one_in(3);
        let template = if stops_clock {
            "sleeps, and its clock: for {s} s"
        } else {
            "is paused: for {s} s"
        };
        self.trace.mark(self.now, host, template, [duration, 0, 0, 0]);
        self.hosts[host].pause(self.now, duration, stops_clock);
    }

    /// Pauses a member right after it has replied to a client.
    pub(super) fn pause_after_reply(&mut self, host: usize) {
        let leads = self.hosts[host]
            .incarnation
            .as_ref()
            .is_some_and(super::incarnation::Incarnation::leads);
        self.reach(if leads {
            "a leader was paused right after it replied"
        } else {
            "a follower was paused right after it replied"
        });
        self.pause(host);
    }

    fn slow_wal(&mut self, host: usize) {
        let duration = self.rng.between(SECOND, 4 * SECOND);
        self.trace.mark(self.now, host, "has a slow WAL: for {s} s", [duration, 0, 0, 0]);
        self.hosts[host].slow_wal_until = self.now + duration;
    }

    fn slow_apply(&mut self, host: usize) {
        let duration = self.rng.between(SECOND, 4 * SECOND);
        self.trace.mark(self.now, host, "applies slowly: for {s} s", [duration, 0, 0, 0]);
        self.hosts[host].slow_apply_until = self.now + duration;
    }

    /// Transfers leadership to this host's member.
    fn transfer_leadership(&mut self, host: usize) {
        let Some(member) = self.hosts[host].incarnation.as_ref().map(|incarnation| incarnation.member) else {
            return;
        };
        self.trace.mark(self.now, host, "is the target of a leadership transfer", [0; 4]);
        for other in 0..self.hosts.len() {
            self.with_member(other, None, |incarnation, out| match incarnation.leads() {
                true => {
                    incarnation.step(Input::PinLeader(member), out)?;
                    incarnation.step(Input::TransferLeader(member), out)
                }
                false => Ok(()),
            });
        }
    }

    fn failing_disk(&mut self, host: usize) {
        let within = self.rng.pick(&[5, 40, 200]);
        self.trace.mark(
            self.now,
            host,
            "has a disk that will fail: in one of the next {} calls",
            [within, 0, 0, 0],
        );
        self.hosts[host].fail_within(within, &mut self.rng);
    }

    fn full_disk(&mut self, host: usize) {
        let free = self.rng.pick(&[0, 5_000, 50_000]);
        self.trace
            .mark(self.now, host, "has a full disk: {} bytes are left", [free, 0, 0, 0]);
        self.hosts[host].fill_disk(free);
        self.schedule_heal();
    }

    /// Starts an online defragmentation.
    pub(super) fn defragment(&mut self, host: usize) {
        self.trace.mark(self.now, host, "is defragmented", [0; 4]);
        self.with_member(host, None, |incarnation, _| {
            incarnation.defragment();
            Ok(())
        });
    }

    /// Shuts the member down gracefully, and schedules its restart.
    pub(super) fn restart_cleanly(&mut self, host: usize) {
        if self.hosts[host].incarnation.is_some() && self.shut_down(host) {
            self.hosts[host].process = None;
            self.schedule_restart(host);
        }
    }

    /// Stops a running member gracefully. Returns false if that has ended its process, whose restart is then scheduled.
    pub(super) fn shut_down(&mut self, host: usize) -> bool {
        let incarnation = self.hosts[host].incarnation.take().expect("the member is running");
        self.trace.mark(self.now, host, "stops cleanly", [0; 4]);
        let mut out = Output::default();
        let result = incarnation.shut_down(&mut out);
        for message in out.sends {
            self.send(host, u64::MAX, message);
        }
        match result {
            Err(_) if !self.hosts[host].is_disk_dead() && self.hosts[host].is_disk_failing() => {
                self.hosts[host].kill(&mut self.rng)
            }
            Err(Stop(reason)) if !self.hosts[host].is_disk_dead() => {
                self.fail(format!("m{host} fails to shut down cleanly: {reason}"))
            }
            Err(_) => self.hosts[host].finish_crash(&mut self.rng),
            Ok(()) => return true,
        }
        self.schedule_restart(host);
        false
    }

    /// Ends the fault phase, and starts the probes and checks for recovery.
    pub(super) fn end_faults(&mut self) {
        self.trace.mark(self.now, NO_HOST, "all faults are over", [0; 4]);
        self.faults_ended_at = Some(self.now);
        self.network.end_faults();
        self.impostor = None;
        for host in &mut self.hosts {
            host.heal_disk();
            host.resume(self.now);
            host.slow_wal_until = 0;
            host.slow_apply_until = 0;
        }
        for host in 0..self.hosts.len() {
            let after = self.rng.between(SECOND, 3 * SECOND);
            self.schedule(after, Event::Client(self.options.clients as usize + host));
        }
        self.schedule(SECOND, Event::CheckRecovery);
    }
}

/// Whether the message grants a vote.
pub(super) fn is_vote(message: &raftpb::Message) -> bool {
    message.r#type == Some(raftpb::MessageType::MsgVoteResp as i32) && !message.reject.unwrap_or(false)
}
