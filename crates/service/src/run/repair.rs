//! Startup with a damaged database: fetches a verified copy from another member, if `member::repair::plan` allows it.

use std::time::{Duration, Instant};

use api::{ClusterId, MemberId};
use config::InitialCluster;
use config::startup::Prepared;
use http::HeaderMap;
use member::bootstrap::{self, OpenError, repair};
use member::cluster::Member;
use member::repair::{Files, Obstacle, Quarantine, Situation, plan};
use member::snapshot::Incoming;
use prost::Message;
use telemetry::log::{self, display, error_field, field};
use wal::ReceivedDatabase;
use world::DynDisk;

use super::RunError;
use super::open::Sockets;
use super::waiting::Waiting;
use crate::background::repair::{log_obstacle, record, unix_time};
use crate::peer_client::healing::{IMAGE_PATH, MemberRequest, Offer, REPAIR_PATH};
use crate::peer_client::secret::SECRET_HASH;
use crate::peers::Peers;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The donor verifies its whole database first.
const OFFER_TIMEOUT: Duration = Duration::from_secs(600);
const PART_TIMEOUT: Duration = Duration::from_secs(60);
/// Parts grow from this size while they take less than [`PART_TIME`], so that no timeout depends on the link's speed.
const MIN_PART_BYTES: u64 = 32 << 10;
const PART_TIME: Duration = Duration::from_secs(1);

/// Returns whether the database was replaced. `patience` is how long to wait for the other members.
///
/// # Errors
/// The WAL is unusable too.
pub async fn replace_database(
    (prepared, sockets, peers): (&Prepared, &Sockets, &Peers),
    (disk, config): (&DynDisk, &bootstrap::Config),
    quarantine: &Quarantine,
    patience: Duration,
) -> Result<bool, RunError> {
    let identity = repair::identify(disk, config)?;
    let flag = InitialCluster::parse(&prepared.config.initial_cluster).unwrap_or_default();
    let mut urls = identity.peer_urls;
    // The default of the flag names a port that may be another process's.
    let is_set = flag.members().len() > 1;
    urls.extend(super::open::pairs(&flag).into_iter().map(|(_, url)| url).filter(|_| is_set));
    urls.retain(|url| !config.peer_urls.contains(url));
    urls.sort();
    urls.dedup();
    if urls.is_empty() {
        log_obstacle(Obstacle::TooFewMembers, &prepared.config);
        return Ok(false);
    }
    let waiting = Waiting::start(sockets, prepared, &HeaderMap::from_iter([(SECRET_HASH, peers.secret_hash())]))?;
    let (started, ids, files) = (Instant::now(), (identity.cluster, identity.member), config.repair_files(disk));
    loop {
        let mut members = peers.find_members(&urls, identity.cluster, config.election()).await;
        // With a wrong --wal-dir, this process would become another member.
        let is_own = |member: &Member| {
            member.name == config.name || member.peer_urls.iter().any(|url| config.peer_urls.contains(url))
        };
        members.retain(|member| member.id() != identity.member || is_own(member));
        let members = peers.survey(members, ids, config.election()).await;
        let situation = Situation {
            local: identity.member,
            evidence: quarantine.evidence,
            is_allowed: prepared.config.feature_gates.is_on("SelfRepair"),
            since_last_repair: files.since_last_repair(unix_time()),
            members: &members,
        };
        let donor = match plan(&situation) {
            Ok(donor) => members.iter().map(|(member, _)| member).find(|member| member.id() == donor),
            Err(obstacle) if obstacle.is_temporary() && started.elapsed() < patience => {
                waiting.explain("waiting to repair this member", &obstacle.to_string());
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            Err(obstacle) => {
                if obstacle == Obstacle::Repeated {
                    record_repeat(&files, quarantine).await;
                }
                log_obstacle(obstacle, &prepared.config);
                return Ok(false);
            }
        };
        // The detail can name a key, and any caller can read the explanation.
        log::warn("this member's database is damaged", &[field("detail", &quarantine.detail)]);
        waiting.explain(
            "repairing this member's database",
            "it is damaged; this member's log has the details",
        );
        for url in donor.iter().flat_map(|donor| &donor.peer_urls) {
            let installed = fetch(peers, url, ids, (disk, config)).await.and_then(|(image, file)| {
                repair::install(disk, config, (&image, file), quarantine, unix_time())
                    .map_err(|error: OpenError| error.to_string())
            });
            let Err(error) = installed else {
                let aside = display("damaged-files", &files.aside_dir().display());
                log::warn(
                    "repaired this member's database",
                    &[field("from", url), aside, field("took", started.elapsed())],
                );
                return Ok(true);
            };
            log::error(
                "failed to repair this member's database",
                &[field("from", url), error_field(&error)],
            );
        }
        return Ok(false);
    }
}

/// Without the record, a member that cannot start would repair itself once the day has passed.
pub async fn record_repeat(files: &Files, quarantine: &Quarantine) {
    if let Err(reason) = record(files, quarantine).await {
        log::error("this member may repair itself after a day", &[field("reason", reason)]);
    }
}

/// Stores a donor's image under a temporary name.
async fn fetch(
    peers: &Peers,
    url: &str,
    (cluster, member): (ClusterId, MemberId),
    (disk, config): (&DynDisk, &bootstrap::Config),
) -> Result<(Incoming, ReceivedDatabase), String> {
    let post = async |path, token, offset, length, timeout| {
        let request = MemberRequest {
            member: member.0,
            token,
            offset,
            length,
        };
        peers
            .post_healing(url, (cluster, path), &request, timeout)
            .await
            .map_err(|error| error.to_string())
    };
    let offer = Offer::decode(post(REPAIR_PATH, 0, 0, 0, OFFER_TIMEOUT).await?).map_err(|error| error.to_string())?;
    let image = Incoming::of(&offer.message);
    let download = async {
        let failed = |error: wal::SnapError| error.to_string();
        let mut file =
            ReceivedDatabase::begin(disk, config.snap_dir(), image.index().0, offer.token).map_err(failed)?;
        let (mut offset, mut length) = (0, MIN_PART_BYTES);
        while offset < offer.size {
            let asked = Instant::now();
            let part = post(IMAGE_PATH, offer.token, offset, length, PART_TIMEOUT).await?;
            let size = part.len() as u64;
            length = MIN_PART_BYTES.max(if asked.elapsed() < PART_TIME { 2 * size } else { size / 2 });
            if part.is_empty() {
                return Err(format!("{url}: the copy ends early"));
            }
            file.write(&part).map_err(failed)?;
            offset += size;
        }
        Ok(file)
    };
    let downloaded = download.await;
    // Otherwise the donor releases the image after a timeout.
    let _ = post(IMAGE_PATH, offer.token, offer.size, 0, config.election()).await;
    downloaded.map(|file| (image, file))
}
