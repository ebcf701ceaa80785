//! Hosts whose members can belong to different clusters, with the same IDs or not. Messages go to addresses.

use std::collections::BTreeMap;

use api::MemberId;
use api::pb::raftpb;
use lifecycle::{
    Address, Entry, ExistingCluster, Lineage, LineageFiles, Observer, Owner, ProbeKind, ProbeResult, Reception,
    RemovalStep, Status, token_hash,
};
use member::Input;

use super::startup::Process;
use crate::checkers::{Action, Key, Value};
use crate::cluster::events::{Event, EventQueue};
use crate::cluster::host::{Host, peer_url};
use crate::cluster::incarnation::{Actor, Incarnation, Output, Stop};
use crate::cluster::network::Network;
use crate::cluster::requests::{Reply, action_op, from_op};
use crate::cluster::{Micros, Options, SECOND, SimRng};

/// How often each member gets a read and a write, and probes the addresses that reject it.
pub(crate) const ROUND: Micros = SECOND / 4;

pub(crate) struct Site {
    pub options: Options,
    pub rng: SimRng,
    pub now: Micros,
    pub hosts: Vec<Host>,
    pub network: Network,
    /// For each host's peer URL, the host to which it leads.
    pub routes: Vec<usize>,
    /// Each write has its own key. These were acknowledged, by these hosts.
    pub acknowledged: Vec<(usize, Key)>,
    /// By host.
    pub(super) starting: BTreeMap<usize, Process>,
    queue: EventQueue,
    /// When each host's process last completed a linearizable read.
    read_at: Vec<Option<Micros>>,
    calls: u32,
}

impl Site {
    pub(crate) fn new(options: Options, mut rng: SimRng) -> Site {
        Site {
            hosts: (0..options.hosts()).map(|number| Host::new(number, &options, &mut rng)).collect(),
            network: Network::new(&options),
            routes: (0..options.hosts()).collect(),
            read_at: vec![None; options.hosts()],
            acknowledged: Vec::new(),
            starting: BTreeMap::new(),
            queue: EventQueue::default(),
            now: 0,
            calls: 0,
            options,
            rng,
        }
    }

    pub(crate) fn member(&self, host: usize) -> Option<&Incarnation> {
        self.hosts[host].incarnation.as_ref()
    }

    pub(crate) fn serves(&self, host: usize) -> bool {
        self.member(host).is_some() && self.read_at[host].is_some_and(|at| self.now <= at + ROUND)
    }

    pub(crate) fn cluster(&self, host: usize) -> Option<ExistingCluster> {
        self.member(host).map(|running| ExistingCluster {
            cluster_id: running.parts.cluster_id,
            birth: running.parts.birth,
            members: running.parts.cluster.members(),
            is_restored: running.parts.is_restored(),
        })
    }

    pub(crate) fn power_cut(&mut self, host: usize) {
        self.hosts[host].power_cut(&mut self.rng);
    }

    pub(crate) fn are_connected(&self, a: usize, b: usize) -> bool {
        !self.network.is_cut(a, b) && !self.network.is_cut(b, a)
    }

    fn files(&self, host: usize) -> LineageFiles {
        LineageFiles::new(&self.hosts[host].disk.dyn_disk(), &self.hosts[host].config.member_dir())
    }

    fn lineage(&self, host: usize) -> Option<Lineage> {
        self.files(host).lineage().ok().flatten()
    }

    /// The host whose process responds to `from` at this URL.
    pub(super) fn reach(&self, from: usize, url: &str) -> Option<usize> {
        let to = self.routes[(0..self.hosts.len()).find(|host| peer_url(*host) == url)?];
        let is_up = self.member(to).is_some() || self.starting.contains_key(&to);
        (to != from && self.are_connected(from, to) && is_up).then_some(to)
    }

    /// The same for a member.
    fn dial(&self, from: usize, url: &str) -> Option<usize> {
        self.reach(from, url).filter(|to| self.member(*to).is_some())
    }

    /// Checks in the order of the real transport.
    fn reception(&self, from: usize, to: usize, expected: MemberId) -> Option<Reception> {
        let (sender, receiver) = (self.member(from)?, self.member(to)?);
        Some(if sender.parts.cluster_id != receiver.parts.cluster_id {
            Reception::Unknown
        } else if receiver.parts.cluster.is_removed(sender.member) {
            Reception::Removed
        } else if receiver.member != expected || api::Birth::differ(sender.parts.birth, receiver.parts.birth) {
            Reception::Unknown
        } else {
            Reception::Accepted
        })
    }

    fn destination(&self, from: usize, message: &raftpb::Message) -> Option<usize> {
        let (parts, id) = (&self.member(from)?.parts, MemberId(message.to()));
        let initial = || parts.initial_peers.iter().find(|peer| peer.id() == id).cloned();
        let to = self.dial(from, &parts.cluster.member(id).or_else(initial)?.peer_urls[0])?;
        (self.reception(from, to, id)? == Reception::Accepted).then_some(to)
    }

    pub(super) fn status(&self, host: usize) -> Status {
        let config = &self.hosts[host].config;
        let status = Status {
            name: config.name.clone(),
            token: Some(token_hash(&config.initial_cluster_token)),
            counted: config.counted.clone(),
            member: self.member(host).map(|running| running.member),
            cluster: self.cluster(host),
            lineage: self.lineage(host),
            is_current: self.serves(host),
            ..Status::default()
        };
        match self.starting.get(&host) {
            Some(process) => process.describe(status),
            None => status,
        }
    }

    pub(super) fn run_member(&mut self, host: usize, entry: Entry) -> Result<(), String> {
        entry.configure(&mut self.hosts[host].config);
        let started = self.hosts[host].start(self.now, &self.options, &mut self.rng);
        started.map_err(|stop| format!("m{host} does not start: {}", stop.0))?;
        self.hosts[host].config.decided = None;
        self.read_at[host] = None;
        self.queue.push(self.now + 1, Event::Tick(host, self.hosts[host].incarnations - 1));
        let is_forced = self.lineage(host).is_some_and(|lineage| lineage.is_forced());
        self.with_member(host, |running, out| {
            if is_forced {
                running.replicator.distrust_strangers();
            }
            running.begin(out);
            Ok(())
        })
    }

    /// Runs for one [`ROUND`], and returns the hosts whose members have stopped themselves.
    pub(crate) fn run_round(&mut self) -> Result<Vec<usize>, String> {
        for host in 0..self.hosts.len() {
            for action in [Action::Get, Action::Put(Value(1))] {
                self.calls += 1;
                let (call, request) = (u64::from(self.calls), from_op(&action_op(Key(self.calls), action), true));
                self.with_member(host, |running, out| {
                    let is_open = running.parts.duties.is_published() && !running.parts.cluster.is_local_learner();
                    if is_open { running.request(call, request, out) } else { Ok(()) }
                })?;
            }
        }
        self.queue.push(self.now + ROUND, Event::Operate);
        while let Some((at, event)) = self.queue.pop() {
            self.now = at;
            let is_running = |host, number| self.member(host).is_some_and(|running| running.number == number);
            match event {
                Event::Operate => break,
                Event::Tick(host, number) if is_running(host, number) => {
                    self.queue
                        .push(at + self.hosts[host].tick(&self.options), Event::Tick(host, number));
                    self.with_member(host, Incarnation::tick)?;
                }
                Event::Work(host, number, work) if is_running(host, number) => {
                    self.with_member(host, |running, out| running.work(work, out))?;
                }
                Event::Message(from, to, message) if self.destination(from, &message) == Some(to) => {
                    self.with_member(to, |running, out| running.receive_message(*message, out))?;
                }
                _ => {}
            }
        }
        let stopped: Vec<usize> = (0..self.hosts.len()).filter(|host| self.must_stop(*host) == Some(true)).collect();
        stopped.iter().for_each(|host| self.power_cut(*host));
        Ok(stopped)
    }

    /// Runs both of a member's reasons to stop: a successor, and its removal. `None` if no member runs.
    fn must_stop(&mut self, host: usize) -> Option<bool> {
        let (running, lineage) = (self.member(host)?, self.lineage(host));
        let (now, (_, leader)) = (running.now, running.leader());
        let had_leader = running.parts.progress.leader_seen_at().is_some();
        let observer = Observer {
            owner: Owner {
                member: running.member,
                cluster: running.parts.cluster_id,
                birth: running.parts.birth,
            },
            members: running.parts.cluster.members(),
            lineage: lineage.as_ref(),
        };
        let mut detector = std::mem::take(&mut self.hosts[host].incarnation.as_mut()?.detector);
        for peer in observer.members.iter().filter(|peer| peer.id() != observer.owner.member) {
            let url = &peer.peer_urls[0];
            if let Some(reception) = self.dial(host, url).and_then(|to| self.reception(host, to, peer.id())) {
                detector.observe((peer.id(), url.clone()), reception, had_leader);
            }
        }
        for suspect in observer.suspects(&detector) {
            let Some(peer) = self.dial(host, &suspect.address.1) else {
                continue;
            };
            if let Some(verdict) = observer.judge(&suspect, &self.status(peer)) {
                self.files(host).record_verdict(&verdict).expect("the disk works");
                return Some(true);
            }
        }
        let is_removed = loop {
            match detector.step(now, &observer.members, leader != 0) {
                RemovalStep::Probe(probe) => {
                    let result = self.probe(host, &probe.address, probe.question);
                    detector.probed(now, &probe, result.unwrap_or(ProbeResult::Inconclusive));
                }
                step => break matches!(step, RemovalStep::Stop(_)),
            }
        };
        self.hosts[host].incarnation.as_mut()?.detector = detector;
        Some(is_removed)
    }

    fn probe(&self, host: usize, (_, url): &Address, question: ProbeKind) -> Option<ProbeResult> {
        let peer = self.dial(host, url)?;
        let (local, remote) = (self.member(host)?, self.member(peer)?);
        let is_fellow = local.parts.cluster_id == remote.parts.cluster_id && local.member != remote.member;
        Some(match question {
            ProbeKind::Identity => ProbeResult::Identity(is_fellow.then_some(remote.member)),
            ProbeKind::Serves if self.serves(peer) => ProbeResult::Yes,
            ProbeKind::Serves | ProbeKind::HasAllData => ProbeResult::No,
        })
    }

    /// Runs `action` on the host's member, if there is one, and carries out its effects.
    pub(crate) fn with_member(
        &mut self,
        host: usize,
        action: impl FnOnce(&mut Incarnation, &mut Output) -> Result<(), Stop>,
    ) -> Result<(), String> {
        let (clock, mut out) = (self.hosts[host].clock(self.now), Output::default());
        let Some(running) = &mut self.hosts[host].incarnation else {
            return Ok(());
        };
        (running.now, running.lowest_version) = (clock, api::SERVER_VERSION.parse().ok());
        action(running, &mut out).map_err(|stop| format!("m{host} exits unexpectedly: {}", stop.0))?;
        let number = running.number;
        self.dispatch(host, number, out)
    }

    fn dispatch(&mut self, host: usize, number: u64, out: Output) -> Result<(), String> {
        for (work, actor) in out.work {
            let after = match actor {
                Actor::Other(time) => time,
                Actor::Commit => self.options.commit_every,
                Actor::Log | Actor::Apply => self.rng.between(100, 5_000),
            };
            self.queue.push(self.now + after, Event::Work(host, number, work));
        }
        for message in out.sends {
            let Some(to) = self.destination(host, &message) else { continue };
            for at in self.network.arrivals(self.now, (host, to), true, &mut self.rng) {
                self.queue.push(at, Event::Message(host, to, Box::new(message.clone())));
            }
        }
        for (call, reply) in out.replies {
            match reply {
                Reply::Read(..) => self.read_at[host] = Some(self.now),
                Reply::Applied(Ok(_)) => self.acknowledged.push((host, Key(call as u32))),
                _ => {}
            }
        }
        for image in out.images {
            let (peer, size, mut has_arrived) = (MemberId(image.message.to()), image.bytes.len(), false);
            if let Some(to) = self.destination(host, &image.message) {
                self.with_member(to, |receiver, out| {
                    has_arrived = receiver.receive_snapshot(image, size, out)?;
                    Ok(())
                })?;
            }
            self.with_member(host, |sender, out| sender.step(Input::SnapshotSent(peer, has_arrived), out))?;
        }
        out.violation.map_or(Ok(()), Err)
    }
}
