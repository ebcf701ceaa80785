//! A test driver that runs one member's state machines in a single thread.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use api::pb::etcdserverpb::RequestHeader;
use api::pb::raftpb;
use api::{Status, Term};
use lifecycle::{Config, OpenError, Opened};
use member::{
    ApplyOutcome, Body, Effect, Effects, EntryKind, Incoming, Input, Proposal, ProposalId, Replicator, RequestResult,
    Response, WalReader, wrap_request,
};
use prost::Message;
use world::DynDisk;

/// A step of the simulated clock.
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// An error on which the real process would exit.
#[derive(Debug)]
pub(crate) struct Stopped(#[allow(dead_code)] pub String);

/// One incarnation of a member.
pub(crate) struct Node {
    disk: DynDisk,
    config: Config,
    pub parts: Opened,
    replicator: Replicator,
    pub now: Duration,
    effects: Effects,
    outcome: ApplyOutcome,
    results: HashMap<u64, Result<Response, Status>>,
    refused: HashMap<u64, Status>,
    compactions: Vec<mvcc::CompactJob>,
    pub term: Option<Term>,
    pub removed_self: bool,
    /// The messages that this member has sent. They are not delivered.
    pub sent: Vec<raftpb::Message>,
}

impl Node {
    /// Opens the member's directory. Nothing is applied yet.
    pub(crate) fn open(disk: &DynDisk, config: &Config, unix_ms: u64) -> Result<Node, OpenError> {
        let mut parts = lifecycle::open(disk, config, Duration::ZERO, unix_ms)?;
        let replicator = Replicator::new(parts.start.clone(), parts.progress.clone())?;
        let compactions = parts.unfinished_compaction.take().into_iter().collect();
        Ok(Node {
            disk: disk.clone(),
            config: config.clone(),
            parts,
            replicator,
            now: Duration::ZERO,
            effects: Effects::new(),
            outcome: ApplyOutcome::default(),
            results: HashMap::new(),
            refused: HashMap::new(),
            compactions,
            term: None,
            removed_self: false,
            sent: Vec::new(),
        })
    }

    /// Opens it and runs until its attributes are applied.
    pub(crate) fn start(disk: &DynDisk, config: &Config, unix_ms: u64) -> Result<Node, String> {
        let mut node = Node::open(disk, config, unix_ms).map_err(|e| e.to_string())?;
        node.run_to_ready().map_err(|e| e.0)?;
        Ok(node)
    }

    pub(crate) fn run_to_ready(&mut self) -> Result<(), Stopped> {
        for _ in 0..50 {
            self.tick()?;
            if self.parts.duties.is_published() && self.parts.cluster.version().is_some() && self.compactions.is_empty()
            {
                return Ok(());
            }
        }
        Err(Stopped("never became ready".into()))
    }

    /// Advances the clock by one heartbeat interval, and runs the periodic work.
    pub(crate) fn tick(&mut self) -> Result<(), Stopped> {
        self.now += TICK;
        self.step(Input::Tick)?;
        self.duties()?;
        self.parts.applier.tick(self.now, &mut self.outcome).map_err(stopped)?;
        self.take_outcome()?;
        if let Some(job) = self.compactions.first_mut()
            && let mvcc::Step::Done(_) = job.step().map_err(stopped)?
        {
            self.compactions.remove(0);
        }
        Ok(())
    }

    fn duties(&mut self) -> Result<(), Stopped> {
        let mut proposals = Vec::new();
        self.parts.duties.step(self.now, &mut proposals);
        if proposals.is_empty() {
            Ok(())
        } else {
            self.step(Input::Propose(proposals))
        }
    }

    /// Steps the replicator, and carries out all resulting effects.
    pub(crate) fn step(&mut self, input: Input) -> Result<(), Stopped> {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            self.replicator.step(input, &mut self.effects);
            let effects: Vec<Effect> = self.effects.drain().collect();
            for effect in effects {
                self.carry_out(effect, &mut inputs)?;
            }
        }
        Ok(())
    }

    fn carry_out(&mut self, effect: Effect, inputs: &mut VecDeque<Input>) -> Result<(), Stopped> {
        match effect {
            Effect::Append(batch) => {
                let wal_batch = wal::WalBatch {
                    entries: &batch.entries,
                    hard_state: batch.hard_state.as_ref(),
                };
                match batch.snapshot {
                    Some(snapshot) => Incoming::new(snapshot)
                        .save(&self.disk, &self.config.snap_dir(), &mut self.parts.wal, &wal_batch, &mut |_| {})
                        .map_err(stopped)?,
                    None => self.parts.wal.append(&wal_batch).map_err(stopped)?,
                }
                if batch.must_sync {
                    self.parts.wal.sync().map_err(stopped)?;
                    inputs.push_back(Input::LogSynced(batch.ack));
                }
            }
            Effect::Apply(entries) => {
                self.parts.applier.apply(self.now, &entries, &mut self.outcome).map_err(stopped)?;
                inputs.push_back(Input::Applied(self.outcome.applied, std::mem::take(&mut self.outcome.conf_changes)));
                self.take_outcome_into(inputs)?;
            }
            Effect::RecordSnapshot(record) => {
                self.parts.wal.save_snapshot(&record).map_err(stopped)?;
                self.parts.wal.release_locks_to(record.index.unwrap_or(0));
                self.parts.progress.snapshots.note_recorded(record.index());
            }
            Effect::Refuse(id, refusal) => {
                self.refused.insert(id.0, refusal.into());
            }
            Effect::BecameLeader(term) => {
                self.term = Some(term);
                let mut proposals = Vec::new();
                self.parts.duties.step(self.now, &mut proposals);
                inputs.push_back(Input::Propose(proposals));
            }
            Effect::Purge => {
                let config = &self.config;
                member::purge_old_files(
                    &self.disk,
                    &config.wal_dir(),
                    &config.snap_dir(),
                    config.max_wals,
                    config.max_snapshots,
                )
                .map_err(stopped)?;
            }
            Effect::Send(messages) => self.sent.extend(messages),
            Effect::ReadWal(request) => {
                let entries = WalReader::new(&self.disk, &self.config.wal_dir()).read(request);
                inputs.push_back(Input::WalRead(request, entries.unwrap_or_default()));
            }
            Effect::ReadAt(..)
            | Effect::RefuseReads(_)
            | Effect::LogStalled
            | Effect::ReadLate(_)
            | Effect::LeaderChanged(..)
            | Effect::Elected(_)
            | Effect::Report(_)
            | Effect::CheckPaths
            | Effect::Verdict(_)
            | Effect::Transfer(_)
            | Effect::WakeAfter(_)
            | Effect::SendSnapshot(_) => {}
            Effect::BadMessage(from, problem) => panic!("{from}: {problem:?}"),
            Effect::Stop(reason) => return Err(Stopped(reason)),
            Effect::InstallSnapshot(snapshot) => {
                self.parts
                    .applier
                    .install(&Incoming::new(snapshot), &mut || {}, &mut self.outcome)
                    .map_err(stopped)?;
                inputs.push_back(Input::Applied(self.outcome.applied, Vec::new()));
                self.take_outcome_into(inputs)?;
            }
        }
        Ok(())
    }

    fn take_outcome(&mut self) -> Result<(), Stopped> {
        let mut inputs = VecDeque::new();
        self.take_outcome_into(&mut inputs)?;
        for input in inputs {
            self.step(input)?;
        }
        Ok(())
    }

    fn take_outcome_into(&mut self, inputs: &mut VecDeque<Input>) -> Result<(), Stopped> {
        let results = std::mem::take(&mut self.outcome.answers);
        self.record_results(results);
        self.compactions.append(&mut self.outcome.compactions);
        self.removed_self |= self.outcome.removed_self;
        let proposals = std::mem::take(&mut self.outcome.proposals);
        if !proposals.is_empty() {
            inputs.push_back(Input::Propose(proposals));
        }
        if let Some(snapshot) = self.outcome.snapshot.take() {
            self.commit()?;
            snapshot
                .write_file(&self.disk, &self.config.snap_dir(), &mut |_| {})
                .map_err(stopped)?;
            inputs.push_back(Input::SnapshotSaved(snapshot.record()));
        }
        Ok(())
    }

    fn record_results(&mut self, results: Vec<RequestResult>) {
        for result in results {
            let twice = self.results.insert(result.id, result.result);
            assert!(twice.is_none(), "request {:x} has two results", result.id);
        }
    }

    /// Commits the database, as the commit thread does periodically.
    pub(crate) fn commit(&mut self) -> Result<(), Stopped> {
        self.parts.committer.commit().map(|_| ()).map_err(stopped)
    }

    /// Proposes a request, and waits for its result.
    pub(crate) fn request(&mut self, body: Body, message: &impl Message) -> Result<Response, Status> {
        self.try_request(body, &message.encode_to_vec()).expect("the member keeps running")
    }

    /// As `request`, authenticated as root.
    pub(crate) fn request_as_root(&mut self, body: Body, message: &impl Message) -> Result<Response, Status> {
        let header = RequestHeader {
            id: self.parts.ids.next(),
            username: "root".into(),
            auth_revision: self.parts.auth.revision(),
        };
        let data = wrap_request(&header, body, &message.encode_to_vec());
        self.propose(header.id, EntryKind::Normal, data).expect("the member keeps running")
    }

    /// As `request`, with an encoded message. The outer error is fatal to the member.
    pub(crate) fn try_request(&mut self, body: Body, raw: &[u8]) -> Result<Result<Response, Status>, Stopped> {
        let id = self.parts.ids.next();
        let header = RequestHeader {
            id,
            ..RequestHeader::default()
        };
        self.propose(id, EntryKind::Normal, wrap_request(&header, body, raw))
    }

    pub(crate) fn propose(
        &mut self,
        id: u64,
        kind: EntryKind,
        data: bytes::Bytes,
    ) -> Result<Result<Response, Status>, Stopped> {
        let proposal = Proposal {
            id: ProposalId(id),
            kind,
            data,
            of_leader: false,
        };
        self.step(Input::Propose(vec![proposal]))?;
        for _ in 0..1000 {
            if let Some(result) = self.results.remove(&id) {
                return Ok(result);
            }
            if let Some(refusal) = self.refused.remove(&id) {
                return Ok(Err(refusal));
            }
            self.tick()?;
        }
        Err(Stopped(format!("request {id:x} was never answered")))
    }

    /// Runs all pending compactions to completion.
    pub(crate) fn finish_compactions(&mut self) {
        while !self.compactions.is_empty() {
            self.tick().expect("the member keeps running");
        }
    }

    /// Shuts down cleanly.
    pub(crate) fn stop(mut self) -> Result<(), Stopped> {
        self.step(Input::Leave)?;
        self.commit()?;
        self.parts.wal.close().map_err(stopped)
    }
}

fn stopped(error: impl std::fmt::Display) -> Stopped {
    Stopped(error.to_string())
}
