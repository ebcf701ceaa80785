//! Startup with `--auto-join` and without usable data: drives `member::join` until this member may start.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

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
use crate::peer_client::calls::members_from_json;
use crate::peer_client::healing::{APPLICANT, EMPTY, JoinRequest};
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
        is_trial: false,
    };
    let others = initial.members().iter().filter(|(name, _)| **name != config.name);
    let listed: Vec<(String, Vec<String>)> = others
        .map(|(name, urls)| (name.clone(), urls.iter().map(ToString::to_string).collect()))
        .collect();
    let listens_until = Instant::now() + config.election();
    let mut unlisted = BTreeSet::new();
    loop {
        let probed_at = Instant::now();
        let mut answers = probe_all(peers, &listed).await;
        if !answers.iter().any(is_member) {
            let urls: BTreeSet<String> = waiting.callers().into_iter().chain(unlisted.clone()).collect();
            let is_new = |url: &String| !listed.iter().any(|(_, urls)| urls.contains(url));
            let callers: Vec<_> = urls.into_iter().filter(is_new).map(|url| (url.clone(), vec![url])).collect();
            let more = probe_all(peers, &callers).await;
            // They stop calling once they have removed this member's former ID.
            unlisted.extend(more.iter().filter(|answer| is_member(answer)).map(|(url, _)| url.clone()));
            answers.extend(more);
        }
        let step = next_step(config, data, &answers);
        if step == (Step::Form { is_first: true }) && probed_at < listens_until {
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        }
        let (reason, pause) = match step {
            Step::Form { is_first } => match check_backup(prepared, is_first).await {
                Ok(()) => {
                    log::info("starting as an initial member of a new cluster", &[]);
                    return Ok(());
                }
                Err(reason) => (reason, BACKUP_RETRY_INTERVAL),
            },
            Step::Start(cluster) => return start(peers, config, cluster).await,
            Step::Ask(cluster) => {
                let asked =
                    peers.ask_to_join((cluster.cluster_id, &cluster.members), &request, config.request_timeout());
                match asked
                    .await
                    .and_then(|members| members_from_json(&members).map_err(|error| error.to_string()))
                {
                    Ok(members) => return start(peers, config, ExistingCluster { members, ..cluster }).await,
                    Err(reason) => (reason, 4 * RETRY_INTERVAL),
                }
            }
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

fn is_member((_, answer): &(String, Answer)) -> bool {
    matches!(answer, Answer::Member(_) | Answer::Current(_))
}

/// Each member has a name and its peer URLs.
async fn probe_all(peers: &Peers, members: &[(String, Vec<String>)]) -> Vec<(String, Answer)> {
    join_all(members.iter().map(async |(name, urls)| (name.clone(), probe(peers, urls).await))).await
}

async fn probe(peers: &Peers, urls: &[String]) -> Answer {
    for url in urls {
        match peers.members(url, PROBE_TIMEOUT).await {
            Ok(remote) => {
                let has_run = remote.members.iter().any(|member| !member.client_urls.is_empty());
                // The member responds to this only after a linearizable read.
                if has_run
                    && peers.downgrade_enabled(url, PROBE_TIMEOUT).await.is_ok()
                    && let Ok(remote) = peers.members(url, PROBE_TIMEOUT).await
                {
                    return Answer::Current(remote.into());
                }
                return Answer::Member(remote.into());
            }
            Err(CallError::Answer(_)) if peers.waiting_header(url, EMPTY, PROBE_TIMEOUT).await.is_some() => {
                return Answer::Empty;
            }
            Err(_) => {}
        }
    }
    Answer::Silent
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
