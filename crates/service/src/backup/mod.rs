//! Runs `backup::uploader` for `--backup-to`: one thread steps it, and one thread per lane waits for the target. No
//! request waits for any of them.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `driver` | steps the uploader and runs its effects |
//! | `entries` | reads the WAL |
//! | `snapshots` | pins, streams and spools a view of the database |
//! | `missing` | without `--backup-to`: remembers that the cluster has had a backup |
//! | `hold` | keeps the WAL segments that are still needed |

mod driver;
mod entries;
mod hold;
pub(crate) mod missing;
mod snapshots;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ::backup::{Observation, Position, Status, Target};
use api::pb::quorate::BackupStatusResponse;
use member::{BackupKind, Body};
use parking_lot::Mutex;
use telemetry::log::{self, field};
use tokio::sync::{Notify, oneshot};
use world::DynDisk;

use crate::node::{BackupControl, Commits, Copies, Damage, Diagnostics, Local, Proposer, Reads};
use driver::{Driver, Input};
pub(crate) use hold::WalHold;
use snapshots::Pinned;

/// The time between observations, and so the usual precision of `--to-time`.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// How long an observation waits for a quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a clean shutdown waits for the last entries to be uploaded.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// A backup that lags by more than this is logged.
const LATE_SECONDS: u64 = 60;
const OVERLAYFS_MAGIC: i128 = 0x794c_7630;

#[derive(Clone)]
pub(crate) struct Settings {
    pub target: Target,
    /// The time between snapshots.
    pub interval: Duration,
    pub keep: Duration,
    pub disk: DynDisk,
    pub member_dir: PathBuf,
    pub wal_dir: PathBuf,
}

/// The state that the gRPC handlers share with the backup's threads.
#[derive(Clone)]
pub(crate) struct Handle {
    target: String,
    started: Instant,
    inputs: Sender<Input>,
    status: Arc<Mutex<Status>>,
    pinned: Arc<Pinned>,
    /// See [`::backup::Effect::Extend`].
    extension: Arc<Notify>,
}

/// The parts of the member that the backup uses.
pub(crate) struct Source {
    pub local: Arc<Local>,
    pub reads: Arc<Reads>,
    pub proposer: Arc<Proposer>,
    pub commits: Arc<Commits>,
    pub damage: Arc<Damage>,
    pub copies: Arc<Copies>,
    pub diagnostics: Arc<Diagnostics>,
}

/// The running backup.
pub(crate) struct Backup {
    source: Arc<Source>,
    handle: Handle,
    flushed: Receiver<()>,
}

/// Starts the backup of a member.
pub(crate) fn start(source: Arc<Source>, settings: Settings, hold: Arc<WalHold>) -> std::io::Result<Backup> {
    let target = settings.target.to_string();
    let fields = [
        field("target", &target),
        field("snapshot-interval", settings.interval),
        field("keep", settings.keep),
    ];
    log::info("backing up continuously", &fields);
    let history_warning = settings
        .target
        .history()
        .map(|name| format!("members choose their own history: /{name} is ignored"));
    for warning in settings.target.warnings().iter().chain(&history_warning) {
        log::warn("part of --backup-to has no effect", &[field("problem", warning)]);
    }
    if let Some(directory) = settings.target.directory() {
        let source = source.clone();
        // A file system can hang.
        tokio::task::spawn_blocking(move || source.local.metrics.backup_ephemeral.set(is_overlay(&directory).into()));
    }
    let ((inputs, received), (done, flushed)) = (channel(), channel());
    let handle = Handle {
        target,
        started: Instant::now(),
        inputs,
        status: Arc::default(),
        pinned: Arc::default(),
        extension: Arc::default(),
    };
    let member_dir = settings.member_dir.clone();
    let mut driver = Driver::new(&source, settings, handle.clone(), hold)?;
    // The first status needs the saved state and the time, or it would hide the lag from before the restart.
    handle.observe(&source, None);
    driver.publish_first_status(&received);
    source.diagnostics.set_backup(handle.clone());
    tokio::spawn(sample(source.clone(), handle.clone()));
    tokio::spawn(extend(source.clone(), handle.extension.clone()));
    tokio::spawn(monitor(source.clone(), handle.clone(), member_dir));
    host::spawn_thread("backup", move || {
        driver.run(&received);
        let _ = done.send(());
    })?;
    Ok(Backup { source, handle, flushed })
}

fn is_overlay(path: &Path) -> bool {
    let stat = path.ancestors().find_map(|path| rustix::fs::statfs(path).ok());
    stat.is_some_and(|stat| i128::from(stat.f_type) == OVERLAYFS_MAGIC)
}

impl Backup {
    /// Uploads every applied entry, unless the target fails or takes too long.
    pub(crate) fn stop(self) {
        let last = self.handle.observe(&self.source, None);
        self.handle.send(Input::Stop);
        let _ = self.flushed.recv_timeout(FLUSH_TIMEOUT);
        let restorable = self.handle.status.lock().restorable.map_or(0, |position| position.index);
        if restorable < last.index {
            let fields = [field("applied-index", last.index), field("restorable-index", restorable)];
            log::warn("shutting down before the backup has this member's last entries", &fields);
        }
    }
}

impl Handle {
    fn send(&self, input: Input) {
        // The driver is gone only after a stop.
        let _ = self.inputs.send(input);
    }

    fn observe(&self, source: &Source, confirmed: Option<Duration>) -> Position {
        let (position, members) = (source.local.progress.position(), source.local.cluster.members());
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let ids = members.iter().map(|member| member.id);
        let applied = Position {
            index: position.index.0,
            revision: position.revision,
        };
        let observation = Observation {
            at: self.started.elapsed(),
            wall: u64::try_from(wall.as_millis()).unwrap_or(u64::MAX),
            applied,
            consistent_index: position.consistent_index.0,
            confirmed,
            rank: ::backup::uploader_rank(source.local.member_id.0, source.local.progress.leader(), ids),
            is_alone: members.len() == 1,
            do_peers_encrypt: (source.local.progress.condition.backup_of_peers()).map(|it| it == BackupKind::Encrypted),
        };
        self.send(Input::Observed(observation));
        applied
    }
}

impl BackupControl for Handle {
    fn report(&self) -> BackupStatusResponse {
        let status = self.status.lock().clone();
        let (taken, snapshot_revision) = status.snapshot.unwrap_or_default();
        let (oldest, oldest_snapshot_revision) = status.oldest_snapshot.unwrap_or_default();
        BackupStatusResponse {
            target: self.target.clone(),
            history: status.history.map(|name| name.to_string()).unwrap_or_default(),
            is_uploader: status.is_uploader,
            restorable_revision: status.restorable.map_or(0, |position| position.revision),
            behind_seconds: status.behind_seconds(self.started.elapsed()),
            snapshot_time_seconds: taken.seconds,
            snapshot_revision,
            error: status.error.unwrap_or_default(),
            oldest_snapshot_time_seconds: oldest.seconds,
            oldest_snapshot_revision,
        }
    }

    fn snapshot(&self) -> http2::BoxFuture<Result<(), String>> {
        let (done, result) = oneshot::channel();
        self.send(Input::Snapshot(done));
        Box::pin(async { result.await.unwrap_or_else(|_| Err("the member is stopping".to_owned())) })
    }
}

/// Observes the member until it stops.
async fn sample(source: Arc<Source>, handle: Handle) {
    loop {
        let read_started = handle.started.elapsed();
        // The read continues after a timeout, so that a slow cluster still confirms.
        let mut confirmation =
            std::pin::pin!(async { source.local.progress.leader() != 0 && source.reads.read_index().await.is_ok() });
        let is_confirmed = loop {
            match tokio::time::timeout(CONFIRM_TIMEOUT, &mut confirmation).await {
                Ok(is_confirmed) => break is_confirmed,
                Err(_) => drop(handle.observe(&source, None)),
            }
        };
        handle.observe(&source, is_confirmed.then_some(read_started));
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}

async fn extend(source: Arc<Source>, is_due: Arc<Notify>) {
    loop {
        is_due.notified().await;
        // An empty alarm request only lists the alarms.
        while source.proposer.propose(Body::Alarm, &[]).await.is_err() {
            tokio::time::sleep(CONFIRM_TIMEOUT).await;
        }
    }
}

/// Publishes the metrics and guards the pinned view. Separate from the driver, which may be stuck on a disk.
async fn monitor(source: Arc<Source>, handle: Handle, spool_dir: PathBuf) {
    let (metrics, labels) = (&source.local.metrics, [&*handle.target]);
    let mut previous = Status::default();
    let mut was_late = false;
    loop {
        let (status, now) = (handle.status.lock().clone(), handle.started.elapsed());
        let behind = status.behind_seconds(now);
        let overdue = status.snapshot_due_since.map_or(0, |since| now.saturating_sub(since).as_secs());
        metrics.backup_behind_seconds.with(&labels).set(behind as i64);
        metrics.backup_snapshot_overdue_seconds.with(&labels).set(overdue as i64);
        metrics.backup_failures_total.with(&labels).add(status.failures - previous.failures);
        metrics
            .backup_written_bytes_total
            .with(&labels)
            .add(status.segment_bytes - previous.segment_bytes);
        if let Some((taken, _)) = status.snapshot {
            metrics.backup_snapshot_time_seconds.with(&labels).set(taken.seconds);
        }
        if status.retirable != previous.retirable {
            let family = &metrics.backup_retirable_bytes;
            for (name, _) in &previous.retirable {
                family.remove(&[&name.to_string(), &handle.target]);
            }
            for (name, bytes) in &status.retirable {
                family.with(&[&name.to_string(), &handle.target]).set(*bytes as i64);
            }
        }
        let fields = [field("target", &handle.target), field("behind", Duration::from_secs(behind))];
        // After a long downtime the lag is high until the first check of the target, which is no cause for a warning.
        let is_late = behind.min(now.as_secs()) > LATE_SECONDS;
        match (was_late, is_late) {
            (false, true) => log::warn("the backup is behind: recent writes may not be restorable", &fields),
            (true, false) => log::info("the backup has caught up", &fields),
            _ => {}
        }
        (previous, was_late) = (status, is_late);
        if handle.pinned.should_spool(source.local.backend.size()) {
            let (pinned, directory) = (handle.pinned.clone(), spool_dir.clone());
            tokio::task::spawn_blocking(move || pinned.spool(&directory));
        }
        tokio::time::sleep(SAMPLE_INTERVAL / 2).await;
    }
}
