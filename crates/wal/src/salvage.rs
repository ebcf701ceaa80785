//! Reads every record of a damaged WAL that its CRC still proves. Never modifies a file.
//!
//! Each record stores the rolling CRC. So the first record after a damaged place cannot be verified, but it seeds the
//! chain for those that follow.

use std::path::Path;

use api::pb::raftpb::{Entry, HardState};
use api::pb::walpb;
use bytes::Bytes;
use prost::Message;
use world::{DynDisk, OpenMode, is_io_error};

use crate::WalError;
use crate::codec::{FRAME_BYTES, Frame, kind, record_len};
use crate::error::IoContext;
use crate::names::segments;
use crate::records::{HEAD_BYTES, used_len};
use crate::replay::{parse_entry, parse_hard_state};

/// The unit in which a disk fails to read.
const BLOCK: usize = 4096;
const ALIGNMENT: usize = FRAME_BYTES as usize;

/// A verified record, or a place at which records may be missing.
#[derive(Clone, Debug, PartialEq)]
pub enum Found {
    Metadata(Bytes),
    Entry(Entry),
    HardState(HardState),
    Snapshot(walpb::Snapshot),
    /// Says where. One place can be reported several times in a row.
    Damage(String),
}

/// Visits the content of all segments in file order. It holds one segment in memory.
///
/// # Errors
/// A file cannot be opened, or a read fails with another error than `EIO`.
pub fn salvage(disk: &DynDisk, dir: &Path, visit: &mut dyn FnMut(Found)) -> Result<(), WalError> {
    let (names, mut crc) = (segments(disk, dir)?, None);
    for name in &names {
        let bytes = read_segment(disk, &dir.join(name.to_string()))?;
        let damage = |offset: usize| Found::Damage(format!("{name} at byte {offset}"));
        let (used, mut at, mut is_searching) = (used_len(&bytes), 0, false);
        while at < used {
            let Some((record, len)) = record_at(&bytes, at) else {
                if !std::mem::replace(&mut is_searching, true) {
                    visit(damage(at));
                }
                at += ALIGNMENT;
                continue;
            };
            let (previous, data) = (crc.replace(record.crc()), record.data.clone().unwrap_or_default());
            let is_verified = previous.map_or(at == 0, |it| crc32c::crc32c_append(it, &data) == record.crc());
            if !is_verified {
                visit(damage(at));
            } else if at > 0 {
                visit(decode(record.r#type(), data).unwrap_or_else(|| damage(at)));
            }
            (at, is_searching) = (at + len, false);
        }
        // Zeros follow the last record, until the WAL continues in another segment.
        if at == 0 || (Some(name) == names.last() && at >= bytes.len()) {
            visit(damage(at));
        }
    }
    Ok(())
}

/// The record whose length field is at `at`, and its size with that field and the padding.
fn record_at(bytes: &[u8], at: usize) -> Option<(walpb::Record, usize)> {
    let (field, rest) = bytes[at..].split_first_chunk()?;
    let frame = Frame::decode(u64::from_le_bytes(*field));
    let body = rest.get(..usize::try_from(frame.len).ok()?)?;
    if record_len(&body[..body.len().min(HEAD_BYTES as usize)]) != Some(frame.len) {
        return None;
    }
    Some((walpb::Record::decode(body).ok()?, Frame::of(frame.len).total_len() as usize))
}

fn decode(kind: i64, data: Bytes) -> Option<Found> {
    match kind {
        kind::METADATA => Some(Found::Metadata(data)),
        kind::ENTRY => parse_entry(data).ok().map(Found::Entry),
        kind::HARD_STATE => parse_hard_state(data).ok().map(Found::HardState),
        kind::SNAPSHOT => walpb::Snapshot::decode(data).ok().map(Found::Snapshot),
        _ => None,
    }
}

/// An unreadable block is filled with bytes that are neither a record nor the end of the WAL.
fn read_segment(disk: &DynDisk, path: &Path) -> Result<Vec<u8>, WalError> {
    let file = disk.open(path, OpenMode::Read).at("open", path)?;
    let mut bytes = vec![0; file.len().at("measure", path)? as usize];
    if file.read_exact_at(&mut bytes, 0).is_err() {
        for (number, block) in bytes.chunks_mut(BLOCK).enumerate() {
            match file.read_exact_at(block, (number * BLOCK) as u64) {
                Err(error) if is_io_error(&error) => block.fill(0xff),
                read => read.at("read", path)?,
            }
        }
    }
    Ok(bytes)
}
