//! Finds the disk snapshot that the WAL continues from, and opens the WAL there.

use std::path::Path;

use api::pb::walpb;
use wal::{Scanned, WalError, snap};
use world::DynDisk;

use super::{Config, OpenError};

/// The result of reading the WAL, before anything modifies it.
pub(super) struct WalScan {
    /// The newest disk snapshot that the WAL records and its hard state commits; index 0 if there is none.
    pub snapshot: walpb::Snapshot,
    pub scanned: Scanned,
}

impl WalScan {
    /// Locks the segments, so that the WAL can be opened.
    pub(crate) fn read(disk: &DynDisk, config: &Config, is_settled: bool) -> Result<WalScan, OpenError> {
        WalScan::find(disk, config, &|start| Scanned::read(disk, &config.wal_dir(), start, is_settled))
    }

    pub(crate) fn inspect(disk: &DynDisk, config: &Config) -> Result<WalScan, OpenError> {
        WalScan::find(disk, config, &|start| Scanned::inspect(disk, &config.wal_dir(), start))
    }

    /// The newest `.snap` file nearly always names that snapshot, and then the needed segments are read once. Otherwise,
    /// as after a crash between the file and its WAL record, all segments are searched.
    fn find(
        disk: &DynDisk,
        config: &Config,
        read: &dyn Fn(&walpb::Snapshot) -> Result<Scanned, WalError>,
    ) -> Result<WalScan, OpenError> {
        let search = || {
            let snapshot = recorded_snapshot(disk, &config.wal_dir())?;
            let scanned = read(&snapshot)?;
            Ok(WalScan { snapshot, scanned })
        };
        // As in etcd, a missing segment fails the startup even if it is not needed. The search reports it.
        let segments = wal::segments(disk, &config.wal_dir())?;
        if segments
            .windows(2)
            .any(|pair| pair[0].sequence.checked_add(1) != Some(pair[1].sequence))
        {
            return search();
        }
        let named = named_snapshot(disk, config)?;
        match read(&named) {
            Ok(scanned) => {
                let newest = scanned.newest_snapshot().filter(|newest| newest.index() == named.index());
                if let Some(snapshot) = newest.cloned() {
                    return Ok(WalScan { snapshot, scanned });
                }
            }
            Err(error @ WalError::Disk { .. }) => return Err(error.into()),
            // If the WAL is corrupt, rather than the file name stale, the search reports it.
            Err(_) => {}
        }
        search()
    }

    pub(crate) fn open(self, config: &Config) -> Result<wal::Opened, WalError> {
        self.scanned.open(config.wal_options)
    }
}

/// The disk snapshot that the newest `.snap` file names. The WAL may lack its record.
pub(super) fn named_snapshot(disk: &DynDisk, config: &Config) -> Result<walpb::Snapshot, OpenError> {
    let (term, index) = match disk.exists(&config.snap_dir()).map_err(config.disk_error())? {
        true => snap::newest_name(disk, &config.snap_dir())?.unwrap_or_default(),
        false => (0, 0),
    };
    Ok(walpb::Snapshot {
        index: Some(index),
        term: Some(term),
        conf_state: None,
    })
}

/// The newest disk snapshot that the WAL in `dir` records and commits. This reads all segments.
pub(super) fn recorded_snapshot(disk: &DynDisk, dir: &Path) -> Result<walpb::Snapshot, WalError> {
    let valid = wal::valid_snapshots(disk, dir)?;
    Ok(valid.into_iter().max_by_key(walpb::Snapshot::index).unwrap_or_default())
}
