//! Derives the size of a compacted revision from the key index and the length of its record, so that it is not read.

use std::sync::atomic::AtomicU16;
use std::sync::atomic::Ordering::Relaxed;

use prost::encoding::encoded_len_varint;

use crate::index::KeyRevision;
use crate::kv::{Kv, field_len};

/// A bit for each length that an encoded lease ID has had. The key index lacks the IDs, but those that members generate
/// nearly always have the same length.
#[derive(Debug, Default)]
pub(crate) struct LeaseWidths(AtomicU16);

impl LeaseWidths {
    pub(crate) fn add(&self, lease: i64) {
        self.0.fetch_or(1 << encoded_len_varint(lease as u64), Relaxed);
    }

    /// [`Kv::size`] of the put whose stored pair has `len` bytes. `None` if only the pair itself can tell.
    pub(crate) fn size_of_put(&self, key: &[u8], put: KeyRevision, len: usize) -> Option<u32> {
        let lease_bytes = match self.0.load(Relaxed) {
            _ if !put.leased => 0,
            widths if widths.is_power_of_two() => 1 + widths.ilog2() as usize,
            _ => return None,
        };
        let known = Kv {
            key,
            create_revision: put.created,
            mod_revision: put.modified.main,
            version: put.version,
            ..Kv::default()
        };
        let value_len = match len.checked_sub(known.encoded_len() + lease_bytes)? {
            0 => 0,
            field => (field.saturating_sub(6)..field).find(|value_len| field_len(*value_len) == field)?,
        };
        u32::try_from(key.len() + value_len).ok()
    }
}
