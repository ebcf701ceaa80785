//! The event loop: the state of a simulated cluster, and the dispatch of each event.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use api::MemberId;
use member::Input;

use super::clients::Clients;
use super::events::{Event, EventQueue};
use super::faults::is_vote;
use super::host::Host;
use super::housekeeping::Downgrade;
use super::incarnation::{Actor, Incarnation, Output, Stop};
use super::injected::InjectedBug;
use super::invariants::Invariants;
use super::membership::Change;
use super::network::Network;
use super::operator::DiskCopies;
use super::options::Options;
use super::restore::SavedSnapshot;
use super::rng::SimRng;
use super::trace::{NO_HOST, Trace};
use super::watchers::Watcher;
use super::{Failure, Micros, Report, SECOND};
use crate::checkers::timeline::Timeline;

const RECOVERY_CHECK_INTERVAL: Micros = 200_000;

pub(super) struct Cluster {
    pub options: Options,
    pub rng: SimRng,
    pub now: Micros,
    pub queue: EventQueue,
    pub hosts: Vec<Host>,
    /// The host of each member, by member ID.
    pub member_hosts: BTreeMap<u64, usize>,
    pub network: Network,
    pub clients: Clients,
    pub watchers: Vec<Watcher>,
    /// Each revision's changes, as reported by the first member that applied it.
    pub timeline: Timeline,
    pub invariants: Invariants,
    pub trace: Trace,
    /// `None` during the fault phase. It moves to the arrival of the last late message, if that comes after recovery.
    pub faults_ended_at: Option<Micros>,
    /// Clients start no call before this time.
    pub idle_until: Micros,
    /// Per host, whether its member has served a write since the faults ended.
    pub probed: Vec<bool>,
    pub change: Option<Change>,
    pub copies: Option<DiskCopies>,
    pub saved: Option<SavedSnapshot>,
    pub downgrade: Downgrade,
    /// A NOSPACE alarm was active at the last check.
    pub was_full: bool,
    /// Disks have been rolled back, so acknowledged writes may be lost.
    pub has_rolled_back: bool,
    /// The host whose address a forced copy has taken.
    pub impostor: Option<usize>,
    /// The values that the operator has written to the key of the prefix quotas.
    pub quota_settings: BTreeSet<bytes::Bytes>,
    /// Members whose removal any member has applied.
    pub was_removed: BTreeSet<MemberId>,
    /// The host whose damage is not repaired yet.
    pub damaged: Option<usize>,
    pub damages: u32,
    /// See [`Cluster::has_wrong_data`]: the host, and until when.
    pub wrong_data: Option<(usize, Micros)>,
    /// Members whose WAL was lost.
    pub lost_ids: BTreeSet<MemberId>,
    pub joined: u64,
    pub removed: u64,
    pub contradicted: u64,
    /// How often each rare code path was reached.
    pub reached: BTreeMap<&'static str, u64>,
    failure: Option<String>,
}

/// Runs the simulation to its end. A panic is reported like any other failure.
pub(super) fn run(options: Options) -> Result<Report, Box<Failure>> {
    // Discard the counts of earlier runs on this thread.
    let _ = world::take_recovery_counts();
    let mut cluster = Cluster::new(options);
    let result = catch_unwind(AssertUnwindSafe(|| {
        cluster.simulate()?;
        if cluster.options.until.is_some() {
            return cluster.check_partial_run();
        }
        cluster.check_final_state()
    }));
    let result = result.unwrap_or_else(|panic| Err(format!("panic: {}", panic_message(panic.as_ref()))));
    result.map_err(|what| {
        Box::new(Failure {
            what,
            log_hash: cluster.trace.hash(),
            at: cluster.now,
            trace: cluster.trace.to_string(),
            options: cluster.options.clone(),
        })
    })
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("(no message)")
}

impl Cluster {
    fn new(options: Options) -> Cluster {
        let mut rng = SimRng::new(options.seed);
        let hosts = (0..options.hosts()).map(|number| Host::new(number, &options, &mut rng)).collect();
        let watchers = (0..options.watchers).map(|number| Watcher::new(number, &mut rng)).collect();
        let mut cluster = Cluster {
            hosts,
            network: Network::new(&options),
            clients: Clients::new(&options),
            watchers,
            timeline: Timeline::default(),
            probed: vec![false; options.hosts()],
            change: None,
            copies: None,
            saved: None,
            downgrade: Downgrade::default(),
            was_full: false,
            has_rolled_back: false,
            impostor: None,
            quota_settings: BTreeSet::new(),
            was_removed: BTreeSet::new(),
            damaged: None,
            damages: 0,
            wrong_data: None,
            lost_ids: BTreeSet::new(),
            joined: 0,
            removed: 0,
            contradicted: 0,
            reached: BTreeMap::new(),
            options,
            rng,
            now: 0,
            queue: EventQueue::default(),
            member_hosts: BTreeMap::new(),
            invariants: Invariants::default(),
            trace: Trace::default(),
            faults_ended_at: None,
            idle_until: 0,
            failure: None,
        };
        if cluster.options.planted == Some(InjectedBug::WatchLate) {
            cluster.watchers.iter_mut().for_each(|watcher| watcher.skips = 1);
        }
        cluster.schedule_initial_events();
        cluster
    }

    /// Schedules the events from which all others follow.
    fn schedule_initial_events(&mut self) {
        for host in 0..self.options.members {
            let after = self.rng.below(200_000);
            self.schedule(after, Event::Start(host));
        }
        for client in 0..self.options.clients as usize {
            let after = self.rng.below(2 * SECOND);
            self.schedule(after, Event::Client(client));
        }
        for watcher in 0..self.watchers.len() {
            self.schedule(SECOND, Event::Poll(watcher));
        }
        if self.options.fault_every > 0 {
            self.schedule(SECOND, Event::Fault);
        }
        if self.options.has_gray_faults {
            self.schedule(3 * SECOND, Event::GrayFault);
        }
        self.schedule(SECOND, Event::Operate);
        self.schedule(self.options.busy, Event::EndFaults);
    }

    pub(crate) fn schedule(&mut self, after: Micros, event: Event) {
        self.queue.push(self.now + after, event);
    }

    /// Handles events until the cluster has recovered from its faults, or until `options.until`.
    fn simulate(&mut self) -> Result<(), String> {
        while let Some((at, event)) = self.queue.pop() {
            if self.options.until.is_some_and(|until| at > until) {
                return Ok(());
            }
            self.now = at;
            if let Event::CheckRecovery = event {
                if self.has_recovered() && self.late_messages_arrived() {
                    return Ok(());
                }
                let since = self.faults_ended_at.unwrap_or(self.now);
                if self.now > since + self.options.recovery_timeout() {
                    return Err(self.describe_unrecovered());
                }
                self.schedule(RECOVERY_CHECK_INTERVAL, Event::CheckRecovery);
                continue;
            }
            self.handle(event);
            if let Some(failure) = self.failure.take() {
                return Err(failure);
            }
        }
        Err("the event queue is empty before the run has finished".into())
    }

    /// Whether all held-back messages have arrived. If not, each member must serve another write after the last one
    /// has.
    fn late_messages_arrived(&mut self) -> bool {
        let last = std::mem::take(&mut self.network.last_late_arrival);
        if last <= self.now {
            return true;
        }
        self.reach("a recovered cluster received messages that were delayed by minutes");
        self.faults_ended_at = Some(last);
        self.probed.fill(false);
        for host in 0..self.hosts.len() {
            self.schedule(last + SECOND - self.now, Event::Client(self.options.clients as usize + host));
        }
        false
    }

    pub(crate) fn fail(&mut self, reason: String) {
        self.failure.get_or_insert(reason);
    }

    fn handle(&mut self, event: Event) {
        let event = match self.defer_if_paused(event) {
            Some(event) => event,
            None => return,
        };
        match event {
            Event::Start(host) => self.start(host),
            Event::Lifecycle(host, started, action) => self.perform(host, started, *action),
            Event::Tick(host, incarnation) => self.tick(host, incarnation),
            Event::Work(host, incarnation, work) => {
                self.with_member(host, Some(incarnation), |running, out| running.work(work, out))
            }
            Event::Message(from, to, message) => self.deliver_message(from, to, *message),
            Event::Image(from, incarnation, to, image) => self.deliver_image(from, incarnation, to, *image),
            Event::Unreachable(host, incarnation, peer) => {
                self.with_member(host, Some(incarnation), |running, out| {
                    running.step(Input::PeerUnreachable(MemberId(peer)), out)
                });
            }
            Event::Unsent(host, incarnation, message) => {
                self.with_member(host, Some(incarnation), |running, out| running.step(Input::Unsent(message), out));
            }
            Event::SnapshotSent(host, incarnation, peer, received) => {
                self.snapshot_sent(host, incarnation, peer, received)
            }
            Event::Probe(host, incarnation, probe) => self.probe(host, incarnation, &probe),
            Event::Hashes(host, incarnation, round, revision) => {
                self.collect_hashes(host, incarnation, round, revision)
            }
            Event::Request(host, id, request) => self.deliver_request(host, id, request),
            Event::Reply(id, reply) => self.deliver_reply(id, &reply),
            Event::Operate => self.operate(),
            Event::Decommission(host, incarnation) => self.decommission(host, incarnation),
            Event::Client(client) => self.client(client),
            Event::CallTimeout(id) => self.time_out_call(id),
            Event::Poll(watcher) => self.poll_watcher(watcher),
            Event::Fault => self.inject_fault(),
            Event::GrayFault => self.inject_gray_fault(),
            Event::Restart(host, incarnation) => self.restart(host, incarnation),
            Event::Heal => {
                self.trace.mark(self.now, NO_HOST, "links and disks are healed", [0; 4]);
                self.network.heal();
                self.impostor = None;
                self.hosts.iter_mut().for_each(Host::free_disk);
            }
            Event::EndFaults => self.end_faults(),
            Event::CheckRecovery => {}
        }
    }

    /// Reschedules an event for a paused member to the end of its pause. Returns any other event.
    fn defer_if_paused(&mut self, event: Event) -> Option<Event> {
        let host = match &event {
            Event::Tick(host, _) | Event::Work(host, ..) | Event::Message(_, host, _) | Event::Request(host, ..) => {
                *host
            }
            Event::Unreachable(host, ..) | Event::Unsent(host, ..) | Event::SnapshotSent(host, ..) => *host,
            Event::Image(_, _, host, _) | Event::Probe(host, ..) | Event::Lifecycle(host, ..) => *host,
            _ => return Some(event),
        };
        match self.hosts[host].pause_remaining(self.now) {
            0 => Some(event),
            time => {
                self.schedule(time, event);
                None
            }
        }
    }

    fn start(&mut self, host: usize) {
        if self.hosts[host].is_up() || !self.hosts[host].is_member {
            return;
        }
        if self.options.fault_every > 0 && self.faults_ended_at.is_none() && self.rng.one_in(8) {
            let fault = self.rng.pick(&[world::sim::Fault::PowerCut, world::sim::Fault::Kill]);
            self.hosts[host].crash_within(60, fault, &mut self.rng);
        }
        if self.options.has_damage {
            self.begin_process(host);
        } else {
            self.start_member(host);
        }
    }

    pub(crate) fn start_member(&mut self, host: usize) {
        let started = self.hosts[host].start(self.now, &self.options, &mut self.rng);
        let (incarnation, member) = self.hosts[host]
            .incarnation
            .as_ref()
            .map_or((0, 0), |incarnation| (incarnation.number, incarnation.member.0));
        self.trace.mark(
            self.now,
            host,
            "starts: incarnation {}, success: {y}, member {x}",
            [self.hosts[host].incarnations, u64::from(started.is_ok()), member, 0],
        );
        match started {
            Err(_) if self.repair_old_segments(host) => return self.schedule_restart(host),
            Err(stop) => return self.handle_exit(host, &stop),
            Ok(()) => {}
        }
        self.member_hosts.insert(member, host);
        self.check_replay(host);
        self.check_intact(host);
        self.schedule(1, Event::Tick(host, incarnation));
        let reported = self.timeline.last();
        let has_unreported = self.member_at(host).parts.store.revision() > reported && !self.has_rolled_back;
        self.with_member(host, None, |running, out| {
            if has_unreported {
                running.report_changes_after(reported, out)?;
            }
            running.begin(out);
            Ok(())
        });
    }

    fn tick(&mut self, host: usize, incarnation: u64) {
        if self.hosts[host]
            .incarnation
            .as_ref()
            .is_none_or(|running| running.number != incarnation)
        {
            return;
        }
        let after = self.hosts[host].tick(&self.options);
        self.schedule(after, Event::Tick(host, incarnation));
        self.with_member(host, Some(incarnation), Incarnation::tick);
        self.dial_peers(host);
        if self.is_rejected_by_peer(host) {
            self.stop_by_operator(host, incarnation);
        }
    }

    /// Runs `action` on the host's member, then checks and dispatches its output. Does nothing if the member is down or
    /// paused, or if `number` names another incarnation.
    pub(crate) fn with_member(
        &mut self,
        host: usize,
        number: Option<u64>,
        action: impl FnOnce(&mut Incarnation, &mut Output) -> Result<(), Stop>,
    ) {
        if self.hosts[host].incarnation.is_none() || self.hosts[host].pause_remaining(self.now) > 0 {
            return;
        }
        let clock = self.hosts[host].clock(self.now);
        let lowest = self.lowest_version();
        let Some(incarnation) = &mut self.hosts[host].incarnation else {
            return;
        };
        if number.is_some_and(|number| number != incarnation.number) {
            return;
        }
        let mut out = Output::default();
        incarnation.now = clock;
        incarnation.lowest_version = lowest;
        let result = action(incarnation, &mut out);
        let number = incarnation.number;
        let (term, leader) = incarnation.leader();
        self.timeline.compacted = self.timeline.compacted.max(incarnation.parts.store.compact_revision());
        if leader != 0 && self.invariants.is_first_term_after_rollback(term) {
            self.clients.mark_outcomes_unknown();
        }
        let is_elected = leader != 0 && !self.invariants.has_leader(term);
        if let Err(violation) = self.invariants.leader(host, term, leader) {
            self.fail(violation);
        }
        if is_elected {
            self.slow_catch_up();
            self.begin_idle_period(self.invariants.terms() > 1);
        }
        self.check_output(host, &mut out);
        self.dispatch_output(host, number, out);
        if let Err(stop) = result {
            self.handle_exit(host, &stop);
        }
    }

    /// Counts a rare code path for the report.
    pub(crate) fn reach(&mut self, path: &'static str) {
        *self.reached.entry(path).or_default() += 1;
    }

    fn dispatch_output(&mut self, host: usize, incarnation: u64, out: Output) {
        if out.removed {
            self.schedule_decommission(host, incarnation);
        }
        if out.has_snapshotted && self.options.has_idle_periods && self.faults_ended_at.is_none() {
            let after = self.rng.between(1, 20_000);
            self.schedule(after, Event::Restart(host, incarnation));
        }
        for effect in out.fitness {
            self.dispatch_fitness(host, incarnation, effect);
        }
        for message in out.sends {
            let has_faults = self.options.fault_every > 0 && self.options.weights.kill > 0;
            if is_vote(&message) && has_faults && self.faults_ended_at.is_none() && self.rng.one_in(6) {
                self.schedule(1, Event::Restart(host, incarnation));
            }
            self.send(host, incarnation, message);
        }
        for (leader, forward) in out.forwards {
            self.forward(host, leader, forward);
        }
        for (forward, event) in out.forward_responses {
            self.respond_to_forward(host, forward, event);
        }
        if let Some(request) = out.hash_request {
            self.request_hashes(host, incarnation, request);
        }
        for image in out.images {
            self.send_image(host, incarnation, image);
        }
        if !out.replies.is_empty()
            && self.options.weights.pause > 0
            && self.faults_ended_at.is_none()
            && self.rng.one_in(400)
        {
            self.pause_after_reply(host);
        }
        for (id, reply) in out.replies {
            let delay = self.rng.between(50, 3_000);
            self.schedule(delay, Event::Reply(id, reply));
        }
        for (work, actor) in out.work {
            let after = self.actor_delay(host, actor);
            self.schedule(after, Event::Work(host, incarnation, work));
        }
    }

    /// Draws the time that an actor's next task takes.
    fn actor_delay(&mut self, host: usize, actor: Actor) -> Micros {
        let now = self.now;
        let Host {
            slow_wal_until,
            slow_apply_until,
            ..
        } = self.hosts[host];
        let (log, apply) = (self.options.log_delay, self.options.apply_delay);
        match actor {
            Actor::Log if slow_wal_until > now => self.rng.between(100_000, 2_500_000),
            Actor::Log => self.rng.between(log.0, log.1),
            Actor::Apply if slow_apply_until > now => self.rng.between(50_000, 1_000_000),
            Actor::Apply => self.rng.between(apply.0, apply.1),
            Actor::Commit => self.rng.between(self.options.commit_every / 2, self.options.commit_every * 3 / 2),
            Actor::Other(time) => time,
        }
    }
}
