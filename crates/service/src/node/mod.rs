//! The member as the handlers see it: its state to read, and the queues to its threads.
//!
//! Shared by all connection threads. It drives the state machines of single requests, and never applies an entry or
//! writes a file.

mod audit;
mod budget;
mod callers;
mod cold;
mod committer;
mod condition;
mod copies;
mod diagnostics;
mod leadership;
mod learners;
mod leases;
mod members;
mod propose;
mod quarantine;
mod quotas;
mod read;
mod redirects;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ::audit::Audit;
use api::pb::etcdserverpb::ResponseHeader;
use api::pb::quorate::BackupStatusResponse;
use api::{ClusterId, MemberId, Status};
use bytes::Bytes;
use config::{Config, Feature};
use member::limits::{MAX_UNAPPLIED, MAX_UNAPPLIED_URGENT};
use member::{ApplyCommand, Budget, Handles, RequestIds, Waiters, WriteGate};
use parking_lot::{Mutex, RwLock};
use prost::Message;
use recorder::Recorder;
use telemetry::metrics::{Counter, Metrics};
use tokio::sync::{Notify, watch};
use world::{Clock, OsClock};

use crate::auth::AuthConfig;
use crate::peer_client::Peers;
use crate::queues::{Combiner, LogCommand, Pools, Queues, RaftCommand};
use crate::tracing::Tracer;

pub(crate) use self::audit::AuditedCall;
pub(crate) use self::copies::DatabaseCopy;
use committer::Committer;
use diagnostics::Diagnostics;
use leadership::Leadership;
pub(crate) use leadership::monitor_leader_loss;
use learners::LearnerLimit;
pub(crate) use members::to_pb;
use propose::Proposals;
pub(crate) use quotas::excess_action;
use read::Reads;
use redirects::Redirects;
pub(crate) use redirects::{Redirectable, unfit_error};

/// Request limits and timeouts, from the flags.
#[derive(Clone, Debug)]
pub(crate) struct Limits {
    /// Largest proposal after encoding, in bytes.
    pub max_request_bytes: usize,
    pub max_txn_ops: usize,
    /// How long a proposal or a read index may take.
    pub request_timeout: Duration,
    pub watch_progress_interval: Duration,
    /// `--election-timeout`.
    pub election: Duration,
    /// `--strict-reconfig-check`.
    pub strict_reconfig: bool,
    /// The `PriorityRequest` feature gate: an overloaded member still accepts lease revocations.
    pub lease_revokes_first: bool,
    /// `--warning-unary-request-duration`.
    pub warning_unary: Duration,
    /// `--warning-apply-duration`. It also covers reads of the local store.
    pub warning_apply: Duration,
}

impl Limits {
    fn of(config: &Config) -> Limits {
        Limits {
            max_request_bytes: config.max_request_bytes as usize,
            max_txn_ops: config.max_txn_ops as usize,
            request_timeout: config.request_timeout(),
            watch_progress_interval: config.watch_progress_interval(),
            election: config.election(),
            strict_reconfig: config.strict_reconfig_check,
            lease_revokes_first: config.feature_gates.is_enabled(Feature::PriorityRequest),
            warning_unary: config.warning_unary_request_duration.to_std(),
            warning_apply: config.warning_apply_duration.to_std(),
        }
    }

    fn write_gate(&self) -> WriteGate {
        WriteGate {
            max_request_bytes: self.max_request_bytes,
            request_timeout: self.request_timeout,
            election_timeout: self.election,
            max_unapplied: MAX_UNAPPLIED,
            max_unapplied_revocations: self.lease_revokes_first.then_some(MAX_UNAPPLIED_URGENT),
        }
    }
}

/// The handlers' interface to the continuous backup.
pub(crate) trait BackupControl: Send + Sync {
    fn report(&self) -> BackupStatusResponse;

    /// Completes when the target has a snapshot taken after this call.
    fn snapshot(&self) -> http2::BoxFuture<Result<(), String>>;
}

/// The running member.
pub(crate) struct Node {
    state: Handles,
    limits: Limits,
    clock: OsClock,
    metrics: Arc<Metrics>,
    recorder: Recorder,
    diagnostics: Diagnostics,
    audit: Option<Arc<Audit>>,
    quota_warnings: quotas::Warnings,
    auth_config: AuthConfig,
    peers: Peers,
    /// It refers back to this node, so it is detached at shutdown.
    transport: RwLock<Option<peer::Transport>>,
    tracer: OnceLock<Tracer>,
    backup: OnceLock<Box<dyn BackupControl>>,

    budget: Mutex<Budget>,
    condition: condition::Condition,
    leadership: Leadership,
    learner_limit: LearnerLimit,
    proposals: Proposals,
    quarantine: watch::Sender<Option<lifecycle::Quarantine>>,
    reads: Reads,
    redirects: Redirects,
    scrub_requests: (crossbeam_channel::Sender<()>, crossbeam_channel::Receiver<()>),
    /// The feature gate `EarlyCommit`.
    commits_early: bool,
    /// Compactions that are scheduled and not finished.
    compactions: watch::Sender<usize>,
    removed: Notify,
    leaving: watch::Sender<bool>,

    raft: Arc<Combiner<RaftCommand>>,
    log: Arc<Combiner<LogCommand>>,
    apply: Arc<Combiner<ApplyCommand>>,
    committer: Committer,
    cold_pools: cold::ColdPools,
    /// Dropped last: when their threads have exited, all else is released.
    pools: Pools,
}

macro_rules! getters {
    ($($visibility:vis $name:ident: $type:ty = $($field:ident).+;)*) => {
        impl Node {
            $($visibility fn $name(&self) -> &$type {
                &self.$($field).+
            })*
        }
    };
}

getters! {
    pub(crate) store: mvcc::Store = state.store;
    pub(crate) backend: backend::Backend = state.backend;
    pub(crate) lessor: member::Lessor = state.lessor;
    pub(crate) cluster: member::Cluster = state.cluster;
    pub(crate) alarms: member::Alarms = state.alarms;
    pub(crate) auth: member::Auth = state.auth;
    pub(crate) quota: member::Quota = state.quota;
    pub(crate) prefix_quotas: member::PrefixQuotas = state.prefix_quotas;
    pub(crate) ids: RequestIds = state.ids;
    pub(crate) progress: Arc<member::Progress> = state.progress;
    pub(crate) limits: Limits = limits;
    pub(crate) metrics: Arc<Metrics> = metrics;
    pub(crate) peers: Peers = peers;
    pub(crate) state: Handles = state;
    pub(crate) recorder: Recorder = recorder;
    pub(crate) diagnostics: Diagnostics = diagnostics;
    pub(crate) pools: Pools = pools;
    pub(crate) leadership: Leadership = leadership;
    pub(crate) committer: Committer = committer;
    pub(crate) raft: Arc<Combiner<RaftCommand>> = raft;
    pub(crate) log: Combiner<LogCommand> = log;
    pub(crate) apply: Combiner<ApplyCommand> = apply;
}

impl Node {
    pub(crate) fn new(
        state: Handles,
        config: &Config,
        auth_config: AuthConfig,
        clock: OsClock,
        peers: Peers,
        queues: &Queues,
        audit: Option<Audit>,
    ) -> Node {
        let metrics = Metrics::new(config.metrics == "extensive");
        Node {
            state,
            limits: Limits::of(config),
            recorder: Recorder::new(&metrics, clock.now()),
            diagnostics: Diagnostics::new(config),
            audit: audit.map(Arc::new),
            quota_warnings: quotas::Warnings::default(),
            clock,
            metrics,
            auth_config,
            peers,
            transport: RwLock::default(),
            tracer: OnceLock::new(),
            backup: OnceLock::new(),
            budget: Mutex::default(),
            condition: condition::Condition::default(),
            leadership: Leadership::default(),
            learner_limit: LearnerLimit {
                local: config.max_learners as usize,
                assume_equal: config.assume_equal_max_learners,
                adding: tokio::sync::Mutex::default(),
            },
            proposals: Proposals::default(),
            quarantine: watch::Sender::default(),
            reads: Reads::default(),
            commits_early: config.feature_gates.is_enabled(Feature::EarlyCommit),
            scrub_requests: crossbeam_channel::bounded(1),
            redirects: Redirects::new(config.feature_gates.is_enabled(Feature::StepAside), config.request_timeout()),
            compactions: watch::Sender::default(),
            removed: Notify::new(),
            leaving: watch::Sender::default(),
            raft: queues.raft.clone(),
            log: queues.log.clone(),
            apply: queues.apply.clone(),
            committer: Committer::new(queues.commit.0.clone()),
            cold_pools: cold::ColdPools::start(),
            pools: Pools::start(),
        }
    }

    pub(crate) fn member_id(&self) -> MemberId {
        self.state.member_id
    }

    pub(crate) fn cluster_id(&self) -> ClusterId {
        self.state.cluster_id
    }

    /// `None` before the member runs, and after it has stopped.
    pub(crate) fn transport(&self) -> Option<peer::Transport> {
        self.transport.read().clone()
    }

    pub(crate) fn set_transport(&self, transport: Option<peer::Transport>) {
        *self.transport.write() = transport;
    }

    /// Only with `--enable-distributed-tracing`.
    pub(crate) fn tracer(&self) -> Option<&Tracer> {
        self.tracer.get()
    }

    pub(crate) fn set_tracer(&self, tracer: Tracer) {
        self.tracer.get_or_init(|| tracer);
    }

    /// Only with `--audit-log`.
    pub(crate) fn audit(&self) -> Option<&Arc<Audit>> {
        self.audit.as_ref()
    }

    /// Only with `--backup-to`.
    pub(crate) fn backup(&self) -> Option<&dyn BackupControl> {
        self.backup.get().map(Box::as_ref)
    }

    pub(crate) fn set_backup(&self, backup: impl BackupControl + 'static) {
        self.backup.get_or_init(|| Box::new(backup));
    }

    pub(crate) fn mark_removed(&self) {
        self.removed.notify_one();
    }

    /// Completes when this member was removed from the cluster. For one waiter.
    pub(crate) async fn removed(&self) {
        self.removed.notified().await;
    }

    /// Begins the drain, which sends clients to other members.
    pub(crate) fn begin_leaving(&self) {
        self.leaving.send_replace(true);
    }

    /// Turns true with [`Node::begin_leaving`].
    pub(crate) fn leaving(&self) -> watch::Receiver<bool> {
        self.leaving.subscribe()
    }

    /// A response header. Revision 0 stands for the store's current revision.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        let revision = if revision == 0 { self.store().revision() } else { revision };
        ResponseHeader {
            revision,
            ..self.header_without_revision()
        }
    }

    /// A response header with revision 0, as in the Cluster service's responses.
    pub(crate) fn header_without_revision(&self) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id().0,
            member_id: self.member_id().0,
            revision: 0,
            raft_term: self.progress().term().0,
        }
    }

    /// Adds the cluster ID, member ID and term to a header from the applier, which sets only the revision.
    pub(crate) fn fill_header(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.header(revision));
    }

    /// Completes when this member begins to drain its clients, for a shutdown or after its removal.
    pub(crate) async fn wait_leaving(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.leaving.subscribe().wait_for(|leaving| *leaving).await;
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.now()
    }

    /// Whether this member believes that it is the leader. A deposed leader may not know yet.
    pub(crate) fn leads(&self) -> bool {
        self.state.leads()
    }

    /// The time since which member `id` has been connected; `None` if it is not.
    pub(crate) fn active_since(&self, id: MemberId) -> Option<Instant> {
        self.transport()?.active_since(id)
    }

    /// As [`member::handles::Uptime`].
    fn uptime(&self, id: MemberId) -> Option<Duration> {
        Some(self.active_since(id)?.elapsed())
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

/// The database's schema version; empty if it records none.
pub(crate) fn storage_version(node: &Node) -> String {
    let recorded = node
        .cluster()
        .storage_version()
        .filter(|version| (version.major, version.minor) > (3, 5));
    recorded.map(|version| version.to_string()).unwrap_or_default()
}
