//! Checks the versions of the running members before this one joins them. As in etcd, the members are tried in turn.

use std::time::Duration;

use api::MemberId;
use member::{Member, Version};
use net::CallError;
use telemetry::log::{self, error_field, field};

use crate::peer_client::{Peers, RemoteVersions};

/// The oldest cluster version that this server works with.
const MIN_CLUSTER_VERSION: Version = Version::new(3, 0, 0);
/// The timeout of the downgrade query. It is short, because the query needs a quorum that may not exist.
const DOWNGRADE_TIMEOUT: Duration = Duration::from_secs(1);

/// At least one member must report a cluster version, and all reported versions must be compatible.
pub(crate) async fn is_compatible(peers: &Peers, others: &[&Member], timeout: Duration) -> bool {
    let local = Version::server_minor();
    let mut allowed = MIN_CLUSTER_VERSION..=local;
    // Skips the downgrade query if the quorum needs the joining member, as when a cluster grows from one to two.
    let started = others.iter().filter(|member| member.is_started()).count();
    let has_quorum = started > others.len().div_ceil(2);
    let downgrade_timeout = timeout.min(DOWNGRADE_TIMEOUT);
    for member in others.iter().filter(|_| has_quorum) {
        // During a downgrade, only a member of the target version may join.
        if let Some(is_enabled) =
            first_response(member, |url| async move { peers.downgrade_enabled(&url, downgrade_timeout).await }).await
        {
            if is_enabled {
                let next = Version::new(local.major, local.minor + 1, 0);
                allowed = next..=next;
            }
            break;
        }
    }
    let mut known = false;
    for member in others {
        let Some(RemoteVersions { server, cluster }) =
            first_response(member, |url| async move { peers.version(&url, timeout).await }).await
        else {
            log::warn("failed to get version of remote peer", &[id_field(member.id())]);
            continue;
        };
        let Ok(version) = cluster.parse::<Version>() else {
            log::warn(
                "failed to parse cluster version of remote member",
                &[id_field(member.id()), field("remote-member-cluster-version", &cluster)],
            );
            continue;
        };
        if !allowed.contains(&version.without_patch()) {
            log::warn(
                "cluster version of remote member is not compatible",
                &[
                    id_field(member.id()),
                    field("remote-member-server-version", &server),
                    field("remote-member-cluster-version", &cluster),
                    field("minimum-cluster-version-supported", allowed.start().to_string()),
                    field("maximum-cluster-version-supported", allowed.end().to_string()),
                ],
            );
            return false;
        }
        known = true;
    }
    known
}

fn id_field(id: MemberId) -> log::Field<'static> {
    field("remote-member-id", id.to_string())
}

/// Tries the member's peer URLs in turn, and returns the first successful response.
async fn first_response<T, F>(member: &Member, request: impl Fn(String) -> F) -> Option<T>
where
    F: Future<Output = Result<T, CallError>>,
{
    for url in &member.peer_urls {
        match request(url.clone()).await {
            Ok(response) => return Some(response),
            Err(error) => log::warn("failed to reach the peer URL", &[field("address", url), error_field(&error)]),
        }
    }
    None
}
