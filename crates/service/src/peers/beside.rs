//! Checks before a member resumes with its data: that no other process runs as this member, as after a copy of the data
//! directory, and that the members that `--force-new-cluster` abandons have no leader.

use std::time::Duration;

use api::ClusterId;
use member::cluster::{Cluster, Member};
use telemetry::log::{self, field};
use tokio::task::JoinSet;

use super::Peers;
use crate::peer_client::Own;

/// The timeout for probing this member's own peer URLs. Usually this process responds there, immediately.
const TWIN_LIMIT: Duration = Duration::from_secs(1);

/// Fails if another process already runs as this member. Two processes with one vote could elect two leaders, and
/// acknowledge writes that only one of them has.
///
/// # Errors
/// A message for the operator, with the other process's URL.
pub async fn check_alone(peers: &Peers, cluster: &Cluster, life: u64) -> Result<(), String> {
    let own = Own {
        cluster: cluster.cluster_id(),
        id: cluster.local_id(),
        life,
    };
    let members = cluster.members();
    let Some(member) = members.iter().find(|member| member.id() == own.id).filter(|_| members.len() > 1) else {
        return Ok(());
    };
    for url in &member.peer_urls {
        match peers.life(url, own.cluster, own.id, TWIN_LIMIT).await {
            Ok(Some(life)) if life != own.life => {
                return Err(format!(
                    "member {} ({}) is already running at {url}: this data directory is a copy of that member's. Start \
                     this member with its own data directory; if that is lost, remove the member (etcdctl member \
                     remove), add it again (etcdctl member add), and start it with the printed settings and an empty \
                     directory",
                    own.id, member.name
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Warns if the name or peer URLs in the data directory differ from the flags, because the directory may belong to
/// another member.
pub fn compare(own: &Member, name: &str, peer_urls: &[String]) {
    let moved = own.peer_urls.iter().all(|url| !peer_urls.contains(url));
    if own.is_started() && (own.name != name || moved) {
        log::warn(
            "the data directory belongs to a member whose name or peer URLs differ from the flags",
            &[
                field("local-member-id", own.id().to_string()),
                field("member-name", &own.name),
                field("member-peer-urls", own.peer_urls.clone()),
                field("name", name),
                field("initial-advertise-peer-urls", peer_urls.to_vec()),
            ],
        );
    }
}

/// Fails if a member that `--force-new-cluster` would abandon still has a leader. Members that are reachable but find
/// no leader within `timeout` do not prevent startup.
///
/// # Errors
/// A message for the operator, which names that member.
pub async fn check_given_up(
    peers: &Peers,
    cluster: ClusterId,
    others: &[Member],
    limit: Duration,
) -> Result<(), String> {
    let mut asked = JoinSet::new();
    for (member, url) in others
        .iter()
        .flat_map(|member| member.peer_urls.iter().map(move |url| (member, url)))
    {
        let (peers, member, url) = (peers.clone(), member.clone(), url.clone());
        asked.spawn(async move {
            let there = peers.members(&url, limit).await.ok()?;
            // This endpoint does a linearizable read, so it succeeds only with a quorum.
            let leads_on = there.id == cluster && peers.downgrade_enabled(&url, limit).await.is_ok();
            leads_on.then_some((member, url, there))
        });
    }
    while let Some(answer) = asked.join_next().await {
        if let Ok(Some((member, url, there))) = answer {
            let names: Vec<&str> = there.members.iter().map(|member| member.name.as_str()).collect();
            return Err(format!(
                "--force-new-cluster: the cluster still has a leader, according to {url}, the address of member {} \
                 ({}); its members are {}. This member would start a second cluster, without the writes that it has \
                 missed. Start it without the flag; if it was removed, add it again (etcdctl member add). To abandon \
                 the running cluster anyway, stop its members, or give the flag twice (--force-new-cluster \
                 --force-new-cluster)",
                member.id(),
                member.name,
                names.join(", ")
            ));
        }
    }
    Ok(())
}
