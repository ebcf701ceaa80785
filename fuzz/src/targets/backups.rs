//! Fuzzes what `backup` reads from a target, in both formats: the content of segments, and the names of objects.

use std::io::{Read, Write};

use api::pb::raftpb::Entry;
use backup::{
    Draft, ENCRYPTED, History, HistoryName, Item, Link, LogName, Mark, Meta, Moment, Point, Relation, Segment,
    SegmentFormat, SegmentObject, SegmentV1, SnapshotName, SnapshotObject, short_hash,
};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use prost::Message;
use sha2::{Digest, Sha256};

use super::Iteration;
use super::sample::{self, START_MS};
use crate::bounds::bounded;
use crate::mutate::FuzzRng;
use crate::protobuf;

const HISTORY: HistoryName = HistoryName {
    begun: Moment { seconds: 1_800_000_000 },
    id: 0x5f1c_9e0a_7b3d_2c48,
};

const HEADER_TOKENS: [&[u8]; 7] = [b"null", b"true", b"false", b"[1,2]", b"[9,0,9,9,[]],", b"-1", b"\n"];
const NAME_TOKENS: [&[u8]; 9] = [b"-", b"+", b"0", b" ", b"A", b".age", b"v3", b"60Z", b"replaces"];
/// The first and last times that a name can have, and their neighbours.
const EXTREME_TIMES: [&str; 5] = [
    "00000101T000000Z",
    "19700101T000000Z",
    "99991230T215959Z",
    "99991230T220000Z",
    "99991231T235959Z",
];

/// Deflate shrinks its input by at most this factor.
const MAX_INFLATION: usize = 1032;

/// A segment as the uploader has written it.
struct Written {
    object: SegmentObject,
    file: Vec<u8>,
    segment: Segment,
}

fn item(name: &str) -> Item {
    Item {
        name: name.to_owned(),
        size: 1000,
    }
}

fn parse_segment_name(name: &str) -> Option<SegmentObject> {
    History::of(HISTORY, &[item(name)]).segments.pop()
}

fn entries(from: u64, count: u64) -> Vec<Entry> {
    let entry = |index| Entry {
        r#type: Some(0),
        term: Some(2),
        index: Some(index),
        data: (index % 4 != 0).then(|| sample::put(index as usize).encode_to_vec().into()),
    };
    (from + 1..=from + count).map(entry).collect()
}

fn marks(from: u64, count: u64) -> Vec<Mark> {
    let mark = |index| {
        let time = START_MS + 700 * index;
        Mark {
            time,
            window: (index % 7 != 0).then_some(200),
            index,
            revision: Some(index as i64),
            steps: Vec::from_iter((index % 5 == 0).then_some((time - 600, time - 100))),
        }
    };
    (from..=from + count).step_by(2).map(mark).collect()
}

/// A segment as earlier releases wrote it. The product only reads this format.
fn file_of_format_1(name: &LogName, entries: &[Entry], times: &[(u64, u64)]) -> Vec<u8> {
    let header = serde_json::json!({"cluster": HISTORY.id, "first": name.first, "last": name.last, "times": times});
    let mut file = format!("quorate log 1\n{header}\n").into_bytes();
    for entry in entries {
        file.extend((entry.encoded_len() as u32).to_le_bytes());
        file.extend(entry.encode_to_vec());
    }
    let checksum = crc32c::crc32c(&file);
    file.extend(checksum.to_le_bytes());
    file
}

/// The segments of both formats that hold `count` entries after the index `from`.
fn written(from: u64, count: u64) -> [Written; 2] {
    let current = Segment {
        marks: marks(from, count),
        entries: entries(from, count),
    };
    let mut draft = Draft::new(from + 1);
    current.entries.iter().for_each(|entry| draft.push(entry));
    let times: Vec<_> = current.marks.iter().map(|mark| (mark.time, mark.index)).collect();
    let earlier = Segment {
        marks: current.marks.iter().map(|mark| Mark::of_format_1(mark.time, mark.index)).collect(),
        entries: current.entries.clone(),
    };
    let (name, _, file) = current.clone().encode(Point { index: from, hash: 1 }, 5000);
    [
        Written {
            object: parse_segment_name(&draft.name().to_string()).expect("a segment's name"),
            file: file_of_format_1(&draft.name(), &current.entries, &times),
            segment: earlier,
        },
        Written {
            object: parse_segment_name(&name).expect("a segment's name"),
            file,
            segment: current,
        },
    ]
}

/// A segment without its CRC, its compression and the lengths of its entries.
struct Unsealed {
    /// Both lines of text.
    head: Vec<u8>,
    entries: Vec<Vec<u8>>,
    is_compressed: bool,
}

impl Unsealed {
    fn of(written: &Written) -> Unsealed {
        let lines = written.file.split_inclusive(|byte| *byte == b'\n');
        let head = lines.take(2).collect::<Vec<_>>().concat();
        Unsealed {
            is_compressed: GzDecoder::new(&written.file[head.len()..]).read(&mut [0]).is_ok(),
            head,
            entries: written.segment.entries.iter().map(Entry::encode_to_vec).collect(),
        }
    }

    fn edit_entries(&mut self, rng: &mut FuzzRng<'_>) {
        let (at, other) = (rng.below(self.entries.len()), rng.below(self.entries.len()));
        match rng.below(6) {
            _ if self.entries.is_empty() => {}
            0 => drop(self.entries.remove(at)),
            1 => self.entries.insert(at, self.entries[other].clone()),
            _ => protobuf::edit(&mut self.entries[at], &[], rng),
        }
    }

    /// Moves the entries to other indexes, also in the header of format 1.
    fn renumber(&mut self, object: &mut SegmentObject, first: u64) {
        let range = |object: &SegmentObject| format!("\"first\":{},\"last\":{}", object.first, object.last);
        let old_range = range(object);
        object.first = first;
        for (bytes, offset) in self.entries.iter_mut().zip(0..) {
            let Ok(mut entry) = Entry::decode(&bytes[..]) else { continue };
            object.last = first.wrapping_add(offset);
            entry.index = Some(object.last);
            *bytes = entry.encode_to_vec();
        }
        self.head = String::from_utf8_lossy(&self.head).replace(&old_range, &range(object)).into();
    }

    fn body(&self) -> Vec<u8> {
        let with_length = |entry: &Vec<u8>| [&(entry.len() as u32).to_le_bytes()[..], entry].concat();
        self.entries.iter().flat_map(with_length).collect()
    }

    /// The name that the uploader would give to these entries.
    fn name(&self, object: &SegmentObject, body: &[u8]) -> String {
        let SegmentObject { first, last, .. } = *object;
        let SegmentFormat::Two(mut summary) = object.format else {
            let digest = short_hash(Sha256::new_with_prefix(body));
            return LogName { first, last, digest }.to_string();
        };
        let mut point = Point {
            index: first.wrapping_sub(1),
            hash: summary.hash_before,
        };
        for entry in self.entries.iter().filter_map(|bytes| Entry::decode(&bytes[..]).ok()) {
            if point.index < u64::MAX {
                point = point.after(&entry);
            }
        }
        summary.hash_after = point.hash;
        SegmentObject::name(first, last, &summary)
    }
}

fn gzip(body: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(body).and_then(|()| encoder.finish()).expect("a Vec")
}

/// An absent field equals its default, as in the running hash.
fn normalized(entries: &[Entry]) -> Vec<Entry> {
    let normalize = |entry: &Entry| Entry {
        r#type: Some(entry.r#type.unwrap_or(0)),
        term: Some(entry.term()),
        index: entry.index,
        data: entry.data.clone().filter(|data| !data.is_empty()),
    };
    entries.iter().map(normalize).collect()
}

fn decode(object: &SegmentObject, file: &[u8], is_compressed: bool) -> Option<Segment> {
    let inflation = if is_compressed { MAX_INFLATION / 32 } else { 1 };
    let segment = bounded(file.len() * inflation, || Segment::decode(object, file)).ok()?;
    let indexes = segment.entries.iter().map(Entry::index);
    assert!(indexes.eq(object.first..=object.last), "{} has other indexes", object.file);
    Some(segment)
}

/// Merges a segment as the uploader does, and resolves times in it as `etcdutl` does.
fn use_segment(object: &SegmentObject, segment: &Segment, rng: &mut FuzzRng<'_>) {
    let from = Point {
        index: object.first - 1,
        hash: 1,
    };
    let (name, _, file) = segment.clone().encode(from, 0);
    // A negative revision has no name.
    if let Some(object) = parse_segment_name(&name) {
        let again = Segment::decode(&object, &file).expect("a segment that was just encoded");
        assert_eq!((&again.marks, again.entries), (&segment.marks, normalized(&segment.entries)));
    }
    let mut all = marks(0, rng.below(16) as u64);
    backup::append_mark(&mut all, segment.marks.clone());
    backup::append_mark(&mut all, marks(10 + rng.below(16) as u64, 6));
    for mark in &all {
        for found in backup::find_mark(&all, rng.near_or_boundary(mark.time)) {
            let window = found.after.and_then(|after| after.window);
            assert!(!found.is_certain || window.is_some(), "a time after a restart is certain");
        }
    }
}

pub(crate) fn segments() -> Iteration {
    // The first is too short for compression.
    let seeds: Vec<Written> = [written(3, 1), written(0, 6), written(8, 12)].into_iter().flatten().collect();
    Box::new(move |rng| {
        let seed = rng.pick(&seeds);
        let mut unsealed = Unsealed::of(seed);
        let is_compressed = unsealed.is_compressed;

        let mut corrupt = seed.file.clone();
        rng.mutate(&mut corrupt, &HEADER_TOKENS);
        match decode(&seed.object, &corrupt, is_compressed) {
            Some(segment) => assert_eq!(segment, seed.segment, "a corrupt file is accepted"),
            None => assert_ne!(corrupt, seed.file, "an intact file is rejected"),
        }

        let (mut object, intact_len) = (seed.object.clone(), unsealed.body().len());
        let layer = rng.below(6);
        match layer {
            0 | 1 => rng.edit(|rng| rng.edit_text(&mut unsealed.head, &HEADER_TOKENS)),
            2 => rng.edit(|rng| unsealed.edit_entries(rng)),
            3 => rng.edit(|rng| unsealed.renumber(&mut object, rng.near_or_boundary(1))),
            _ => {}
        }
        let mut body = unsealed.body();
        if layer == 4 {
            rng.mutate(&mut body, &[]);
        }
        let length = |len| format!("\"bytes\":{len},");
        let head = String::from_utf8_lossy(&unsealed.head).replace(&length(intact_len), &length(body.len()));
        let mut stored = if is_compressed { gzip(&body) } else { body.clone() };
        if layer == 5 {
            rng.mutate(&mut stored, &[]);
        }
        let mut file = [head.as_bytes(), &stored].concat();
        file.extend(crc32c::crc32c(&file).to_le_bytes());

        // The CRC is valid, so only the hash in the name protects the entries.
        if let Some(segment) = decode(&seed.object, &file, is_compressed) {
            assert_eq!(normalized(&segment.entries), seed.segment.entries, "other entries are accepted");
        }
        let name = unsealed.name(&object, &body);
        if let Some(name) = LogName::parse(&name) {
            let _ = bounded(file.len(), || SegmentV1::read(&name, &file));
        }
        if let Some(object) = parse_segment_name(&name)
            && let Some(segment) = decode(&object, &file, is_compressed)
        {
            use_segment(&object, &segment, rng);
        }
    })
}

/// The listings of a history of each format.
fn listings() -> [Vec<Item>; 2] {
    let (mut earlier, mut current) = (Vec::new(), Vec::new());
    for [one, two] in [written(0, 6), written(4, 4), written(8, 12), written(24, 2)] {
        earlier.push(item(&one.object.file));
        current.push(item(&(two.object.file + ENCRYPTED)));
    }
    for index in [2, 10] {
        let (taken, revision) = (HISTORY.begun, 2);
        earlier.push(item(&SnapshotName { index, taken, revision }.to_string()));
        current.push(item(&SnapshotObject::name(Point { index, hash: 3 }, taken, revision, 9)));
    }
    for relation in [Relation::Continues, Relation::Restored, Relation::Replaces] {
        let link = Link {
            parent: HistoryName { id: 1, ..HISTORY },
            relation,
            index: 4,
            tip: 6,
            clock: 10,
        };
        current.push(item(&link.to_string()));
    }
    current.push(item(&Meta { cluster: 1, recipients: 0 }.to_string()));
    [earlier, current]
}

pub(crate) fn edit_name(name: &mut String, rng: &mut FuzzRng<'_>) {
    let time = name.split('-').find(|field| field.ends_with('Z'));
    if let Some(time) = time
        && rng.one_in(4)
    {
        let extreme = *rng.pick(&EXTREME_TIMES);
        *name = name.replace(time, extreme);
        return;
    }
    let mut bytes = std::mem::take(name).into_bytes();
    rng.edit_text(&mut bytes, &NAME_TOKENS);
    *name = String::from_utf8_lossy(&bytes).into_owned();
}

fn check_history(items: &[Item], index: u64) {
    let mut history = History::of(HISTORY, items);
    let mut end = index;
    for segment in history.path(index) {
        assert!(
            segment.first - 1 <= end && end < segment.last,
            "the path skips entries, or goes back"
        );
        end = segment.last;
    }
    assert_eq!(history.reach(index), end);
    let continues = |segment: &SegmentObject| segment.first - 1 <= end && end < segment.last;
    assert!(!history.segments.iter().any(continues), "the path ends early");
    for gap in history.gaps() {
        let overlaps = |segment: &SegmentObject| segment.first <= gap.last && gap.first <= segment.last;
        assert!(gap.first <= gap.last && !history.segments.iter().any(overlaps), "{gap:?} is no gap");
    }
    assert!(history.restorable() <= Some(history.tip()));
    let _ = (history.highest_revision(), history.revision_bound(index), history.parent());
    // The uploader deletes links and the meta object by the names that it derives from them.
    history.remove(|name| items.iter().any(|item| item.name == name));
    assert!(
        history.is_empty() && history.links.is_empty() && history.meta.is_none(),
        "an object is known by a name that the target does not have: {history:?}"
    );
}

pub(crate) fn names() -> Iteration {
    let seeds = listings();
    Box::new(move |rng| {
        let mut items = rng.pick(&seeds).clone();
        rng.edit(|rng| {
            let at = rng.below(items.len());
            match rng.below(12) {
                0 => items[at] = rng.pick(&seeds.concat()).clone(),
                1 => items[at].size = rng.near_or_boundary(0),
                _ => edit_name(&mut items[at].name, rng),
            }
        });
        let index = rng.near_or_boundary(8);
        bounded(items.iter().map(|item| item.name.len()).sum(), || {
            check_history(&items, index);
        });
        let mut directory = HISTORY.to_string();
        rng.edit(|rng| edit_name(&mut directory, rng));
        if let Some(name) = HistoryName::parse(&directory) {
            assert_eq!(name.to_string(), directory, "another directory would be listed");
            let _ = (name.begun.next().millis(), name.begun.rfc3339());
        }
    })
}
