//! Checks before a member resumes with its data: that no other process runs as this member, as after a copy of the data
//! directory.

use std::time::Duration;

use member::{Cluster, Member};
use telemetry::log::{self, field};

use crate::peer_client::Peers;

/// The timeout for probing this member's own peer URLs. Usually this process responds there, immediately.
const DUPLICATE_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Fails if another process already runs as this member. Two processes with one vote could elect two leaders, and
/// acknowledge writes that only one of them has.
///
/// # Errors
/// A message for the operator, with the other process's URL.
pub(crate) async fn check_no_duplicate(peers: &Peers, cluster: &Cluster, incarnation: u64) -> Result<(), String> {
    let (cluster_id, id) = (cluster.cluster_id(), cluster.local_id());
    let members = cluster.members();
    let Some(member) = members.iter().find(|member| member.id() == id).filter(|_| members.len() > 1) else {
        return Ok(());
    };
    for url in &member.peer_urls {
        match peers.probe_incarnation(url, cluster_id, id, DUPLICATE_PROBE_TIMEOUT).await {
            Ok(Some(other)) if other != incarnation => {
                return Err(format!(
                    "member {} ({}) is already running at {url}: this data directory is a copy of that member's. Start \
                     this member with its own data directory; if that is lost, remove the member (etcdctl member \
                     remove), add it again (etcdctl member add), and start it with the printed settings and an empty \
                     directory",
                    id, member.name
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
