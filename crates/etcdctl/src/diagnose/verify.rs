//! Collects the proof that members work and agree: linearizable reads, and hashes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::{HashKvRequest, RangeRequest};
use api::{Code, Error, MemberId};
use doctor::{Evidence, FailureKind, Hash, HashPlan, Probe, Read, RequestError};
use futures_util::future::join_all;

use super::members::{Candidate, Connection, Members, explain};

/// The console examines the cluster every few seconds, and must not make the members hash that often.
const HASH_LIFETIME: Duration = Duration::from_secs(60);
/// The least speed at which a member is expected to hash.
const HASHED_BYTES_PER_SECOND: u64 = 50 << 20;

/// The last hashes: when they were taken, of which members, and the result for each.
pub(crate) type HashCache = RefCell<Option<(Instant, Vec<String>, Vec<Result<Hash, RequestError>>)>>;

/// The linearizable reads at one endpoint.
#[derive(Default)]
pub(crate) struct Reads {
    pub list: Vec<Read>,
    /// How the last read of the list failed, if it did.
    pub last_failure: Option<FailureKind>,
}

/// Two reads at each endpoint. The second round follows the first, so it can return no older revision.
pub(crate) async fn read_twice(endpoints: &[Candidate]) -> Vec<Reads> {
    let at = async |endpoint: &Candidate| read(endpoint.connection.as_ref().ok()?).await;
    let mut all: Vec<Reads> = endpoints.iter().map(|_| Reads::default()).collect();
    for _ in 0..2 {
        let round = join_all(endpoints.iter().map(at)).await;
        for (reads, result) in all.iter_mut().zip(round) {
            if let Some((read, failure)) = result {
                reads.list.push(read);
                reads.last_failure = failure;
            }
        }
    }
    all
}

/// For a single key, a leasing proxy would write. Members do not count reads of this key as traffic.
pub(super) fn test_read() -> RangeRequest {
    RangeRequest {
        key: "health".into(),
        range_end: "health\0".into(),
        count_only: true,
        ..RangeRequest::default()
    }
}

/// One read, and how it failed if it did. `None` if the refusal says nothing about the member's health.
async fn read(connection: &Connection) -> Option<(Read, Option<FailureKind>)> {
    let started = Instant::now();
    let mut read = Read::default();
    let mut failure = None;
    match connection.client.range(&test_read()).await {
        Ok(response) => {
            let header = response.header?;
            (read.member, read.revision) = (MemberId(header.member_id).to_string(), header.revision);
        }
        Err(error) if error.is(Error::UserEmpty) => return None,
        Err(error) if matches!(error.code, Code::PermissionDenied | Code::Unauthenticated | Code::Unimplemented) => {
            return None;
        }
        Err(error) => {
            let error = explain(&error);
            read.error = error.to_string();
            failure = Some(error.kind);
        }
    }
    read.took_us = started.elapsed().as_micros() as u64;
    Some((read, failure))
}

/// Without gRPC or permission, `/health` makes the member itself read.
pub(crate) async fn read_by_http(connection: &Connection, probe: &mut Probe, last_failure: Option<FailureKind>) {
    // At a port that does not serve gRPC, an immediate error says nothing about the member.
    let is_conclusive = probe.status.is_some() || matches!(last_failure, None | Some(FailureKind::Timeout));
    let has_verdict = !probe.reads.is_empty() && is_conclusive;
    if probe.member_id().is_none() || has_verdict {
        return;
    }
    let started = Instant::now();
    let error = match connection
        .get("/health?exclude=NOSPACE")
        .await
        .map(|response| response.status().as_u16())
    {
        Ok(200) => Some(String::new()),
        Ok(503) => Some("/health reports a failure".to_owned()),
        Err(error) if error.kind == FailureKind::Timeout => Some(error.to_string()),
        _ => None,
    };
    probe.reads = Vec::from_iter(error.map(|error| Read {
        error,
        took_us: started.elapsed().as_micros() as u64,
        ..Read::default()
    }));
}

/// Adds the hashes that the `doctor` crate asks for. `endpoints` are those of the probes, in their order.
pub(crate) async fn add_hashes(members: &Members, endpoints: &[Candidate], evidence: &mut Evidence) {
    let plan = match doctor::plan_hashes(evidence) {
        Ok(Some(plan)) => plan,
        Ok(None) => return,
        Err(reason) => return evidence.hash_error = Some(RequestError::other(reason)),
    };
    let is_fresh = |(at, ids, _): &(Instant, Vec<String>, _)| at.elapsed() < HASH_LIFETIME && *ids == plan.members;
    let (at, ids, results) = match members.hashes.take().filter(is_fresh) {
        Some(cached) => cached,
        None => {
            let of_member = async |id: &String, revision| {
                let probes = endpoints.iter().zip(&evidence.probes);
                let own = probes
                    .filter(|(_, probe)| probe.reads.last().is_some_and(|read| read.member == *id) && !probe.is_proxy);
                let (endpoint, _) = own
                    .min_by_key(|(_, probe)| probe.is_intermediary())
                    .ok_or_else(|| RequestError::other("only a proxy reaches it"))?;
                let connection = endpoint.connection.as_ref().map_err(RequestError::other)?;
                hash(members, connection, &plan, revision).await
            };
            let ask = async |revision| join_all(plan.members.iter().map(|id| of_member(id, revision))).await;
            let mut results = ask(plan.revision).await;
            // A write or a compaction can reach the members while they are asked.
            let ranges =
                BTreeSet::from_iter(results.iter().flatten().map(|hash| (hash.revision, hash.compact_revision)));
            if let Some((oldest, _)) = ranges.first().filter(|_| ranges.len() > 1 && plan.scanned_bytes > 0) {
                results = ask(*oldest).await;
            }
            (Instant::now(), plan.members.clone(), results)
        }
    };
    evidence.hashes = results.iter().flatten().cloned().collect();
    evidence.hash_error = results.iter().find_map(|result| result.clone().err());
    // A member that has refused the connection may be back at the next examination.
    let is_refused = results
        .iter()
        .any(|result| result.as_ref().is_err_and(|it| it.kind == FailureKind::Refused));
    members.hashes.replace((!is_refused).then_some((at, ids, results)));
}

async fn hash(
    members: &Members,
    connection: &Connection,
    plan: &HashPlan,
    revision: i64,
) -> Result<Hash, RequestError> {
    let timeout = members.timeout() + Duration::from_secs((plan.scanned_bytes / HASHED_BYTES_PER_SECOND).min(600));
    let response = connection
        .client
        .with_timeout(Some(timeout))
        .hash_kv(&HashKvRequest { revision })
        .await;
    let response = response.map_err(|error| members.explain(&error))?;
    let header = response.header.unwrap_or_default();
    Ok(Hash {
        member: MemberId(header.member_id).to_string(),
        // The header can be from after the scan. Only etcd 3.5 omits `hash_revision`.
        revision: match (revision, response.hash_revision) {
            (0, 0) => header.revision,
            (0, hashed) => hashed,
            (asked, _) => asked,
        },
        compact_revision: response.compact_revision,
        hash: response.hash,
    })
}
