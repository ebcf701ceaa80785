//! Whether all members hold the same data: their hashes are compared, and who differs raises an alarm.
//!
//! Three checks, as in etcd: one before the start (`InitialCorruptCheck`), one of all data at regular times
//! (`--corrupt-check-time`), and one of what compactions have hashed anyway (`CompactHashCheck`). Never repairs
//! anything.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::pb::etcdserverpb::alarm_request::AlarmAction;
use api::pb::etcdserverpb::{AlarmRequest, AlarmType};
use api::{MemberId, Status};
use member::cluster::{Cluster, Version};
use member::propose::Body;
use mvcc::HashKv;
use prost::Message;
use telemetry::log::{self, Field, error_field, field};
use tokio::task::JoinSet;

use crate::node::{Node, store_error};
use crate::peers::{Peers, RemoteHash};
use crate::threads::Client;

/// From this cluster version on, all releases hash alike; older ones differ among themselves in what they delete.
const HASHED_ALIKE_FROM: Version = Version::new(3, 6, 0);

/// A member and its answer, if it gave one.
type Told = (MemberId, Option<RemoteHash>);

/// Asks all other members for their hash up to a revision.
async fn ask(peers: &Peers, cluster: &Cluster, revision: i64, limit: Duration) -> Vec<Told> {
    let mut asked = JoinSet::new();
    for member in cluster.members() {
        if member.id() == cluster.local_id() || member.peer_urls.is_empty() {
            continue;
        }
        let (peers, cluster) = (peers.clone(), cluster.clone());
        asked.spawn(async move {
            for url in &member.peer_urls {
                match peers.hash_kv(url, cluster.cluster_id(), revision, limit).await {
                    Ok(hash) => return (member.id(), Some(hash)),
                    Err(error) => log::warn(
                        "failed hash kv request",
                        &[
                            field("local-member-id", cluster.local_id().to_string()),
                            field("requested-revision", revision),
                            field("remote-peer-endpoint", url),
                            error_field(&error),
                        ],
                    ),
                }
            }
            (member.id(), None)
        });
    }
    let mut told = asked.join_all().await;
    told.sort_by_key(|(id, _)| *id);
    told
}

/// Compares the data of a member that is about to start with that of the others. Who can't be asked, or is not as far,
/// says nothing.
///
/// # Errors
/// etcd's text when another member has other data.
pub async fn check_before_start(
    peers: &Peers,
    cluster: &Cluster,
    store: &mvcc::Store,
    limit: Duration,
) -> Result<(), String> {
    let local = field("local-member-id", cluster.local_id().to_string());
    log::info("starting initial corruption check", &[local.clone(), field("timeout", limit)]);
    let own = store
        .hash_kv(0)
        .map_err(|error| format!("{} failed to fetch hash ({error})", cluster.local_id()))?;
    let told = ask(peers, cluster, own.revision, limit).await;
    let mut differ = false;
    for (id, hash) in told.iter().filter_map(|(id, hash)| Some((id, hash.as_ref()?))) {
        if hash.hash == own.hash {
            continue;
        }
        let comparable = hash.compact_revision == own.compact_revision;
        differ |= comparable;
        let text = match comparable {
            true => "found different hash values from remote peer",
            false => "found different compact revision values from remote peer",
        };
        log::warn(
            text,
            &[
                local.clone(),
                field("local-member-revision", own.revision),
                field("local-member-compact-revision", own.compact_revision),
                field("local-member-hash", own.hash),
                field("remote-peer-id", id.to_string()),
                field("remote-peer-revision", hash.header.revision),
                field("remote-peer-compact-revision", hash.compact_revision),
                field("remote-peer-hash", hash.hash),
            ],
        );
    }
    if differ {
        return Err(format!("{} found data inconsistency with peers", cluster.local_id()));
    }
    log::info("initial corruption checking passed; no corruption", &[local]);
    Ok(())
}

/// Compares all data at this interval, where this member leads; never for 0. Runs as long as the process.
pub async fn check_regularly(node: Arc<Node>, interval: Duration) {
    if interval.is_zero() {
        return;
    }
    loop {
        tokio::time::sleep(interval).await;
        if node.leads()
            && let Err(status) = check_all(&node).await
        {
            log::warn("failed to check hash KV", &[error_field(&status.message)]);
        }
    }
}

async fn hash_now(node: &Arc<Node>) -> Result<HashKv, Status> {
    let store = node.store.clone();
    let scans = &node.pools.scans;
    scans.run(Client::Itself, move || store.hash_kv(0).map_err(store_error)).await?
}

async fn check_all(node: &Arc<Node>) -> Result<(), Status> {
    let before = hash_now(node).await?;
    let told = ask(&node.peers, &node.cluster, before.revision, node.limits.request_timeout).await;
    // What a member that has led on meanwhile has committed is here by now.
    node.read_index().await?;
    let after = hash_now(node).await?;
    if let Some((id, reason)) = first_odd(node.member_id, before, after, &told) {
        log::warn(reason, &[field("member-id", id.to_string()), field("revision", before.revision)]);
        raise(node, id).await;
    }
    let checked = told.iter().filter(|(_, hash)| hash.is_some()).count();
    log::info("finished peer corruption check", &[field("number-of-peers-checked", checked)]);
    Ok(())
}

/// The first member whose data can't be right, and why. `before` is what the others were asked to compare with; `after`
/// was taken once all that they may know was applied here.
fn first_odd(own: MemberId, before: HashKv, after: HashKv, told: &[Told]) -> Option<(MemberId, &'static str)> {
    if after.revision == before.revision
        && after.compact_revision == before.compact_revision
        && after.hash != before.hash
    {
        return Some((own, "found hash mismatch"));
    }
    let answered = told.iter().filter_map(|(id, hash)| Some((*id, hash.as_ref()?)));
    answered
        .filter_map(|(id, hash)| {
            let reason = if hash.header.revision > after.revision {
                "revision from follower must be less than or equal to leader's"
            } else if hash.compact_revision > after.compact_revision {
                "compact revision from follower must be less than or equal to leader's"
            } else if hash.compact_revision == before.compact_revision && hash.hash != before.hash {
                "same compact revision then hashes must match"
            } else {
                return None;
            };
            Some((id, reason))
        })
        .next()
}

/// Compares what compactions have hashed, where this member leads. Runs as long as the process.
///
/// Costs nothing but a question to each member for each compaction, so it runs unless it is turned off (`asked_for` is
/// `Some(false)`). Not asked for, it waits until no member is left whose release may hash otherwise: a false alarm
/// would close the cluster.
pub async fn check_compactions(node: Arc<Node>, interval: Duration, asked_for: Option<bool>) {
    if asked_for == Some(false) {
        return;
    }
    let mut checked = 0;
    loop {
        tokio::time::sleep(interval).await;
        let alike = node.cluster.version().is_some_and(|version| version >= HASHED_ALIKE_FROM);
        if node.leads() && (alike || asked_for == Some(true)) {
            checked = check_hashes(&node, checked).await;
        }
    }
}

/// Looks at the compactions behind `checked`, newest first, until all members have told theirs of one; the newest that
/// is settled.
async fn check_hashes(node: &Arc<Node>, checked: i64) -> i64 {
    let hashes = node.store.compaction_hashes();
    let mut seen = 0;
    for hash in hashes.into_iter().filter(|hash| hash.revision > checked) {
        let told = ask(&node.peers, &node.cluster, hash.revision, node.limits.request_timeout).await;
        seen += 1;
        match judge(node.member_id, hash, &told) {
            Verdict::Unknown => {}
            Verdict::Equal => return finished(hash.revision, seen),
            Verdict::Corrupt(ids) => {
                let fields: [Field<'_>; 3] = [
                    field("revision", hash.revision),
                    field("leader-hash", hash.hash),
                    field("member-ids", ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")),
                ];
                log::error("Detected compaction hash mismatch", &fields);
                for id in ids {
                    raise(node, id).await;
                }
                return finished(hash.revision, seen);
            }
        }
    }
    if seen > 0 { finished(checked, seen) } else { checked }
}

fn finished(checked: i64, seen: i64) -> i64 {
    log::info("finished compaction hash check", &[field("number-of-hashes-checked", seen)]);
    checked
}

/// What the members' hashes of one compaction say.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// Somebody did not answer, or has compacted otherwise.
    Unknown,
    Equal,
    /// Those who differ from the majority; member 0 where there is none.
    Corrupt(Vec<MemberId>),
}

fn judge(own: MemberId, hash: HashKv, told: &[Told]) -> Verdict {
    let mut by_hash = BTreeMap::from([(hash.hash, vec![own])]);
    let mut answered = 0;
    for (id, other) in told {
        if let Some(other) = other.as_ref().filter(|other| other.compact_revision == hash.compact_revision) {
            answered += 1;
            by_hash.entry(other.hash).or_default().push(*id);
        }
    }
    if by_hash.len() == 1 {
        return if answered == told.len() { Verdict::Equal } else { Verdict::Unknown };
    }
    let quorum = told.len().div_ceil(2) + 1;
    let majority = by_hash.iter().find(|(_, ids)| ids.len() >= quorum).map(|(hash, _)| *hash);
    Verdict::Corrupt(match majority {
        Some(right) => by_hash
            .into_iter()
            .filter(|(hash, _)| *hash != right)
            .flat_map(|(_, ids)| ids)
            .collect(),
        None => vec![MemberId(0)],
    })
}

async fn raise(node: &Arc<Node>, id: MemberId) {
    if node.alarms.is_raised(id, AlarmType::Corrupt) {
        return;
    }
    let request = AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id: id.0,
        alarm: AlarmType::Corrupt as i32,
    };
    if let Err(status) = node.propose(Body::Alarm, &request.encode_to_vec()).await {
        // The next check finds it again.
        log::error("failed to raise a corruption alarm", &[error_field(&status.message)]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::RemoteHeader;

    const OWN: MemberId = MemberId(1);

    fn own(hash: u32, revision: i64, compact_revision: i64) -> HashKv {
        HashKv {
            hash,
            revision,
            compact_revision,
        }
    }

    fn told(id: u64, hash: u32, revision: i64, compact_revision: i64) -> Told {
        let answer = RemoteHash {
            header: RemoteHeader { revision },
            hash,
            compact_revision,
            hash_revision: revision,
        };
        (MemberId(id), Some(answer))
    }

    #[test]
    fn the_majority_is_right() {
        let at = own(7, 10, 5);
        let peer = |id, hash| told(id, hash, 12, 5);
        let corrupt = |ids: &[u64]| Verdict::Corrupt(ids.iter().copied().map(MemberId).collect());
        assert_eq!(judge(OWN, at, &[]), Verdict::Equal);
        assert_eq!(judge(OWN, at, &[peer(2, 7), peer(3, 7)]), Verdict::Equal);
        assert_eq!(judge(OWN, at, &[peer(2, 7), (MemberId(3), None)]), Verdict::Unknown);
        assert_eq!(
            judge(OWN, at, &[peer(2, 7), told(3, 8, 12, 4)]),
            Verdict::Unknown,
            "compacted otherwise"
        );
        assert_eq!(judge(OWN, at, &[peer(2, 7), peer(3, 8)]), corrupt(&[3]));
        assert_eq!(judge(OWN, at, &[peer(2, 8), peer(3, 8)]), corrupt(&[1]), "the leader itself");
        assert_eq!(judge(OWN, at, &[peer(2, 8)]), corrupt(&[0]), "one of two, nobody knows which");
        assert_eq!(judge(OWN, at, &[peer(2, 8), (MemberId(3), None)]), corrupt(&[0]));
        assert_eq!(judge(OWN, at, &[peer(2, 7), peer(3, 7), peer(4, 8)]), corrupt(&[4]));
        assert_eq!(judge(OWN, at, &[peer(2, 7), peer(3, 8), peer(4, 8)]), corrupt(&[0]));
    }

    #[test]
    fn what_can_not_be() {
        let (before, after) = (own(7, 10, 5), own(9, 12, 5));
        let odd = |after, told: &[Told]| first_odd(OWN, before, after, told).map(|(id, _)| id.0);
        assert_eq!(odd(after, &[told(2, 7, 10, 5), told(3, 7, 12, 5), (MemberId(4), None)]), None);
        assert_eq!(odd(after, &[told(2, 7, 13, 5)]), Some(2), "ahead of the leader");
        assert_eq!(odd(after, &[told(2, 7, 10, 6)]), Some(2), "compacted further than the leader");
        assert_eq!(odd(after, &[told(2, 7, 10, 5), told(3, 8, 10, 5)]), Some(3));
        assert_eq!(odd(after, &[told(2, 8, 10, 4)]), None, "compacted less: nothing to compare");
        assert_eq!(odd(own(8, 10, 5), &[]), Some(1), "two answers to one question");
    }
}
