//! Fuzzes the status reports from which members judge their fitness and place the leader.
//!
//! Three replicators exchange intact Raft messages and mutated reports. A report may move the leader, but must neither
//! stop a member nor keep the cluster from electing a leader.

use std::collections::VecDeque;
use std::time::Duration;

use api::MemberId;
use lifecycle::Opened;
use member::{ApplyOutcome, Delays, Effect, Effects, FitnessSettings, Input, Replicator, Report};
use prost::Message;
use world::sim::SimDisk;

use super::node::TICK;
use super::{Iteration, sample};
use crate::bounds::bounded;
use crate::mutate::FuzzRng;
use crate::protobuf;

const NAMES: [&str; 3] = ["a", "b", "c"];
const ELECTION_TICKS: u32 = 4;
/// The reports are mutated during these ticks.
const TICKS: u32 = 12 * ELECTION_TICKS;
/// Reports can make every member reluctant to campaign, which delays an election by a few timeouts.
const MAX_TICKS_WITHOUT_LEADER: u32 = 10 * ELECTION_TICKS;

/// Short enough for their effects to show within a run.
const DELAYS: Delays = Delays {
    slow: 2,
    recovery: 1,
    stable: 2,
    transfer_interval: Duration::from_secs(1),
    pin: Duration::from_secs(1),
};

struct Member {
    parts: Opened,
    replicator: Replicator,
    /// Fields that are appended to each of its reports, and so override the true ones.
    forged: Vec<u8>,
}

struct Cluster {
    members: Vec<Member>,
    now: Duration,
    /// Each input with its receiver.
    inputs: VecDeque<(MemberId, Input)>,
    /// The seed for the next mutation.
    last_report: Option<Report>,
}

fn start(name: &str, rng: &mut FuzzRng<'_>) -> Member {
    let mut config = sample::config(name, &NAMES);
    config.election_ticks = ELECTION_TICKS;
    let parts = lifecycle::open(&SimDisk::new().dyn_disk(), &config, Duration::ZERO, sample::START_MS);
    let parts = parts.expect("a new member");
    let mut replicator = Replicator::new(parts.start.clone(), parts.progress.clone()).expect("a new member");
    replicator.enable_fitness(FitnessSettings {
        steps_aside: true,
        priority: *rng.pick(&[50, 50, 0, 100]),
        delays: DELAYS,
        backup: member::BackupKind::None,
    });
    // A slow member looks more closely at the speeds that the others report.
    if rng.one_in(4) {
        parts.progress.condition.note_scheduling_delay(TICK);
    }
    Member {
        parts,
        replicator,
        forged: Vec::new(),
    }
}

impl Cluster {
    fn ids(&self) -> Vec<MemberId> {
        self.members.iter().map(|member| member.parts.member_id).collect()
    }

    fn has_leader(&self) -> bool {
        self.members
            .iter()
            .any(|member| member.parts.progress.leader() == member.parts.member_id.0)
    }

    fn tick(&mut self) {
        self.now += TICK;
        self.inputs.extend(self.ids().into_iter().map(|id| (id, Input::Tick)));
        let mut effects = Effects::new();
        while let Some((id, input)) = self.inputs.pop_front() {
            let at = self.members.iter().position(|member| member.parts.member_id == id);
            let at = at.expect("only members get messages");
            self.members[at].replicator.step(input, &mut effects);
            for effect in effects.drain() {
                self.carry_out(at, effect);
            }
        }
    }

    fn carry_out(&mut self, at: usize, effect: Effect) {
        let id = self.members[at].parts.member_id;
        let others = self.ids().into_iter().filter(|other| *other != id);
        let member = &mut self.members[at];
        match effect {
            Effect::Append(batch) if batch.must_sync => self.inputs.push_back((id, Input::LogSynced(batch.ack))),
            Effect::Apply(entries) => {
                let mut outcome = ApplyOutcome::default();
                member.parts.applier.apply(self.now, &entries, &mut outcome).expect("valid entries");
                self.inputs.push_back((id, Input::Applied(outcome.applied, outcome.conf_changes)));
            }
            Effect::Send(messages) => {
                for message in messages {
                    self.inputs.push_back((MemberId(message.to()), Input::FromPeer(Box::new(message))));
                }
            }
            Effect::CheckPaths => self.inputs.extend(others.map(|other| (id, Input::PathChecked(other, true)))),
            Effect::Report(report) => {
                let note = [&report.encode_to_vec()[..], &member.forged].concat();
                let Ok(received) = Report::decode(&note[..]) else { return };
                self.inputs
                    .extend(others.map(|other| (other, Input::Report(id, Box::new(received.clone())))));
                self.last_report = Some(*report);
            }
            Effect::Stop(reason) => panic!("member {id} stops: {reason}"),
            Effect::BadMessage(from, problem) => panic!("member {from} has sent an invalid message: {problem:?}"),
            _ => {}
        }
    }

    /// Changes what one member reports from now on.
    fn forge(&mut self, rng: &mut FuzzRng<'_>) {
        let intact = self.last_report.clone().unwrap_or_default().encode_to_vec();
        let mut note = intact.clone();
        rng.edit(|rng| protobuf::edit(&mut note, &[], rng));
        if let Ok(report) = bounded(note.len(), || Report::decode(&note[..])) {
            assert_eq!(Report::decode(&report.encode_to_vec()[..]), Ok(report));
        }
        let at = rng.below(self.members.len());
        self.members[at].forged.extend(protobuf::added_fields(&intact, &note));
    }
}

pub(crate) fn cluster() -> Iteration {
    Box::new(|rng| {
        let mut cluster = Cluster {
            members: NAMES.iter().map(|name| start(name, rng)).collect(),
            now: Duration::ZERO,
            inputs: VecDeque::new(),
            last_report: None,
        };
        for tick in 1..=TICKS {
            cluster.tick();
            if tick % (2 * ELECTION_TICKS) != 0 {
                continue;
            }
            cluster.forge(rng);
            // These make a leader choose its successor from the reports.
            if rng.one_in(4) {
                let id = *rng.pick(&cluster.ids());
                let input = rng.pick(&[Input::Quarantine, Input::DatabaseStalled, Input::PinLeader(id)]).clone();
                cluster.inputs.push_back((id, input));
            }
        }
        for _ in 0..MAX_TICKS_WITHOUT_LEADER {
            if cluster.has_leader() {
                return;
            }
            cluster.tick();
        }
        panic!("the reports keep the cluster from electing a leader");
    })
}
