//! Queries the running members before this member's first start. For a new cluster, the result shows whether this
//! member was already bootstrapped, or is expected to join. For a join, it provides the membership, and the versions
//! are checked.
//!
//! As in etcd, the members are tried in turn. `lifecycle::bootstrap` assigns the IDs.

use std::time::{Duration, Instant};

use api::{ClusterId, MemberId};
use config::{Config, InitialCluster};
use futures_util::future::join_all;
use lifecycle::ExistingCluster;
use member::{Member, Version};
use net::CallError;
use telemetry::log::{self, error_field, field};

use crate::peer_client::{Peers, RemoteCluster, RemoteVersions};

/// The timeout per peer URL with `--initial-cluster-state=new`.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout per peer URL with `--initial-cluster-state=existing`.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The oldest cluster version that this server works with.
const MIN_CLUSTER_VERSION: Version = Version::new(3, 0, 0);

/// Why this member must not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    #[error("cannot fetch cluster info from peer urls: {0}")]
    Fetch(&'static str),
    #[error("incompatible with current running cluster")]
    Incompatible,
}

/// Fetches the membership from the other members of `--initial-cluster`. `None` for a new cluster in which none of them
/// responds yet.
///
/// # Errors
/// Only when joining an existing cluster: no member responds, or the cluster version is incompatible.
pub(crate) async fn fetch_existing_cluster(
    config: &Config,
    initial: &InitialCluster,
    peers: &Peers,
) -> Result<Option<ExistingCluster>, JoinError> {
    let mut urls: Vec<String> = initial
        .members()
        .iter()
        .filter(|(name, _)| **name != config.name)
        .flat_map(|(_, urls)| urls.iter().map(ToString::to_string))
        .collect();
    urls.sort();
    let local_urls = initial.members().get(&config.name);
    let cluster = if config.initial_cluster_state == "existing" {
        let cluster = fetch(peers, &urls).await.map_err(JoinError::Fetch)?;
        let mut cluster = with_configured_urls(cluster, initial);
        let is_local = |member: &&mut Member| {
            local_urls.is_some_and(|urls| urls.iter().any(|url| member.peer_urls.contains(&url.to_string())))
        };
        if let Some(own) = cluster.members.iter_mut().find(is_local)
            && own.is_started()
            && !own.has_run()
        {
            own.client_urls = fetch_current_entry(config, peers, &urls, cluster.cluster_id, own.id())
                .await?
                .client_urls;
        }
        cluster
    } else {
        let found = find_running(peers, &urls).await;
        let own_urls: Vec<String> = config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
        match found.map(|cluster| with_configured_urls(cluster, initial)) {
            Some(cluster) if cluster.awaits(&own_urls) => {
                log::info(
                    "joining the running cluster, which lists an unstarted member at this peer URL",
                    &[field("cluster-id", cluster.cluster_id.to_string())],
                );
                cluster
            }
            other => return Ok(other),
        }
    };
    let others: Vec<&Member> = cluster
        .members
        .iter()
        .filter(|member| {
            !local_urls
                .is_some_and(|local_urls| local_urls.iter().all(|url| member.peer_urls.contains(&url.to_string())))
        })
        .collect();
    check_versions(peers, &others, config.request_timeout()).await?;
    Ok(Some(cluster))
}

/// A lagging peer may have missed an initial member's whole run. So only a membership that follows a linearizable read
/// shows that there was none.
async fn fetch_current_entry(
    config: &Config,
    peers: &Peers,
    urls: &[String],
    cluster: ClusterId,
    own: MemberId,
) -> Result<Member, JoinError> {
    let deadline = Instant::now() + config.request_timeout();
    while Instant::now() < deadline {
        let statuses = join_all(urls.iter().map(|url| peers.status(url, config.election() + BOOTSTRAP_TIMEOUT))).await;
        let entry = statuses
            .into_iter()
            .flatten()
            .filter(|status| status.is_current)
            .filter_map(|status| status.cluster)
            .filter(|reported| reported.cluster_id == cluster)
            .flat_map(|reported| reported.members)
            .find(|member| member.id() == own);
        if let Some(entry) = entry {
            return Ok(entry);
        }
        tokio::time::sleep(config.heartbeat()).await;
    }
    Err(JoinError::Fetch(
        "no quorum confirms that this member has never run. Start the other members first; or, if you are certain that \
         it has never run, start it with --initial-cluster-state=new. In a restored cluster, restore the same snapshot \
         for it instead",
    ))
}

/// A peer that is empty or still starting knows less than the others, so its response is only the last resort.
async fn find_running(peers: &Peers, urls: &[String]) -> Option<RemoteCluster> {
    let mut starting = None;
    for url in urls {
        match peers.members(url, BOOTSTRAP_TIMEOUT).await {
            Ok(cluster) if cluster.members.iter().any(Member::has_run) => return Some(cluster),
            Ok(cluster) => starting = starting.or(Some(cluster)),
            Err(_) => {}
        }
    }
    starting
}

async fn fetch(peers: &Peers, urls: &[String]) -> Result<RemoteCluster, &'static str> {
    let mut failure = "could not retrieve cluster information from the given URLs";
    for url in urls {
        match peers.members(url, JOIN_TIMEOUT).await {
            Ok(cluster) if cluster.members.is_empty() => {
                failure = "failed to get raft cluster member(s) from the given URLs"
            }
            Ok(cluster) => return Ok(cluster),
            Err(error) => {
                let address = format!("{url}/members");
                let message = match error {
                    CallError::Answer(_) => "failed to unmarshal cluster response",
                    _ => "failed to get cluster response",
                };
                log::warn(message, &[field("address", address), error_field(&error)]);
            }
        }
    }
    Err(failure)
}

/// Replaces peer URLs with those of `--initial-cluster` that resolve to the same addresses, because bootstrap compares
/// URLs as text.
fn with_configured_urls(mut cluster: RemoteCluster, initial: &InitialCluster) -> ExistingCluster {
    let deadline = Instant::now() + config::RESOLVE_DEADLINE;
    for member in &mut cluster.members {
        if let Some(urls) = initial.same_urls(&member.peer_urls, deadline, config::log_resolving) {
            member.peer_urls = urls;
        }
    }
    cluster.into()
}

/// The timeout of the downgrade query. It is short, because the query needs a quorum that may not exist.
const DOWNGRADE_TIMEOUT: Duration = Duration::from_secs(1);

/// At least one member must report a cluster version, and all reported versions must be compatible.
pub(crate) async fn check_versions(peers: &Peers, others: &[&Member], timeout: Duration) -> Result<(), JoinError> {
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
            return Err(JoinError::Incompatible);
        }
        known = true;
    }
    if known { Ok(()) } else { Err(JoinError::Incompatible) }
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
