//! Finds the disk snapshot that the WAL continues from, and opens the WAL there.

use std::path::Path;

use api::pb::walpb;
use wal::{Scanned, WalError, snap};
use world::DynDisk;

use super::{Config, OpenError};

/// The result of reading the WAL, before anything modifies it. The default stands for a WAL that does not exist yet.
#[derive(Default)]
pub(super) struct WalScan {
    /// The newest disk snapshot that the WAL records and its hard state commits; index 0 if there is none.
    pub snapshot: walpb::Snapshot,
    scanned: Option<Scanned>,
}

impl WalScan {
    /// The newest `.snap` file nearly always names that snapshot, and then the needed segments are read once. Otherwise,
    /// as after a crash between the file and its WAL record, all segments are searched.
    pub fn read(disk: &DynDisk, config: &Config, is_settled: bool) -> Result<WalScan, OpenError> {
        // As in etcd, a missing segment fails the startup even if it is not needed. The search reports it.
        let segments = wal::segments(disk, &config.wal_dir())?;
        if segments
            .windows(2)
            .any(|pair| pair[0].sequence.checked_add(1) != Some(pair[1].sequence))
        {
            return WalScan::search(disk, config);
        }
        let named = named_snapshot(disk, config)?;
        match Scanned::read(disk, &config.wal_dir(), &named, is_settled) {
            Ok(scanned) => {
                let newest = scanned.newest_snapshot().filter(|newest| newest.index() == named.index());
                if let Some(snapshot) = newest.cloned() {
                    let scanned = Some(scanned);
                    return Ok(WalScan { snapshot, scanned });
                }
            }
            Err(error @ WalError::Disk { .. }) => return Err(error.into()),
            // If the WAL is corrupt, rather than the file name stale, the search reports it.
            Err(_) => {}
        }
        WalScan::search(disk, config)
    }

    fn search(disk: &DynDisk, config: &Config) -> Result<WalScan, OpenError> {
        Ok(WalScan {
            snapshot: recorded_snapshot(disk, &config.wal_dir())?,
            scanned: None,
        })
    }

    pub fn open(self, disk: &DynDisk, config: &Config) -> Result<wal::Opened, WalError> {
        match self.scanned {
            Some(scanned) => scanned.open(config.wal_options),
            None => wal::Wal::open_with(disk, &config.wal_dir(), &self.snapshot, config.wal_options),
        }
    }
}

/// The disk snapshot that the newest `.snap` file names. The WAL may lack its record.
pub(super) fn named_snapshot(disk: &DynDisk, config: &Config) -> Result<walpb::Snapshot, OpenError> {
    let (term, index) = snap::newest_name(disk, &config.snap_dir())?.unwrap_or_default();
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
