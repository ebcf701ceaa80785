//! Applies key-value and lease requests.

use std::time::Duration;

use api::pb::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, LeaseCheckpointRequest,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse,
    ResponseHeader, TxnRequest, TxnResponse,
};
use api::{Code, LeaseId, Status};

use super::{Applier, ApplyError, ApplyOutcome, Execution, Response};
use crate::cluster::Version;
use crate::entry::Committed;

/// The inner error goes to the client. The outer one is fatal to the process.
type Executed<T> = Result<Result<T, Status>, ApplyError>;

/// From this cluster version on, every member persists lease checkpoints.
const CHECKPOINTS_PERSISTED_FROM: Version = Version::new(3, 6, 0);

pub(super) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision,
        ..ResponseHeader::default()
    })
}

impl Applier {
    fn if_complete<T>(&mut self, response: T) -> Result<T, Status> {
        let Some(error) = self.parts.writer.take_unreadable() else {
            return Ok(response);
        };
        let text = format!("etcdserver: the write was applied, but its response cannot be read: {error}");
        Err(Status::new(Code::Unavailable, text))
    }

    pub(super) fn put(&mut self, entry: &Committed, request: &PutRequest) -> Executed<PutResponse> {
        match self.parts.writer.put(request, &mut self.parts.leases) {
            Ok(response) => Ok(self.if_complete(response)),
            Err(error) => Applier::store_error(entry, error).map(Err),
        }
    }

    pub(super) fn delete_range(
        &mut self,
        entry: &Committed,
        request: &DeleteRangeRequest,
    ) -> Executed<DeleteRangeResponse> {
        match self.parts.writer.delete_range(request, &mut self.parts.leases) {
            Ok(response) => Ok(self.if_complete(response)),
            Err(error) => Applier::store_error(entry, error).map(Err),
        }
    }

    pub(super) fn txn(&mut self, entry: &Committed, request: &TxnRequest) -> Executed<TxnResponse> {
        match self.parts.writer.txn(request, &mut self.parts.leases) {
            Ok(response) => Ok(self.if_complete(response)),
            Err(error) => Applier::store_error(entry, error).map(Err),
        }
    }

    /// The compaction takes effect for readers at once, and its deletes run in the background. For a physical
    /// compaction, the gRPC handler waits for them.
    pub(super) fn compact(
        &mut self,
        entry: &Committed,
        id: u64,
        request: &CompactionRequest,
        outcome: &mut ApplyOutcome,
    ) -> Result<Execution, ApplyError> {
        let job = match self.parts.writer.compact(request.revision) {
            Ok(job) => job,
            Err(error) => return Ok(Execution::of(id, Err(Applier::store_error(entry, error)?))),
        };
        outcome.compactions.push(job);
        let response = CompactionResponse {
            header: header(self.parts.writer.revision()),
        };
        Ok(Execution::of(id, Ok(Response::Compaction(response))))
    }

    pub(super) fn lease_grant(
        &mut self,
        now: Duration,
        request: &LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, Status> {
        let id = LeaseId(request.id);
        let ttl = self.parts.leases.grant(id, request.ttl, now, self.parts.writer.batch())?;
        Ok(LeaseGrantResponse {
            header: header(self.parts.writer.revision()),
            id: id.0,
            ttl,
            error: String::new(),
        })
    }

    /// Deletes the lease and its keys in one transaction. That creates one revision, or none if there are no keys.
    pub(super) fn lease_revoke(
        &mut self,
        entry: &Committed,
        request: &LeaseRevokeRequest,
    ) -> Executed<LeaseRevokeResponse> {
        let writer = &mut self.parts.writer;
        let keys = match self.parts.leases.revoke(LeaseId(request.id), writer.batch()) {
            Ok(keys) => keys,
            Err(error) => return Ok(Err(error.into())),
        };
        if !keys.is_empty() {
            writer.delete_keys(&keys).map_err(|error| ApplyError::Store {
                index: entry.index.0,
                error,
            })?;
        }
        self.revoked_keys = keys;
        Ok(Ok(LeaseRevokeResponse {
            header: header(writer.revision()),
        }))
    }

    pub(super) fn lease_checkpoint(&mut self, now: Duration, request: &LeaseCheckpointRequest) -> Response {
        let persist = self.parts.lease_checkpoint_persist
            || self.cluster_version().is_some_and(|v| v >= CHECKPOINTS_PERSISTED_FROM);
        for checkpoint in &request.checkpoints {
            let batch = self.parts.writer.batch();
            self.parts
                .leases
                .checkpoint(LeaseId(checkpoint.id), checkpoint.remaining_ttl, persist, now, batch);
        }
        Response::Done
    }
}
