//! The content of a segment: two lines of text (the format, then a JSON header), the entries, and a CRC-32C.

use std::io::Read;
use std::thread;

use api::pb::raftpb::{Entry, EntryType};
use aws_lc_rs::digest::{Context, SHA256};
use flate2::read::GzDecoder;
use prost::Message;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::gzip;
use crate::marks::Mark;
use crate::object::{Point, SegmentFormat, SegmentObject, Summary};
use crate::segment_v1::{self, Damage, damage};
use crate::{LogName, SegmentV1};

const FIRST_LINE: &[u8] = b"quorate log 2\n";

#[derive(Serialize, Deserialize)]
struct Header {
    /// The length of the entries before compression.
    bytes: u64,
    gzip: bool,
    marks: Vec<Mark>,
}

/// A decoded segment of either format.
#[derive(Clone, Debug, PartialEq)]
pub struct Segment {
    pub marks: Vec<Mark>,
    pub entries: Vec<Entry>,
}

impl Point {
    /// The point after the next entry.
    #[must_use]
    pub fn after(self, entry: &Entry) -> Point {
        let mut hash = Context::new(&SHA256);
        let index = self.index + 1;
        for number in [self.hash, index, entry.term.unwrap_or(0), entry.r#type.unwrap_or(0) as u64] {
            hash.update(&number.to_be_bytes());
        }
        hash.update(entry.data.as_deref().unwrap_or_default());
        let hash = shorten(hash.finish().as_ref());
        Point { index, hash }
    }
}

/// The first eight bytes of a SHA-256.
pub fn short_hash(hash: Sha256) -> u64 {
    shorten(&hash.finalize())
}

fn shorten(digest: &[u8]) -> u64 {
    u64::from_be_bytes(*digest.first_chunk().expect("a SHA-256 digest has at least 8 bytes"))
}

/// Whether an entry is unique to its cluster. Requests have IDs that include the time; a leader's empty entries and
/// the initial membership can be equal in unrelated clusters.
pub fn is_request(entry: &Entry) -> bool {
    entry.r#type.unwrap_or(0) == EntryType::EntryNormal as i32 && entry.data.as_ref().is_some_and(|d| !d.is_empty())
}

impl Segment {
    /// Returns the name, end and content of the segment whose entries follow `from`.
    pub fn encode(self, from: Point, clock: u64) -> (String, Point, Vec<u8>) {
        self.encode_on(1, from, clock)
    }

    pub(crate) fn encode_on(self, threads: usize, from: Point, clock: u64) -> (String, Point, Vec<u8>) {
        // Each entry has a length in front, and up to three fields that the WAL may omit.
        let mut body = Vec::with_capacity(self.entries.iter().map(|entry| entry.encoded_len() + 10).sum());
        self.entries.iter().for_each(|entry| segment_v1::encode(entry, &mut body));
        let (end, compressed) = hash_and_compress(from, self.entries, &body, threads);
        let times = || self.marks.iter().filter(|mark| mark.index > from.index).flat_map(Mark::times);
        let summary = Summary {
            hash_before: from.hash,
            hash_after: end.hash,
            revision: self.marks.last().and_then(|mark| mark.revision).unwrap_or(0),
            times: (times().min().unwrap_or(0), times().max().unwrap_or(0)),
            clock,
        };
        let header = Header {
            bytes: body.len() as u64,
            gzip: compressed.is_some(),
            marks: self.marks,
        };
        let mut out = FIRST_LINE.to_vec();
        serde_json::to_writer(&mut out, &header).expect("the header serializes to JSON");
        out.push(b'\n');
        let stored = compressed.unwrap_or(body);
        out.reserve_exact(stored.len() + size_of::<u32>());
        out.extend(stored);
        out.extend(crc32c::crc32c(&out).to_le_bytes());
        (SegmentObject::name(from.index + 1, end.index, &summary), end, out)
    }

    /// # Errors
    /// The bytes are not those that were written under this name.
    pub fn decode(object: &SegmentObject, bytes: &[u8]) -> Result<Segment, Damage> {
        let (first, last) = (object.first, object.last);
        if let SegmentFormat::One { digest } = object.format {
            let SegmentV1 { times, entries, .. } = SegmentV1::read(&LogName { first, last, digest }, bytes)?;
            let marks = times.into_iter().map(|(time, index)| Mark::of_format_1(time, index)).collect();
            return Ok(Segment { marks, entries });
        }
        let intact = bytes
            .split_last_chunk()
            .filter(|(rest, crc)| crc32c::crc32c(rest) == u32::from_le_bytes(**crc));
        let Some(rest) = intact.and_then(|(rest, _)| rest.strip_prefix(FIRST_LINE)) else {
            return damage("is truncated or corrupt: the checksum is wrong");
        };
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else {
            return damage("has no header");
        };
        let header: Header =
            serde_json::from_slice(&rest[..end]).map_err(|error| Damage(format!("has an invalid header: {error}")))?;
        let (mut body, mut inflated) = (&rest[end + 1..], Vec::new());
        if header.gzip {
            let read = GzDecoder::new(body).take(header.bytes).read_to_end(&mut inflated);
            read.map_err(|error| Damage(format!("cannot be decompressed: {error}")))?;
            body = &inflated;
        }
        let entries = segment_v1::entries(first, last, body)?;
        if object
            .points()
            .is_none_or(|[from, to]| entries.iter().fold(from, Point::after) != to)
        {
            return damage("does not hold the entries that its name describes");
        }
        let marks = header.marks;
        Ok(Segment { marks, entries })
    }
}

/// The running hash cannot be split, and without SHA instructions it takes as long as compression. Under heavy writes,
/// the two therefore run at once.
fn hash_and_compress(from: Point, entries: Vec<Entry>, body: &[u8], threads: usize) -> (Point, Option<Vec<u8>>) {
    thread::scope(|scope| {
        let compress = || gzip::compress(body, threads);
        let is_parallel = threads > 1 && body.len() >= gzip::HEAVY_BYTES;
        let started = is_parallel.then(|| thread::Builder::new().spawn_scoped(scope, compress));
        let end = entries.into_iter().fold(from, |point, entry| point.after(&entry));
        match started {
            Some(Ok(thread)) => (end, thread.join().expect("compression does not panic")),
            // At the limit on threads, the backup is slower but still complete.
            Some(Err(_)) | None => (end, compress()),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Object;
    use crate::target::Item;

    fn encoded(value: &[u8]) -> (Segment, SegmentObject, Vec<u8>) {
        let entry = |index| Entry {
            r#type: Some(0),
            term: Some(2),
            index: Some(index),
            data: Some(value.to_vec().into()),
        };
        let segment = Segment {
            marks: vec![(1000, Some(200), 8, Some(5), vec![(1, 2)]).into()],
            entries: vec![entry(7), entry(8)],
        };
        let (name, _, bytes) = segment.clone().encode(Point { index: 6, hash: 1 }, 0);
        let Some(Object::Segment(object)) = Object::parse(&Item { name, size: 1 }) else {
            panic!("not a segment's name")
        };
        (segment, object, bytes)
    }

    #[test]
    fn segments_round_trip_compressed_or_not() {
        for value in [&b"x"[..], &[7; 10_000]] {
            let (segment, object, bytes) = encoded(value);
            assert!(bytes.len() < 500, "{} bytes", bytes.len());
            assert_eq!(Segment::decode(&object, &bytes), Ok(segment));
        }
    }

    #[test]
    fn threads_change_neither_the_name_nor_the_entries() {
        let (segment, expected, _) = encoded(&vec![7; gzip::HEAVY_BYTES]);
        let (name, _, bytes) = segment.clone().encode_on(2, Point { index: 6, hash: 1 }, 0);
        assert_eq!(name, expected.file);
        assert!(bytes.len() < gzip::HEAVY_BYTES && Segment::decode(&expected, &bytes) == Ok(segment));
    }

    #[test]
    fn any_corruption_is_detected() {
        let (_, object, intact) = encoded(&[7; 100]);
        for at in 0..intact.len() {
            let mut changed = intact.clone();
            changed[at] ^= 0x10;
            assert!(Segment::decode(&object, &changed).is_err(), "byte {at} changed");
            assert!(Segment::decode(&object, &intact[..at]).is_err(), "truncated at {at}");
        }
        assert!(Segment::decode(&object, &encoded(b"other").2).is_err(), "another segment's content");
    }
}
