//! With checksums, no damage to the database is read as data, and no state of the checksum file is taken for damage.

use std::ops::ControlFlow;
use std::path::Path;

use api::{RaftIndex, Revision, Term};
use backend::{Backend, BackendError, Batch, Bucket, Checksums, Committer, Options, RevisionKey, Unusable};
use world::Disk;
use world::sim::{Change, EIO, Fate, Fault, SimDisk};

pub(crate) const DB: &str = "/db";
pub(crate) const SUMS: &str = "/checksums";
const REVISIONS: i64 = 40;

pub(crate) fn checksums() -> Checksums {
    Checksums {
        path: SUMS.into(),
        header: |value| value.first().copied().map_or(0, u32::from),
        name: |value| format!("{} bytes", value.len()),
        outline: |value, out| out.extend(value.iter().take(12)),
        outlines_from: u64::MAX,
        sync_from: u64::MAX,
    }
}

pub(crate) fn open_with(disk: &SimDisk, has_checksums: bool) -> Result<(Backend, Committer), BackendError> {
    let options = Options {
        initial_map: 1 << 20,
        page_size: Some(1024),
        checksums: has_checksums.then(checksums),
        ..Options::default()
    };
    let (backend, committer) = Backend::open(&disk.dyn_disk(), Path::new(DB), options)?;
    backend.read_keys(&backend.view(), &mut |_, _| {})?;
    Ok((backend, committer))
}

pub(crate) fn open(disk: &SimDisk) -> (Backend, Committer) {
    open_with(disk, true).expect("opens")
}

pub(crate) fn at(revision: i64) -> RevisionKey {
    RevisionKey::put(Revision::new(revision, 0))
}

/// Writes one revision and one lease, and compacts every third revision.
pub(crate) fn write((backend, committer): &mut (Backend, Committer), revision: i64) -> Result<(), BackendError> {
    let mut batch = Batch::new();
    batch.put_revision(at(revision), format!("value {revision:050}").into());
    batch.delete_revisions([at(revision - 2)].into_iter().filter(|_| revision % 3 == 0).collect());
    batch.put(Bucket::Lease, vec![revision as u8 % 4], revision.to_string());
    batch.set_consistent_index(RaftIndex(revision as u64), Term(1));
    backend.append(batch);
    committer.commit().map(drop)
}

pub(crate) fn filled() -> SimDisk {
    let disk = SimDisk::new();
    let mut opened = open(&disk);
    (1..=REVISIONS).for_each(|revision| write(&mut opened, revision).unwrap());
    copy(&disk)
}

pub(crate) fn copy(disk: &SimDisk) -> SimDisk {
    disk.crash_with(&mut |_| Fate::Kept)
}

fn scanned(backend: &Backend) -> Result<Vec<Vec<u8>>, BackendError> {
    let mut values = Vec::new();
    backend.view().scan(Bucket::Key, &[], &[], &mut |key, value| {
        values.push([key, value].concat());
        ControlFlow::Continue(())
    })?;
    Ok(values)
}

#[test]
fn no_flipped_bit_is_read_as_data() {
    let intact = filled();
    let (reference, _) = open(&copy(&intact));
    let (records, digest) = (scanned(&reference).unwrap(), reference.view().verify().unwrap());
    let (mut while_running, mut at_startup) = (0, 0);
    // A damaged meta page only brings the previous commit back.
    for offset in (2048..reference.size()).step_by(3) {
        let disk = copy(&intact);
        let (backend, committer) = open(&disk);
        disk.flip_bits(Path::new(DB), offset, 1 << (offset % 8));
        let view = backend.view();
        for revision in 1..=REVISIONS {
            let expected = reference.view().get_revision(at(revision)).unwrap();
            assert!(
                view.get_revision(at(revision)).ok().is_none_or(|found| found == expected),
                "byte {offset}"
            );
        }
        assert!(scanned(&backend).ok().is_none_or(|found| found == records), "byte {offset}");
        assert!(view.verify().ok().is_none_or(|found| found == digest), "byte {offset}");
        while_running += usize::from(backend.damage().is_some());
        drop((view, backend, committer));
        match open_with(&disk, true) {
            Ok((backend, _)) if backend.damage().is_none() => {
                assert_eq!(backend.view().hash().unwrap(), reference.view().hash().unwrap(), "byte {offset}");
                assert_eq!(backend.consistent_index(), reference.consistent_index(), "byte {offset}");
            }
            _ => at_startup += 1,
        }
    }
    assert!(while_running > 500 && at_startup > 500, "{while_running} {at_startup}");
}

#[test]
fn a_compaction_reads_no_corrupt_header() {
    let disk = filled();
    let (backend, _committer) = open(&disk);
    let view = backend.view();
    let record = view.record_sums(Revision::new(1, 0), Revision::new(REVISIONS, 0), 1).unwrap()[0];
    assert!(view.keys().unwrap().ascending().get_header(&record).is_ok());
    let bytes = disk.read_file(Path::new(DB)).unwrap();
    for offset in (0..bytes.len()).filter(|offset| bytes[*offset..].starts_with(b"value ")) {
        disk.flip_bits(Path::new(DB), offset as u64, 1);
    }
    assert!(view.keys().unwrap().ascending().get_header(&record).is_err());
}

#[test]
fn rebuilt_checksums_are_durably_marked_as_unverified() {
    let (disk, marker) = (filled(), Path::new("/unverified"));
    assert!(!disk.exists(marker).unwrap());
    disk.remove_file(Path::new(SUMS)).unwrap();
    let _opened = open(&disk);
    assert!(disk.crash_losing_all().exists(marker).unwrap());
}

#[test]
fn a_small_database_passes_a_scrub() {
    assert_eq!(open(&filled()).0.view().scrub(RevisionKey::default(), usize::MAX).unwrap(), None);
}

#[test]
fn a_damaged_checksum_file_is_rebuilt() {
    let intact = filled();
    for offset in (0..intact.read_file(Path::new(SUMS)).unwrap().len() as u64).step_by(7) {
        let disk = copy(&intact);
        disk.flip_bits(Path::new(SUMS), offset, 4);
        let rebuilt = |(backend, _): (Backend, Committer)| (backend.rebuilt_checksums().is_some(), backend.damage());
        assert_eq!(rebuilt(open(&disk)), (true, None), "byte {offset}");
        assert_eq!(rebuilt(open(&disk)), (false, None), "byte {offset}");
    }
    intact.remove_file(Path::new(SUMS)).unwrap();
    assert_eq!(open(&intact).0.rebuilt_checksums(), Some(Unusable::Missing));
}

#[test]
fn a_commit_by_another_program_makes_the_file_stale() {
    let disk = filled();
    write(&mut open_with(&disk, false).unwrap(), REVISIONS + 1).unwrap();
    let (backend, _) = open(&disk);
    assert_eq!((backend.rebuilt_checksums(), backend.damage()), (Some(Unusable::Stale), None));
}

#[test]
fn the_file_survives_a_kill_and_no_crash_looks_like_damage() {
    for (call, fault) in (1..40).flat_map(|call| [Fault::Kill, Fault::PowerCut, Fault::Errno(EIO)].map(|it| (call, it)))
    {
        let disk = filled();
        let mut opened = open(&disk);
        disk.fault_at(disk.calls() + call, fault);
        let _ = (1..4)
            .try_for_each(|step| write(&mut opened, REVISIONS + step).and_then(|()| opened.1.reclaim(4).map(drop)));
        let disk = if fault == Fault::PowerCut { disk.crash(call) } else { disk.kill() };
        disk.clear_faults();
        let (backend, _) = open(&disk);
        assert!(
            backend.view().verify().is_ok() && backend.damage().is_none(),
            "{fault:?} in call {call}"
        );
        assert!(fault != Fault::Kill || backend.rebuilt_checksums().is_none(), "call {call}");
    }
}

/// Commits of this kind get the same fingerprint, whatever the index.
fn grant((backend, mut committer): (Backend, Committer), index: u64) {
    let mut batch = Batch::new();
    batch.put(Bucket::Lease, vec![1], index.to_string());
    batch.set_consistent_index(RaftIndex(index), Term(1));
    backend.append(batch);
    committer.commit().unwrap();
}

/// The checksum file of a new database whose first commit a power cut has undone.
fn abandoned_file() -> Vec<u8> {
    let disk = SimDisk::new();
    grant(open(&disk), 1);
    disk.read_file(Path::new(SUMS)).unwrap()
}

fn assert_another_commit_survives_a_power_cut(disk: &SimDisk) {
    grant(open(disk), 2);
    let disk = disk.crash_with(&mut |unsynced| match unsynced.change {
        Change::Create { .. } | Change::Remove { .. } | Change::Rename { .. } => Fate::Kept,
        _ => Fate::Lost,
    });
    let (backend, _) = open(&disk);
    assert_eq!((backend.damage(), backend.consistent_index()), (None, RaftIndex(2)));
}

#[test]
fn an_abandoned_frame_does_not_return_from_the_temporary_file() {
    let disk = SimDisk::new();
    disk.install_file(Path::new("/checksums.tmp"), &abandoned_file()).unwrap();
    assert_another_commit_survives_a_power_cut(&disk);
}

#[test]
fn an_abandoned_frame_does_not_return_after_a_kill_during_startup() {
    for call in 1..20 {
        let disk = SimDisk::new();
        drop(open_with(&disk, false).unwrap());
        disk.install_file(Path::new(SUMS), &abandoned_file()).unwrap();
        disk.fault_at(disk.calls() + call, Fault::Kill);
        drop(open_with(&disk, true));
        let disk = disk.kill();
        disk.clear_faults();
        assert_another_commit_survives_a_power_cut(&disk);
    }
}

/// etcd's own tools replace the database, and leave the checksum file.
#[test]
fn a_newer_database_with_the_same_fingerprint_makes_the_file_stale() {
    let dir = tempfile::tempdir().unwrap();
    let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::without_sync());
    let [database, other, sums] = ["db", "other", "checksums"].map(|name| dir.path().join(name));
    let open = |path: &Path, has_checksums: bool| {
        let checksums = has_checksums.then(|| Checksums {
            path: sums.clone(),
            ..checksums()
        });
        let opened = Backend::open(
            &disk,
            path,
            Options {
                checksums,
                ..Options::default()
            },
        )
        .unwrap();
        opened.0.read_keys(&opened.0.view(), &mut |_, _| {}).unwrap();
        opened
    };
    grant(open(&database, true), 1);
    // File times are coarse.
    while !disk.is_created_after(&other, &sums) {
        let _ = std::fs::remove_file(&other);
        grant(open(&other, false), 2);
        other.metadata().unwrap().created().expect("the file system records creation times");
    }
    std::fs::rename(&other, &database).unwrap();
    let (backend, _) = open(&database, true);
    assert_eq!((backend.rebuilt_checksums(), backend.damage()), (Some(Unusable::Stale), None));
}

#[test]
fn a_removal_that_a_kill_interrupted_becomes_durable() {
    let disk = filled();
    disk.remove_file(Path::new(SUMS)).unwrap();
    backend::remove_checksums(&disk.dyn_disk(), Path::new(SUMS)).unwrap();
    assert!(!disk.crash_losing_all().exists(Path::new(SUMS)).unwrap());
}

#[test]
fn the_file_stays_short() {
    let disk = SimDisk::new();
    let (backend, mut committer) = open(&disk);
    for round in 0..30 {
        let keys: Vec<RevisionKey> = (1..=5000).map(|n| at(round * 5000 + n)).collect();
        let mut batch = Batch::new();
        keys.iter().for_each(|key| batch.put_revision(*key, "v".into()));
        batch.delete_revisions(keys[1..].to_vec());
        backend.append(batch);
        committer.commit().unwrap();
    }
    drop((backend, committer));
    assert!(disk.read_file(Path::new(SUMS)).unwrap().len() < 2 << 20);
    let (backend, _) = open(&disk);
    assert_eq!((backend.rebuilt_checksums(), scanned(&backend).unwrap().len()), (None, 30));
}

#[test]
fn record_sums_are_the_same_from_checksums_and_from_the_file() {
    let sums = |has_checksums| {
        let (backend, _committer) = open_with(&filled(), has_checksums).unwrap();
        let mut batch = Batch::new();
        batch.put_revision(at(REVISIONS + 1), "pending".into());
        batch.put_revision(RevisionKey::tombstone(Revision::new(REVISIONS + 2, 0)), "".into());
        batch.delete_revisions(vec![at(5)]);
        backend.append(batch);
        [(0, 99, 99), (3, 9, 99), (30, 42, 99), (0, 99, 4)].map(|(from, to, limit)| {
            backend
                .view()
                .record_sums(Revision::new(from, 0), Revision::new(to, 0), limit)
                .unwrap()
        })
    };
    let found = sums(true);
    assert_eq!(found, sums(false));
    assert_eq!(found.map(|records| records.len()), [28, 3, 9, 4]);
}

#[test]
fn a_page_that_the_disk_cannot_read_is_reported_as_that() {
    let disk = filled();
    let (backend, _committer) = open(&disk);
    let value = format!("value {REVISIONS:050}");
    let file = disk.read_file(Path::new(DB)).unwrap();
    let copies = file
        .windows(value.len())
        .enumerate()
        .filter(|(_, bytes)| *bytes == value.as_bytes());
    let offset = Vec::from_iter(copies.map(|(at, _)| at as u64));
    assert_eq!(offset.len(), 1, "only the last commit has this value");
    disk.fail_page(Path::new(DB), offset[0]);
    assert_eq!(backend.damage(), None);
    backend.read_keys(&backend.view(), &mut |_, _| {}).unwrap_err();
    let damage = backend.damage().unwrap();
    assert!(
        damage.contains(&format!("cannot read the database at byte {}", offset[0] / 4096 * 4096)),
        "{damage}"
    );
}
