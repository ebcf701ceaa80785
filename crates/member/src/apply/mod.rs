//! The applier: executes committed entries in Raft log order, exactly once.
//!
//! Invariants:
//!
//! - An entry at or below the database's consistent index changes nothing. Any other entry advances that index in the
//!   same batch as its effects. Consecutive key-value requests share a batch.
//! - An entry's effect never depends on the clock or on whether a caller waits for it. It depends on local
//!   configuration only where it does in etcd.

mod alarm;
mod data;
mod install;
mod membership;
mod nospace_alarm;
mod outcome;
pub(crate) mod short;

use std::sync::Arc;
use std::time::Duration;

use api::pb::raftpb;
use api::{Error, RaftIndex, Status, Term};
use bytes::Bytes;
use prost::Message;

use crate::alarms::Alarms;
use crate::auth::{Auth, AuthInfo};
use crate::cluster::{Cluster, MemberChange, Version};
use crate::database::DatabaseFile;
use crate::entry::{Committed, EntryKind};
use crate::lessor::LeaseWriter;
use crate::limits::VERSION_INTERVAL;
use crate::prefix_quota::PrefixQuotas;
use crate::progress::Progress;
use crate::propose::RequestIds;
use crate::quota::Quota;
use crate::request::{self, AuthRequest, Request};
use crate::snapshot::DiskSnapshot;

use nospace_alarm::NoSpaceAlarm;
pub use outcome::{Applied, ApplyError, ApplyEvent, ApplyOutcome, Observer, RequestResult, Response};

/// The maximum number of entries in one batch. Readers see none of them before the last one is applied.
const MAX_BATCH_ENTRIES: usize = 64;

/// The state and settings that an [`Applier`] is built from.
pub struct Parts {
    pub writer: mvcc::Writer,
    pub backend: backend::Backend,
    /// The database file, which a snapshot from the leader replaces.
    pub file: DatabaseFile,
    pub leases: LeaseWriter,
    pub cluster: Cluster,
    pub alarms: Alarms,
    pub auth: Auth,
    pub quota: Quota,
    pub ids: Arc<RequestIds>,
    pub progress: Arc<Progress>,
    /// The index of the last entry whose effects are in the database.
    pub consistent_index: RaftIndex,
    /// The index and term of the newest disk snapshot. The applier receives the entries after it.
    pub snapshot: (RaftIndex, Term),
    /// A disk snapshot is due when more than this many entries were applied since the last one.
    pub snapshot_count: u64,
    /// A disk snapshot is also due after this many bytes of entries.
    pub snapshot_bytes: u64,
    pub max_learners: usize,
    /// The feature gate `LeaseCheckpointPersist`.
    pub lease_checkpoint_persist: bool,
    /// How long the applier waits for its NOSPACE alarm before it proposes it again: the request timeout.
    pub retry: Duration,
    /// The current time. The first check of the storage version is due then.
    pub started: Duration,
}

/// The state machine that executes committed entries. One thread drives it at a time.
pub struct Applier {
    parts: Parts,
    /// The index and term of the last entry received.
    last: (RaftIndex, Term),
    /// The number of applied entries whose effects are still in the writer's batch, invisible to readers.
    unpublished: usize,
    /// The index of the newest disk snapshot, whether written or only requested.
    snapshot_at: RaftIndex,
    /// Bytes of the entries applied since that snapshot.
    bytes_since_snapshot: u64,
    /// A disk snapshot is due regardless of the thresholds.
    snapshot_forced: bool,
    nospace_alarm: NoSpaceAlarm,
    /// When to check the storage version next. Zero means after the current entries.
    next_version_check: Duration,
    /// The newest entry that needs etcd 3.6 or later to be replayed.
    last_v3_6_entry: RaftIndex,
    /// The applied index when the storage version was first found above the cluster version.
    downgrade_seen_at: Option<RaftIndex>,
    prefix_quotas: PrefixQuotas,
    /// The revision of the settings key that the prefix quotas were loaded from.
    quotas_revision: i64,
    /// The keys of the lease that the current request has revoked.
    revoked_keys: Vec<Bytes>,
    observer: Option<Box<dyn Observer>>,
}

impl Applier {
    pub fn new(parts: Parts) -> Applier {
        let (index, term) = parts.snapshot;
        parts
            .progress
            .set_applied(index, term, parts.writer.revision(), parts.consistent_index);
        let mut applier = Applier {
            last: parts.snapshot,
            unpublished: 0,
            snapshot_at: index,
            bytes_since_snapshot: 0,
            snapshot_forced: false,
            nospace_alarm: NoSpaceAlarm::default(),
            next_version_check: parts.started,
            last_v3_6_entry: RaftIndex(0),
            downgrade_seen_at: None,
            prefix_quotas: PrefixQuotas::default(),
            quotas_revision: 0,
            revoked_keys: Vec::new(),
            observer: None,
            parts,
        };
        applier.load_quotas(false);
        applier
    }

    pub fn prefix_quotas(&self) -> &PrefixQuotas {
        &self.prefix_quotas
    }

    fn load_quotas(&mut self, has_changed: bool) {
        self.prefix_quotas.load(&mut self.parts.writer, has_changed);
        self.quotas_revision = self.prefix_quotas.table().revision;
    }

    /// Registers the observer of applied requests, in place of any earlier one.
    pub fn observe(&mut self, observer: Box<dyn Observer>) {
        self.observer = Some(observer);
    }

    /// Applies entries in order. `now` only sets local deadlines, such as those of leases and simple tokens.
    ///
    /// # Errors
    /// The process must exit.
    pub fn apply(
        &mut self,
        now: Duration,
        committed: &[Committed],
        outcome: &mut ApplyOutcome,
    ) -> Result<(), ApplyError> {
        if let Some(observer) = &mut self.observer {
            observer.begin();
        }
        for entry in committed {
            assert_eq!(entry.index.0, self.last.0.0 + 1, "entries are applied without a gap");
            assert!(entry.term >= self.last.1, "terms never decrease");
            world::fail::point(match entry.kind {
                EntryKind::Normal => "beforeApplyOneEntryNormal",
                EntryKind::ConfChange => "beforeApplyOneConfChange",
            });
            let mut shares_batch = false;
            if entry.index > self.parts.consistent_index {
                shares_batch = self.apply_new(now, entry, outcome)?;
                self.parts.consistent_index = entry.index;
                self.unpublished += 1;
            }
            self.last = (entry.index, entry.term);
            self.bytes_since_snapshot += entry.data.len() as u64;
            outcome.applied = entry.index;
            if !shares_batch || self.unpublished == MAX_BATCH_ENTRIES {
                self.publish();
            }
        }
        self.publish();
        if self.next_version_check.is_zero() {
            self.check_storage_version(now)?;
        }
        self.snapshot_if_due(outcome);
        Ok(())
    }

    /// Makes the batch visible. Readers must see the effects before the applied index, and that index before the client
    /// gets its response.
    fn publish(&mut self) {
        let (index, term) = self.last;
        if std::mem::take(&mut self.unpublished) > 0 {
            self.parts.writer.finish(index, term);
            if self.parts.writer.store().mod_revision(api::quotas::KEY.as_bytes()) != self.quotas_revision {
                self.load_quotas(true);
            }
        }
        self.publish_position();
    }

    fn publish_position(&self) {
        let (parts, (index, term)) = (&self.parts, self.last);
        parts
            .progress
            .set_applied(index, term, parts.writer.revision(), parts.consistent_index);
    }

    fn check_storage_version(&mut self, now: Duration) -> Result<(), ApplyError> {
        self.next_version_check = now + VERSION_INTERVAL;
        self.follow_cluster_version()
    }

    /// Applies an entry above the consistent index. Returns whether the next entry may join its batch, which holds for
    /// Put, DeleteRange, Txn and empty entries. Other entries change state outside the store, which readers must not
    /// see before the preceding key changes.
    fn apply_new(&mut self, now: Duration, entry: &Committed, outcome: &mut ApplyOutcome) -> Result<bool, ApplyError> {
        match entry.kind {
            // A new leader's empty entry, or a membership change that the leader dropped.
            EntryKind::Normal if entry.data.is_empty() => Ok(true),
            EntryKind::Normal => self.apply_request(now, entry, outcome),
            EntryKind::ConfChange => {
                self.publish();
                self.apply_conf_change(entry, outcome).map(|()| false)
            }
        }
    }

    fn apply_request(
        &mut self,
        now: Duration,
        entry: &Committed,
        outcome: &mut ApplyOutcome,
    ) -> Result<bool, ApplyError> {
        let decoded = request::decode_request(entry.data.clone()).map_err(|error| ApplyError::Entry {
            index: entry.index.0,
            problem: error.to_string(),
        })?;
        let (id, body) = (decoded.id, decoded.request.body());
        let shares_batch = matches!(decoded.request, Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_));
        if !shares_batch {
            self.publish();
        }
        let revision_before = self.parts.writer.revision();
        let execution = match self.rejection(&decoded.asker, &decoded.request) {
            Some(error) => Execution::of(id, Err(error.into())),
            None => self.execute(now, entry, id, decoded.request, outcome)?,
        };
        let revoked_keys = std::mem::take(&mut self.revoked_keys);
        if let Some(observer) = &mut self.observer {
            observer.applied(&Applied {
                id,
                revision: Some(self.parts.writer.revision()).filter(|revision| *revision > revision_before),
                revoked_keys: &revoked_keys,
                data: &entry.data,
                body,
                result: &execution.result,
                work: self.parts.writer.take_work(),
            });
        }
        let waiter = execution.waiter;
        match self.nospace_alarm.filter_result(execution, &self.parts, now, outcome) {
            Some(result) if self.parts.ids.is_own(waiter) => outcome.answers.push(RequestResult { id: waiter, result }),
            // The caller waits at another member, or the response is held until the NOSPACE alarm is raised.
            Some(_) | None => {}
        }
        if let Some(held) = self.nospace_alarm.release(id) {
            outcome.answers.extend(held);
        }
        Ok(shares_batch)
    }

    /// The error for a request that an alarm or a missing permission blocks. All members reach the same result.
    fn rejection(&self, caller: &AuthInfo, request: &Request) -> Option<Error> {
        let leases = self.parts.leases.lessor();
        self.blocked_by_alarm(request)
            .or_else(|| self.parts.auth.check_applied(caller, request, leases).err())
    }

    /// Executes one request. An error for the client is part of the result; an `ApplyError` is fatal to the process.
    fn execute(
        &mut self,
        now: Duration,
        entry: &Committed,
        id: u64,
        request: Request,
        outcome: &mut ApplyOutcome,
    ) -> Result<Execution, ApplyError> {
        // Checked before the request is executed, as in etcd.
        let fits = self.fits_quota(&request);
        // Only the member at which the caller waits needs to read the response's values from its disk.
        self.parts.writer.set_response_unused(!self.parts.ids.is_own(id));
        let result = match request {
            Request::Put(put) => self.put(entry, &put)?.map(Response::Put),
            Request::DeleteRange(delete) => self.delete_range(entry, &delete)?.map(Response::DeleteRange),
            Request::Txn(txn) => self.txn(entry, &txn)?.map(Response::Txn),
            Request::Compaction(compaction) => return self.compact(entry, id, &compaction, outcome),
            Request::LeaseGrant(grant) => self.lease_grant(now, &grant).map(Response::LeaseGrant),
            Request::LeaseRevoke(revoke) => self.lease_revoke(entry, &revoke)?.map(Response::LeaseRevoke),
            Request::LeaseCheckpoint(checkpoint) => Ok(self.lease_checkpoint(now, &checkpoint)),
            Request::Alarm(alarm) => self.alarm(&alarm, outcome).map(Response::Alarm),
            Request::ClusterVersionSet(set) => Ok(self.set_cluster_version(entry, &set, outcome)?),
            Request::ClusterMemberAttrSet(set) => Ok(self.set_attributes(entry, id, set)?),
            Request::DowngradeInfoSet(set) => Ok(self.set_downgrade(&set)),
            Request::DowngradeVersionTest(_) => {
                self.last_v3_6_entry = entry.index;
                Ok(Response::Done)
            }
            Request::Auth(request) => self.auth(now, entry, request),
            // Only old etcd versions send reads through the Raft log. They change nothing.
            Request::Range(_) | Request::Nothing => Ok(Response::Done),
        };
        Ok(Execution { waiter: id, result, fits })
    }

    fn auth(&mut self, now: Duration, entry: &Committed, request: AuthRequest) -> Result<Response, Status> {
        let writer = &mut self.parts.writer;
        let before = self.parts.auth.changes();
        let response = self.parts.auth.apply(request, entry.index, now, writer.batch())?;
        if self.parts.auth.changes() != before {
            // Wake the watch streams, so that they check their permissions again.
            writer.store().watch_hub().wake_streams();
        }
        Ok(Response::Auth(writer.revision(), response))
    }

    fn apply_conf_change(&mut self, entry: &Committed, outcome: &mut ApplyOutcome) -> Result<(), ApplyError> {
        let fail = |problem| ApplyError::Entry {
            index: entry.index.0,
            problem,
        };
        let change =
            raftpb::ConfChange::decode(entry.data.clone()).map_err(|e| fail(format!("membership change: {e}")))?;
        let id = change.id.unwrap_or(0);
        let requested = MemberChange::read(&change).map_err(fail)?;
        let max_learners = MemberChange::learner_limit(&change, self.parts.max_learners);
        let result = self.change_membership(&requested, max_learners, outcome);
        if let Some(observer) = &mut self.observer {
            observer.applied_conf_change(id, &result);
        }
        // The entries that add a cluster's initial members have ID 0, and no caller waits for them.
        if id != 0 && self.parts.ids.is_own(id) {
            outcome.answers.push(RequestResult { id, result });
        }
        Ok(())
    }

    /// Requests a disk snapshot when enough was applied since the last one, or when one is forced, as by a downgrade.
    fn snapshot_if_due(&mut self, outcome: &mut ApplyOutcome) {
        let (index, term) = self.last;
        let due = index.0 - self.snapshot_at.0 > self.parts.snapshot_count
            || self.bytes_since_snapshot > self.parts.snapshot_bytes
            || self.snapshot_forced
            || (self.snapshot_at.0 + 1..=index.0).contains(&self.parts.progress.snapshots.wanted());
        // A donor that hangs must not let the WAL fill the disk. The repair begins again if a snapshot overtakes its copy.
        let is_held = self.parts.progress.snapshots.is_held()
            && self.bytes_since_snapshot < self.parts.snapshot_bytes.saturating_mul(4).max(self.parts.backend.size());
        // A snapshot from before the first election is how a restored member is recognized.
        let has_elected = term.0 > 1;
        if !due || is_held || !has_elected || index <= self.snapshot_at || index > self.parts.consistent_index {
            return;
        }
        self.snapshot_at = index;
        self.bytes_since_snapshot = 0;
        self.snapshot_forced = false;
        outcome.snapshot = Some(self.parts.cluster.read(|state| DiskSnapshot::of(state, index, term)));
    }

    /// Periodic work, about every 500 ms: migrates the storage version, proposes a lost NOSPACE alarm again, and clears
    /// one whose cause is gone.
    ///
    /// # Errors
    /// As [`Applier::apply`].
    pub fn tick(&mut self, now: Duration, outcome: &mut ApplyOutcome) -> Result<(), ApplyError> {
        if now >= self.next_version_check {
            self.check_storage_version(now)?;
        }
        self.nospace_alarm.retry(&self.parts, now, outcome);
        self.nospace_alarm.clear_if_due(&self.parts, now, outcome);
        self.snapshot_if_due(outcome);
        Ok(())
    }

    /// Handles a request that was rejected before the Raft log because it exceeds the backend quota. Its client gets
    /// the error once the NOSPACE alarm is raised.
    pub(crate) fn refuse_for_space(&mut self, waiter: u64, now: Duration, outcome: &mut ApplyOutcome) {
        self.nospace_alarm.reject(waiter, &self.parts, now, outcome);
    }

    /// The index and term of the last applied entry.
    pub fn applied(&self) -> (RaftIndex, Term) {
        self.last
    }

    /// Direct access to the store's writer, bypassing the Raft log. The simulator uses it to inject bugs.
    pub fn writer(&mut self) -> &mut mvcc::Writer {
        &mut self.parts.writer
    }

    fn store_error(entry: &Committed, error: mvcc::MvccError) -> Result<Status, ApplyError> {
        match error.api() {
            Some(client_error) => Ok(client_error.into()),
            None => Err(ApplyError::Store {
                index: entry.index.0,
                error,
            }),
        }
    }

    fn cluster_version(&self) -> Option<Version> {
        self.parts.cluster.version()
    }
}

/// The result of executing one request.
struct Execution {
    /// The request ID.
    waiter: u64,
    result: Result<Response, Status>,
    /// Whether the request fit the backend quota.
    fits: bool,
}

impl Execution {
    fn of(waiter: u64, result: Result<Response, Status>) -> Execution {
        Execution {
            waiter,
            result,
            fits: true,
        }
    }
}

impl From<crate::lessor::LeaseError> for Status {
    fn from(error: crate::lessor::LeaseError) -> Status {
        use crate::lessor::LeaseError;
        match error {
            LeaseError::NotFound | LeaseError::Expired => Error::LeaseNotFound.into(),
            LeaseError::Exists => Error::LeaseExist.into(),
            LeaseError::TtlTooLarge => Error::LeaseTTLTooLarge.into(),
            LeaseError::NotPrimary => Status::new(api::Code::Unknown, error.to_string()),
        }
    }
}
