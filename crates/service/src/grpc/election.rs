//! The Election service (`v3electionpb`): leader election for clients that lack clientv3's `concurrency` package.

use api::pb::etcdserverpb as pb;
use api::pb::mvccpb::{KeyValue, event::EventType};
use api::pb::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use api::{Code, Status};
use bytes::Bytes;
use http2::Encoded;

use super::inner::{Inner, Seen};
use super::session::{Session, below, oldest_below};
use super::streams::{Answers, Requests};
use super::{Method, decode};

fn refuse(text: &'static str) -> Status {
    Status::new(Code::Unknown, text)
}

const NO_LEADER: &str = "election: no leader";
const NO_KEY: &str = "\"leader\" field must be provided";

/// Handles Campaign. It responds once the client is the leader.
pub async fn campaign(inner: Inner, message: Bytes) -> Result<Encoded, Status> {
    let request: CampaignRequest = decode(message)?;
    let session = Session::open(inner, request.lease).await?;
    let place = session.clone().take_turn(request.name.clone(), request.value.clone()).await?;
    let leader = LeaderKey {
        name: request.name,
        key: place.key,
        rev: place.created,
        lease: session.lease,
    };
    Ok(Encoded::message(&CampaignResponse {
        header: place.header,
        leader: Some(leader),
    }))
}

/// Handles Proclaim: the leader updates its value without a new election.
pub async fn proclaim(inner: Inner, message: Bytes) -> Result<Encoded, Status> {
    let request: ProclaimRequest = decode(message)?;
    let leader = request.leader.ok_or_else(|| refuse(NO_KEY))?;
    let session = Session::open(inner, leader.lease).await?;
    let header = session.proclaim(&leader.key, leader.rev, request.value).await?;
    Ok(Encoded::message(&ProclaimResponse { header }))
}

/// Handles Resign. It succeeds without effect if the key no longer exists.
pub async fn resign(inner: Inner, message: Bytes) -> Result<Encoded, Status> {
    let request: ResignRequest = decode(message)?;
    let leader = request.leader.ok_or_else(|| refuse(NO_KEY))?;
    let session = Session::open(inner, leader.lease).await?;
    let left = session.leave(&leader.key, leader.rev).await?;
    Ok(Encoded::message(&ResignResponse { header: left.header }))
}

/// Handles Leader. The leader is the oldest key under the election's name.
pub async fn leader(inner: Inner, message: Bytes) -> Result<Encoded, Status> {
    let request: LeaderRequest = decode(message)?;
    let found: pb::RangeResponse = inner.call(Method::Range, &oldest_below(&request.name)).await?;
    let kv = found.kvs.into_iter().next().ok_or_else(|| refuse(NO_LEADER))?;
    Ok(Encoded::message(&LeaderResponse {
        header: found.header,
        kv: Some(kv),
    }))
}

/// Handles Observe: streams each leader and each of its proclamations, until the client cancels.
pub async fn observe(inner: Inner, mut requests: Requests, answers: Answers) -> Result<(), Status> {
    let request: LeaderRequest = decode(requests.only().await?)?;
    tokio::select! {
        result = tell_leaders(&inner, &request.name, &answers) => result,
        () = answers.closed() => Err(Status::new(Code::Canceled, "context canceled")),
    }
}

async fn tell_leaders(inner: &Inner, name: &[u8], answers: &Answers) -> Result<(), Status> {
    loop {
        let found: pb::RangeResponse = inner.call(Method::Range, &oldest_below(name)).await?;
        let header = found.header.unwrap_or_default();
        let told = match found.kvs.into_iter().next() {
            Some(leader) => Some((header, leader)),
            None => first_below(inner, name, header.revision + 1).await?,
        };
        let Some((header, leader)) = told else { continue };
        let (key, revision) = (leader.key.clone(), header.revision);
        tell(answers, header, leader).await?;
        follow(inner, key, revision + 1, answers).await?;
    }
}

async fn tell(answers: &Answers, header: pb::ResponseHeader, leader: KeyValue) -> Result<(), Status> {
    let response = LeaderResponse {
        header: Some(header),
        kv: Some(leader),
    };
    answers.send(Encoded::message(&response)).await
}

/// Waits for the first put under `name`, from `revision` on. `None` if that revision is compacted, so that the caller
/// must read the keys again.
async fn first_below(
    inner: &Inner,
    name: &[u8],
    revision: i64,
) -> Result<Option<(pb::ResponseHeader, KeyValue)>, Status> {
    let (key, range_end) = below(name);
    let mut watching = inner.watch(pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: revision,
        ..Default::default()
    });
    while let Seen::Events(answer) = watching.next().await? {
        let header = answer.header.unwrap_or_default();
        let mut puts = answer.events.into_iter().filter(|event| event.r#type == EventType::Put as i32);
        if let Some(kv) = puts.find_map(|event| event.kv) {
            // One watch response may span several revisions, so the header gets the revision of this event.
            let revision = kv.mod_revision;
            return Ok(Some((pb::ResponseHeader { revision, ..header }, kv)));
        }
    }
    Ok(None)
}

/// Streams a leader's proclamations until its key is deleted, or the watch hits a compaction.
async fn follow(inner: &Inner, key: Bytes, revision: i64, answers: &Answers) -> Result<(), Status> {
    let mut watching = inner.watch(pb::WatchCreateRequest {
        key,
        start_revision: revision,
        ..Default::default()
    });
    while let Seen::Events(answer) = watching.next().await? {
        let header = answer.header.unwrap_or_default();
        for event in answer.events {
            match event.kv {
                Some(kv) if event.r#type == EventType::Put as i32 => tell(answers, header, kv).await?,
                _ => return Ok(()),
            }
        }
    }
    Ok(())
}
