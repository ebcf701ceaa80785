//! `snapshot status`: what is in a snapshot file, or in any database of etcd, after a check of all its pages.

use std::collections::HashSet;
use std::path::Path;

use backend::{Bucket, RevisionKey, schema};
use bolt::ReadTx;
use mvcc::kv::Kv;
use world::DynDisk;

use crate::{Failure, files};

/// What `snapshot status` says of a file; the JSON is etcd's.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// CRC-32C over all buckets: name, then each key and value.
    pub hash: u32,
    /// The newest revision.
    pub revision: i64,
    /// Keys that are there, not counting their old revisions.
    pub total_key: usize,
    /// Bytes up to the high-water mark.
    pub total_size: u64,
    /// The storage version; empty before etcd 3.6.
    pub version: String,
}

/// Reads a file through.
///
/// # Errors
/// What is wrong with it. The hash that `snapshot save` put at its end is not compared: restore does that.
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
            // What is no pair is for those to report who serve it.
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
