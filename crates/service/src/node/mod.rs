//! The mechanisms of a running member, and [`Node`], which builds them.
//!
//! Each mechanism owns its state, and holds only the handles that it uses. It drives the state machines of single
//! requests, and never applies an entry or writes a file. Request handlers get the whole node. A thread or a background
//! task gets only the mechanisms that it uses.

mod audit;
mod budget;
mod callers;
mod commits;
mod condition;
mod copies;
mod departure;
mod diagnostics;
mod leadership;
mod learners;
mod leases;
mod local;
mod members;
mod propose;
mod quarantine;
mod read;
mod redirects;
mod transport;
mod writes;

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use ::audit::Audit;
use api::Status;
use bytes::Bytes;
use config::{Config, Feature};
use member::Waiters;
use prost::Message;
use telemetry::metrics::Counter;

use crate::auth::AuthConfig;
use crate::peer_client::Peers;
use crate::queues::{ApplyQueue, LogQueue, Queues, RaftQueue};
use crate::tracing::Tracer;

pub(crate) use self::audit::{AuditedCall, Auditor};
pub(crate) use budget::WorkBudget;
pub(crate) use callers::{Callers, check_password, require_root_for_page};
pub(crate) use commits::Commits;
pub(crate) use condition::Condition;
pub(crate) use copies::{Copies, DatabaseCopy};
pub(crate) use departure::Departure;
pub(crate) use diagnostics::{BackupControl, Diagnostics, record_rejected_handshakes};
pub(crate) use leadership::Leadership;
pub(crate) use leases::Leases;
pub(crate) use local::Local;
use members::LearnerLimit;
pub(crate) use members::{Membership, to_pb};
pub(crate) use propose::Proposer;
pub(crate) use quarantine::Damage;
pub(crate) use read::{Reads, probe_wal};
pub(crate) use redirects::{Redirectable, Redirects, unfit_error};
pub(crate) use transport::TransportSlot;
pub(crate) use writes::{Writes, excess_action, quota_label};

/// The running member.
pub(crate) struct Node {
    pub auditor: Arc<Auditor>,
    pub budget: Arc<WorkBudget>,
    pub callers: Arc<Callers>,
    pub commits: Arc<Commits>,
    pub condition: Arc<Condition>,
    pub copies: Arc<Copies>,
    pub damage: Arc<Damage>,
    pub departure: Arc<Departure>,
    pub diagnostics: Arc<Diagnostics>,
    pub leadership: Arc<Leadership>,
    pub leases: Arc<Leases>,
    pub membership: Arc<Membership>,
    pub proposer: Arc<Proposer>,
    pub reads: Arc<Reads>,
    pub redirects: Arc<Redirects>,
    pub transport: Arc<TransportSlot>,
    pub writes: Arc<Writes>,

    pub raft: Arc<RaftQueue>,
    pub log: Arc<LogQueue>,
    pub apply: Arc<ApplyQueue>,
    pub peers: Peers,
    /// Only with `--audit-log`.
    pub audit: Option<Arc<Audit>>,
    /// Only with `--enable-distributed-tracing`.
    pub tracer: OnceLock<Tracer>,
    /// Dropped last, for the sake of its pools.
    pub local: Arc<Local>,
}

impl Deref for Node {
    type Target = Local;

    fn deref(&self) -> &Local {
        &self.local
    }
}

impl Node {
    /// Builds each mechanism from earlier ones, so no two refer to each other.
    pub(crate) fn new(
        local: Local,
        config: &Config,
        auth_config: AuthConfig,
        peers: Peers,
        queues: &Queues,
        audit: Option<Audit>,
    ) -> Node {
        let (local, audit) = (Arc::new(local), audit.map(Arc::new));
        let Queues { raft, log, apply, commit } = queues;
        let transport = Arc::new(TransportSlot::default());
        let budget = Arc::new(WorkBudget::new(&local));
        let leadership = Arc::new(Leadership::new(&local, raft));
        let condition = Arc::new(Condition::new(&local));
        let damage = Arc::new(Damage::new(&local, raft, &condition));
        let commits = Arc::new(Commits::new(&local, &damage, commit.0.clone()));
        let steps_aside = config.feature_gates.is_enabled(Feature::StepAside);
        let redirects = Arc::new(Redirects::new(&local, &condition, steps_aside));
        let reads = Arc::new(Reads::new(&local, raft, &redirects));
        let callers = Arc::new(Callers {
            local: local.clone(),
            reads: reads.clone(),
            auth_config,
        });
        let diagnostics = Arc::new(Diagnostics::new(&local, &callers, &condition, config));
        let auditor = Arc::new(Auditor {
            audit: audit.clone(),
            local: local.clone(),
            callers: callers.clone(),
        });
        let copies = Arc::new(Copies {
            local: local.clone(),
            damage: damage.clone(),
            budget: budget.clone(),
        });
        let proposer = Arc::new(Proposer {
            local: local.clone(),
            raft: raft.clone(),
            apply: apply.clone(),
            transport: transport.clone(),
            callers: callers.clone(),
            commits: commits.clone(),
            waiters: Waiters::default(),
        });
        let writes = Arc::new(Writes {
            local: local.clone(),
            reads: reads.clone(),
            callers: callers.clone(),
            proposer: proposer.clone(),
            damage: damage.clone(),
            warned: Default::default(),
        });
        let leases = Arc::new(Leases {
            peers: peers.clone(),
            local: local.clone(),
            reads: reads.clone(),
            proposer: proposer.clone(),
            leadership: leadership.clone(),
        });
        let membership = Arc::new(Membership {
            peers: peers.clone(),
            local: local.clone(),
            raft: raft.clone(),
            transport: transport.clone(),
            reads: reads.clone(),
            callers: callers.clone(),
            proposer: proposer.clone(),
            leadership: leadership.clone(),
            damage: damage.clone(),
            learner_limit: LearnerLimit {
                local: config.max_learners as usize,
                assume_equal: config.assume_equal_max_learners,
                adding: Default::default(),
            },
        });
        Node {
            auditor,
            budget,
            callers,
            commits,
            condition,
            copies,
            damage,
            departure: Arc::default(),
            diagnostics,
            leadership,
            leases,
            membership,
            proposer,
            reads,
            redirects,
            transport,
            writes,
            raft: raft.clone(),
            log: log.clone(),
            apply: apply.clone(),
            peers,
            audit,
            tracer: OnceLock::new(),
            local,
        }
    }
}

/// Unregisters a waiter whose request times out or is cancelled.
struct WaiterGuard<'a, W> {
    waiters: &'a Waiters<W>,
    id: u64,
    /// Incremented if the waiter was still registered.
    abandon_counters: &'a [&'a Counter],
}

impl<W> Drop for WaiterGuard<'_, W> {
    fn drop(&mut self) {
        if self.waiters.take(self.id).is_some() {
            self.abandon_counters.iter().for_each(|counter| counter.inc());
        }
    }
}

/// Maps an MVCC error to its etcd client error. A storage failure has none, and becomes `Unknown`.
pub(crate) fn store_error(error: mvcc::MvccError) -> Status {
    match error.api() {
        Some(error) => error.into(),
        None => Status::new(api::Code::Unknown, error.to_string()),
    }
}

/// Encodes a protobuf message, usually for a proposal.
pub(crate) fn encode(message: &impl Message) -> Bytes {
    Bytes::from(message.encode_to_vec())
}
