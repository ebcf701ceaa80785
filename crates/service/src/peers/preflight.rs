//! Checks before a member resumes with its data: that no other process runs as this member, as after a copy of the data
//! directory, and that the members that a recovery abandons have no leader.

use std::time::Duration;

use api::{ClusterId, MemberId};
use lifecycle::{ExistingCluster, LineageFiles, Rivals};
use member::{Cluster, Member};
use telemetry::log::{self, field};
use tokio::task::JoinSet;

use crate::peer_client::{LocalIdentity, Peers};

/// The timeout for probing this member's own peer URLs. Usually this process responds there, immediately.
const DUPLICATE_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

const OVERRIDE: &str = "give the flag twice (--force-new-cluster --force-new-cluster) for one start. The other \
                        members may then stop, but that is not certain, so keep them down";

/// Fails if another process already runs as this member. Two processes with one vote could elect two leaders, and
/// acknowledge writes that only one of them has.
///
/// # Errors
/// A message for the operator, with the other process's URL.
pub(crate) async fn check_no_duplicate(peers: &Peers, cluster: &Cluster, incarnation: u64) -> Result<(), String> {
    let local = LocalIdentity {
        cluster: cluster.cluster_id(),
        id: cluster.local_id(),
        life: incarnation,
    };
    let members = cluster.members();
    let Some(member) = members.iter().find(|member| member.id() == local.id).filter(|_| members.len() > 1) else {
        return Ok(());
    };
    for url in &member.peer_urls {
        match peers.probe_incarnation(url, local.cluster, local.id, DUPLICATE_PROBE_TIMEOUT).await {
            Ok(Some(incarnation)) if incarnation != local.life => {
                return Err(format!(
                    "member {} ({}) is already running at {url}: this data directory is a copy of that member's. Start \
                     this member with its own data directory; if that is lost, remove the member (etcdctl member \
                     remove), add it again (etcdctl member add), and start it with the printed settings and an empty \
                     directory",
                    local.id, member.name
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Warns if the name or peer URLs in the data directory differ from the flags, because the directory may belong to
/// another member.
pub(crate) fn warn_if_flags_differ(stored: &Member, name: &str, peer_urls: &[String]) {
    let moved = stored.peer_urls.iter().all(|url| !peer_urls.contains(url));
    if stored.is_started() && (stored.name != name || moved) {
        log::warn(
            "the data directory belongs to a member whose name or peer URLs differ from the flags",
            &[
                field("local-member-id", stored.id().to_string()),
                field("member-name", &stored.name),
                field("member-peer-urls", stored.peer_urls.clone()),
                field("name", name),
                field("initial-advertise-peer-urls", peer_urls.to_vec()),
                field(
                    "advice",
                    "if this member has moved, register its new peer URLs with etcdctl member update",
                ),
            ],
        );
    }
}

/// Fails if a member that `--force-new-cluster` would abandon still has a leader. Members that are reachable but find
/// no leader within `timeout` do not prevent startup.
///
/// # Errors
/// A message for the operator, which names that member.
pub(crate) async fn check_others_have_no_leader(
    peers: &Peers,
    cluster: ClusterId,
    others: &[Member],
    timeout: Duration,
) -> Result<(), String> {
    match find_leader(peers, &Rivals::of_forced(cluster, others), timeout).await {
        Some(found) => Err(format!(
            "--force-new-cluster: {found}. Start it without the flag; if it was removed, add it again (etcdctl member \
             add). To abandon the running cluster anyway, stop its members, or {OVERRIDE}"
        )),
        None => Ok(()),
    }
}

/// As [`check_others_have_no_leader`], for the first start on the result of `etcdutl recover`.
pub(crate) async fn check_recovered(
    peers: &Peers,
    rivals: &Rivals,
    files: &LineageFiles,
    timeout: Duration,
) -> Result<(), String> {
    match find_leader(peers, rivals, timeout).await {
        Some(found) => Err(format!(
            "this data directory is the result of etcdutl recover, but {found}. To keep the running cluster, move this \
             directory aside, and put the original one back or replace the member (etcdctl member replace). To abandon \
             it anyway, stop its members, and run `{}`; or {OVERRIDE}",
            files.retry_command()
        )),
        None => Ok(()),
    }
}

/// Describes a rival that has a leader.
async fn find_leader(peers: &Peers, rivals: &Rivals, timeout: Duration) -> Option<String> {
    let mut probes = JoinSet::new();
    for member in &rivals.members {
        for url in &member.peer_urls {
            let (peers, rivals, member, url) = (peers.clone(), rivals.clone(), member.clone(), url.clone());
            probes.spawn(async move {
                let remote = ExistingCluster::from(peers.members(&url, timeout).await.ok()?);
                let lineage = peers.lineage(&url, timeout).await;
                // This endpoint does a linearizable read, so it succeeds only with a quorum.
                let has_leader =
                    rivals.include(&remote, lineage.as_ref()) && peers.downgrade_enabled(&url, timeout).await.is_ok();
                has_leader.then_some((member, url, remote))
            });
        }
    }
    loop {
        if let Ok(Some((member, url, remote))) = probes.join_next().await? {
            let names: Vec<&str> = remote.members.iter().map(|member| member.name.as_str()).collect();
            return Some(format!(
                "the cluster still has a leader, according to {url}, the address of member {} ({}); its members are {}. \
                 This member would start a second cluster, without the writes that it has missed",
                MemberId(member.id),
                member.name,
                names.join(", ")
            ));
        }
    }
}
