//! The cluster and the birth to which a database belongs (`docs/internals/data-directory.md#births`).

use api::{Birth, ClusterId};
use bolt::Tag;

use crate::Backend;

/// The format of a tag, and its version.
const PREFIX: &[u8] = b"qbr1";
const CHECKED_BYTES: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub cluster: ClusterId,
    pub birth: Birth,
}

impl Origin {
    pub fn tag(self) -> Tag {
        let mut tag = Tag::default();
        tag[..4].copy_from_slice(PREFIX);
        tag[4..12].copy_from_slice(&self.cluster.0.to_le_bytes());
        tag[12..20].copy_from_slice(&self.birth.0.to_le_bytes());
        let crc = crc32c::crc32c(&tag[..CHECKED_BYTES]);
        tag[CHECKED_BYTES..].copy_from_slice(&crc.to_le_bytes());
        tag
    }

    /// A damaged tag counts as none, because it must not pass for another cluster's.
    pub fn of(tag: Tag) -> Option<Origin> {
        let number = |at: usize| Some(u64::from_le_bytes(*tag[at..].first_chunk()?));
        let origin = Origin {
            cluster: ClusterId(number(4)?),
            birth: Birth(number(12)?),
        };
        (origin.tag() == tag).then_some(origin)
    }
}

impl Backend {
    /// As of the last commit. `None` if its cluster has no label, or a program that knows none has written to it.
    pub fn origin(&self) -> Option<Origin> {
        Origin::of(self.slot.load().db.tag())
    }

    /// Takes effect with the next commit.
    pub fn set_origin(&self, origin: Origin) {
        self.slot.load().db.set_tag(origin.tag());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_with_a_flipped_bit_is_no_origin() {
        let origin = Origin {
            cluster: ClusterId(7),
            birth: Birth(9),
        };
        assert_eq!(Origin::of(origin.tag()), Some(origin));
        assert_eq!(Origin::of(Tag::default()), None);
        for at in 0..size_of::<Tag>() {
            let mut tag = origin.tag();
            tag[at] ^= 4;
            assert_eq!(Origin::of(tag), None, "byte {at}");
        }
    }
}
