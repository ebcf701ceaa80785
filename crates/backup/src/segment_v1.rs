//! Format 1 segments: committed entries as a file.
//!
//! A segment has two lines of text (the format, then JSON with the cluster ID, the first and last index, and the time
//! marks), the entries, each after a four-byte length, and a CRC-32C of all that. The digest in the name covers only
//! the entries, because they are the same on every member while the times depend on the uploader.

use std::fmt;

use api::pb::raftpb::Entry;
use prost::Message;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::LogName;

const FORMAT: &[u8] = b"quorate log 1\n";
const ANY_FORMAT: &[u8] = b"quorate log ";
const CRC_BYTES: usize = 4;

/// A wall clock time in milliseconds since 1970, and the index up to which entries were applied by then.
pub(crate) type Mark = (u64, u64);

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
struct Header {
    cluster: u64,
    first: u64,
    last: u64,
    times: Vec<Mark>,
}

/// Computes the name that a segment with given entries has, by which a member recognizes its own old history.
#[derive(Clone, Debug)]
pub struct Draft {
    first: u64,
    last: u64,
    body: Vec<u8>,
}

impl Draft {
    /// An empty segment whose first entry will have this index.
    pub fn new(first: u64) -> Draft {
        Draft {
            first,
            last: first - 1,
            body: Vec::new(),
        }
    }

    /// Adds the next entry.
    pub fn push(&mut self, entry: &Entry) {
        let index = entry.index.unwrap_or(0);
        assert_eq!(index, self.last + 1, "entries are consecutive");
        self.last = index;
        encode(entry, &mut self.body);
    }

    pub fn name(&self) -> LogName {
        LogName {
            first: self.first,
            last: self.last,
            digest: digest(&self.body),
        }
    }
}

/// Appends an entry after its length. The encoding is the same whether or not a member's WAL stores empty fields.
pub(crate) fn encode(entry: &Entry, out: &mut Vec<u8>) {
    let entry = Entry {
        r#type: Some(entry.r#type.unwrap_or(0)),
        term: Some(entry.term.unwrap_or(0)),
        index: Some(entry.index.unwrap_or(0)),
        data: entry.data.clone().filter(|data| !data.is_empty()),
    };
    let len = u32::try_from(entry.encoded_len()).expect("an entry is smaller than 4 GiB");
    out.extend_from_slice(&len.to_le_bytes());
    entry.encode(out).expect("writing to a Vec cannot fail");
}

fn digest(body: &[u8]) -> u64 {
    let hash = Sha256::digest(body);
    u64::from_be_bytes(hash[..8].try_into().expect("a SHA-256 digest has at least 8 bytes"))
}

/// A decoded format 1 segment.
#[derive(Clone, Debug, PartialEq)]
pub struct SegmentV1 {
    pub cluster: u64,
    pub times: Vec<Mark>,
    pub entries: Vec<Entry>,
}

/// Describes how an object is corrupt. The text follows the object's name in a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage(pub String);

impl fmt::Display for Damage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

pub(crate) fn damage<T>(text: impl Into<String>) -> Result<T, Damage> {
    Err(Damage(text.into()))
}

impl SegmentV1 {
    /// Decodes a segment, and verifies it against its name.
    ///
    /// # Errors
    /// The bytes are corrupt, or are not those that were written under this name.
    pub fn read(name: &LogName, bytes: &[u8]) -> Result<SegmentV1, Damage> {
        let Some(rest) = bytes.strip_prefix(FORMAT) else {
            return damage(match bytes.strip_prefix(ANY_FORMAT) {
                Some(_) => "has an unknown format version: read it with a newer release",
                None if bytes.is_empty() => "is empty",
                None => "is not a backup segment",
            });
        };
        let Some((checked, crc)) = bytes
            .split_last_chunk::<CRC_BYTES>()
            .filter(|(checked, _)| checked.len() >= FORMAT.len())
        else {
            return damage("is truncated");
        };
        if crc32c::crc32c(checked) != u32::from_le_bytes(*crc) {
            return damage("is truncated or corrupt: the checksum is wrong");
        }
        let rest = &rest[..rest.len() - CRC_BYTES];
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else {
            return damage("has no header");
        };
        let (header, body) = (&rest[..end], &rest[end + 1..]);
        let header: Header =
            serde_json::from_slice(header).map_err(|error| Damage(format!("has an invalid header: {error}")))?;
        if (header.first, header.last, digest(body)) != (name.first, name.last, name.digest) {
            return damage("does not hold the entries that its name describes");
        }
        Ok(SegmentV1 {
            entries: entries(header.first, header.last, body)?,
            cluster: header.cluster,
            times: header.times,
        })
    }
}

pub(crate) fn entries(first: u64, last: u64, mut body: &[u8]) -> Result<Vec<Entry>, Damage> {
    if last == u64::MAX {
        return damage("has an impossible last index");
    }
    let mut entries = Vec::new();
    let mut next = first;
    while let Some((len, rest)) = body.split_first_chunk::<4>() {
        if next > last {
            return damage(format!("continues after entry {last}"));
        }
        let len = u32::from_le_bytes(*len) as usize;
        let Some((entry, rest)) = rest.split_at_checked(len) else {
            return damage(format!("ends within entry {next}"));
        };
        let entry = Entry::decode(entry).map_err(|error| Damage(format!("entry {next}: {error}")))?;
        if entry.index != Some(next) {
            return damage(format!("holds entry {} instead of {next}", entry.index.unwrap_or(0)));
        }
        entries.push(entry);
        (next, body) = (next + 1, rest);
    }
    if next != last + 1 || !body.is_empty() {
        return damage(format!("ends before entry {last}"));
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draft() -> Draft {
        let mut draft = Draft::new(7);
        for index in 7..=9 {
            draft.push(&Entry {
                r#type: None,
                term: Some(2),
                index: Some(index),
                data: Some(vec![index as u8; 10 * (index as usize - 7)].into()),
            });
        }
        draft
    }

    /// The file as earlier releases wrote it.
    fn file(draft: &Draft, cluster: u64, times: Vec<Mark>) -> Vec<u8> {
        let header = Header {
            cluster,
            first: draft.first,
            last: draft.last,
            times,
        };
        let mut out = FORMAT.to_vec();
        serde_json::to_writer(&mut out, &header).expect("the header serializes to JSON");
        out.push(b'\n');
        out.extend_from_slice(&draft.body);
        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    #[test]
    fn segments_round_trip() {
        let draft = draft();
        let name = draft.name();
        let segment = SegmentV1::read(&name, &file(&draft, 5, vec![(1000, 7), (2000, 9)])).unwrap();
        assert_eq!((segment.cluster, segment.entries.len()), (5, 3));
        assert_eq!(segment.times, [(1000, 7), (2000, 9)]);
        // The name does not depend on the times, which differ between members.
        assert_eq!(draft.clone().name(), name);
    }

    #[test]
    fn any_corruption_is_detected() {
        let draft = draft();
        let (name, intact) = (draft.name(), file(&draft, 5, vec![(1000, 9)]));
        for at in 0..intact.len() {
            let mut changed = intact.clone();
            changed[at] ^= 0x10;
            assert!(SegmentV1::read(&name, &changed).is_err(), "byte {at} changed");
            assert!(SegmentV1::read(&name, &intact[..at]).is_err(), "truncated at byte {at}");
        }
        let other = LogName { digest: 1, ..name };
        assert!(SegmentV1::read(&other, &intact).is_err(), "another segment's content");
    }

    #[test]
    fn a_segment_that_ends_at_the_highest_index_is_corrupt() {
        let mut draft = Draft::new(u64::MAX);
        draft.push(&Entry {
            index: Some(u64::MAX),
            ..Entry::default()
        });
        assert!(SegmentV1::read(&draft.name(), &file(&draft, 5, Vec::new())).is_err());
    }
}
