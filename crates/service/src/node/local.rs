//! What every part of a running member may use: its state, limits, clock, instruments and thread pools.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use api::pb::etcdserverpb::ResponseHeader;
use config::{Config, Feature};
use member::limits::{MAX_UNAPPLIED, MAX_UNAPPLIED_URGENT};
use member::{Handles, WriteGate};
use recorder::{EventKind, Recorder};
use telemetry::metrics::Metrics;
use world::{Clock, OsClock};

use crate::queues::Pools;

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

    pub(super) fn write_gate(&self) -> WriteGate {
        WriteGate {
            max_request_bytes: self.max_request_bytes,
            request_timeout: self.request_timeout,
            election_timeout: self.election,
            max_unapplied: MAX_UNAPPLIED,
            max_unapplied_revocations: self.lease_revokes_first.then_some(MAX_UNAPPLIED_URGENT),
        }
    }
}

/// It has no queue of a state machine, so its holder cannot make the member act.
pub(crate) struct Local {
    pub state: Handles,
    pub limits: Limits,
    pub metrics: Arc<Metrics>,
    pub recorder: Recorder,
    clock: OsClock,
    /// Dropped last: when their threads have exited, all else is released.
    pub pools: Pools,
}

impl Deref for Local {
    type Target = Handles;

    fn deref(&self) -> &Handles {
        &self.state
    }
}

impl Local {
    pub(crate) fn new(state: Handles, config: &Config, clock: OsClock) -> Local {
        let metrics = Metrics::new(config.metrics == "extensive");
        Local {
            state,
            limits: Limits::of(config),
            recorder: Recorder::new(&metrics, clock.now()),
            metrics,
            clock,
            pools: Pools::start(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.now()
    }

    pub(crate) fn record_event(&self, kind: EventKind, detail: &str) {
        self.recorder.events.add(self.now(), kind, detail);
    }

    /// Whether a client can do better at another member.
    pub(crate) fn has_other_voters(&self) -> bool {
        let is_other = |member: &member::Member| !member.is_learner && member.id() != self.member_id;
        self.cluster.read(|state| state.members.values().any(is_other))
    }

    /// A response header. Revision 0 stands for the store's current revision.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        let revision = if revision == 0 { self.store.revision() } else { revision };
        ResponseHeader {
            revision,
            ..self.header_without_revision()
        }
    }

    /// A response header with revision 0, as in the Cluster service's responses.
    pub(crate) fn header_without_revision(&self) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id.0,
            member_id: self.member_id.0,
            revision: 0,
            raft_term: self.progress.term().0,
        }
    }

    /// Adds the cluster ID, member ID and term to a header from the applier, which sets only the revision.
    pub(crate) fn fill_header(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.header(revision));
    }

    /// The database's schema version; empty if it records none.
    pub(crate) fn storage_version(&self) -> String {
        let recorded = self
            .cluster
            .storage_version()
            .filter(|version| (version.major, version.minor) > (3, 5));
        recorded.map(|version| version.to_string()).unwrap_or_default()
    }
}
