//! Startup with `--auto-join` and without usable data: drives `member::join` until this member may start.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use config::InitialCluster;
use config::startup::Prepared;
use futures_util::future::join_all;
use http::{HeaderMap, HeaderValue};
use member::bootstrap::{self, ExistingCluster};
use member::cluster::Member;
use member::join::{Answer, Data, Step, next_step};
use net::fetch::CallError;
use telemetry::log::{self, field};

use super::RunError;
use super::open::Sockets;
use super::waiting::Waiting;
use crate::peer_client::calls::{RemoteCluster, members_from_json};
use crate::peer_client::healing::{APPLICANT, EMPTY, JOIN_PATH, JoinRequest};
use crate::peers::{Peers, join};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Listing an object store can cost money, and its result seldom changes.
const BACKUP_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Waits until this member may start, and prepares `config` for that.
pub async fn negotiate(
    (prepared, sockets, peers): (&Prepared, &Sockets, &Peers),
    config: &mut bootstrap::Config,
    data: Data,
) -> Result<(), RunError> {
    let initial = prepared.configured_cluster()?;
    config.initial_cluster = super::open::pairs(&initial);
    let applicant = RandomState::new().hash_one(&config.name);
    let mut headers = HeaderMap::from_iter([(APPLICANT, HeaderValue::from(applicant))]);
    headers.extend((data == Data::None).then_some((EMPTY, HeaderValue::from_static("true"))));
    let waiting = Waiting::start(sockets, prepared, &headers)?;
    let request = JoinRequest {
        name: config.name.clone(),
        peer_urls: config.peer_urls.clone(),
        applicant: applicant.to_string(),
    };
    loop {
        let others = initial.members().keys().filter(|name| **name != config.name);
        let answers = join_all(others.map(async |name| (name.clone(), probe(peers, &initial, name).await))).await;
        let (reason, pause) = match next_step(config, data, &answers) {
            Step::Form { is_first } => match check_backup(prepared, is_first).await {
                Ok(()) => {
                    log::info("starting as an initial member of a new cluster", &[]);
                    return Ok(());
                }
                Err(reason) => (reason, BACKUP_RETRY_INTERVAL),
            },
            Step::Start(cluster) => return start(peers, config, cluster).await,
            Step::Ask(cluster) => match ask(peers, &cluster, &request, config.request_timeout()).await {
                Ok(members) => return start(peers, config, ExistingCluster { members, ..cluster }).await,
                Err(reason) => (reason, 4 * RETRY_INTERVAL),
            },
            Step::Wait(reason) => (reason, RETRY_INTERVAL),
        };
        waiting.explain("waiting to join a cluster", &reason);
        tokio::time::sleep(pause).await;
    }
}

async fn start(peers: &Peers, config: &mut bootstrap::Config, cluster: ExistingCluster) -> Result<(), RunError> {
    let others: Vec<&Member> = cluster.members.iter().filter(|member| member.is_started()).collect();
    join::check_versions(peers, &others, PROBE_TIMEOUT).await?;
    log::info(
        "joining the running cluster",
        &[field("cluster-id", cluster.cluster_id.to_string())],
    );
    config.join(cluster);
    Ok(())
}

async fn probe(peers: &Peers, initial: &InitialCluster, name: &str) -> Answer {
    let existing = |RemoteCluster { id, members }| ExistingCluster { cluster_id: id, members };
    for url in initial.members()[name].iter().map(ToString::to_string) {
        match peers.members(&url, PROBE_TIMEOUT).await {
            Ok(remote) => {
                let has_run = remote.members.iter().any(|member| !member.client_urls.is_empty());
                // The member responds to this only after a linearizable read.
                if has_run
                    && peers.downgrade_enabled(&url, PROBE_TIMEOUT).await.is_ok()
                    && let Ok(remote) = peers.members(&url, PROBE_TIMEOUT).await
                {
                    return Answer::Current(existing(remote));
                }
                return Answer::Member(existing(remote));
            }
            Err(CallError::Answer(_)) if peers.waiting_header(&url, EMPTY, PROBE_TIMEOUT).await.is_some() => {
                return Answer::Empty;
            }
            Err(_) => {}
        }
    }
    Answer::Silent
}

/// Only the leader admits, and the membership does not say which member that is.
async fn ask(
    peers: &Peers,
    cluster: &ExistingCluster,
    request: &JoinRequest,
    timeout: Duration,
) -> Result<Vec<Member>, String> {
    let voters = cluster.members.iter().filter(|member| !member.is_learner);
    let urls = voters
        .flat_map(|member| &member.peer_urls)
        .filter(|url| !request.peer_urls.contains(url));
    let mut reasons = Vec::new();
    for url in urls {
        match peers.post_healing(url, (cluster.cluster_id, JOIN_PATH), request, timeout).await {
            Ok(members) => return members_from_json(&members).map_err(|error| format!("{url}: {error}")),
            Err(error) => reasons.push(error.to_string()),
        }
    }
    Err(format!("no leader admits this member ({})", reasons.join("; ")))
}

/// Empty members beside a backup have lost their data, and must not serve an empty cluster in its place.
async fn check_backup(prepared: &Prepared, is_first: bool) -> Result<(), String> {
    if !is_first || prepared.config.backup_to.is_empty() {
        return Ok(());
    }
    let target = prepared.config.backup_target()?.with_history(None);
    let shown = target.to_string();
    let listed = tokio::task::spawn_blocking(move || target.dirs())
        .await
        .map_err(|error| error.to_string())?;
    let dirs = listed.map_err(|error| format!("all members are empty, but {shown} cannot be listed: {error}"))?;
    if dirs.iter().any(|name| backup::HistoryName::parse(name).is_some()) {
        return Err(format!(
            "all members are empty, but {shown} holds a backup. Stop them, and run etcdutl snapshot restore {shown} for \
             each; or choose another --backup-to for an empty cluster"
        ));
    }
    Ok(())
}
