//! Checksums of the database's content, which bbolt's format lacks: one per revision, and one for all small buckets.
//!
//! A commit computes them from the values in memory. Views compare what they read from the file with them. The first
//! difference is kept for [`crate::Backend::damage`].
//!
//! This file defines the checksums. `checks` compares one read with them, and `verify` the whole database.

mod checks;
mod copier;
mod disk_check;
mod file;
mod findings;
mod frame;
mod image;
mod rewrite;
mod scan;
mod startup;
mod table;
pub(crate) mod testimony;
mod verify;

use std::path::PathBuf;

use crate::{BackendError, Bucket, RevisionKey};

pub(crate) use checks::{Checks, Values, mismatch};
use checks::{SMALL_BUCKETS_DIFFER, describe};
pub use copier::RewritePolicy;
pub use disk_check::DiskCheck;
pub(crate) use file::{Journal, Sums};
pub use file::{Unusable, remove as remove_checksums, unverified_marker};
pub(crate) use findings::Findings;
pub use image::VerifiedImage;
pub use scan::Record;
pub(crate) use startup::{Started, Startup};
pub(crate) use table::{Entries, Entry, Position};

/// Turns checksums on. They take effect with [`crate::Backend::read_keys`].
#[derive(Clone, Debug)]
pub struct Checksums {
    /// The file that keeps them across restarts.
    pub path: PathBuf,
    /// A checksum of the part of a `key` bucket value from which the caller builds its index. Startup goes on if only
    /// the rest is damaged.
    pub header: fn(&[u8]) -> u32,
    /// Describes a value whose header is intact, for the operator.
    pub name: fn(&[u8]) -> String,
    /// Appends the *outline* of a value: what the caller needs of it to build its index. The file keeps it.
    pub outline: fn(&[u8], &mut Vec<u8>),
    /// From this size of the database, [`crate::Backend::read_outlines`] can replace the scan at startup.
    pub outlines_from: u64,
    /// From this size, the file is synced before each commit, so that it also survives a power loss.
    pub sync_from: u64,
}

/// Receives revisions with their outlines, in order. Returns whether it could use them.
pub(crate) type VisitOutlines<'v> = &'v mut dyn FnMut(&[(RevisionKey, &[u8])]) -> bool;

/// A summary of a database's content, by which its receiver can verify a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest(pub [u8; 16]);

impl Digest {
    /// From the sum of all revisions' checksums, and the checksum of the small buckets.
    fn of(records: u64, small: u64) -> Digest {
        let both = (u128::from(small) << 64) | u128::from(records);
        Digest(both.to_le_bytes())
    }
}

/// The CRC-32C of one revision in the `key` bucket. Stored values are rarely in the CPU's cache, and `crc_fast` reads
/// those a third faster than `crc32c`, which is faster for all others.
pub(crate) fn record_sum(key: &[u8], value: &[u8]) -> u32 {
    let mut sum = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    sum.update(key);
    sum.update(value);
    sum.finalize() as u32
}

/// The checksum of one entry of a small bucket, which is any bucket but `key`. Only the sum of these is stored, so a
/// commit can update it without reading whole buckets.
pub(crate) fn small_sum(bucket: Bucket, key: &[u8], value: &[u8]) -> u64 {
    let of_key = record_sum(bucket.name(), key);
    let of_key_and_value = crc32c::crc32c_append(of_key, value);
    (u64::from(of_key) << 32) | u64::from(of_key_and_value)
}

fn sum_small_buckets(base: &bolt::ReadTx) -> Result<u64, BackendError> {
    let mut sum = 0_u64;
    for bucket in Bucket::ALL.into_iter().filter(|bucket| *bucket != Bucket::Key) {
        let Some(stored) = base.bucket(bucket.name())? else {
            continue;
        };
        let mut cursor = stored.cursor();
        while let Some((key, value)) = cursor.next()? {
            sum = sum.wrapping_add(small_sum(bucket, key, value));
        }
    }
    Ok(sum)
}

impl Entry {
    pub(crate) fn of(at: RevisionKey, value: &[u8], header: fn(&[u8]) -> u32) -> Entry {
        Entry {
            position: Position::of(at),
            record: at.with_bytes(|key| record_sum(key, value)),
            header: header(value),
            len: at.with_bytes(|key| key.len() + value.len()) as u32,
        }
    }
}
