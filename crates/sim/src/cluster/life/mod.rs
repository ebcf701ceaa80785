//! One life of a member: its machines, and actors with delays of their own where the server has threads.
//!
//! The replicator is stepped at once; the log, the applier and the committer are busy for a while with what they are
//! given, and what comes meanwhile waits. Any error of theirs ends the life: whoever holds it finds out whether the
//! disk was to blame.

mod apply;
mod commit;
mod compact;
mod log;
mod receive;
mod state;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use api::MemberId;
use api::pb::mvccpb;
use api::pb::raftpb;
use member::admission::{Content, Origin, Submission};
use member::apply::ApplyOutcome;
use member::bootstrap::{self, Config, Opened};
use member::cluster::{MemberChange, Version};
use member::duties::Agreement;
use member::propose::Body;
use member::replicate::{
    Effect, Effects, EntryKind, Input, Proposal, ProposalId, ReadContext, ReplicationStatus, Replicator,
};
use member::snapshot;
use prost::Message;
use world::DynDisk;

use super::Micros;
use super::planted::{self, Planted};
use super::requests::{Reply, Request, read};
use apply::ApplyActor;
use commit::CommitActor;
use compact::CompactActor;
use log::{LogActor, LogCommand};

pub use receive::Image;
pub use state::StateHash;

const TIGHT_WRITE_BUDGET: u64 = 8 << 10;

/// Why a life ends: an error of the disk, or a reason of the member's own.
#[derive(Debug)]
pub struct Stop(pub String);

impl Stop {
    /// Whether the member has found that it and its leader have committed different things.
    pub fn is_contradiction(&self) -> bool {
        self.0.contains("do not agree on what the cluster has committed")
    }
}

pub fn stop(error: impl std::fmt::Display) -> Stop {
    Stop(error.to_string())
}

/// What an actor will do when its time has come.
pub enum Work {
    Log,
    Apply,
    Commit,
    Compact,
    Duty,
    Prepare(wal::PrepareJob),
}

/// Who is busy, for the delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Actor {
    Log,
    Apply,
    Commit,
    Other(Micros),
}

/// What a step of a life asks of the world around it, and shows of itself.
#[derive(Default)]
pub struct Out {
    /// Hashes of finished compactions.
    pub compacted: Vec<mvcc::HashKv>,
    pub sends: Vec<raftpb::Message>,
    /// The whole state for a member that is too far behind.
    pub images: Vec<Image>,
    pub replies: Vec<(u64, Reply)>,
    pub work: Vec<(Work, Actor)>,
    /// Index, term and checksum of entries handed to the applier.
    pub committed: Vec<(u64, u64, u32)>,
    /// Leases that are revoked by them.
    pub revoked: Vec<i64>,
    /// With index and term.
    pub hashes: Vec<(u64, u64, StateHash)>,
    /// What each new revision changed.
    pub changes: Vec<(i64, Vec<mvccpb::Event>)>,
    /// The member has applied its own removal.
    pub removed: bool,
    /// What the member could not take, in its words.
    pub refused: Option<String>,
    /// Paths that are seldom taken, and were.
    pub reached: Vec<&'static str>,
}

pub struct Life {
    pub number: u64,
    pub member: MemberId,
    pub parts: Opened,
    replicator: Replicator,
    config: Config,
    disk: DynDisk,
    planted: Option<Planted>,
    pub now: Duration,
    /// The lowest version of all members, as the leader's shell finds out by asking them.
    pub lowest: Option<Version>,
    agreement: Agreement,
    effects: Effects,
    outcome: ApplyOutcome,
    log: LogActor,
    apply: ApplyActor,
    commit: CommitActor,
    compact: CompactActor,
    waiters: BTreeMap<u64, u64>,
    reads: BTreeMap<u64, (u64, Request)>,
    /// What the database held at the start, or came with a snapshot: below it, states are not those of the entries.
    pub(super) held: u64,
    /// [`Planted::LeaseOfTheDeposed`]: when each lease was to end, as this member last knew it as leader.
    ends: BTreeMap<i64, Duration>,
    heard: bool,
    removed: bool,
}

impl Life {
    /// Opens the member's directory; life number 0 is the first.
    pub fn open(
        disk: DynDisk,
        config: &Config,
        number: u64,
        unix_ms: u64,
        planted: Option<Planted>,
    ) -> Result<Life, Stop> {
        if planted == Some(Planted::IndexApart) {
            planted::set_index_back(&disk, &config.db_path())?;
        }
        let mut parts = bootstrap::open(&disk, config, Duration::ZERO, unix_ms).map_err(stop)?;
        let mut replicator = Replicator::new(parts.start.clone(), parts.progress.clone()).map_err(stop)?;
        // Simulated writes are small: only a small budget makes them queue.
        if (parts.member_id.0 ^ number).is_multiple_of(3) {
            replicator.set_write_budget(TIGHT_WRITE_BUDGET);
        }
        let unfinished = parts.unfinished_compaction.take();
        let held = parts.backend.consistent_index().0;
        let mut life = Life {
            number,
            member: parts.member_id,
            apply: ApplyActor::new(&parts.store),
            parts,
            replicator,
            config: config.clone(),
            disk,
            planted,
            now: Duration::ZERO,
            lowest: None,
            agreement: Agreement::default(),
            effects: Effects::new(),
            outcome: ApplyOutcome::default(),
            log: LogActor::default(),
            commit: CommitActor::default(),
            compact: CompactActor::default(),
            waiters: BTreeMap::new(),
            reads: BTreeMap::new(),
            held,
            ends: BTreeMap::new(),
            heard: false,
            removed: false,
        };
        life.compact.add(unfinished);
        if planted == Some(Planted::ApplyTwice) {
            life.apply_once_more()?;
        }
        Ok(life)
    }

    /// The work that goes on by itself from the start.
    pub fn begin(&mut self, out: &mut Out) {
        out.work.push((Work::Commit, Actor::Commit));
        out.work.push((Work::Compact, Actor::Other(20_000)));
        out.work.push((Work::Duty, Actor::Other(0)));
    }

    pub fn leader(&self) -> (u64, u64) {
        (self.parts.progress.term().0, self.parts.progress.leader())
    }

    pub fn leads(&self) -> bool {
        self.leader().1 == self.member.0
    }

    pub fn applied(&self) -> u64 {
        self.parts.applier.applied().0.0
    }

    pub fn status(&self) -> ReplicationStatus {
        self.replicator.status()
    }

    pub fn is_idle(&self) -> bool {
        self.apply.is_idle() && self.log.is_idle() && self.compact.is_idle() && self.parts.duties.is_published()
    }

    /// Hands an input to the replicator and carries out what follows from it.
    pub fn step(&mut self, input: Input, out: &mut Out) -> Result<(), Stop> {
        self.replicator.set_time(self.now);
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            self.replicator.step(input, &mut self.effects);
            let effects: Vec<Effect> = self.effects.drain().collect();
            for effect in effects {
                self.carry_out(effect, &mut inputs, out)?;
            }
        }
        Ok(())
    }

    fn step_all(&mut self, inputs: VecDeque<Input>, out: &mut Out) -> Result<(), Stop> {
        for input in inputs {
            self.step(input, out)?;
        }
        Ok(())
    }

    /// A message of another member.
    pub fn hear(&mut self, message: raftpb::Message, out: &mut Out) -> Result<(), Stop> {
        if !std::mem::replace(&mut self.heard, true) {
            self.step(Input::PeerActive, out)?;
        }
        self.step(Input::FromPeer(Box::new(message)), out)
    }

    fn carry_out(&mut self, effect: Effect, inputs: &mut VecDeque<Input>, out: &mut Out) -> Result<(), Stop> {
        match effect {
            Effect::Append(batch) => self.give_log(LogCommand::Append(batch), inputs, out)?,
            Effect::RecordSnapshot(record) => self.give_log(LogCommand::RecordSnapshot(record), inputs, out)?,
            Effect::Apply(entries) => self.give_entries(entries, out),
            Effect::ReadAt(index, contexts) if index.0 <= self.applied() => self.answer_reads(index, contexts, out)?,
            Effect::ReadAt(index, contexts) => self.give_reads(index, contexts, out),
            Effect::InstallSnapshot(snapshot) => self.give_snapshot(snapshot, out),
            Effect::Refuse(id, _) => {
                let waiter = self.waiters.remove(&id.0);
                out.replies.extend(waiter.map(|operation| (operation, Reply::NotDone)));
            }
            Effect::RefuseReads(contexts) => {
                let waiters = contexts.iter().filter_map(|context| self.reads.remove(&context.0));
                out.replies.extend(waiters.map(|(operation, _)| (operation, Reply::NotDone)));
            }
            Effect::BadMessage(_, reason) => out.refused = reason.map(str::to_owned).or(out.refused.take()),
            Effect::BecameLeader(_) => inputs.extend(self.duties()),
            Effect::LogStalled | Effect::ReadLate(_) | Effect::LeaderChanged(..) => {}
            Effect::Send(messages) => out.sends.extend(messages),
            Effect::SendSnapshot(message) => self.commit.send_snapshot(message),
            Effect::Purge => {
                let (wal, snap) = (self.config.wal_dir(), self.config.snap_dir());
                let purged = snapshot::purge(&self.disk, &wal, &snap, self.config.max_wals, self.config.max_snapshots);
                if purged.is_ok_and(|files| !files.is_empty()) {
                    out.reached.push("old files were purged");
                }
            }
            Effect::Stop(reason) => {
                let reason = Stop(reason);
                if self.planted != Some(Planted::LostHistory) || !reason.is_contradiction() {
                    return Err(reason);
                }
            }
        }
        Ok(())
    }

    /// An actor's time has come.
    pub fn work(&mut self, work: Work, out: &mut Out) -> Result<(), Stop> {
        match work {
            Work::Log => self.sync_log(out),
            Work::Apply => self.apply_next(out),
            Work::Commit => {
                out.work.push((Work::Commit, Actor::Commit));
                self.commit(out)
            }
            Work::Compact => {
                out.work.push((Work::Compact, Actor::Other(20_000)));
                self.compact(out)
            }
            Work::Duty => self.duty(out),
            Work::Prepare(job) => {
                let prepared = job.run(&self.disk);
                let mut inputs = VecDeque::new();
                self.give_log(LogCommand::Prepared(prepared), &mut inputs, out)?;
                self.step_all(inputs, out)
            }
        }
    }

    fn duties(&mut self) -> Option<Input> {
        let mut proposals = Vec::new();
        self.parts.duties.step(self.now, &mut proposals);
        (!proposals.is_empty()).then_some(Input::Propose(proposals))
    }

    fn duty(&mut self, out: &mut Out) -> Result<(), Stop> {
        let again = if self.parts.duties.is_published() { 500_000 } else { 100_000 };
        out.work.push((Work::Duty, Actor::Other(again)));
        self.parts.applier.tick(self.now, &mut self.outcome).map_err(stop)?;
        if !self.outcome.proposals.is_empty() || self.outcome.snapshot.is_some() {
            self.hand_out(out)?;
        }
        if self.planted == Some(Planted::LeaseOfTheDeposed) {
            self.end_old_leases(out)?;
        }
        self.parts.duties.follow_leadership(self.now);
        if !self.parts.progress.is_overloaded()
            && let Some(input) = self.duties()
        {
            self.step(input, out)?;
        }
        self.agree_on_version(out)
    }

    /// [`Planted::LeaseOfTheDeposed`].
    fn end_old_leases(&mut self, out: &mut Out) -> Result<(), Stop> {
        let lessor = self.parts.lessor.clone();
        if self.leads() && lessor.is_primary() {
            let ends = |id| {
                Some((
                    id,
                    self.now + Duration::from_secs(lessor.lookup(id, self.now, false).ok()?.remaining.max(0) as u64),
                ))
            };
            self.ends = lessor.leases().into_iter().filter_map(ends).map(|(id, end)| (id.0, end)).collect();
            return Ok(());
        }
        let over: Vec<i64> = self.ends.iter().filter(|(_, end)| **end < self.now).map(|(id, _)| *id).collect();
        for id in over {
            self.ends.remove(&id);
            let raw = api::pb::etcdserverpb::LeaseRevokeRequest { id }.encode_to_vec();
            let number = self.parts.ids.next();
            self.propose(number, Body::LeaseRevoke, &raw, out)?;
        }
        Ok(())
    }

    fn agree_on_version(&mut self, out: &mut Out) -> Result<(), Stop> {
        let agreed = self.agreement.look(self.lowest, &self.parts.cluster);
        match agreed.filter(|_| self.leads()) {
            Some(version) => {
                let id = self.parts.ids.next();
                self.propose(id, Body::ClusterVersionSet, &member::duties::set_version(version), out)
            }
            None => Ok(()),
        }
    }

    /// Proposes a request, in the name of whoever may do everything once somebody has to be named.
    fn propose(&mut self, id: u64, body: Body, raw: &[u8], out: &mut Out) -> Result<(), Stop> {
        let auth = &self.parts.auth;
        let asker = if auth.is_enabled() {
            auth.asker("root".into())
        } else {
            Default::default()
        };
        let header = api::pb::etcdserverpb::RequestHeader {
            id,
            username: asker.username,
            auth_revision: asker.revision,
        };
        let write = Submission {
            origin: Origin {
                identity: id % 2,
                connection: id % 3,
            },
            deadline: self.now + member::limits::REQUEST_TIMEOUT,
            content: Content::Request(header, body, raw.to_vec().into()),
        };
        self.step(Input::Submit(vec![write]), out)
    }

    /// A client's request has arrived.
    pub fn request(&mut self, operation: u64, request: Request, out: &mut Out) -> Result<(), Stop> {
        let id = self.parts.ids.next();
        match request {
            Request::Propose { body, raw } => {
                self.waiters.insert(id, operation);
                let cost = member::request::Request::read(body, raw.clone().into()).map_err(stop)?.cost();
                if !self.parts.quota.fits(self.parts.backend.size(), cost) {
                    self.give_full(id, out);
                    return Ok(());
                }
                self.propose(id, body, &raw, out)
            }
            Request::Read { linearizable: false, .. } => {
                out.replies
                    .push((operation, read(&self.parts.store, &request, self.number).map_err(stop)?));
                Ok(())
            }
            // Only the leader counts its time, and only while the others still follow it.
            Request::Renew(_) if !self.leads() => {
                out.replies.push((operation, Reply::NotDone));
                Ok(())
            }
            Request::Read { .. } | Request::Renew(_) => {
                let input = match request {
                    Request::Renew(lease) => Input::Confirm(ReadContext(id), vec![api::LeaseId(lease)]),
                    _ => Input::Read(ReadContext(id)),
                };
                self.reads.insert(id, (operation, request));
                let unasked = match self.planted {
                    Some(Planted::ReadOfTheDeposed) => self.leads(),
                    Some(Planted::ReadOfTheRemoved) => self.removed,
                    _ => false,
                };
                if unasked {
                    let index = self.parts.applier.applied().0;
                    self.give_reads(index, vec![ReadContext(id)], out);
                    return Ok(());
                }
                self.step(input, out)
            }
        }
    }

    /// Proposes a change of the members; who asked looks for what comes of it.
    pub fn change_members(&mut self, change: &MemberChange, out: &mut Out) -> Result<(), Stop> {
        let id = self.parts.ids.next();
        let proposal = Proposal {
            id: ProposalId(id),
            kind: EntryKind::ConfChange,
            data: change.to_entry(id),
            of_leader: false,
        };
        self.step(Input::Propose(vec![proposal]), out)
    }

    /// A clean stop.
    pub fn leave(mut self, out: &mut Out) -> Result<(), Stop> {
        self.step(Input::Leave, out)?;
        self.parts.committer.commit().map_err(stop)?;
        self.parts.wal.close().map_err(stop)
    }
}

/// The size of a message on the wire, which the trace records.
pub fn wire_len(message: &raftpb::Message) -> u64 {
    message.encoded_len() as u64
}
