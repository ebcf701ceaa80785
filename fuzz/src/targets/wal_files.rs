//! Fuzzes the input of `wal`: segments, `.snap` files and their v2 store. Also fuzzes the requests in Raft entries.

use std::path::Path;

use api::pb::raftpb::{Entry, HardState};
use api::pb::walpb;
use bytes::Bytes;
use prost::Message;
use wal::{Wal, WalBatch, WalError, snap, v2store};
use world::Disk;
use world::sim::SimDisk;

use super::Iteration;
use crate::corpus;

const DIR: &str = "/member/wal";
const DIRECTORIES: [&str; 4] = ["3.5.33-killed", "3.6.14-snaps", "3.7.1-clean", "3.7.1-snaps"];

fn options() -> wal::Options {
    wal::Options { segment_bytes: 1 << 20 }
}

/// Reads the segments through every entry point. A WAL that opens must accept an entry, and return it when read again.
fn read(segments: &[Vec<u8>]) {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new(DIR), 0o700).expect("a directory");
    for (number, bytes) in segments.iter().enumerate() {
        let name = format!("{number:016x}-{:016x}.wal", number * 100);
        disk.install_file(&Path::new(DIR).join(name), bytes).expect("a file");
    }
    let (disk, dir) = (disk.dyn_disk(), Path::new(DIR));
    let valid = wal::valid_snapshots(&disk, dir).unwrap_or_default();
    for start in valid.into_iter().rev().take(2).chain([walpb::Snapshot::default()]) {
        if let Err(error) = wal::read(&disk, dir, &start) {
            assert_names_file(&error);
        }
        let opened = match Wal::open(&disk, dir, &start, options()) {
            Ok(opened) => opened,
            Err(error) => {
                assert_names_file(&error);
                continue;
            }
        };
        let mut log = opened.wal;
        let index = log.last_index() + 1;
        let entry = Entry {
            r#type: Some(0),
            term: Some(9),
            index: Some(index),
            data: Some(Bytes::from_static(b"ours")),
        };
        let state = HardState {
            // The hard state's term must be at least that of the committed entry.
            term: Some(opened.hard_state.term().max(9)),
            commit: Some(index),
            ..opened.hard_state
        };
        let batch = WalBatch {
            entries: std::slice::from_ref(&entry),
            hard_state: Some(&state),
        };
        log.append(&batch).expect("a WAL that opens accepts an entry");
        log.sync().expect("a healthy disk");
        drop(log);
        let again = wal::read(&disk, dir, &start).expect("a WAL that opened can be read again");
        assert_eq!(again.entries.last(), Some(&entry), "the appended entry is read back");
        return;
    }
}

fn assert_names_file(error: &WalError) {
    let text = error.to_string();
    assert!(text.contains(".wal") || text.contains(DIR), "the error names no file: {text}");
}

pub(crate) fn bytes() -> Iteration {
    let seeds = corpus::files(&DIRECTORIES, "wal");
    Box::new(move |rng| {
        let bytes = rng.mutated(&seeds, &[&[0; 8], &[0xff; 8], &[0, 0, 0, 0, 0, 0, 0, 0x87]]);
        if rng.one_in(4) {
            let next = rng.pick(&seeds).clone();
            return read(&[bytes, next]);
        }
        read(&[bytes]);
    })
}

/// A WAL record without its framing and CRC.
#[derive(Clone)]
struct RawRecord {
    kind: i64,
    data: Option<Bytes>,
}

/// Splits a valid segment into its records.
fn split_records(bytes: &[u8]) -> Vec<RawRecord> {
    let mut raw_records = Vec::new();
    let mut rest = bytes;
    while let Some((length_field, after)) = rest.split_first_chunk::<8>() {
        let field = u64::from_le_bytes(*length_field);
        let (len, pad) = ((field & ((1 << 56) - 1)) as usize, (field >> 56 & 7) as usize);
        if len == 0 || after.len() < len + pad {
            break;
        }
        let record = walpb::Record::decode(&after[..len]).expect("a record");
        raw_records.push(RawRecord {
            kind: record.r#type.unwrap_or(0),
            data: record.data,
        });
        rest = &after[len + pad..];
    }
    raw_records
}

/// Frames records into a segment with a valid CRC chain.
fn join_records(raw_records: &[RawRecord]) -> Vec<u8> {
    const CRC: i64 = 4;
    let (mut out, mut crc) = (Vec::new(), 0);
    for raw in raw_records {
        if let Some(data) = &raw.data
            && raw.kind != CRC
        {
            crc = crc32c::crc32c_append(crc, data);
        }
        let record = walpb::Record {
            r#type: Some(raw.kind),
            crc: Some(crc),
            data: raw.data.clone(),
        };
        let record = record.encode_to_vec();
        let pad = record.len().next_multiple_of(8) - record.len();
        let field = record.len() as u64 | if pad == 0 { 0 } else { (0x80 | pad as u64) << 56 };
        out.extend_from_slice(&field.to_le_bytes());
        out.extend_from_slice(&record);
        out.resize(out.len() + pad, 0);
    }
    out.resize(out.len() + 1024, 0);
    out
}

pub(crate) fn records() -> Iteration {
    let seeds: Vec<Vec<RawRecord>> = corpus::files(&DIRECTORIES, "wal")
        .iter()
        .map(|bytes| split_records(bytes))
        .collect();
    read(&[join_records(&seeds[0])]);
    Box::new(move |rng| {
        // Keep the segment's first records and a short run of others, so that mutations land close together.
        let all = rng.pick(&seeds).clone();
        let from = rng.below(all.len());
        let max_records = rng.below(30);
        let mut raw_records: Vec<RawRecord> =
            all.iter().take(4).chain(all.iter().skip(from).take(max_records)).cloned().collect();
        let times = 1 + rng.below(4);
        rng.repeat(times, |rng| {
            if raw_records.is_empty() {
                return;
            }
            let at = rng.below(raw_records.len());
            let from = rng.below(raw_records.len());
            match rng.below(6) {
                0 => drop(raw_records.remove(at)),
                1 => raw_records.swap(at, from),
                2 => raw_records.insert(at, all[rng.below(all.len())].clone()),
                3 => raw_records[at].kind = rng.below(9) as i64 - 1,
                _ => {
                    let mut data = raw_records[at].data.clone().unwrap_or_default().to_vec();
                    rng.mutate(&mut data, &[]);
                    raw_records[at].data = (!data.is_empty() || rng.one_in(2)).then(|| data.into());
                }
            }
        });
        read(&[join_records(&raw_records)]);
    })
}

pub(crate) fn snap() -> Iteration {
    let seeds = corpus::files(&["3.5.33-snaps", "3.6.14-snaps", "3.7.1-snaps"], "snap");
    Box::new(move |rng| {
        let bytes = rng.mutated(&seeds, &[]);
        if let Ok(snapshot) = snap::decode(bytes.into(), Path::new("/x.snap")) {
            open_snapshot(&snapshot);
        }
        // Also mutate the payload alone, and give it a valid checksum.
        let valid = snap::decode(rng.pick(&seeds).clone().into(), Path::new("/x.snap")).expect("a valid seed");
        let mut bytes = valid.encode_to_vec();
        rng.mutate(&mut bytes, &[]);
        let Ok(mutated) = api::pb::raftpb::Snapshot::decode(&bytes[..]) else {
            return;
        };
        let file = snap::encode(&mutated);
        if let Ok(snapshot) = snap::decode(file.into(), Path::new("/x.snap")) {
            open_snapshot(&snapshot);
        }
    })
}

fn open_snapshot(snapshot: &api::pb::raftpb::Snapshot) {
    if let Some(data) = &snapshot.data {
        let _ = v2store::decode(data);
    }
}

pub(crate) fn v2store() -> Iteration {
    let data = |bytes: Vec<u8>| {
        let snapshot = snap::decode(bytes.into(), Path::new("/x.snap")).expect("a valid seed");
        snapshot.data.expect("a store").to_vec()
    };
    let seeds: Vec<Vec<u8>> = corpus::files(&["3.5.33-snaps", "3.6.14-snaps", "3.7.1-snaps"], "snap")
        .into_iter()
        .map(data)
        .collect();
    Box::new(move |rng| {
        let dictionary: [&[u8]; 8] = [b"null", b"{}", b"[]", b"\"", b"\\u0000", b"\\ud800", b"-1", b"\"Children\":{"];
        let bytes = rng.mutated(&seeds, &dictionary);
        if let Ok(membership) = v2store::decode(&bytes) {
            let again = v2store::decode(&v2store::encode(&membership)).expect("the encoder's output decodes");
            assert_eq!(again, membership);
        }
    })
}

pub(crate) fn request() -> Iteration {
    let mut seeds = Vec::new();
    for bytes in corpus::files(&DIRECTORIES, "wal") {
        let entries = split_records(&bytes).into_iter().filter(|raw| raw.kind == wal::kind::ENTRY);
        let entries = entries.filter_map(|raw| Entry::decode(raw.data?).ok());
        seeds.extend(
            entries
                .filter(|entry| entry.r#type.unwrap_or(0) == 0)
                .filter_map(|entry| entry.data)
                .map(|data| data.to_vec()),
        );
    }
    assert!(seeds.len() > 100);
    Box::new(move |rng| {
        let bytes = Bytes::from(rng.mutated(&seeds, &[b"/0/members/", b"/0/version", b"PUT", b"SYNC"]));
        if let Err(error) = member::decode_request(bytes.clone()) {
            assert!(!error.to_string().is_empty());
        }
        // Also treat the bytes as a client's request.
        if let Ok(put) = api::pb::etcdserverpb::PutRequest::decode(bytes.clone()) {
            let _ = mvcc::check::put(&put);
        }
        if let Ok(range) = api::pb::etcdserverpb::RangeRequest::decode(bytes.clone()) {
            let _ = mvcc::check::range(&range);
        }
        if let Ok(txn) = api::pb::etcdserverpb::TxnRequest::decode(bytes) {
            let _ = mvcc::check::txn(&txn, 128);
        }
    })
}
