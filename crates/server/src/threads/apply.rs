//! The thread that owns the applier: applies committed entries in log order and hands out what follows from them.
//!
//! Never writes a file, but puts a database from the leader in the place of its own.

use std::sync::Arc;
use std::thread::Thread;
use std::time::{Duration, Instant};

use api::MemberId;
use api::pb::raftpb::Snapshot;
use crossbeam_channel::Sender;
use member::apply::{Applier, ApplyOutcome, is_short};
use member::duties::Duties;
use member::replicate::{Committed, Input, ReadContext};
use member::snapshot::Incoming;
use telemetry::log::{self, field};
use tokio::sync::oneshot;
use world::Clock;

use super::baton::Machine;
use super::commit::CommitCommand;
use super::compact::Upcoming;
use super::fatal;
use super::post::Post;
use super::raft::RaftCommand;
use crate::node::Node;
use crate::report::facts;

/// To the thread that applies.
pub(crate) enum ApplyCommand {
    Entries(Vec<Committed>),
    Reads(Vec<ReadContext>),
    /// Change over to the database that a leader sent.
    Install(Snapshot),
    /// A request does not fit the quota: answer it once the alarm is raised.
    Full(u64),
    /// It is time to look at what the member itself has to do.
    Duty,
    Close(Sender<()>),
}

/// Entries that are applied in place; more of them are a load, and loads have a thread of their own.
const SHORT_ENTRIES: usize = 4;

/// Whether these commands are over in no time.
fn all_short(commands: &[ApplyCommand]) -> bool {
    let mut count = 0;
    commands.iter().all(|command| match command {
        ApplyCommand::Entries(entries) => {
            count += entries.len();
            count <= SHORT_ENTRIES && entries.iter().all(is_short)
        }
        ApplyCommand::Reads(_) => true,
        ApplyCommand::Install(_) | ApplyCommand::Full(_) | ApplyCommand::Duty | ApplyCommand::Close(_) => false,
    })
}

/// Takes a `step` of the replicator, and applies what it has committed right here if that is short: this thread is awake,
/// and to wake another would cost more.
pub(crate) fn apply_at_once(node: &Node, step: impl FnOnce()) {
    // The applier may have to wait for the committer then: not here.
    let applier = if node.is_database_behind() { None } else { node.apply.claim() };
    step();
    if let Some(applier) = applier {
        applier.drive_if(all_short);
    }
}

/// The applier with what follows from it.
pub(crate) struct ApplyMachine {
    pub(super) node: Arc<Node>,
    pub(super) applier: Applier,
    pub(super) duties: Duties,
    pub(super) commit: Sender<CommitCommand>,
    pub(super) compact: Arc<Upcoming>,
    /// Hands changes to those who watch them, where they are many.
    pub(super) watch: Thread,
    pub(super) published: tokio::sync::watch::Sender<bool>,
    pub(super) outcome: ApplyOutcome,
    pub(super) post: Post,
}

/// Between two looks at what the member itself has to do.
pub(super) const DUTY_INTERVAL: Duration = Duration::from_millis(500);

impl Machine for ApplyMachine {
    type Command = ApplyCommand;

    fn take(&mut self, commands: &mut Vec<ApplyCommand>) {
        for command in commands.drain(..) {
            match command {
                ApplyCommand::Entries(entries) => self.apply(&entries),
                ApplyCommand::Reads(contexts) => self.node.reads.release(contexts, &mut self.post),
                ApplyCommand::Install(snapshot) => self.install(snapshot),
                ApplyCommand::Full(waiter) => {
                    self.applier.refuse_for_space(waiter, self.node.clock.now(), &mut self.outcome);
                    self.hand_out();
                }
                ApplyCommand::Duty => self.duty(),
                ApplyCommand::Close(done) => {
                    let _ = done.send(());
                }
            }
        }
        // Until the member is ready, each entry may be what it waits for.
        if !*self.published.borrow() {
            self.duty();
        }
    }
}

impl ApplyMachine {
    /// Waits while more is on its way to the file than memory should hold. Behind a stalled disk committed entries then
    /// pile up before the applier, and from `MAX_UNAPPLIED` of them on proposals are refused.
    fn keep_pace(&self) {
        while self.node.is_database_behind() {
            let (done, committed) = oneshot::channel();
            if self.commit.send(CommitCommand::Commit(done)).is_err() || committed.blocking_recv().is_err() {
                return;
            }
        }
    }

    fn apply(&mut self, entries: &[Committed]) {
        self.keep_pace();
        if let Err(error) = self.applier.apply(self.node.clock.now(), entries, &mut self.outcome) {
            fatal("failed to apply", &error);
        }
        self.hand_out();
    }

    /// Gives the outcome to whom it concerns.
    fn hand_out(&mut self) {
        for fact in self.outcome.facts.drain(..) {
            facts::tell(&self.node, &fact);
        }
        // Before the answers: whoever hears of a change of members may ask for the next, and consensus takes one at a
        // time.
        let conf_changes = std::mem::take(&mut self.outcome.conf_changes);
        for change in conf_changes.iter().flat_map(|change| &change.changes) {
            self.follow_membership(MemberId(change.node_id.unwrap_or(0)));
        }
        let applied = Input::Applied(self.outcome.applied, conf_changes);
        self.node.raft.lay_down(RaftCommand::Input(applied));
        for answer in self.outcome.answers.drain(..) {
            if let Some(waiter) = self.node.proposals.take(answer.id) {
                self.post.answer(waiter, answer.result);
            }
        }
        self.post.ring();
        let hub = self.node.store.watch_hub();
        if hub.is_wide() {
            self.watch.unpark();
        } else {
            hub.pump();
        }
        for proposal in self.outcome.proposals.drain(..) {
            self.node.raft.lay_down(RaftCommand::Propose(proposal));
        }
        self.node.raft.attend();
        for compaction in self.outcome.compactions.drain(..) {
            self.node.compactions.send_modify(|unfinished| *unfinished += 1);
            self.compact.add(compaction);
        }
        if let Some(snapshot) = self.outcome.snapshot.take() {
            let _ = self.commit.send(CommitCommand::Snapshot(snapshot));
        }
        // Whatever waits there commits, too.
        if self.node.backend.should_commit() && self.commit.is_empty() {
            let _ = self.commit.send(CommitCommand::Full);
        }
        if self.outcome.removed_self {
            log::warn("this member was removed from the cluster: stopping", &[]);
            self.node.removed.notify_one();
            self.outcome.removed_self = false;
        }
    }

    /// Changes over to a leader's snapshot: everything that this member holds, and with whom it talks.
    fn install(&mut self, snapshot: Snapshot) {
        let incoming = Incoming::new(snapshot);
        let begun = Instant::now();
        let fields = [
            field("current-snapshot-index", self.node.progress.snapshot_index()),
            field("current-applied-index", self.node.progress.applied().0),
            field("incoming-leader-snapshot-index", incoming.index().0),
            field("incoming-leader-snapshot-term", incoming.term().0),
        ];
        log::info("applying snapshot", &fields);
        self.node.metrics.server_snapshot_apply_in_progress_total.set(1);
        world::fail::point("applyBeforeOpenSnapshot");
        let mut opened = || log::info("applySnapshot: opened snapshot backend", &[]);
        if let Err(error) = self.applier.install(&incoming, &mut opened, &mut self.outcome) {
            fatal("failed to apply a received snapshot", &error);
        }
        self.duties.restored(self.node.clock.now());
        if let Some(transport) = self.node.transport.get() {
            let members = self.node.cluster.members();
            let gone = transport
                .peers()
                .into_iter()
                .filter(|id| members.iter().all(|member| member.id() != *id));
            gone.for_each(|id| transport.remove_peer(id));
            members.iter().for_each(|member| self.follow_membership(member.id()));
            facts::tell_known(&self.node, &members);
        }
        self.hand_out();
        self.node.metrics.server_snapshot_apply_in_progress_total.set(0);
        log::info("applied snapshot", &[&fields[..], &[field("took", begun.elapsed())]].concat());
    }

    /// Talks with a member from now on, at its new addresses, or no longer.
    fn follow_membership(&self, id: MemberId) {
        let Some(transport) = self.node.transport.get().filter(|_| id != self.node.member_id) else {
            return;
        };
        let followed = match self.node.cluster.member(id) {
            Some(member) => transport
                .add_peer(id, &member.peer_urls)
                .and_then(|()| transport.update_peer(id, &member.peer_urls)),
            None => {
                transport.remove_peer(id);
                Ok(())
            }
        };
        if let Err(error) = followed {
            // As every member has it: whoever proposed it must have checked it.
            log::error(
                "a member's peer URLs can't be used",
                &[field("member-id", id.to_string()), field("error", error.to_string())],
            );
        }
    }

    fn duty(&mut self) {
        let now = self.node.clock.now();
        if let Err(error) = self.applier.tick(now, &mut self.outcome) {
            fatal("failed to apply", &error);
        }
        // Not left to the next entry, which may never come.
        self.hand_out();
        self.duties.follow_leadership(now);
        // While old entries are still being gone through, proposals are refused, and each would be made again only
        // after its time-out: a start behind a long log would be late by that.
        if !self.node.progress.is_overloaded() {
            let mut proposals = Vec::new();
            self.duties.step(now, &mut proposals);
            for proposal in proposals {
                self.node.raft.bring(RaftCommand::Propose(proposal));
            }
        }
        if self.duties.is_published() && !*self.published.borrow() {
            facts::tell_published(&self.node);
            self.published.send_replace(true);
        }
    }
}
