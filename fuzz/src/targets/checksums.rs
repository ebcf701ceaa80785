//! Fuzzes the checksum file of both versions, as a member reads it at startup: instead of a scan, or to verify one.

use std::path::Path;

use api::pb::etcdserverpb::{CompactionRequest, RangeRequest};
use api::pb::mvccpb::KeyValue;
use bytes::{Buf, Bytes};
use member::Body;
use prost::Message;
use world::sim::{Fate, SimDisk};

use super::node::Node;
use super::{Iteration, sample};
use crate::bounds::bounded;
use crate::mutate::FuzzRng;
use crate::protobuf;

const PATH: &str = "/data/member/checksums";
const HEADER_1: &[u8] = b"quorate-checksums 1\n";
const HEADER_2: &[u8] = b"quorate-checksums 2\n";

/// The fields that version 1 has. Decoding and encoding a frame with this drops the others.
#[derive(Message)]
struct FrameV1 {
    #[prost(fixed64, tag = "1")]
    fingerprint: u64,
    #[prost(uint64, tag = "2")]
    consistent_index: u64,
    #[prost(fixed64, tag = "3")]
    small: u64,
    #[prost(bytes = "vec", tag = "4")]
    added: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    deleted: Vec<u8>,
}

fn split_frames(file: &[u8]) -> Vec<Vec<u8>> {
    let (mut rest, mut frames) = (file.strip_prefix(HEADER_2).expect("version 2"), Vec::new());
    while !rest.is_empty() {
        let (len, _crc) = (rest.get_u64_le(), rest.get_u32_le());
        frames.push(rest.split_off(..len as usize).expect("an intact file").to_vec());
    }
    frames
}

fn join_frames(header: &[u8], frames: &[Vec<u8>]) -> Vec<u8> {
    let (mut file, mut crc) = (header.to_vec(), 0);
    for frame in frames {
        crc = crc32c::crc32c_append(crc, frame);
        file.extend((frame.len() as u64).to_le_bytes());
        file.extend(crc.to_le_bytes());
        file.extend(frame);
    }
    file
}

fn edit_frames(frames: &mut Vec<Vec<u8>>, rng: &mut FuzzRng<'_>) {
    let (at, other) = (rng.below(frames.len()), rng.below(frames.len()));
    match rng.below(10) {
        _ if frames.is_empty() => {}
        0 => drop(frames.remove(at)),
        1 => frames.insert(at, frames[other].clone()),
        2 => frames.swap(at, other),
        _ => protobuf::edit(&mut frames[at], &[], rng),
    }
}

fn read_all(member: &Node) -> Option<Vec<KeyValue>> {
    let everything = RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        ..RangeRequest::default()
    };
    Some(member.parts.store.range(&everything).ok()?.into_message().ok()?.kvs)
}

/// Writes and compacts, so that later commits build on the checksums and the free pages from the file.
fn work(member: &mut Node) -> Option<()> {
    member.run_to_ready().ok()?;
    member.try_request(Body::Put, &sample::put(50).encode_to_vec()).ok()?.ok()?;
    let compaction = CompactionRequest {
        revision: member.parts.store.revision(),
        physical: false,
    };
    member.try_request(Body::Compaction, &compaction.encode_to_vec()).ok()?.ok()?;
    member.tick().ok()?;
    member.commit().ok()?;
    member.parts.backend.view().verify().ok().map(drop)
}

pub(crate) fn files() -> Iteration {
    let intact = SimDisk::new();
    let member = sample::member(&intact);
    let expected = read_all(&member).expect("an intact database");
    let database_bytes = member.parts.backend.size() as usize;
    member.stop().expect("a healthy disk");
    let frames_2 = split_frames(&intact.read_file(Path::new(PATH)).expect("a checksum file"));
    let to_version_1 = |frame: &Vec<u8>| FrameV1::decode(&frame[..]).expect("a frame").encode_to_vec();
    let frames_1: Vec<Vec<u8>> = frames_2.iter().map(to_version_1).collect();
    Box::new(move |rng| {
        let (header, seed) = if rng.one_in(4) {
            (HEADER_1, &frames_1)
        } else {
            (HEADER_2, &frames_2)
        };
        let mut frames = seed.clone();
        let is_resealed = !rng.one_in(5);
        if is_resealed {
            rng.edit(|rng| edit_frames(&mut frames, rng));
        }
        let mut file = join_frames(header, &frames);
        if !is_resealed {
            rng.mutate(&mut file, &[b"1", b"2"]);
        }
        let disk = intact.crash_with(&mut |_| Fate::Kept);
        disk.install_file(Path::new(PATH), &file).expect("a file");
        let mut config = sample::config("a", &["a"]);
        if rng.one_in(2) {
            config.large_database_bytes = 0;
        }
        let open = || Node::open(&disk.dyn_disk(), &config, sample::START_MS + 1000);
        let opened = bounded(file.len() + database_bytes, open);
        if frames == *seed {
            // A torn or corrupt file is rebuilt. It is no evidence against the database.
            let mut member = opened.expect("the member starts");
            assert_eq!(read_all(&member).as_ref(), Some(&expected));
            assert!(work(&mut member).is_some() && member.parts.backend.damage().is_none());
            return;
        }
        // Valid frames that differ from the database cannot be told from a corrupt database, so errors are fine.
        let Ok(mut member) = opened else { return };
        let backend = member.parts.backend.clone();
        let found = read_all(&member);
        // Without a scan, the file alone says which keys exist, until the scrubber has compared it with the database.
        if !backend.is_unscanned() {
            assert!(found.is_none_or(|found| found == expected), "the file has changed a response");
        }
        work(&mut member);
    })
}
