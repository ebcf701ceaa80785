//! The member as the handlers see it: views to read from, a door to propose through, and who waits for what.
//!
//! Shared by all network threads; never applies and never writes a file.

mod committer;
mod leadership;
mod learners;
mod leases;
mod members;
mod propose;
mod read;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::ResponseHeader;
use api::{ClusterId, MemberId, Status};
use bytes::Bytes;
use member::propose::{RequestIds, Waiters};
use prost::Message;
use telemetry::metrics::{Counter, Metrics};
use tokio::sync::watch;
use world::Clock;

use crate::auth::Proofs;
use crate::peers::Peers;
use crate::threads::{ApplyMachine, Baton, LogMachine, Pools, RaftMachine};
use crate::tracing::Tracer;

pub(crate) use committer::Committer;
pub(crate) use leadership::{Leadership, watch_for_loss};
pub(crate) use learners::LearnerLimit;
pub(crate) use members::to_pb;
pub(crate) use propose::Proposals;
pub(crate) use read::Reads;

/// What the flags say about requests.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Largest proposal after encoding, in bytes.
    pub max_request_bytes: usize,
    pub max_txn_ops: usize,
    /// How long a proposal or a read index may take.
    pub request_timeout: Duration,
    pub watch_progress_interval: Duration,
    /// Without a leader for so long, a member stands for election.
    pub election: Duration,
    /// `--strict-reconfig-check`.
    pub strict_reconfig: bool,
    /// The gate `PriorityRequest`: an overloaded member still takes the end of leases.
    pub lease_revokes_first: bool,
    /// From when on a unary request is slow.
    pub warning_unary: Duration,
    /// From when on the application of a request is slow; reads that are answered from here count as applied.
    pub warning_apply: Duration,
}

/// The running member.
pub struct Node {
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    pub limits: Limits,
    pub clock: world::os::OsClock,
    pub metrics: Arc<Metrics>,

    // What the machines show to all who ask.
    pub store: mvcc::Store,
    pub backend: backend::Backend,
    pub lessor: member::lessor::Lessor,
    pub cluster: member::cluster::Cluster,
    pub alarms: member::alarms::Alarms,
    pub auth: member::auth::Auth,
    pub quota: member::quota::Quota,
    pub ids: Arc<RequestIds>,
    pub progress: Arc<member::stats::Progress>,

    /// How callers say who they are.
    pub proofs: Proofs,
    /// Requests to other members.
    pub peers: Peers,
    /// The traffic with other members; there as soon as the member runs.
    pub(crate) transport: OnceLock<peer::Transport>,
    /// There only with `--enable-distributed-tracing`.
    pub(crate) tracer: OnceLock<Tracer>,
    /// Set only with `--backup-to`.
    pub(crate) backup: OnceLock<crate::backup::Handle>,

    pub(crate) leadership: Leadership,
    pub(crate) learner_limit: LearnerLimit,
    pub(crate) proposals: Proposals,
    pub(crate) reads: Reads,
    /// Compactions that are scheduled and not finished.
    pub(crate) compactions: watch::Sender<usize>,
    /// Told when this member is no member any more.
    pub(crate) removed: tokio::sync::Notify,
    /// Turns true when this member leaves, and sends its clients away.
    pub(crate) leaving: watch::Sender<bool>,

    // Who does the work.
    pub(crate) raft: Arc<Baton<RaftMachine>>,
    pub(crate) log: Arc<Baton<LogMachine>>,
    pub(crate) apply: Arc<Baton<ApplyMachine>>,
    pub(crate) committer: Committer,
    pub(crate) pools: Pools,
}

impl Node {
    /// The header of an answer. Revision 0 stands for the store's current one.
    pub fn header(&self, revision: i64) -> ResponseHeader {
        let revision = if revision == 0 { self.store.revision() } else { revision };
        ResponseHeader {
            revision,
            ..self.header_without_revision()
        }
    }

    /// The header of answers that tell no revision (membership).
    pub fn header_without_revision(&self) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id.0,
            member_id: self.member_id.0,
            revision: 0,
            raft_term: self.progress.term().0,
        }
    }

    /// Completes the header that the applier made.
    pub fn complete(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.header(revision));
    }

    /// Ends when this member leaves.
    pub async fn leaves(&self) {
        // The sender lives in this very structure.
        let _ = self.leaving.subscribe().wait_for(|leaving| *leaving).await;
    }

    pub fn now(&self) -> Duration {
        self.clock.now()
    }

    /// Whether this member leads, as far as it knows.
    pub fn leads(&self) -> bool {
        self.progress.leader() == self.member_id.0
    }

    /// Since when that member is in touch; `None` when it is not.
    pub fn active_since(&self, id: MemberId) -> Option<Instant> {
        self.transport.get()?.active_since(id)
    }
}

/// Takes a waiter out of the table when its request is given up, be it that its time is over or that its client has
/// gone.
struct Registered<'a, W> {
    waiters: &'a Waiters<W>,
    id: u64,
    /// Count those.
    given_up: &'a [&'a Counter],
}

impl<W> Drop for Registered<'_, W> {
    fn drop(&mut self) {
        if self.waiters.take(self.id).is_some() {
            self.given_up.iter().for_each(|counter| counter.inc());
        }
    }
}

/// What a store cannot answer is the client's fault, or the end of the database.
pub fn store_error(error: mvcc::MvccError) -> Status {
    match error.api() {
        Some(error) => error.into(),
        None => Status::new(api::Code::Unknown, error.to_string()),
    }
}

/// Encodes a message for the transport.
pub fn encode(message: &impl Message) -> Bytes {
    Bytes::from(message.encode_to_vec())
}
