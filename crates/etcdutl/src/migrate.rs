//! `migrate`: changes the storage version in a data directory's database for another version of etcd
//! (`docs/internals/data-directory.md#versions`).

use std::path::Path;

use api::pb::etcdserverpb::InternalRaftRequest;
use api::pb::raftpb::{Entry, EntryType};
use api::pb::walpb;
use backend::schema::{self, StorageVersion};
use backend::{Backend, Batch, Bucket, Options};
use compat::zap::{Level, error as error_field, field};
use prost::Message;
use wal::{SnapError, snap};
use world::DynDisk;

use crate::log::Logger;
use crate::{Failure, files};

/// Migrates a data directory to `target`, such as `3.6`. With `force`, it sets the version even if that is unsupported
/// or cannot read the WAL.
///
/// # Errors
/// The target is invalid or cannot read the WAL, or the data directory is unusable. The database is unchanged.
pub fn migrate(disk: &DynDisk, data_dir: &Path, target: &str, force: bool, logger: Logger) -> Result<(), Failure> {
    let target = parse(target)?;
    let path = files::database_of(data_dir);
    files::stat(disk, &path)?;
    files::check_undamaged(disk, data_dir)?;
    let opened = Backend::open(disk, &path, Options::default());
    let (backend, mut committer) = opened.map_err(|error| files::backend_open_failure(&error, &path))?;
    let failed = |error: &dyn std::fmt::Display| Failure::new(error.to_string());
    let min_version = min_wal_version(disk, data_dir)?;
    let current = schema::detect(&backend.view()).map_err(|error| failed(&error))?;
    let current = current.ok_or_else(|| {
        Failure::new("missing term information").advise(format!(
            "{} does not record its storage version: start the etcd version that wrote it, and stop it after its next \
             snapshot",
            path.display()
        ))
    })?;
    if current == target {
        logger(
            Level::Info,
            "storage version up-to-date",
            &[field("storage-version", short(target))],
        );
        return Ok(());
    }
    let mut batch = Batch::new();
    let planned = plan(current, target, min_version);
    match &planned {
        Ok(_) => {}
        Err(failure) if force => {
            logger(Level::Info, "normal migrate failed, trying with force", &[error_field(failure)])
        }
        Err(failure) => return Err(failure.clone()),
    }
    match target {
        // 3.5 does not know the key.
        StorageVersion::V3_5 => batch.delete(Bucket::Meta, schema::STORAGE_VERSION),
        _ => batch.put(Bucket::Meta, schema::STORAGE_VERSION, target.to_string()),
    }
    backend.append(batch);
    committer.commit().map_err(|error| failed(&error))?;
    match planned {
        Ok(steps) => steps.iter().for_each(|step| {
            logger(
                Level::Info,
                "updated storage version",
                &[field("new-storage-version", step.to_string())],
            )
        }),
        Err(_) => logger(
            Level::Warn,
            "forcefully set storage version",
            &[field("storage-version", short(target))],
        ),
    }
    Ok(())
}

fn parse(text: &str) -> Result<StorageVersion, Failure> {
    let parts: Vec<&str> = text.split('.').collect();
    let [major, minor] = parts[..] else {
        return Err(Failure::arguments(format!(
            "wrong target version format, expected \"X.Y\", got {text:?}"
        )));
    };
    let number = |part: &str| {
        let failed =
            |error: &dyn std::fmt::Display| Failure::arguments(format!("failed to parse target version: {error}"));
        let parsed = compat::strconv::parse_int(part, 10, 64).map_err(|error| failed(&error))?;
        u32::try_from(parsed).map_err(|error| failed(&error))
    };
    let version = StorageVersion {
        major: number(major)?,
        minor: number(minor)?,
    };
    if version < StorageVersion::V3_5 {
        let text = format!("target version {:?} not supported. Minimal \"3.5\"", short(version));
        return Err(Failure::arguments(text));
    }
    Ok(version)
}

fn short(version: StorageVersion) -> String {
    format!("{}.{}", version.major, version.minor)
}

/// The versions from `current` (exclusive) to `target` (inclusive).
fn plan(
    current: StorageVersion,
    target: StorageVersion,
    min_version: Option<StorageVersion>,
) -> Result<Vec<StorageVersion>, Failure> {
    if target > StorageVersion::OWN {
        return Err(Failure::new(format!(
            "cannot create migration plan: version \"{target}\" is not supported"
        )));
    }
    if target < current && min_version.is_some_and(|min_version| target < min_version) {
        return Err(Failure::new("cannot downgrade storage, WAL contains newer entries").advise(
            "Enable the downgrade in the running cluster first (etcdctl downgrade enable): that takes a snapshot, \
             after which the WAL holds only entries that the older version can read",
        ));
    }
    let step = |minor| StorageVersion { minor, ..target };
    Ok(if target > current {
        (current.minor + 1..=target.minor).map(step).collect()
    } else {
        (target.minor..current.minor).rev().map(step).collect()
    })
}

/// The oldest version that can read the WAL after its newest snapshot; `None` if all can.
fn min_wal_version(disk: &DynDisk, data_dir: &Path) -> Result<Option<StorageVersion>, Failure> {
    let member = data_dir.join("member");
    let (wal_dir, snap_dir) = (member.join("wal"), member.join("snap"));
    let failed =
        |action: &str, error: &dyn std::fmt::Display| Failure::arguments(format!("failed to {action}: {error}"));
    let valid = wal::valid_snapshots(disk, &wal_dir).map_err(|error| failed("get the lastest snapshot", &error))?;
    let start = match snap::load_newest(disk, &snap_dir, &valid) {
        Ok(loaded) => {
            let metadata = loaded.snapshot.metadata.unwrap_or_default();
            walpb::Snapshot {
                index: metadata.index,
                term: metadata.term,
                conf_state: None,
            }
        }
        Err(SnapError::NoSnapshot { .. }) => walpb::Snapshot::default(),
        Err(error) => return Err(failed("get the lastest snapshot", &error)),
    };
    let log = wal::read(disk, &wal_dir, &start).map_err(|error| failed("read wal", &error))?;
    Ok(log.entries.iter().filter_map(min_entry_version).max())
}

/// The version that an entry requires. The only request added since 3.5 is `DowngradeVersionTest`, which names it.
fn min_entry_version(entry: &Entry) -> Option<StorageVersion> {
    if entry.r#type.unwrap_or(0) != EntryType::EntryNormal as i32 {
        return None;
    }
    // Data that is not an InternalRaftRequest is a v2 API request, which 3.5 can read.
    let request = InternalRaftRequest::decode(entry.data.clone()?).ok()?;
    let test = request.downgrade_version_test?;
    Some(test.ver.parse().unwrap_or(StorageVersion::V3_6).max(StorageVersion::V3_6))
}
