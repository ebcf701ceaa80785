//! Startup, step 1: binds the sockets, finds the other members, and opens the data directory.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use compat::url::Url;
use config::{Config, Feature, InitialCluster, Prepared};
use lifecycle::{Entry, Force, Note, OpenError, Ready, Startup};
use net::{ConnectionLimiter, Listener};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use telemetry::log::{self, field};
use world::{Clock, DynDisk, OsClock, OsDisk};

use super::RunError;
use crate::background::corruption;
use crate::peer_client::Peers;
use crate::peers::{join, preflight};

const VERSION_TIMEOUT: Duration = Duration::from_secs(2);

/// Bound listeners, each with its URL.
pub(crate) type Listeners = Vec<(Url, Listener)>;

/// All sockets of a member. Connections wait in the listen backlog until the member begins to accept them.
pub(crate) struct Sockets {
    pub peers: Listeners,
    pub clients: Listeners,
    /// `--listen-client-http-urls`, which do not serve gRPC.
    pub http_clients: Listeners,
    pub metrics: Listeners,
}

impl Sockets {
    pub(crate) fn open(config: &Config) -> Result<Sockets, RunError> {
        Ok(Sockets {
            peers: bind_all(&config.listen_peer_urls, config)?,
            clients: bind_all(&config.listen_client_urls, config)?,
            http_clients: bind_all(&config.listen_client_http_urls, config)?,
            metrics: bind_all(&config.listen_metrics_urls, config)?,
        })
    }

    /// Handles for one member, whose end leaves the sockets open.
    pub(crate) fn try_clone(&self) -> std::io::Result<Sockets> {
        let clone = |listeners: &Listeners| -> std::io::Result<Listeners> {
            listeners
                .iter()
                .map(|(url, listener)| Ok((url.clone(), listener.try_clone()?)))
                .collect()
        };
        Ok(Sockets {
            peers: clone(&self.peers)?,
            clients: clone(&self.clients)?,
            http_clients: clone(&self.http_clients)?,
            metrics: clone(&self.metrics)?,
        })
    }
}

pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

pub(crate) fn disk(config: &Config) -> DynDisk {
    let disk = if config.unsafe_no_fsync {
        OsDisk::without_sync()
    } else {
        OsDisk::default()
    };
    Arc::new(disk.locking_maps(config.memory_mlock))
}

/// Binds each distinct address once, even if several URLs name it.
fn bind_all(urls: &[Url], config: &Config) -> Result<Listeners, RunError> {
    let all = || {
        let clients = config.listen_client_urls.iter().chain(&config.listen_client_http_urls);
        clients.chain(&config.listen_peer_urls).chain(&config.listen_metrics_urls)
    };
    let is_first = |(at, url): &(usize, &Url)| urls[..*at].iter().all(|earlier| earlier.address() != url.address());
    urls.iter()
        .enumerate()
        .filter(is_first)
        .map(|(_, url)| {
            let listener = Listener::open(url, config.socket_reuse_port, all());
            Ok((url.clone(), listener.map_err(RunError::Listen)?))
        })
        .collect()
}

/// Logs the sizing for this host, and derives the connection limit from the file descriptor limit.
pub(crate) fn connection_limiter() -> Result<ConnectionLimiter, RunError> {
    log::info(
        "sized for this host",
        &[
            field("workers", host::workers()),
            field("reserved-file-descriptors", host::reserved_files()),
            field("cgroup-memory-limit-bytes", host::memory_limit().unwrap_or(0)),
            field("write-queue-bytes", host::memory_budget(member::limits::WRITE_BUDGET_BYTES)),
        ],
    );
    host::connection_limit().map(ConnectionLimiter::new).map_err(RunError::FileLimit)
}

/// A member whose data directory is open.
pub(crate) struct Opened {
    pub prepared: Prepared,
    pub config: lifecycle::Config,
    pub disk: DynDisk,
    pub clock: OsClock,
    pub peers: Peers,
    pub ready: Ready,
}

/// Runs [`lifecycle::start`], between the two checks that need the network.
pub(crate) async fn open(
    prepared: &Prepared,
    peers: &Peers,
    entry: Entry,
    force: Force,
) -> Result<Startup<Box<Opened>>, RunError> {
    let (clock, disk) = (OsClock::default(), disk(&prepared.config));
    let mut config = lifecycle::Config {
        force,
        ..member_config(prepared)
    };
    let entry = with_configured_urls(entry, &prepared.initial_cluster);
    check_versions(&config, &entry, peers).await?;
    if prepared.member_initialized {
        check_writable(&config)?;
    }
    let ready = match open_directory(&disk, prepared, &mut config, &entry, &clock).await? {
        Startup::Ready(ready) => *ready,
        Startup::Detour(event) => return Ok(Startup::Detour(event)),
    };
    if prepared.member_initialized && ready.quarantine.is_none() {
        let checked =
            corruption::check_before_start(peers, &ready.member.cluster, &ready.member.store, &prepared.config);
        checked.await.map_err(RunError::Corrupt)?;
    }
    Ok(Startup::Ready(Box::new(Opened {
        prepared: prepared.clone(),
        config,
        disk,
        clock,
        peers: peers.clone(),
        ready,
    })))
}

/// Replaces peer URLs with those of `--initial-cluster` that resolve to the same addresses, because the start compares
/// them as text.
fn with_configured_urls(mut entry: Entry, initial: &InitialCluster) -> Entry {
    let deadline = Instant::now() + config::RESOLVE_DEADLINE;
    if let Entry::AsEtcd {
        running: Some(cluster), ..
    } = &mut entry
    {
        for member in &mut cluster.members {
            if let Some(urls) = initial.same_urls(&member.peer_urls, deadline, config::log_resolving) {
                member.peer_urls = urls;
            }
        }
    }
    entry
}

async fn check_versions(config: &lifecycle::Config, entry: &Entry, peers: &Peers) -> Result<(), RunError> {
    let Some(others) = entry.fellows(config) else { return Ok(()) };
    match join::is_compatible(peers, &Vec::from_iter(&others), VERSION_TIMEOUT).await {
        true => Ok(()),
        false => Err(RunError::Incompatible),
    }
}

/// The member could otherwise serve until it needs a new file, such as the next WAL segment. The wording is etcd's.
fn check_writable(config: &lifecycle::Config) -> Result<(), OpenError> {
    for (kind, dir) in [
        ("WAL", config.wal_dir()),
        ("member", config.member_dir()),
        ("snapshot", config.snap_dir()),
    ] {
        // Opening the files reports any other error.
        if accessat(CWD, &dir, Access::WRITE_OK, AtFlags::EACCESS) == Err(Errno::ACCESS) {
            return Err(OpenError::Refused(format!(
                "cannot write to {kind} directory: {}: permission denied. Make this member's user its owner (chown)",
                dir.display()
            )));
        }
    }
    Ok(())
}

/// Logs what bootstrap found in the data directory, and what it did about it.
fn log_notes(notes: &[Note]) {
    for note in notes {
        match note {
            Note::RolledBack(detail) => log::warn(&note.to_string(), &[field("detail", detail)]),
            Note::V2Keys(_) | Note::LogRepaired(_) | Note::ForceSpent | Note::Registered(_) => {
                log::warn(&note.to_string(), &[])
            }
            _ => log::info(&note.to_string(), &[]),
        }
        if let Note::ForcedNewCluster { .. } = note {
            log::warn(
                "this member is now a cluster of its own, so remove --force-new-cluster. Never \
                 start the other members with their old data directories; move those aside. Then, one member at a \
                 time, add it again (etcdctl member add) and start it with an empty data directory and \
                 --initial-cluster-state=existing",
                &[],
            );
        }
    }
}

/// Waits, as etcd does, while another process holds the database.
async fn open_directory(
    disk: &DynDisk,
    prepared: &Prepared,
    config: &mut lifecycle::Config,
    entry: &Entry,
    clock: &OsClock,
) -> Result<Startup, RunError> {
    const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);
    /// A restarted member may briefly wait for its previous process to exit, which needs no warning.
    const LOCK_WARNING_DELAY: Duration = Duration::from_secs(1);
    let unix_ms = unix_time().as_millis() as u64;
    let mut warned = false;
    loop {
        let mut notes = Vec::new();
        let result = lifecycle::start(disk, config, entry, (clock.now(), unix_ms), &mut notes);
        log_notes(&notes);
        // The stored member has new URLs only once they are applied.
        if let Ok(Startup::Ready(ready)) = &result
            && !notes.iter().any(|note| matches!(note, Note::Registered(_)))
            && let Some(stored) = ready.member.cluster.member(ready.member.member_id)
        {
            let advertised = prepared.config.initial_advertise_peer_urls.iter().map(Url::to_string);
            preflight::warn_if_flags_differ(&stored, &config.name, &Vec::from_iter(advertised));
        }
        match result {
            Err(OpenError::DatabaseLocked(path)) => {
                if !warned && clock.now() > LOCK_WARNING_DELAY {
                    warned = true;
                    let holder = world::lock_holder(&path).unwrap_or_default();
                    log::warn(
                        "db file is flocked by another process, or taking too long",
                        &[field("path", path.display().to_string()), field("holder", holder)],
                    );
                }
                tokio::time::sleep(LOCK_POLL_INTERVAL).await;
            }
            Err(error @ OpenError::NoInitialCluster) => {
                config.initial_cluster = pairs(&prepared.configured_cluster()?);
                if config.initial_cluster.is_empty() {
                    return Err(error.into());
                }
            }
            result => return Ok(result?),
        }
    }
}

/// Each member's name with each of its peer URLs.
pub(crate) fn pairs(cluster: &InitialCluster) -> Vec<(String, String)> {
    let members = cluster.members().iter();
    members
        .flat_map(|(name, urls)| urls.iter().map(|url| (name.clone(), url.to_string())))
        .collect()
}

pub(crate) fn member_config(prepared: &Prepared) -> lifecycle::Config {
    let config = &prepared.config;
    let texts = |urls: &[Url]| urls.iter().map(Url::to_string).collect();
    let join_existing = config.initial_cluster_state == "existing";
    // As in etcd, a member that an operator has added finds itself by its entry in the list, whatever it advertises.
    let own_entry = prepared.initial_cluster.members().get(&config.name);
    let peer_urls = match own_entry {
        Some(listed) if join_existing && !config.auto_join => listed,
        _ => &config.initial_advertise_peer_urls,
    };
    // The start reports a ticket that is unreadable.
    let invitation = lifecycle::TicketFile::new(&disk(config), &config.data_dir_path().join("member")).invitation();
    let invited = config.own_peer_urls(&invitation.ok().flatten().unwrap_or_default().peer_urls);
    lifecycle::Config {
        name: config.name.clone(),
        data_dir: config.data_dir_path(),
        wal_dir: (!config.wal_dir.is_empty()).then(|| config.wal_dir_path()),
        peer_urls: if invited.is_empty() { texts(peer_urls) } else { invited },
        client_urls: if config.shadow {
            Vec::new()
        } else {
            texts(&config.advertise_client_urls)
        },
        initial_cluster: pairs(&prepared.initial_cluster),
        initial_cluster_token: config.initial_cluster_token.clone(),
        formation: 0,
        join_existing,
        existing: None,
        is_listed_by_dns: !config.discovery_srv.is_empty(),
        auto_join: config.auto_join,
        strict_bootstrap: config.strict_bootstrap && config.discovery_endpoints.is_empty(),
        is_shadow: config.shadow,
        names_others: config.names_others(),
        listed: pairs(&config::InitialCluster::parse(&config.initial_cluster).unwrap_or_default()),
        invitation: None,
        birth: api::Birth(RandomState::new().hash_one(&config.name)),
        agreed_birth: None,
        counted: Vec::new(),
        force: match (config.force_new_cluster, config.repeats_force()) {
            (false, _) => Force::No,
            (true, false) => Force::Once,
            (true, true) => Force::Twice,
        },
        force_bumps_revision: config.feature_gates.is_enabled(Feature::ForceBumpsRevision),
        decided: None,
        tick: config.heartbeat(),
        election_ticks: config.election_ticks() as u32,
        pre_vote: config.pre_vote,
        catch_up_entries: config.catchup_entries(),
        raft_log: lifecycle::RaftLog(Arc::new(log::RaftLines)),
        snapshot_count: config.entries_per_snapshot(),
        snapshot_bytes: host::memory_budget(member::limits::SNAPSHOT_BYTES),
        large_database_bytes: match config.feature_gates.is_enabled(Feature::FastStartup) {
            true => member::limits::LARGE_DATABASE_BYTES,
            false => u64::MAX,
        },
        max_snapshots: config.max_snapshots as usize,
        max_wals: config.max_wals as usize,
        quota_backend_bytes: config.quota_backend_bytes,
        backend_batch_limit: config.batch_limit(),
        compaction_batch_limit: config.compaction_batch(),
        max_learners: config.max_learners as usize,
        max_request_bytes: config.max_request_bytes as usize,
        wal_options: wal::Options::default(),
        lease_checkpoint: config.feature_gates.is_enabled(Feature::LeaseCheckpoint),
        lease_checkpoint_persist: config.feature_gates.is_enabled(Feature::LeaseCheckpointPersist),
        auth_token_ttl: config.token_ttl(),
    }
}
