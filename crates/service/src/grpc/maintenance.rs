//! The Maintenance service: status, alarms, leadership transfer, defragmentation, hashes and snapshots.

use std::sync::Arc;
use std::time::Instant;

use api::limits::SNAPSHOT_CHUNK_BYTES;
use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::alarm_request::AlarmAction;
use api::{Code, MemberId, Status};
use backend::ReadView;
use bytes::Bytes;
use compat::sizes;
use http2::Encoded;
use member::apply::Response;
use member::propose::Body;
use sha2::{Digest, Sha256};
use telemetry::log::{self, field};

use super::decode;
use super::kv::unexpected;
use super::streams::{Answers, Requests};
use crate::auth::Caller;
use crate::node::{Node, storage_version, store_error};

fn internal(error: impl std::fmt::Display) -> Status {
    Status::new(Code::Unknown, error.to_string())
}

/// Handles Status from local state, so it works without a quorum.
pub async fn status(node: Arc<Node>) -> Result<Encoded, Status> {
    let progress = node.progress();
    let downgrade = node.cluster().downgrade();
    let mut errors = Vec::new();
    if progress.leader() == 0 {
        errors.push(api::Error::NoLeader.message().to_owned());
    }
    for alarm in node.alarms().list(pb::AlarmType::None) {
        let kind = pb::AlarmType::try_from(alarm.alarm)
            .map_or_else(|_| alarm.alarm.to_string(), |kind| kind.as_str_name().to_owned());
        errors.push(format!("memberID:{}  alarm:{kind}", alarm.member_id));
    }
    Ok(Encoded::message(&pb::StatusResponse {
        header: Some(node.header(0)),
        version: api::SERVER_VERSION.to_owned(),
        db_size: node.backend().size() as i64,
        leader: progress.leader(),
        raft_index: progress.committed().0,
        raft_term: progress.term().0,
        raft_applied_index: progress.applied().0,
        errors,
        db_size_in_use: node.backend().size_in_use() as i64,
        is_learner: node.cluster().is_local_learner(),
        storage_version: storage_version(&node),
        db_size_quota: node.quota().bytes() as i64,
        downgrade_info: Some(pb::DowngradeInfo {
            enabled: downgrade.enabled,
            target_version: downgrade.target_version,
        }),
    }))
}

/// Handles Alarm. Get, Activate and Deactivate all go through the Raft log.
pub async fn alarm(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let request: pb::AlarmRequest = decode(message.clone())?;
    match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => drop(node.require_user(&caller).await?),
        Ok(AlarmAction::Activate | AlarmAction::Deactivate) => {
            node.catch_up_for_jwt(&caller).await?;
            node.require_root(&caller).await?;
        }
        Err(_) => {
            let text = format!("quorate: no alarm action {}", request.action);
            return Err(Status::new(Code::InvalidArgument, text));
        }
    }
    match node.propose(Body::Alarm, &message).await? {
        Response::Alarm(mut answer) => {
            node.complete(&mut answer.header);
            Ok(Encoded::message(&answer))
        }
        other => Err(unexpected(&other)),
    }
}

/// Handles MoveLeader. It responds once this member knows the new leader.
pub async fn move_leader(node: Arc<Node>, message: Bytes) -> Result<Encoded, Status> {
    let request: pb::MoveLeaderRequest = decode(message)?;
    node.move_leader(MemberId(request.target_id)).await?;
    // etcd sends no header here.
    Ok(Encoded::message(&pb::MoveLeaderResponse { header: None }))
}

/// Handles Defragment. It responds once the free space is reclaimed. Other requests are served meanwhile.
pub async fn defragment(node: Arc<Node>) -> Result<Encoded, Status> {
    log::info("starting defragment", &[]);
    node.defragment().await?;
    log::info("finished defragment", &[]);
    Ok(Encoded::message(&pb::DefragmentResponse { header: None }))
}

/// Handles Hash: commits, and then hashes the whole database.
pub async fn hash(node: Arc<Node>, caller: Caller) -> Result<Encoded, Status> {
    node.commit().await?;
    let here = node.clone();
    let scan = move || {
        let (node, begun) = (here, Instant::now());
        let hash = node.backend().view().hash().map_err(internal)?;
        node.metrics().mvcc_hash_duration_seconds.observe_duration(begun.elapsed());
        Ok(Encoded::message(&pb::HashResponse {
            header: Some(node.header(0)),
            hash,
        }))
    };
    node.pools().scans.run(caller.client(), scan).await?
}

/// Handles HashKV: hashes the key-value history up to a revision.
pub async fn hash_kv(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let request: pb::HashKvRequest = decode(message)?;
    let here = node.clone();
    let scan = move || {
        let (node, begun) = (here, Instant::now());
        let answer = node.store().hash_kv(request.revision).map_err(store_error)?;
        node.metrics().mvcc_hash_rev_duration_seconds.observe_duration(begun.elapsed());
        Ok(Encoded::message(&pb::HashKvResponse {
            header: Some(node.header(0)),
            hash: answer.hash,
            compact_revision: answer.compact_revision,
            hash_revision: answer.revision,
        }))
    };
    node.pools().scans.run(caller.client(), scan).await?
}

/// Snapshot messages per task on the read pool. Scheduling a task costs more than reading one message.
const PIECES: usize = 2;

/// Handles Snapshot: streams the database file, then its SHA-256. Chunks are read as the client accepts them, so a slow
/// client holds no thread and no buffer. Its read view does keep pages from being reused.
pub async fn snapshot(node: Arc<Node>, caller: Caller, mut requests: Requests, answers: Answers) -> Result<(), Status> {
    let _: pb::SnapshotRequest = decode(requests.only().await?)?;
    node.commit().await?;
    let begun = Instant::now();
    let mut image = Image::new(&node);
    let about = [
        field("total-bytes", image.view.image_size()),
        field("size", sizes::text(image.view.image_size())),
        field("storage-version", image.version.clone()),
    ];
    log::info("sending database snapshot to client", &about);
    while !image.is_done {
        answers.ready().await?;
        let next = move || {
            let pieces: Result<Vec<_>, _> = (0..PIECES).map_while(|_| image.next().transpose()).collect();
            (image, pieces)
        };
        let pieces;
        (image, pieces) = node.pools().reads.run(caller.client(), next).await?;
        for piece in pieces? {
            answers.send(piece).await?;
        }
    }
    let took = begun.elapsed();
    node.metrics().disk_backend_snapshot_duration_seconds.observe_duration(took);
    log::info(
        "successfully sent database snapshot to client",
        &[&about[..], &[field("took", took)]].concat(),
    );
    Ok(())
}

/// Reads one view of the database file as a sequence of `SnapshotResponse` messages.
struct Image {
    view: ReadView,
    version: String,
    at: u64,
    hash: Sha256,
    is_done: bool,
}

impl Image {
    fn new(node: &Node) -> Image {
        Image {
            view: node.backend().view(),
            version: storage_version(node),
            at: 0,
            hash: Sha256::new(),
            is_done: false,
        }
    }

    /// The next message. The last one holds the SHA-256 of all preceding data.
    fn next(&mut self) -> Result<Option<Encoded>, Status> {
        if self.is_done {
            return Ok(None);
        }
        let left = self.view.image_size() - self.at;
        let blob = if left == 0 {
            self.is_done = true;
            self.hash.finalize_reset().to_vec()
        } else {
            let mut piece =
                vec![0; usize::try_from(left).map_or(SNAPSHOT_CHUNK_BYTES, |left| left.min(SNAPSHOT_CHUNK_BYTES))];
            self.view.read_image(self.at, &mut piece).map_err(internal)?;
            self.hash.update(&piece);
            self.at += piece.len() as u64;
            piece
        };
        Ok(Some(Encoded::message(&pb::SnapshotResponse {
            header: None,
            remaining_bytes: self.view.image_size() - self.at,
            blob: Bytes::from(blob),
            version: self.version.clone(),
        })))
    }
}
