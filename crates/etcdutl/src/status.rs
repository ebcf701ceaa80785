//! `snapshot status`: checks all pages of a snapshot or another etcd database, and summarizes it.

use std::collections::HashSet;
use std::path::Path;

use backend::{Bucket, RevisionKey, schema};
use bolt::ReadTx;
use mvcc::kv::Kv;
use world::DynDisk;

use crate::{Failure, files};

/// The result of `snapshot status`. Its JSON is the same as etcd's.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// CRC-32C over all buckets: name, then each key and value.
    pub hash: u32,
    /// The newest revision.
    pub revision: i64,
    /// The number of live keys.
    pub total_key: usize,
    /// Bytes up to the high-water mark.
    pub total_size: u64,
    /// The storage version; empty before etcd 3.6.
    pub version: String,
}

/// Reads the whole file.
///
/// # Errors
/// The file cannot be opened, or is corrupt. The trailing hash of `snapshot save` is not verified; a restore does that.
pub fn status(disk: &DynDisk, path: &Path) -> Result<Status, Failure> {
    let db = files::open_to_read(disk, path)?;
    let tx = db.begin_read();
    check_pages(&tx)?;
    read(&tx).map_err(|error| Failure::new(error.to_string()))
}

pub(crate) fn check_pages(tx: &ReadTx) -> Result<(), Failure> {
    let report = tx.check();
    if report.is_clean() {
        return Ok(());
    }
    let faults: Vec<String> = report.faults.iter().map(ToString::to_string).collect();
    Err(Failure::new(format!(
        "snapshot file integrity check failed. {} errors found.\n{}",
        faults.len(),
        faults.join("\n")
    )))
}

fn read(tx: &ReadTx) -> Result<Status, bolt::PageError> {
    let mut status = Status {
        total_size: tx.size(),
        ..Status::default()
    };
    let mut live: HashSet<&[u8]> = HashSet::new();
    for name in tx.buckets()? {
        let Some(bucket) = tx.bucket(name)? else { continue };
        status.hash = crc32c::crc32c_append(status.hash, name);
        let holds_keys = name == Bucket::Key.name();
        let mut cursor = bucket.cursor();
        while let Some((key, value)) = cursor.next()? {
            status.hash = crc32c::crc32c_append(crc32c::crc32c_append(status.hash, key), value);
            if !holds_keys {
                continue;
            }
            let Some(at) = RevisionKey::parse(key) else { continue };
            status.revision = at.revision.main;
            // A malformed value counts as the empty key here. The member that serves it reports the error.
            let user_key = Kv::parse(value).map(|kv| kv.key).unwrap_or_default();
            if at.tombstone {
                live.remove(user_key);
            } else {
                live.insert(user_key);
            }
        }
    }
    status.total_key = live.len();
    if let Some(meta) = tx.bucket(Bucket::Meta.name())? {
        let version = meta.get(schema::STORAGE_VERSION)?.unwrap_or_default();
        status.version = String::from_utf8_lossy(version).into_owned();
    }
    Ok(status)
}
