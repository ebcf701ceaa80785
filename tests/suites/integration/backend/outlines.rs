//! A startup from the checksum file yields what a scan would, and falls back to one when in doubt.

use std::path::Path;

use api::{RaftIndex, Term};
use backend::{Backend, BackendError, Batch, Checksums, Committer, Options, RevisionKey, RewritePolicy};
use prost::Message;
use world::sim::{EIO, Fault, SimDisk};
use world::{Disk, OpenMode};

use super::checksums::{DB, SUMS, at, checksums, copy};

const PAGE: usize = 1024;

struct Opened {
    backend: Backend,
    committer: Committer,
    outlines: Vec<(RevisionKey, Vec<u8>)>,
}

type Outline = fn(&[u8], &mut Vec<u8>);

fn open_from(disk: &SimDisk, outlines_from: u64) -> Result<Opened, BackendError> {
    open_with(disk, outlines_from, checksums().outline)
}

fn open_with(disk: &SimDisk, outlines_from: u64, outline: Outline) -> Result<Opened, BackendError> {
    let options = Options {
        initial_map: 1 << 20,
        page_size: Some(PAGE),
        reads_keys: true,
        checksums: Some(Checksums {
            outlines_from,
            sync_from: 0,
            outline,
            ..checksums()
        }),
        ..Options::default()
    };
    let (backend, committer) = Backend::open(&disk.dyn_disk(), Path::new(DB), options)?;
    let mut outlines = Vec::new();
    if !backend.read_outlines(&mut |found| {
        outlines.extend(found.iter().map(|(at, outline)| (*at, outline.to_vec())));
        true
    }) {
        outlines.clear();
        backend.read_keys(&backend.view(), &mut |key, value| {
            let mut bytes = Vec::new();
            outline(value, &mut bytes);
            outlines.push((RevisionKey::parse(key).expect("a revision"), bytes));
        })?;
    }
    Ok(Opened {
        backend,
        committer,
        outlines,
    })
}

fn open(disk: &SimDisk) -> Opened {
    open_from(disk, 0).expect("opens")
}

impl Opened {
    /// Writes 20 revisions of up to three pages, and compacts half of those from two rounds earlier.
    fn write(&mut self, round: i64) -> Result<(), BackendError> {
        let mut batch = Batch::new();
        for revision in round * 20..round * 20 + 20 {
            let padding = " ".repeat((revision * 7919 % 3000) as usize);
            batch.put_revision(at(revision), format!("value{revision:07}{padding}").into());
        }
        batch.delete_revisions(
            (round * 20 - 40..round * 20 - 20)
                .step_by(2)
                .filter(|old| *old >= 20)
                .map(at)
                .collect(),
        );
        batch.set_consistent_index(RaftIndex(round as u64), Term(1));
        self.backend.append(batch);
        self.committer.commit().map(drop)
    }

    fn state(&self) -> impl PartialEq + std::fmt::Debug {
        let (backend, view) = (&self.backend, self.backend.view());
        let sums = view.record_sums(at(0).revision, at(i64::MAX).revision, usize::MAX).expect("intact");
        (
            backend.size_in_use(),
            backend.live_size(),
            view.verify().expect("intact"),
            sums,
            self.outlines.clone(),
        )
    }
}

fn filled() -> SimDisk {
    let disk = SimDisk::new();
    let mut opened = open(&disk);
    (1..=10).for_each(|round| opened.write(round).expect("a healthy disk"));
    copy(&disk)
}

/// Opens the database both ways, and returns whether the outlines were used.
fn equals_a_scan(disk: &SimDisk) -> bool {
    equals_a_scan_with(disk, checksums().outline)
}

fn equals_a_scan_with(disk: &SimDisk, outline: Outline) -> bool {
    // In this order, because opening drops what a failed sync has left in the page cache.
    let opened = open_with(disk, 0, outline).expect("opens");
    let scanned = open_with(&copy(disk), u64::MAX, outline).expect("opens");
    assert!(!scanned.backend.is_unscanned());
    assert!(opened.state() == scanned.state());
    opened.backend.is_unscanned()
}

#[test]
fn outlines_survive_a_kill_and_a_power_cut_in_any_call() {
    let intact = filled();
    for (call, fault) in
        (1..150).flat_map(|call| [Fault::Kill, Fault::PowerCut, Fault::Errno(EIO)].map(|it| (call, it)))
    {
        let disk = copy(&intact);
        let mut opened = open(&disk);
        disk.fault_at(disk.calls() + call, fault);
        let _ =
            (11..15).try_for_each(|round| opened.write(round).and_then(|()| opened.committer.reclaim(16).map(drop)));
        let disk = if fault == Fault::PowerCut { disk.crash(call) } else { disk.kill() };
        disk.clear_faults();
        assert!(equals_a_scan(&disk) || fault == Fault::Errno(EIO), "{fault:?} in call {call}");
        open(&disk).write(20).unwrap();
        assert!(equals_a_scan(&disk), "after {fault:?} in call {call}");
    }
}

const TEMPORARY: &str = "/checksums.tmp";

fn file_len(disk: &SimDisk, path: &str) -> usize {
    disk.read_file(Path::new(path)).map_or(0, |bytes| bytes.len())
}

/// Outlines of 4 KB, so that the file reaches many megabytes with few revisions.
fn long_outline(value: &[u8], out: &mut Vec<u8>) {
    out.extend(value[..12].repeat(340));
}

impl Opened {
    /// Adds 400 KB to the checksum file, and compacts half of the revisions of an earlier round.
    fn grow(&mut self, round: i64) -> Result<(), BackendError> {
        let mut batch = Batch::new();
        for revision in round * 100..round * 100 + 100 {
            batch.put_revision(at(revision), format!("{revision:012}").into());
        }
        let first = round / 2 * 100 + round % 2;
        batch.delete_revisions((first..first + 100).step_by(4).filter(|old| *old >= 100).map(at).collect());
        batch.set_consistent_index(RaftIndex(round as u64), Term(1));
        self.backend.append(batch);
        self.committer.commit().map(drop)
    }
}

/// Grows a file to 6 MB, and compacts most of it, which begins a rewrite. Returns the next round.
fn begin_long_rewrite(disk: &SimDisk) -> (Opened, i64) {
    let opened = compacted(disk, RewritePolicy::default());
    assert!(file_len(disk, TEMPORARY) > 0, "no rewrite has outlasted its commit");
    (opened, 17)
}

fn compacted(disk: &SimDisk, policy: RewritePolicy) -> Opened {
    let mut opened = open_with(disk, 0, long_outline).unwrap();
    opened.committer.set_rewrite_policy(policy);
    (1..17).for_each(|round| opened.grow(round).unwrap());
    assert!(file_len(disk, SUMS) > 1600 * 4080, "a file that is mostly live was rewritten");
    let mut batch = Batch::new();
    batch.delete_revisions((200..1350).map(at).collect());
    opened.backend.append(batch);
    opened.committer.commit().unwrap();
    opened
}

#[test]
fn a_rewrite_waits_for_the_compaction_and_leaves_the_copying_to_another_thread() {
    let disk = SimDisk::new();
    let policy = |is_compacting| RewritePolicy {
        has_copier: true,
        is_compacting,
    };
    let mut opened = compacted(&disk, policy(true));
    assert!(!opened.backend.copy_checksums());
    opened.committer.set_rewrite_policy(policy(false));
    opened.grow(17).unwrap();
    assert_eq!(file_len(&disk, TEMPORARY), 0);
    let (old_len, mut round) = (file_len(&disk, SUMS), 18);
    while opened.backend.copy_checksums() {
        opened.grow(round).unwrap();
        round += 1;
    }
    assert!(file_len(&disk, TEMPORARY) == 0 && file_len(&disk, SUMS) < old_len);
    assert!(equals_a_scan_with(&disk.crash_losing_all(), long_outline));
}

#[test]
fn each_commit_copies_only_a_part_of_a_long_file() {
    let disk = SimDisk::new();
    let (mut opened, first) = begin_long_rewrite(&disk);
    let (mut round, mut copied, mut old_len) = (first, 0, 0);
    while file_len(&disk, TEMPORARY) > 0 {
        assert!(file_len(&disk, TEMPORARY) - copied < 3 << 20);
        (copied, old_len) = (file_len(&disk, TEMPORARY), file_len(&disk, SUMS));
        opened.grow(round).unwrap();
        opened.committer.reclaim(16).unwrap();
        round += 1;
    }
    assert!(round - first > 2 && file_len(&disk, SUMS) < old_len);
    assert!(equals_a_scan_with(&copy(&disk), long_outline));
}

#[test]
fn a_rewrite_ends_without_further_commits() {
    let disk = SimDisk::new();
    let (mut opened, _) = begin_long_rewrite(&disk);
    let old_len = file_len(&disk, SUMS);
    (0..10).for_each(|_| opened.committer.continue_checksum_rewrite());
    assert!(file_len(&disk, TEMPORARY) == 0 && file_len(&disk, SUMS) < old_len);
    assert!(equals_a_scan_with(&copy(&disk), long_outline));
}

#[test]
fn outlines_survive_a_fault_anywhere_in_a_rewrite() {
    let (intact, faults) = (SimDisk::new(), [Fault::Kill, Fault::PowerCut, Fault::Errno(EIO)]);
    let (_, first) = begin_long_rewrite(&intact);
    // The file is still too long after a restart, so the first commit begins the rewrite again.
    for call in 1.. {
        let (disk, fault) = (copy(&intact), faults[call as usize % 3]);
        let mut opened = open_with(&disk, 0, long_outline).unwrap();
        let fault_call = disk.calls() + call;
        disk.fault_at(fault_call, fault);
        let mut round = first;
        while opened.grow(round).is_ok() && file_len(&disk, TEMPORARY) > 0 {
            round += 1;
        }
        let has_failed = disk.calls() >= fault_call;
        let disk = if fault == Fault::PowerCut { disk.crash(call) } else { disk.kill() };
        disk.clear_faults();
        assert!(
            equals_a_scan_with(&disk, long_outline) || fault == Fault::Errno(EIO),
            "{fault:?} in call {call}"
        );
        if !has_failed {
            assert!(round > first + 2, "the rewrite took too few commits");
            break;
        }
    }
}

#[test]
fn a_retired_database_leaves_the_names_of_the_file_to_its_successor() {
    let disk = SimDisk::new();
    let (mut opened, first) = begin_long_rewrite(&disk);
    opened.backend.retire_checksum_file();
    assert_eq!(file_len(&disk, TEMPORARY), 0);
    backend::remove_checksums(&disk.dyn_disk(), Path::new(SUMS)).unwrap();
    for round in first..first + 10 {
        opened.grow(round).unwrap();
        opened.committer.continue_checksum_rewrite();
        assert_eq!((file_len(&disk, SUMS), file_len(&disk, TEMPORARY)), (0, 0));
    }
}

#[test]
fn damage_during_a_rewrite_or_after_a_failed_one_makes_the_next_startup_scan() {
    for has_failed in [false, true] {
        let disk = SimDisk::new();
        let (mut opened, round) = begin_long_rewrite(&disk);
        if has_failed {
            disk.fault_at(disk.calls() + 1, Fault::Errno(EIO));
            opened.committer.continue_checksum_rewrite();
            assert!(opened.backend.take_checksum_failure().is_some());
            disk.clear_faults();
        }
        let newest = round * 100 - 1;
        let (bytes, value) = (disk.read_file(Path::new(DB)).unwrap(), format!("{newest:012}"));
        let place = bytes.windows(12).position(|window| window == value.as_bytes()).unwrap();
        let file = disk.open(Path::new(DB), OpenMode::ReadWrite).unwrap();
        file.write_at(b"x", place as u64 + 11).unwrap();
        assert!(opened.backend.view().keys().unwrap().get(at(newest)).is_err());
        (0..10).for_each(|_| opened.committer.continue_checksum_rewrite());
        let reopened = open_with(&disk.kill(), 0, long_outline).unwrap();
        assert!(!reopened.backend.is_unscanned());
        // Checksums that are computed from this database would accept the damage.
        assert_eq!(reopened.backend.rebuilt_checksums(), None);
    }
}

/// Zeroes the page in which the value of this revision begins.
fn zero_leaf(disk: &SimDisk, revision: i64) {
    let (mut bytes, text) = (disk.read_file(Path::new(DB)).expect("exists"), format!("value{revision:07}"));
    let header = |page: &[u8], id: usize| page[..8] == (id as u64).to_le_bytes();
    let places = Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at..].starts_with(text.as_bytes())));
    for place in places {
        let id = (0..=place / PAGE).rfind(|id| header(&bytes[id * PAGE..], *id)).expect("a leaf");
        bytes[id * PAGE..][..PAGE].fill(0);
    }
    disk.install_file(Path::new(DB), &bytes).expect("a healthy disk");
}

#[test]
fn a_commit_that_meets_a_corrupt_leaf_makes_the_next_startup_scan() {
    let disk = filled();
    zero_leaf(&disk, 101);
    let mut opened = open(&disk);
    assert!(
        opened.backend.is_unscanned() && opened.backend.damage().is_none(),
        "a leaf was read"
    );
    let mut batch = Batch::new();
    batch.delete_revisions(vec![at(101)]);
    opened.backend.append(batch);
    assert!(opened.committer.commit().is_err());
    assert!(matches!(open_from(&disk.kill(), 0), Err(BackendError::Open(_))));
}

#[test]
fn a_read_that_meets_damage_makes_the_next_startup_scan() {
    let disk = filled();
    zero_leaf(&disk, 101);
    let opened = open(&disk);
    assert!(opened.backend.view().get_revision(at(101)).is_err());
    assert!(matches!(open_from(&disk.kill(), 0), Err(BackendError::Open(_))));
}

/// A compaction of that leaf would free the pages after it.
#[test]
fn the_scrubber_finds_a_leaf_that_claims_too_many_pages() {
    let disk = filled();
    let scrub = |disk| open(disk).backend.view().scrub(RevisionKey::default(), usize::MAX);
    assert!(scrub(&disk).is_ok());
    let bytes = disk.read_file(Path::new(DB)).unwrap();
    let is_leaf = |id: &usize| bytes[id * PAGE..].starts_with(&[&(*id as u64).to_le_bytes()[..], &[2, 0]].concat());
    let has_value = |id: &usize| bytes[id * PAGE..][..PAGE].windows(12).any(|text| text == b"value0000101");
    for id in (2..bytes.len() / PAGE).filter(is_leaf).filter(has_value) {
        disk.flip_bits(Path::new(DB), (id * PAGE + 12) as u64, 8);
    }
    assert!(scrub(&disk).unwrap_err().to_string().contains("overflow pages"));
}

/// The fields of version 1.
#[derive(Message)]
struct Frame {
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

/// Replaces the header and the body of each frame.
fn edit_file(disk: &SimDisk, header: &str, mut edit: impl FnMut(&[u8]) -> Vec<u8>) {
    let old = disk.read_file(Path::new(SUMS)).expect("exists");
    let (mut rest, mut new, mut crc) = (&old[header.len()..], header.as_bytes().to_vec(), 0);
    while let Some(head) = rest.split_off(..12) {
        let len = u64::from_le_bytes(head[..8].try_into().expect("8 bytes"));
        let body = edit(rest.split_off(..len as usize).expect("a whole frame"));
        crc = crc32c::crc32c_append(crc, &body);
        new.extend([&(body.len() as u64).to_le_bytes()[..], &crc.to_le_bytes(), &body].concat());
    }
    disk.install_file(Path::new(SUMS), &new).expect("a healthy disk");
}

#[test]
fn a_file_without_outlines_verifies_a_scan_and_is_migrated() {
    for header in ["quorate-checksums 1\n", "quorate-checksums 2\n"] {
        let disk = filled();
        edit_file(&disk, header, |body| Frame::decode(body).unwrap().encode_to_vec());
        let Opened { backend, .. } = open(&copy(&disk));
        assert_eq!((backend.is_unscanned(), backend.rebuilt_checksums()), (false, None));
        assert!(!equals_a_scan(&disk) && equals_a_scan(&disk));
    }
}

#[test]
fn pages_that_contradict_the_tree_are_not_used() {
    // Field 8 allocates a run, and field 9 frees one. Here that is 127 pages from page 40.
    for tag in [8, 9] {
        let disk = filled();
        let mut frames = 0;
        edit_file(&disk, "quorate-checksums 2\n", |body| {
            frames += 1;
            [body, &[tag << 3 | 2, 2, 40, 127][..if frames == 11 { 4 } else { 0 }]].concat()
        });
        let Opened { backend, .. } = open(&copy(&disk));
        // Pages that are wrongly taken for used can pass. They are only wasted.
        assert!(tag == 8 || !backend.is_unscanned());
        drop(open_from(&disk, u64::MAX).unwrap());
        assert!(!equals_a_scan(&disk) && equals_a_scan(&disk));
    }
}
