//! The event loop: the state of a simulated cluster, and the dispatch of each event.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use api::MemberId;
use member::replicate::Input;

use super::agenda::{Agenda, Event};
use super::chance::Chance;
use super::clients::Clients;
use super::faults::is_vote;
use super::host::Host;
use super::housekeeping::Downgrade;
use super::laws::Laws;
use super::life::{Actor, Life, Out, Stop};
use super::members::Change;
use super::network::Network;
use super::operator::Copies;
use super::options::Options;
use super::planted::Planted;
use super::restoring::Saved;
use super::trace::{NONE, Trace};
use super::watchers::Watcher;
use super::{Failure, Micros, Report, SECOND};
use crate::checkers::timeline::Timeline;

const LOOK: Micros = 200_000;

pub(super) struct Cluster {
    pub options: Options,
    pub chance: Chance,
    pub now: Micros,
    pub agenda: Agenda,
    pub hosts: Vec<Host>,
    /// The host of each member, by member ID.
    pub places: BTreeMap<u64, usize>,
    pub network: Network,
    pub clients: Clients,
    pub watchers: Vec<Watcher>,
    /// Each revision's changes, as reported by the first member that applied it.
    pub timeline: Timeline,
    pub laws: Laws,
    pub trace: Trace,
    /// `None` during the fault phase. It moves to the arrival of the last late message, if that comes after recovery.
    pub calm_since: Option<Micros>,
    /// Clients start no call before this time.
    pub idle_until: Micros,
    /// Per host, whether its member has served a write since the faults ended.
    pub probed: Vec<bool>,
    pub change: Option<Change>,
    pub copies: Option<Copies>,
    pub saved: Option<Saved>,
    pub downgrade: Downgrade,
    /// A NOSPACE alarm was active at the last check.
    pub was_full: bool,
    /// Disks have been rolled back, so acknowledged writes may be lost.
    pub has_forgotten: bool,
    /// The host whose address a forced copy has taken.
    pub impostor: Option<usize>,
    /// Members whose removal any member has applied.
    pub was_removed: BTreeSet<MemberId>,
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
    let _ = world::recovery::take_counts();
    let mut cluster = Cluster::new(options);
    let result = catch_unwind(AssertUnwindSafe(|| {
        cluster.live()?;
        if cluster.options.until.is_some() {
            return cluster.judge_so_far();
        }
        cluster.judge()
    }));
    let result = result.unwrap_or_else(|panic| Err(format!("panic: {}", text_of(panic.as_ref()))));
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

fn text_of(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("(no text)")
}

impl Cluster {
    fn new(options: Options) -> Cluster {
        let mut chance = Chance::new(options.seed);
        let hosts = (0..options.hosts())
            .map(|number| Host::new(number, &options, &mut chance))
            .collect();
        let watchers = (0..options.watchers).map(|number| Watcher::new(number, &mut chance)).collect();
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
            has_forgotten: false,
            impostor: None,
            was_removed: BTreeSet::new(),
            joined: 0,
            removed: 0,
            contradicted: 0,
            reached: BTreeMap::new(),
            options,
            chance,
            now: 0,
            agenda: Agenda::default(),
            places: BTreeMap::new(),
            laws: Laws::default(),
            trace: Trace::default(),
            calm_since: None,
            idle_until: 0,
            failure: None,
        };
        if cluster.options.planted == Some(Planted::WatchLate) {
            cluster.watchers.iter_mut().for_each(|watcher| watcher.skips = 1);
        }
        cluster.plan_all();
        cluster
    }

    /// Schedules the events from which all others follow.
    fn plan_all(&mut self) {
        for host in 0..self.options.members {
            let after = self.chance.below(200_000);
            self.plan(after, Event::Start(host));
        }
        for client in 0..self.options.clients as usize {
            let after = self.chance.below(2 * SECOND);
            self.plan(after, Event::Client(client));
        }
        for watcher in 0..self.watchers.len() {
            self.plan(SECOND, Event::Poll(watcher));
        }
        if self.options.fault_every > 0 {
            self.plan(SECOND, Event::Fault);
        }
        self.plan(SECOND, Event::Operate);
        self.plan(self.options.busy, Event::Calm);
    }

    pub fn plan(&mut self, after: Micros, event: Event) {
        self.agenda.add(self.now + after, event);
    }

    /// Handles events until the cluster has recovered from its faults, or until `options.until`.
    fn live(&mut self) -> Result<(), String> {
        while let Some((at, event)) = self.agenda.next() {
            if self.options.until.is_some_and(|until| at > until) {
                return Ok(());
            }
            self.now = at;
            if let Event::Look = event {
                if self.is_well() && self.has_heard_all() {
                    return Ok(());
                }
                let since = self.calm_since.unwrap_or(self.now);
                if self.now > since + self.options.recovery() {
                    return Err(self.unwell());
                }
                self.plan(LOOK, Event::Look);
                continue;
            }
            self.handle(event);
            if let Some(failure) = self.failure.take() {
                return Err(failure);
            }
        }
        Err("the run has no events any more".into())
    }

    /// Whether all held-back messages have arrived. If not, each member must serve another write after the last one
    /// has.
    fn has_heard_all(&mut self) -> bool {
        let last = std::mem::take(&mut self.network.last_late);
        if last <= self.now {
            return true;
        }
        self.reach("a cluster was well, and heard messages of minutes ago");
        self.calm_since = Some(last);
        self.probed.fill(false);
        for host in 0..self.hosts.len() {
            self.plan(last + SECOND - self.now, Event::Client(self.options.clients as usize + host));
        }
        false
    }

    pub fn fail(&mut self, what: String) {
        self.failure.get_or_insert(what);
    }

    fn handle(&mut self, event: Event) {
        let event = match self.postponed(event) {
            Some(event) => event,
            None => return,
        };
        match event {
            Event::Start(host) => self.start(host),
            Event::Tick(host, life) => self.tick(host, life),
            Event::Work(host, life, work) => self.at(host, Some(life), |l, out| l.work(work, out)),
            Event::Message(from, to, message) => self.arrive(from, to, *message),
            Event::Image(from, life, to, image) => self.image_arrives(from, life, to, *image),
            Event::Unreachable(host, life, peer) => {
                self.at(host, Some(life), |l, out| l.step(Input::PeerUnreachable(MemberId(peer)), out));
            }
            Event::Unsent(host, life, message) => {
                self.at(host, Some(life), |l, out| l.step(Input::Unsent(message), out));
            }
            Event::SnapshotSent(host, life, peer, received) => self.snapshot_sent(host, life, peer, received),
            Event::Probe(host, life, probe) => self.probe(host, life, &probe),
            Event::Hashes(host, life, round, revision) => self.collect_hashes(host, life, round, revision),
            Event::Request(host, id, request) => self.requested(host, id, request),
            Event::Reply(id, reply) => self.replied(id, &reply),
            Event::Operate => self.operate(),
            Event::Gone(host, life) => self.gone(host, life),
            Event::Client(client) => self.client(client),
            Event::GiveUp(id) => self.gave_up(id),
            Event::Poll(watcher) => self.poll(watcher),
            Event::Fault => self.fault(),
            Event::Restart(host, life) => self.restart(host, life),
            Event::Mend => {
                self.trace.mark(self.now, NONE, "links and disks are mended", [0; 4]);
                self.network.mend();
                self.impostor = None;
                self.hosts.iter_mut().for_each(Host::free_disk);
            }
            Event::Calm => self.calm(),
            Event::Look => {}
        }
    }

    /// Reschedules an event for a paused member to the end of its pause. Returns any other event.
    fn postponed(&mut self, event: Event) -> Option<Event> {
        let host = match &event {
            Event::Tick(host, _) | Event::Work(host, ..) | Event::Message(_, host, _) | Event::Request(host, ..) => {
                *host
            }
            Event::Unreachable(host, ..) | Event::Unsent(host, ..) | Event::SnapshotSent(host, ..) => *host,
            Event::Image(_, _, host, _) | Event::Probe(host, ..) => *host,
            _ => return Some(event),
        };
        match self.hosts[host].still_paused(self.now) {
            0 => Some(event),
            time => {
                self.plan(time, event);
                None
            }
        }
    }

    fn start(&mut self, host: usize) {
        if self.hosts[host].life.is_some() || !self.hosts[host].is_member {
            return;
        }
        if self.options.fault_every > 0 && self.calm_since.is_none() && self.chance.one_in(8) {
            let fault = self.chance.pick(&[world::sim::Fault::PowerCut, world::sim::Fault::Kill]);
            self.hosts[host].end_within(60, fault, &mut self.chance);
        }
        let started = self.hosts[host].start(self.now, &self.options, &mut self.chance);
        let (life, member) = self.hosts[host].life.as_ref().map_or((0, 0), |life| (life.number, life.member.0));
        self.trace.mark(
            self.now,
            host,
            "starts: life {}, and comes up: {y}, as member {x}",
            [self.hosts[host].lives, u64::from(started.is_ok()), member, 0],
        );
        match started {
            Err(_) if self.repair_old_segments(host) => return self.start_again(host),
            Err(stop) => return self.ended(host, &stop),
            Ok(()) => {}
        }
        self.places.insert(member, host);
        self.check_replay(host);
        self.plan(1, Event::Tick(host, life));
        self.at(host, None, |l, out| {
            l.begin(out);
            Ok(())
        });
    }

    fn tick(&mut self, host: usize, life: u64) {
        if self.hosts[host].life.as_ref().is_none_or(|l| l.number != life) {
            return;
        }
        let after = self.hosts[host].tick(&self.options);
        self.plan(after, Event::Tick(host, life));
        self.at(host, Some(life), Life::tick);
        self.dial_peers(host);
        if self.is_turned_away(host) {
            self.stop_by_operator(host, life);
        }
    }

    /// Runs `action` on the host's member, then checks and dispatches its output. Does nothing if the member is down or
    /// paused, or if `number` names another incarnation.
    pub fn at(&mut self, host: usize, number: Option<u64>, act: impl FnOnce(&mut Life, &mut Out) -> Result<(), Stop>) {
        if self.hosts[host].life.is_none() || self.hosts[host].still_paused(self.now) > 0 {
            return;
        }
        let clock = self.hosts[host].clock(self.now);
        let lowest = self.lowest_version();
        let Some(life) = &mut self.hosts[host].life else { return };
        if number.is_some_and(|number| number != life.number) {
            return;
        }
        let mut out = Out::default();
        life.now = clock;
        life.lowest = lowest;
        let result = act(life, &mut out);
        let number = life.number;
        let (term, leader) = life.leader();
        self.timeline.compacted = self.timeline.compacted.max(life.parts.store.compact_revision());
        if leader != 0 && self.laws.parts(term) {
            self.clients.doubt();
        }
        let is_elected = leader != 0 && !self.laws.has_leader(term);
        if let Err(what) = self.laws.leader(host, term, leader) {
            self.fail(what);
        }
        if is_elected {
            self.slow_catch_up();
            self.begin_idle_period(self.laws.terms() > 1);
        }
        self.look_at(host, &mut out);
        self.take(host, number, out);
        if let Err(stop) = result {
            self.ended(host, &stop);
        }
    }

    /// Counts a rare code path for the report.
    pub fn reach(&mut self, path: &'static str) {
        *self.reached.entry(path).or_default() += 1;
    }

    fn take(&mut self, host: usize, life: u64, out: Out) {
        if out.removed {
            self.goes(host, life);
        }
        if out.has_snapshotted && self.options.has_idle_periods && self.calm_since.is_none() {
            let after = self.chance.between(1, 20_000);
            self.plan(after, Event::Restart(host, life));
        }
        for message in out.sends {
            let has_faults = self.options.fault_every > 0 && self.options.weights.kill > 0;
            if is_vote(&message) && has_faults && self.calm_since.is_none() && self.chance.one_in(6) {
                self.plan(1, Event::Restart(host, life));
            }
            self.send(host, life, message);
        }
        for (leader, forward) in out.forwards {
            self.forward(host, leader, forward);
        }
        for (forward, event) in out.forwarded {
            self.respond(host, forward, event);
        }
        if let Some(request) = out.hash_request {
            self.ask_for_hashes(host, life, request);
        }
        for image in out.images {
            self.send_image(host, life, image);
        }
        if !out.replies.is_empty()
            && self.options.weights.pause > 0
            && self.calm_since.is_none()
            && self.chance.one_in(400)
        {
            self.pause_after_answer(host);
        }
        for (id, reply) in out.replies {
            let late = self.chance.between(50, 3_000);
            self.plan(late, Event::Reply(id, reply));
        }
        for (work, actor) in out.work {
            let after = self.takes(host, actor);
            self.plan(after, Event::Work(host, life, work));
        }
    }

    /// Draws the time that an actor's next task takes.
    fn takes(&mut self, host: usize, actor: Actor) -> Micros {
        let now = self.now;
        let Host {
            slow_log_until,
            slow_apply_until,
            ..
        } = self.hosts[host];
        let (log, apply) = (self.options.log_delay, self.options.apply_delay);
        match actor {
            Actor::Log if slow_log_until > now => self.chance.between(100_000, 2_500_000),
            Actor::Log => self.chance.between(log.0, log.1),
            Actor::Apply if slow_apply_until > now => self.chance.between(50_000, 1_000_000),
            Actor::Apply => self.chance.between(apply.0, apply.1),
            Actor::Commit => self
                .chance
                .between(self.options.commit_every / 2, self.options.commit_every * 3 / 2),
            Actor::Other(time) => time,
        }
    }

    /// Handles a member's exit or failed startup. The run fails unless a removal or an injected fault explains it.
    fn ended(&mut self, host: usize, stop: &Stop) {
        let place = self.places.iter().find(|(_, at)| **at == host).map(|(member, _)| MemberId(*member));
        if let Some(member) = place.filter(|member| self.is_removed(*member)) {
            return self.clear(host, member);
        }
        if stop.0.contains("permanently removed") {
            // The other members will learn of the removal too.
            return self.start_again(host);
        }
        if !self.hosts[host].is_dead() {
            if self.hosts[host].is_sick() {
                self.trace.mark(
                    self.now,
                    host,
                    "ends on an error of its disk: after call {}",
                    [self.hosts[host].disk.calls(), 0, 0, 0],
                );
                self.reach("a member ended on an error of its disk");
                // After a failed directory sync, syncs keep failing until the file system is remounted.
                if self.calm_since.is_some() || self.chance.one_in(3) {
                    self.hosts[host].power_cut(&mut self.chance);
                } else {
                    self.hosts[host].kill(&mut self.chance);
                }
                return self.start_again(host);
            }
            if !self.has_forgotten || !stop.is_contradiction() {
                return self.fail(format!("m{host} stops: {}", stop.0));
            }
            // The member stays down, because an operator must decide which history is valid.
            self.trace.mark(self.now, host, "stops, contradicted by its leader", [0; 4]);
            self.contradicted += 1;
            self.hosts[host].life = None;
            self.hosts[host].is_member = false;
            return;
        }
        self.trace.mark(
            self.now,
            host,
            "ends in the middle of a call to its disk: number {}",
            [self.hosts[host].disk.calls(), 0, 0, 0],
        );
        self.hosts[host].bury(&mut self.chance);
        self.start_again(host);
    }

    pub fn start_again(&mut self, host: usize) {
        self.refuse_connections(host);
        let (least, most) = self.options.down;
        let after = self.chance.between(least, most);
        self.plan(after, Event::Start(host));
    }
}
