//! Election: campaigns, proclamations and observers of a leader by name, for clients that can't wait for keys by
//! themselves.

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

/// Answers a Campaign when the client leads.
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

/// Answers a Proclaim: the leader has another value.
pub async fn proclaim(inner: Inner, message: Bytes) -> Result<Encoded, Status> {
    let request: ProclaimRequest = decode(message)?;
    let leader = request.leader.ok_or_else(|| refuse(NO_KEY))?;
    let session = Session::open(inner, leader.lease).await?;
    let header = session.proclaim(&leader.key, leader.rev, request.value).await?;
    Ok(Encoded::message(&ProclaimResponse { header }))
}

/// Answers a Resign. Whoever does not lead has nothing to give back.
pub async fn resign(inner: Inner, message: Bytes) -> Result<Encoded, Status> {
    let request: ResignRequest = decode(message)?;
    let leader = request.leader.ok_or_else(|| refuse(NO_KEY))?;
    let session = Session::open(inner, leader.lease).await?;
    let left = session.leave(&leader.key, leader.rev).await?;
    Ok(Encoded::message(&ResignResponse { header: left.header }))
}

/// Answers a Leader.
pub async fn leader(inner: Inner, message: Bytes) -> Result<Encoded, Status> {
    let request: LeaderRequest = decode(message)?;
    let found: pb::RangeResponse = inner.call(Method::Range, &oldest_below(&request.name)).await?;
    let kv = found.kvs.into_iter().next().ok_or_else(|| refuse(NO_LEADER))?;
    Ok(Encoded::message(&LeaderResponse {
        header: found.header,
        kv: Some(kv),
    }))
}

/// Runs an Observe: tells each leader and each of its proclamations until the client is gone.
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

/// The first key that comes below a name; `None` when the keys have to be looked at again.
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
            // More may have happened in one answer: what is told is true as of this revision.
            let revision = kv.mod_revision;
            return Ok(Some((pb::ResponseHeader { revision, ..header }, kv)));
        }
    }
    Ok(None)
}

/// Tells what a leader proclaims until its key is deleted.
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
