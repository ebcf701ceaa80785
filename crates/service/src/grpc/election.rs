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

use super::internal_client::{InternalClient, WatchUpdate};
use super::session::{Session, oldest_key_request, prefix_range};
use super::streams::{Requests, Responses};
use super::{Method, decode};

fn election_error(text: &'static str) -> Status {
    Status::new(Code::Unknown, text)
}

const NO_LEADER: &str = "election: no leader";
const NO_KEY: &str = "\"leader\" field must be provided";

/// Handles Campaign. It responds once the client is the leader.
pub(crate) async fn campaign(client: InternalClient, message: Bytes) -> Result<Encoded, Status> {
    let request: CampaignRequest = decode(message)?;
    let session = Session::open(client, request.lease).await?;
    let (entry, _) = session
        .clone()
        .acquire(request.name.clone(), request.value, "election: session is expired")
        .await?;
    let leader = LeaderKey {
        name: request.name,
        key: entry.key,
        rev: entry.create_revision,
        lease: session.lease,
    };
    Ok(Encoded::message(&CampaignResponse {
        header: entry.header,
        leader: Some(leader),
    }))
}

/// Handles Proclaim: the leader updates its value without a new election.
pub(crate) async fn proclaim(client: InternalClient, message: Bytes) -> Result<Encoded, Status> {
    let request: ProclaimRequest = decode(message)?;
    let leader = request.leader.ok_or_else(|| election_error(NO_KEY))?;
    let session = Session::open(client, leader.lease).await?;
    let header = session.proclaim(&leader.key, leader.rev, request.value).await?;
    Ok(Encoded::message(&ProclaimResponse { header }))
}

/// Handles Resign. It succeeds without effect if the key no longer exists.
pub(crate) async fn resign(client: InternalClient, message: Bytes) -> Result<Encoded, Status> {
    let request: ResignRequest = decode(message)?;
    let leader = request.leader.ok_or_else(|| election_error(NO_KEY))?;
    let session = Session::open(client, leader.lease).await?;
    let deleted = session.release(&leader.key, leader.rev).await?;
    Ok(Encoded::message(&ResignResponse { header: deleted.header }))
}

/// Handles Leader. The leader is the oldest key under the election's name.
pub(crate) async fn leader(client: InternalClient, message: Bytes) -> Result<Encoded, Status> {
    let request: LeaderRequest = decode(message)?;
    let found: pb::RangeResponse = client.call(Method::Range, &oldest_key_request(&request.name)).await?;
    let kv = found.kvs.into_iter().next().ok_or_else(|| election_error(NO_LEADER))?;
    Ok(Encoded::message(&LeaderResponse {
        header: found.header,
        kv: Some(kv),
    }))
}

/// Handles Observe: streams each leader and each of its proclamations, until the client cancels.
pub(crate) async fn observe(
    client: InternalClient,
    mut requests: Requests,
    responses: Responses,
) -> Result<(), Status> {
    let request: LeaderRequest = decode(requests.single().await?)?;
    tokio::select! {
        result = stream_leaders(&client, &request.name, &responses) => result,
        () = responses.closed() => Err(Status::new(Code::Canceled, "context canceled")),
    }
}

async fn stream_leaders(client: &InternalClient, name: &[u8], responses: &Responses) -> Result<(), Status> {
    loop {
        let found: pb::RangeResponse = client.call(Method::Range, &oldest_key_request(name)).await?;
        let header = found.header.unwrap_or_default();
        let current = match found.kvs.into_iter().next() {
            Some(leader) => Some((header, leader)),
            None => wait_for_candidate(client, name, header.revision + 1).await?,
        };
        let Some((header, leader)) = current else { continue };
        let (key, revision) = (leader.key.clone(), header.revision);
        send_leader(responses, header, leader).await?;
        stream_proclamations(client, key, revision + 1, responses).await?;
    }
}

async fn send_leader(responses: &Responses, header: pb::ResponseHeader, leader: KeyValue) -> Result<(), Status> {
    let response = LeaderResponse {
        header: Some(header),
        kv: Some(leader),
    };
    responses.send(Encoded::message(&response)).await
}

/// Waits for the first put under `name`, from `revision` on. `None` if that revision is compacted, so that the caller
/// must read the keys again.
async fn wait_for_candidate(
    client: &InternalClient,
    name: &[u8],
    revision: i64,
) -> Result<Option<(pb::ResponseHeader, KeyValue)>, Status> {
    let (key, range_end) = prefix_range(name);
    let mut watch = client.watch(pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: revision,
        ..Default::default()
    });
    while let WatchUpdate::Events(response) = watch.next().await? {
        let header = response.header.unwrap_or_default();
        let mut puts = response.events.into_iter().filter(|event| event.r#type == EventType::Put as i32);
        if let Some(kv) = puts.find_map(|event| event.kv) {
            // One watch response may span several revisions, so the header gets the revision of this event.
            let revision = kv.mod_revision;
            return Ok(Some((pb::ResponseHeader { revision, ..header }, kv)));
        }
    }
    Ok(None)
}

/// Streams a leader's proclamations until its key is deleted, or the watch hits a compaction.
async fn stream_proclamations(
    client: &InternalClient,
    key: Bytes,
    revision: i64,
    responses: &Responses,
) -> Result<(), Status> {
    let mut watch = client.watch(pb::WatchCreateRequest {
        key,
        start_revision: revision,
        ..Default::default()
    });
    while let WatchUpdate::Events(response) = watch.next().await? {
        let header = response.header.unwrap_or_default();
        for event in response.events {
            match event.kv {
                Some(kv) if event.r#type == EventType::Put as i32 => send_leader(responses, header, kv).await?,
                _ => return Ok(()),
            }
        }
    }
    Ok(())
}
