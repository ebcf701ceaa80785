//! The Maintenance service: status, alarms, leadership transfer, defragmentation, hashes and snapshots.

use std::sync::Arc;
use std::time::Instant;

use api::limits::SNAPSHOT_CHUNK_BYTES;
use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::alarm_request::AlarmAction;
use api::{Code, MemberId, Status};
use aws_lc_rs::digest::{Context, SHA256};
use backend::{BackendError, VerifiedImage};
use bytes::Bytes;
use compat::sizes;
use http2::Encoded;
use member::{Body, Response, Urgency};
use prost::Message;
use telemetry::log::{self, field};

use super::decode;
use super::kv::unexpected_response;
use super::streams::{Requests, Responses};
use crate::auth::Caller;
use crate::node::{DatabaseCopy, Node};

fn unknown_error(error: impl std::fmt::Display) -> Status {
    Status::new(Code::Unknown, error.to_string())
}

/// Handles Status from local state, so it works without a quorum.
pub(crate) async fn status(node: Arc<Node>) -> Result<Encoded, Status> {
    let progress = &node.progress;
    let downgrade = node.cluster.downgrade();
    let mut errors = Vec::new();
    if progress.leader() == 0 {
        errors.push(api::Error::NoLeader.message().to_owned());
    }
    for alarm in node.alarms.list(pb::AlarmType::None) {
        let kind = pb::AlarmType::try_from(alarm.alarm)
            .map_or_else(|_| alarm.alarm.to_string(), |kind| kind.as_str_name().to_owned());
        errors.push(format!("memberID:{}  alarm:{kind}", alarm.member_id));
    }
    Ok(Encoded::message(&pb::StatusResponse {
        header: Some(node.header(0)),
        version: api::SERVER_VERSION.to_owned(),
        db_size: node.backend.size() as i64,
        leader: progress.leader(),
        raft_index: progress.committed().0,
        raft_term: progress.term().0,
        raft_applied_index: progress.applied().0,
        errors,
        db_size_in_use: node.backend.size_in_use() as i64,
        is_learner: node.cluster.is_local_learner(),
        storage_version: node.storage_version(),
        db_size_quota: node.quota.bytes() as i64,
        downgrade_info: Some(pb::DowngradeInfo {
            enabled: downgrade.enabled,
            target_version: downgrade.target_version,
        }),
    }))
}

/// Handles Alarm. Get, Activate and Deactivate all go through the Raft log.
pub(crate) async fn alarm(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let request: pb::AlarmRequest = decode(message.clone())?;
    match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => drop(node.callers.require_user(&caller).await?),
        Ok(AlarmAction::Activate | AlarmAction::Deactivate) => {
            node.callers.catch_up_for_jwt(&caller).await?;
            node.callers.require_root(&caller).await?;
        }
        Err(_) => {
            let text = format!("quorate: no alarm action {}", request.action);
            return Err(Status::new(Code::InvalidArgument, text));
        }
    }
    match node.proposer.propose(Body::Alarm, &message).await? {
        Response::Alarm(mut response) => {
            node.fill_header(&mut response.header);
            Ok(Encoded::message(&response))
        }
        other => Err(unexpected_response(&other)),
    }
}

/// Handles MoveLeader. It responds once this member knows the new leader.
pub(crate) async fn move_leader(node: Arc<Node>, message: Bytes) -> Result<Encoded, Status> {
    let request: pb::MoveLeaderRequest = decode(message)?;
    node.leadership.move_leader(MemberId(request.target_id)).await?;
    // etcd sends no header here.
    Ok(Encoded::message(&pb::MoveLeaderResponse { header: None }))
}

/// Handles Defragment. It responds once the free space is reclaimed. Other requests are served meanwhile.
pub(crate) async fn defragment(node: Arc<Node>) -> Result<Encoded, Status> {
    log::info("starting defragment", &[]);
    node.commits.defragment_after_readers().await?;
    log::info("finished defragment", &[]);
    Ok(Encoded::message(&pb::DefragmentResponse { header: None }))
}

/// Handles Hash: commits, and then hashes the whole database.
pub(crate) async fn hash(node: Arc<Node>, caller: Caller) -> Result<Encoded, Status> {
    node.commits.commit().await?;
    let task_node = node.clone();
    let scan = move || {
        let (node, started) = (task_node, Instant::now());
        let hash = node.backend.view().hash().map_err(unknown_error)?;
        node.metrics.mvcc_hash_duration_seconds.observe_duration(started.elapsed());
        Ok(Encoded::message(&pb::HashResponse {
            header: Some(node.header(0)),
            hash,
        }))
    };
    node.pools.scans.run(caller.client(), scan).await?
}

/// Handles HashKV: hashes the key-value history up to a revision.
pub(crate) async fn hash_kv(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let request: pb::HashKvRequest = decode(message)?;
    let task_node = node.clone();
    let scan = move || {
        let (node, started) = (task_node, Instant::now());
        let response = node
            .store
            .hash_kv(request.revision)
            .map_err(|error| node.damage.read_error(error))?;
        node.metrics.mvcc_hash_rev_duration_seconds.observe_duration(started.elapsed());
        Ok(Encoded::message(&pb::HashKvResponse {
            header: Some(node.header(0)),
            hash: response.hash,
            compact_revision: response.compact_revision,
            hash_revision: response.revision,
        }))
    };
    node.pools.scans.run(caller.client(), scan).await?
}

/// Snapshot messages per task on the read pool. Scheduling a task costs more than reading one message.
const CHUNKS_PER_TASK: usize = 2;

const STALE_WARNING: &str = "this snapshot may lack acknowledged writes, because no quorum has confirmed that this \
    member is current. Save one from a working member; without a quorum, etcdutl recover keeps more";

/// Handles Snapshot: streams the database file, then its SHA-256. Chunks are read as the client accepts them, so a slow
/// client holds no thread, and one slice of the file. Its read view does keep pages from being reused.
pub(crate) async fn snapshot(
    node: Arc<Node>,
    caller: Caller,
    mut requests: Requests,
    responses: Responses,
) -> Result<(), Status> {
    let _: pb::SnapshotRequest = decode(requests.single().await?)?;
    // A snapshot must also work without a quorum, because it may be the only way to save the data.
    let may_lack_writes = !node.leases.catch_up().await;
    if may_lack_writes {
        log::warn(STALE_WARNING, &[]);
    }
    node.commits.commit().await?;
    let started = Instant::now();
    let mut reader = SnapshotReader::new(&node);
    reader.may_lack_writes = may_lack_writes;
    let copy = DatabaseCopy::new(&node.copies, &node.backend.view(), Urgency::Hurried);
    copy.prepare(caller.client()).await?;
    let fields = [
        field("total-bytes", copy.size()),
        field("size", sizes::text(copy.size())),
        field("storage-version", reader.version.clone()),
    ];
    log::info("sending database snapshot to client", &fields);
    while !reader.is_done {
        responses.ready().await?;
        let next = move |image: &mut VerifiedImage| {
            let chunks: Result<Vec<_>, _> =
                (0..CHUNKS_PER_TASK).map_while(|_| reader.next(image).transpose()).collect();
            Ok((reader, chunks?))
        };
        let chunks;
        (reader, chunks) = copy.run(caller.client(), next).await?;
        for chunk in chunks {
            responses.send(chunk).await?;
        }
    }
    let took = started.elapsed();
    node.metrics.disk_backend_snapshot_duration_seconds.observe_duration(took);
    log::info(
        "successfully sent database snapshot to client",
        &[&fields[..], &[field("took", took)]].concat(),
    );
    Ok(())
}

/// Reads one view of the database file as a sequence of `SnapshotResponse` messages.
struct SnapshotReader {
    version: String,
    offset: u64,
    hash: Context,
    is_done: bool,
    may_lack_writes: bool,
}

impl SnapshotReader {
    fn new(node: &Node) -> SnapshotReader {
        SnapshotReader {
            version: node.storage_version(),
            offset: 0,
            hash: Context::new(&SHA256),
            is_done: false,
            may_lack_writes: false,
        }
    }

    /// The next message. The last one holds the SHA-256 of all preceding data.
    fn next(&mut self, image: &mut VerifiedImage) -> Result<Option<Encoded>, BackendError> {
        if self.is_done {
            return Ok(None);
        }
        let remaining = image.size() - self.offset;
        let blob = if remaining == 0 {
            self.is_done = true;
            self.hash.clone().finish().as_ref().to_vec()
        } else {
            let mut chunk = vec![
                0;
                usize::try_from(remaining)
                    .map_or(SNAPSHOT_CHUNK_BYTES, |remaining| remaining.min(SNAPSHOT_CHUNK_BYTES))
            ];
            image.read(self.offset, &mut chunk)?;
            self.hash.update(&chunk);
            self.offset += chunk.len() as u64;
            chunk
        };
        let response = pb::SnapshotResponse {
            header: None,
            remaining_bytes: image.size() - self.offset,
            blob: Bytes::from(blob),
            version: self.version.clone(),
        };
        if self.is_done && self.may_lack_writes {
            let text = STALE_WARNING.to_owned();
            let parts = [response.encode_to_vec(), api::SnapshotWarning { text }.encode_to_vec()];
            return Ok(Some(Encoded::from(parts.concat())));
        }
        Ok(Some(Encoded::message(&response)))
    }
}
