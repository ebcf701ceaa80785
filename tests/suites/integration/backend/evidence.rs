//! Which checksums survive a power cut, what disproves damage, and what a failed startup leaves unchanged.

use std::io;
use std::path::Path;

use backend::{Backend, BackendError, Batch, DiskCheck, Options, Record, Unusable};
use world::Disk;
use world::sim::{Fault, SimDisk};

use super::checksums::{DB, SUMS, at, checksums, copy, filled, open, open_with, write};

/// Offsets in a value.
const HEADER: usize = 0;
const CONTENT: usize = 20;

fn flip(disk: &SimDisk, revision: i64, offset: usize) {
    let (mut bytes, value) = (disk.read_file(Path::new(DB)).unwrap(), format!("value {revision:050}"));
    while let Some(place) = bytes.windows(value.len()).rposition(|window| window == value.as_bytes()) {
        disk.flip_bits(Path::new(DB), (place + offset) as u64, 1);
        bytes.truncate(place);
    }
}

#[test]
fn a_power_cut_costs_only_the_newest_checksums() {
    let mut stale = 0;
    for call in (1..400).step_by(11) {
        let disk = filled();
        let mut opened = open(&disk);
        disk.fault_at(disk.calls() + call, Fault::PowerCut);
        let cut = (41..).find(|revision| write(&mut opened, *revision).is_err()).unwrap();
        let disk = if call % 2 == 0 { disk.crash(call) } else { disk.crash_losing_all() };
        let (intact, _) = open(&copy(&disk));
        assert!(intact.damage().is_none() && intact.view().verify().is_ok(), "call {call}");
        stale += usize::from(intact.rebuilt_checksums() == Some(Unusable::Stale));
        // No multiple of three is compacted.
        flip(&disk, (cut - 33) / 3 * 3, CONTENT);
        assert!(open(&disk).0.damage().is_some(), "call {call}");
        assert!(open(&disk.crash_losing_all()).0.damage().is_some(), "call {call}, second cut");
    }
    println!("{stale} files were stale");
    assert!(stale > 10, "{stale}");
}

#[test]
fn no_checksum_is_kept_after_a_commit_by_another_program() {
    let disk = filled();
    flip(&disk, 3, CONTENT);
    write(&mut open_with(&disk, false).unwrap(), 41).unwrap();
    assert_eq!(open(&disk).0.damage(), None);
}

#[test]
fn no_checksum_is_kept_for_another_history() {
    let (disk, other) = (filled(), SimDisk::new());
    let mut opened = open(&other);
    for revision in 1..70 {
        let mut batch = Batch::new();
        batch.put_revision(at(revision), "another value".into());
        opened.0.append(batch);
        opened.1.commit().unwrap();
    }
    disk.install_file(Path::new(DB), &other.read_file(Path::new(DB)).unwrap()).unwrap();
    assert_eq!(open(&disk).0.damage(), None);
}

#[test]
fn all_checksums_of_a_damaged_database_survive_a_power_cut() {
    for later_commits in 0..2 {
        let disk = filled();
        let mut opened = open(&disk);
        write(&mut opened, 41).unwrap();
        flip(&disk, 3, CONTENT);
        assert!(opened.0.view().get_revision(at(3)).is_err());
        (42..42 + later_commits).for_each(|revision| write(&mut opened, revision).unwrap());
        assert_eq!(open(&disk.crash_losing_all()).0.rebuilt_checksums(), None);
    }
}

fn begin_check(backend: &Backend, device: &SimDisk) -> io::Result<DiskCheck> {
    DiskCheck::begin(backend, &device.dyn_disk(), Path::new(DB))
}

fn finish(mut check: DiskCheck) -> io::Result<()> {
    while !check.step()? {}
    Ok(())
}

#[test]
fn only_an_undisturbed_check_of_the_device_disproves_damage() {
    let disk = filled();
    let (backend, mut committer) = open(&disk);
    flip(&disk, 3, CONTENT);
    assert!(begin_check(&backend, &disk).and_then(finish).is_err());
    let old_view = backend.view();
    let mut batch = Batch::new();
    batch.delete_revisions(vec![at(3)]);
    backend.append(batch);
    committer.commit().unwrap();

    let device = copy(&disk);
    flip(&device, 6, CONTENT);
    assert!(finish(begin_check(&backend, &device).unwrap()).is_err(), "only the cache is intact");
    let check = begin_check(&backend, &disk).unwrap();
    assert!(old_view.get_revision(at(3)).is_err());
    assert!(finish(check).is_err(), "a read has failed meanwhile");
    assert!(backend.damage().is_some() && !backend.dismiss_damage());

    finish(begin_check(&backend, &disk).unwrap()).unwrap();
    assert!(backend.damage().is_none() && backend.dismiss_damage() && !backend.dismiss_damage());
    backend.confirm_damage();
    assert!(finish(begin_check(&backend, &disk).unwrap()).is_err(), "the applier has stopped");
}

#[test]
fn a_page_that_turns_corrupt_during_the_check_fails_it() {
    let disk = filled();
    let (backend, _committer) = open(&disk);
    let check = begin_check(&backend, &disk).unwrap();
    flip(&disk, 3, CONTENT);
    assert!(finish(check).is_err());
}

fn open_unread(disk: &SimDisk, read_only: bool) -> Backend {
    let options = Options {
        read_only,
        initial_map: 1 << 20,
        checksums: Some(checksums()),
        ..Options::default()
    };
    Backend::open(&disk.dyn_disk(), Path::new(DB), options).unwrap().0
}

#[test]
fn the_outline_of_a_corrupt_header_survives_rewrites_and_restarts() {
    let disk = filled();
    let (backend, mut committer) = open(&disk);
    flip(&disk, 3, HEADER);
    assert!(backend.view().get_revision(at(3)).is_err());
    let mut batch = Batch::new();
    (41..60_000).for_each(|revision| batch.put_revision(at(revision), "v".into()));
    backend.append(batch);
    committer.commit().unwrap();
    let mut batch = Batch::new();
    batch.delete_revisions((100..60_000).map(at).collect());
    backend.append(batch);
    committer.commit().unwrap();
    (0..3).for_each(|_| committer.continue_checksum_rewrite());
    assert!(disk.read_file(Path::new(SUMS)).unwrap().len() < 1 << 20);
    drop((backend, committer));
    for read_only in [true, false, false] {
        let (backend, mut outlines) = (open_unread(&disk, read_only), Vec::new());
        let read = backend.read_records(&backend.view(), |_, record| {
            if let Record::Outline(outline) = record {
                outlines.push(outline);
            }
            Ok::<(), BackendError>(())
        });
        read.unwrap();
        assert_eq!(outlines, [b"value 000000"]);
        assert!(backend.damage().is_some() && backend.view().get_revision(at(3)).is_err());
    }
}

#[test]
fn a_failed_or_read_only_startup_changes_no_file() {
    let content = |disk: &SimDisk| {
        let names = disk
            .list(Path::new("/"))
            .unwrap()
            .into_iter()
            .map(|entry| Path::new("/").join(entry.name));
        Vec::from_iter(names.map(|path| (disk.read_file(&path).unwrap(), path)))
    };
    let sums = filled().read_file(Path::new(SUMS)).unwrap();
    for file in [&[&sums[..], b"a torn frame"].concat(), &sums[..sums.len() - 200], &[]] {
        let disk = filled();
        disk.install_file(Path::new(SUMS), file).unwrap();
        flip(&disk, 3, CONTENT);
        let before = content(&disk);
        for read_only in [true, false] {
            let backend = open_unread(&disk, read_only);
            let read = backend
                .read_records(&backend.view(), |_, _| if read_only { Ok(()) } else { Err(BackendError::Poisoned) });
            assert_eq!(read.is_ok(), read_only);
            assert!(content(&disk) == before);
        }
    }
}
