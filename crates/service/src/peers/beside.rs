//! Before a member goes on with its data: whether somebody else does already, as after a copy of the data directory,
//! and whether the members that `--force-new-cluster` gives up are really gone.

use std::time::Duration;

use api::ClusterId;
use member::cluster::{Cluster, Member};
use telemetry::log::{self, field};
use tokio::task::JoinSet;

use super::Peers;
use crate::peer_client::Own;

/// How long a process may take to say that it is this very member. As a rule it is this process, which does so at once.
const TWIN_LIMIT: Duration = Duration::from_secs(1);

/// Refuses to be a member twice: two processes with one vote would elect two leaders, and acknowledge what only one of
/// them has.
///
/// # Errors
/// The text that says who is there.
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

/// Says so when the data directory is that of a member with another name or address than the flags give: it may be
/// another one's.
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

/// Refuses to give members up that have a leader. Those that answer and have none within `limit` are no reason.
///
/// # Errors
/// The text that names one of them.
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
            // Answered only with a quorum.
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
