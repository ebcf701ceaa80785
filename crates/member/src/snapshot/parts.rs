//! An image as compressed parts without its free pages (`docs/internals/peer-protocol.md#snapshots-in-parts`).
//!
//! Each part names its place, so parts can be sent in any order, and more than once.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use wal::ReceivedDatabase;

/// The bytes of the image that one part covers.
pub const PART_BYTES: u64 = 2 << 20;
/// Zstandard's fastest regular level, which keeps up with a disk.
const LEVEL: i32 = 1;

/// The free ranges that overlap `part`, cut to it.
fn free_in(free: &[Range<u64>], part: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let rest = free[free.partition_point(|run| run.end <= part.start)..].iter();
    let overlapping = rest.take_while(move |run| run.start < part.end);
    overlapping.map(move |run| run.start.max(part.start)..run.end.min(part.end))
}

/// The byte ranges of an image's parts, except those that lie within a free range.
pub fn part_places(size: u64, free: &[Range<u64>]) -> Vec<Range<u64>> {
    let all = (0..size)
        .step_by(PART_BYTES as usize)
        .map(|start| start..size.min(start + PART_BYTES));
    all.filter(|part| free_in(free, part.clone()).next().as_ref() != Some(part))
        .collect()
}

/// Encodes the part at this offset.
///
/// # Errors
/// The compression failed.
pub fn encode_part(offset: u64, bytes: &[u8]) -> io::Result<Bytes> {
    Ok([&offset.to_le_bytes()[..], &zstd::bulk::compress(bytes, LEVEL)?].concat().into())
}

/// Decodes a part of an image of `size` bytes, and writes it to its place.
///
/// # Errors
/// The part is invalid, or the write failed.
pub fn write_part(file: &mut ReceivedDatabase, size: u64, part: &[u8]) -> io::Result<()> {
    let (offset, compressed) = part.split_first_chunk().ok_or(io::ErrorKind::InvalidData)?;
    let (offset, bytes) = (
        u64::from_le_bytes(*offset),
        zstd::bulk::decompress(compressed, PART_BYTES as usize)?,
    );
    if offset.checked_add(bytes.len() as u64).is_none_or(|end| end > size) {
        return Err(io::Error::other("a part is beyond the end of the snapshot"));
    }
    file.write_at(&bytes, offset).map_err(io::Error::other)
}
