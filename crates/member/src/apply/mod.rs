//! Gives each committed entry its effect, in log order, exactly once.
//!
//! Entries at or below the database's consistent index change nothing; every other entry moves it, together with its
//! effects, in one batch, which consecutive key-value requests share. Never decides by the clock, local configuration (but the two that etcd has), or who waits.

mod alarm;
mod data;
mod install;
mod membership;
mod outcome;
mod short;
mod space;

use std::sync::Arc;
use std::time::Duration;

use api::pb::raftpb;
use api::{Error, RaftIndex, Status, Term};
use bytes::Bytes;
use prost::Message;

use crate::alarms::Alarms;
use crate::auth::{Asker, Auth};
use crate::cluster::{Cluster, MemberChange, Version};
use crate::database::DatabaseFile;
use crate::lessor::LeaseWriter;
use crate::limits::VERSION_INTERVAL;
use crate::prefix_quota::PrefixQuotas;
use crate::propose::RequestIds;
use crate::quota::Quota;
use crate::replicate::{Committed, EntryKind};
use crate::request::{self, AuthRequest, Request};
use crate::snapshot::DiskSnapshot;
use crate::stats::Progress;

pub use outcome::{Answer, Applied, ApplyError, ApplyOutcome, Fact, Observer, Response};
pub use short::is_short;
use space::Space;

/// Entries that share a batch at most. Readers see none of them before the last one is applied.
const MAX_BATCH_ENTRIES: usize = 64;

/// What an applier works on and is told at its start.
pub struct Parts {
    pub writer: mvcc::Writer,
    pub backend: backend::Backend,
    /// Where the database of a snapshot from the leader takes the place of this one.
    pub file: DatabaseFile,
    pub leases: LeaseWriter,
    pub cluster: Cluster,
    pub alarms: Alarms,
    pub auth: Auth,
    pub quota: Quota,
    pub ids: Arc<RequestIds>,
    pub progress: Arc<Progress>,
    /// The last entry whose effects the database holds.
    pub consistent_index: RaftIndex,
    /// The entry before the first that will be handed over: the last disk snapshot's.
    pub snapshot: (RaftIndex, Term),
    /// Disk snapshots are made when more than this many entries were applied since the last.
    pub snapshot_count: u64,
    /// Or more than this many bytes of them.
    pub snapshot_bytes: u64,
    pub max_learners: usize,
    /// Gate `LeaseCheckpointPersist`.
    pub lease_checkpoint_persist: bool,
    /// When an own proposal that was not applied is made again: the request timeout.
    pub retry: Duration,
    /// The time now: the first look at the storage version is due.
    pub started: Duration,
}

/// The machine. One thread owns it.
pub struct Applier {
    parts: Parts,
    /// The last entry handed over.
    last: (RaftIndex, Term),
    /// Entries up to that one whose effects are still in the writer's batch.
    unpublished: usize,
    /// The index of the newest disk snapshot, made or asked for.
    snapshot_at: RaftIndex,
    /// Bytes of the entries applied since.
    bytes_since: u64,
    /// A disk snapshot is wanted whatever the count says.
    snapshot_forced: bool,
    space: Space,
    /// When to look at the storage version next.
    version_look: Duration,
    /// The newest entry that a lower storage version could not hold.
    newest_of_3_6: RaftIndex,
    /// The applied index when the storage version was first found above the cluster version.
    lowering_since: Option<RaftIndex>,
    prefix_quotas: PrefixQuotas,
    /// The revision of the settings key that they were loaded from.
    quotas_revision: i64,
    /// The keys of the lease that the current request has revoked.
    revoked_keys: Vec<Bytes>,
    observer: Option<Box<dyn Observer>>,
}

impl Applier {
    pub fn new(parts: Parts) -> Applier {
        let (index, term) = parts.snapshot;
        parts.progress.set_applied(index, term, parts.writer.revision());
        let mut applier = Applier {
            last: parts.snapshot,
            unpublished: 0,
            snapshot_at: index,
            bytes_since: 0,
            snapshot_forced: false,
            space: Space::default(),
            version_look: parts.started,
            newest_of_3_6: RaftIndex(0),
            lowering_since: None,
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

    /// Has somebody told of what is applied.
    pub fn observe(&mut self, observer: Box<dyn Observer>) {
        self.observer = Some(observer);
    }

    /// Applies entries in order. `now` is only used for deadlines of leases.
    ///
    /// # Errors
    /// `ApplyError`: the process has to end.
    pub fn apply(&mut self, now: Duration, committed: &[Committed], done: &mut ApplyOutcome) -> Result<(), ApplyError> {
        if let Some(observer) = &mut self.observer {
            observer.begin();
        }
        for entry in committed {
            assert_eq!(entry.index.0, self.last.0.0 + 1, "entries are applied without a gap");
            assert!(entry.term >= self.last.1, "terms never go down");
            world::fail::point(match entry.kind {
                EntryKind::Normal => "beforeApplyOneEntryNormal",
                EntryKind::ConfChange => "beforeApplyOneConfChange",
            });
            let mut shares_batch = false;
            if entry.index > self.parts.consistent_index {
                shares_batch = self.apply_new(now, entry, done)?;
                self.parts.consistent_index = entry.index;
                self.unpublished += 1;
            }
            self.last = (entry.index, entry.term);
            self.bytes_since += entry.data.len() as u64;
            done.applied = entry.index;
            if !shares_batch || self.unpublished == MAX_BATCH_ENTRIES {
                self.publish();
            }
        }
        self.publish();
        if self.version_look.is_zero() {
            self.look_at_version(now)?;
        }
        self.snapshot_if_due(done);
        Ok(())
    }

    /// Readers have to find the effects before they learn of the index, and the index before the answer is given.
    fn publish(&mut self) {
        let (index, term) = self.last;
        if std::mem::take(&mut self.unpublished) > 0 {
            self.parts.writer.finish(index, term);
            if self.parts.writer.store().mod_revision(quotas::KEY.as_bytes()) != self.quotas_revision {
                self.load_quotas(true);
            }
        }
        self.parts.progress.set_applied(index, term, self.parts.writer.revision());
    }

    fn look_at_version(&mut self, now: Duration) -> Result<(), ApplyError> {
        self.version_look = now + VERSION_INTERVAL;
        self.follow_cluster_version()
    }

    /// Returns whether the next entry may join this one's batch. Any other entry changes state outside the store, which
    /// must not get ahead of the keys.
    fn apply_new(&mut self, now: Duration, entry: &Committed, done: &mut ApplyOutcome) -> Result<bool, ApplyError> {
        match entry.kind {
            // A leader's own entry, or a membership change that the leader had to drop.
            EntryKind::Normal if entry.data.is_empty() => Ok(true),
            EntryKind::Normal => self.apply_request(now, entry, done),
            EntryKind::ConfChange => {
                self.publish();
                self.apply_conf_change(entry, done).map(|()| false)
            }
        }
    }

    fn apply_request(&mut self, now: Duration, entry: &Committed, done: &mut ApplyOutcome) -> Result<bool, ApplyError> {
        let decoded = request::decode(entry.data.clone()).map_err(|error| ApplyError::Entry {
            index: entry.index.0,
            problem: error.to_string(),
        })?;
        let (id, body) = (decoded.id, decoded.request.body());
        let shares_batch = matches!(decoded.request, Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_));
        if !shares_batch {
            self.publish();
        }
        let revision_before = self.parts.writer.revision();
        let outcome = match self.refused(&decoded.asker, &decoded.request) {
            Some(error) => Outcome::of(id, Err(error.into())),
            None => self.execute(now, entry, id, decoded.request, done)?,
        };
        let revoked_keys = std::mem::take(&mut self.revoked_keys);
        if let Some(observer) = &mut self.observer {
            observer.applied(&Applied {
                id,
                revision: Some(self.parts.writer.revision()).filter(|revision| *revision > revision_before),
                revoked_keys: &revoked_keys,
                data: &entry.data,
                body,
                result: &outcome.result,
                work: self.parts.writer.take_work(),
            });
        }
        let waiter = outcome.waiter;
        match self.space.after(outcome, &self.parts, now, done) {
            Some(result) if self.parts.ids.is_own(waiter) => done.answers.push(Answer { id: waiter, result }),
            // Nobody waits here; or it is answered once the alarm that it causes is raised.
            Some(_) | None => {}
        }
        if let Some(held) = self.space.release(id) {
            done.answers.extend(held);
        }
        Ok(shares_batch)
    }

    /// Why a request has no effect whatever it says: an alarm, or whose it is. All members find the same.
    fn refused(&self, asker: &Asker, request: &Request) -> Option<Error> {
        let leases = self.parts.leases.lessor();
        self.closed_by_alarm(request)
            .or_else(|| self.parts.auth.check_applied(asker, request, leases).err())
    }

    /// One request. The outer error ends the process, the inner one is the client's.
    fn execute(
        &mut self,
        now: Duration,
        entry: &Committed,
        id: u64,
        request: Request,
        done: &mut ApplyOutcome,
    ) -> Result<Outcome, ApplyError> {
        // Measured before the request is executed, as Go does.
        let fits = self.fits_quota(&request);
        let result = match request {
            Request::Put(put) => self.put(entry, &put)?.map(Response::Put),
            Request::DeleteRange(delete) => self.delete_range(entry, &delete)?.map(Response::DeleteRange),
            Request::Txn(txn) => self.txn(entry, &txn)?.map(Response::Txn),
            Request::Compaction(compaction) => return self.compact(entry, id, &compaction, done),
            Request::LeaseGrant(grant) => self.lease_grant(now, &grant).map(Response::LeaseGrant),
            Request::LeaseRevoke(revoke) => self.lease_revoke(entry, &revoke)?.map(Response::LeaseRevoke),
            Request::LeaseCheckpoint(checkpoint) => Ok(self.lease_checkpoint(now, &checkpoint)),
            Request::Alarm(alarm) => self.alarm(&alarm, done).map(Response::Alarm),
            Request::ClusterVersionSet(set) => Ok(self.set_cluster_version(entry, &set, done)?),
            Request::ClusterMemberAttrSet(set) => Ok(self.set_attributes(entry, id, set)?),
            Request::DowngradeInfoSet(set) => Ok(self.set_downgrade(&set)),
            Request::DowngradeVersionTest(_) => {
                self.newest_of_3_6 = entry.index;
                Ok(Response::Done)
            }
            Request::Auth(request) => self.auth(now, entry, request),
            // Reads through the log are of old versions, and change nothing.
            Request::Range(_) | Request::Nothing => Ok(Response::Done),
        };
        Ok(Outcome { waiter: id, result, fits })
    }

    fn auth(&mut self, now: Duration, entry: &Committed, request: AuthRequest) -> Result<Response, Status> {
        let writer = &mut self.parts.writer;
        let before = self.parts.auth.changes();
        let answer = self.parts.auth.apply(request, entry.index, now, writer.batch())?;
        if self.parts.auth.changes() != before {
            // Who watches may have lost the right to.
            writer.store().watch_hub().stir();
        }
        Ok(Response::Auth(writer.revision(), answer))
    }

    fn apply_conf_change(&mut self, entry: &Committed, done: &mut ApplyOutcome) -> Result<(), ApplyError> {
        let fail = |problem| ApplyError::Entry {
            index: entry.index.0,
            problem,
        };
        let change =
            raftpb::ConfChange::decode(entry.data.clone()).map_err(|e| fail(format!("membership change: {e}")))?;
        let id = change.id.unwrap_or(0);
        let wanted = MemberChange::read(&change).map_err(fail)?;
        let max_learners = MemberChange::learner_limit(&change, self.parts.max_learners);
        let result = self.change_membership(&wanted, max_learners, done);
        if let Some(observer) = &mut self.observer {
            observer.applied_conf_change(id, &result);
        }
        // The first members of a cluster are added by entries with id 0, for which nobody waits.
        if id != 0 && self.parts.ids.is_own(id) {
            done.answers.push(Answer { id, result });
        }
        Ok(())
    }

    /// Asks for a disk snapshot when enough was applied since the last, or when a lower cluster version wants one.
    fn snapshot_if_due(&mut self, done: &mut ApplyOutcome) {
        let (index, term) = self.last;
        let due = index.0 - self.snapshot_at.0 > self.parts.snapshot_count
            || self.bytes_since > self.parts.snapshot_bytes
            || self.snapshot_forced;
        if !due || index <= self.snapshot_at || index > self.parts.consistent_index {
            return;
        }
        self.snapshot_at = index;
        self.bytes_since = 0;
        self.snapshot_forced = false;
        done.snapshot = Some(self.parts.cluster.read(|state| DiskSnapshot::of(state, index, term)));
    }

    /// Regular work between entries, about every 500 ms: the storage version follows the cluster version, an alarm that
    /// did not come through is asked for again, and one that has lost its cause ends.
    ///
    /// # Errors
    /// As [`Applier::apply`].
    pub fn tick(&mut self, now: Duration, done: &mut ApplyOutcome) -> Result<(), ApplyError> {
        if now >= self.version_look {
            self.look_at_version(now)?;
        }
        self.space.retry(&self.parts, now, done);
        self.space.relieve(&self.parts, now, done);
        self.snapshot_if_due(done);
        Ok(())
    }

    /// A request was refused before the log, because it does not fit the quota: its client is answered once the alarm
    /// is raised.
    pub fn refuse_for_space(&mut self, waiter: u64, now: Duration, done: &mut ApplyOutcome) {
        self.space.refuse(waiter, &self.parts, now, done);
    }

    /// Asks for a disk snapshot at the newest applied entry (for tests and tools).
    pub fn force_snapshot(&mut self) {
        self.snapshot_forced = true;
    }

    /// The last entry applied, with its term.
    pub fn applied(&self) -> (RaftIndex, Term) {
        self.last
    }

    /// The writing half of the store, for the end of a compaction that the last life left behind and the like.
    pub fn writer(&mut self) -> &mut mvcc::Writer {
        &mut self.parts.writer
    }

    fn store_error(entry: &Committed, error: mvcc::MvccError) -> Result<Status, ApplyError> {
        match error.api() {
            Some(answer) => Ok(answer.into()),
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

/// What executing a request gave.
struct Outcome {
    /// The request's id; 0 if the answer is given elsewhere.
    waiter: u64,
    result: Result<Response, Status>,
    /// Whether the database had room for it.
    fits: bool,
}

impl Outcome {
    fn of(waiter: u64, result: Result<Response, Status>) -> Outcome {
        Outcome {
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
