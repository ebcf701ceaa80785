//! The meta page: the root page, the freelist page, the high-water mark and the txid of a commit.

use crate::label::{TAG_PLACE, Tag};
use crate::page::{HEADER, Header, META, PageId, u32_at, u64_at};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The used bytes of a meta page: page header, fields and checksum.
pub(crate) const META_BYTES: usize = HEADER + 64;
pub(crate) const TAGGED_BYTES: usize = TAG_PLACE.end;
const CHECKSUM_AT: usize = 56;

/// The freelist page ID of a commit that stores no freelist (bbolt's `PgidNoFreelist`).
pub(crate) const NO_FREELIST: PageId = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub page_size: u32,
    pub root: PageId,
    pub root_sequence: u64,
    /// The freelist's page, or [`NO_FREELIST`].
    pub freelist: PageId,
    /// The high-water mark (bbolt's `pgid`): all pages of this commit have lower IDs.
    pub mark: PageId,
    pub txid: u64,
    /// It follows the fields, and the checksum does not cover it.
    pub tag: Tag,
}

/// Why a meta page is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetaFault {
    Magic,
    Version(u32),
    Checksum,
}

impl Meta {
    /// Decodes and validates a meta page. Like bbolt, it ignores the page header.
    ///
    /// # Panics
    /// If `page` is shorter than [`TAGGED_BYTES`].
    pub(crate) fn decode(page: &[u8]) -> Result<Meta, MetaFault> {
        let body = &page[HEADER..META_BYTES];
        if u32_at(body, 0) != MAGIC {
            return Err(MetaFault::Magic);
        }
        if u32_at(body, 4) != VERSION {
            return Err(MetaFault::Version(u32_at(body, 4)));
        }
        if u64_at(body, CHECKSUM_AT) != fnv1a(&body[..CHECKSUM_AT]) {
            return Err(MetaFault::Checksum);
        }
        Ok(Meta {
            page_size: u32_at(body, 8),
            root: u64_at(body, 16),
            root_sequence: u64_at(body, 24),
            freelist: u64_at(body, 32),
            mark: u64_at(body, 40),
            txid: u64_at(body, 48),
            tag: page[TAG_PLACE].try_into().expect("the place has the size of a tag"),
        })
    }

    /// The size of the file up to the high-water mark.
    pub(crate) fn bytes(&self) -> u64 {
        self.mark.saturating_mul(u64::from(self.page_size))
    }

    /// The checksum that the meta page stores.
    pub(crate) fn fingerprint(&self) -> u64 {
        let mut page = [0; TAGGED_BYTES];
        self.encode(0, &mut page);
        u64_at(&page[HEADER..], CHECKSUM_AT)
    }

    /// The page to write this meta to. Commits alternate between pages 0 and 1.
    pub(crate) fn page(&self) -> PageId {
        self.txid % 2
    }

    /// Writes the header, the fields, the checksum and the tag to `out`. The remaining bytes are unchanged.
    pub(crate) fn encode(&self, page: PageId, out: &mut [u8]) {
        let header = Header {
            id: page,
            flags: META,
            count: 0,
            overflow: 0,
        };
        header.encode(out);
        let body = &mut out[HEADER..META_BYTES];
        body[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        body[4..8].copy_from_slice(&VERSION.to_le_bytes());
        body[8..12].copy_from_slice(&self.page_size.to_le_bytes());
        body[12..16].copy_from_slice(&0u32.to_le_bytes());
        for (index, field) in [self.root, self.root_sequence, self.freelist, self.mark, self.txid]
            .into_iter()
            .enumerate()
        {
            body[16 + index * 8..24 + index * 8].copy_from_slice(&field.to_le_bytes());
        }
        let checksum = fnv1a(&body[..CHECKSUM_AT]);
        body[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
        out[TAG_PLACE].copy_from_slice(&self.tag);
    }
}

/// FNV-1a, 64 bits.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_detects_bit_flips() {
        let meta = Meta {
            page_size: 4096,
            root: 7,
            root_sequence: 3,
            freelist: NO_FREELIST,
            mark: 99,
            txid: 12,
            tag: [5; _],
        };
        let mut page = vec![0; TAGGED_BYTES];
        meta.encode(meta.page(), &mut page);
        assert_eq!(Meta::decode(&page), Ok(meta));
        for at in HEADER..META_BYTES {
            page[at] ^= 0x10;
            assert!(Meta::decode(&page).is_err(), "byte {at}");
            page[at] ^= 0x10;
        }
    }

    #[test]
    fn fnv1a_matches_test_vectors() {
        assert_eq!(fnv1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
    }
}
