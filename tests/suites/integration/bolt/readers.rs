//! Reader isolation during commits, remapping and reclaim, and the space that reclaim recovers.

use super::common;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;

use bolt::{Db, Options, ReadTx};
use common::{Entry, Model, Op, PATH, append_key, apply, open, read_all, reclaim_all};
use world::sim::SimDisk;
use world::{Rng, SplitMix};

struct PinnedReader {
    tx: ReadTx,
    model: Model,
}

impl PinnedReader {
    fn verify(&self) {
        assert!(
            read_all(&self.tx) == self.model,
            "commit {} changed while it was being read",
            self.tx.txid()
        );
        let report = self.tx.check();
        assert!(report.is_clean(), "{:?}", report.faults);
        let mut size = 0;
        self.tx
            .write_image(&mut |chunk| {
                size += chunk.len() as u64;
                Ok(())
            })
            .unwrap();
        assert_eq!(size, self.tx.size());
    }
}

#[test]
fn reclaim_reports_pages_held_by_readers() {
    let disk = SimDisk::new().dyn_disk();
    let db = open(&disk, 4096, false);
    let (mut model, path) = (Model::default(), vec![b"key".to_vec()]);
    let mut tx = db.begin_write();
    apply(&mut tx, &mut model, &Op::Create(path.clone()));
    apply(&mut tx, &mut model, &Op::Append(path.clone(), 0, 2000, 150));
    tx.commit().unwrap();
    let reader = db.begin_read();
    let mut tx = db.begin_write();
    apply(&mut tx, &mut model, &Op::Trim(path, 0, 2000));
    tx.commit().unwrap();
    let last = || (0..1000).map(|_| db.reclaim(40).unwrap()).find(|step| step.done).unwrap();
    assert!(last().held);
    let before = db.size();
    drop(reader);
    assert!(!last().held);
    assert!(db.size() * 2 < before, "{} of {before} bytes are left", db.size());
}

/// A file of a few pages must shrink too, so that a quota of a few kilobytes can recover from a NOSPACE alarm.
#[test]
fn tiny_files_shrink() {
    let disk = SimDisk::new().dyn_disk();
    let db = open(&disk, 4096, false);
    let (mut model, path) = (Model::default(), vec![b"key".to_vec()]);
    let mut tx = db.begin_write();
    apply(&mut tx, &mut model, &Op::Create(path.clone()));
    apply(&mut tx, &mut model, &Op::Append(path.clone(), 0, 100, 500));
    tx.commit().unwrap();
    let before = db.size();
    let mut tx = db.begin_write();
    apply(&mut tx, &mut model, &Op::Trim(path, 0, 100));
    tx.commit().unwrap();
    reclaim_all(&db, 40);
    assert!(db.size() * 2 < before, "{} of {before} bytes are left", db.size());
}

#[test]
fn readers_are_isolated_from_commits_and_reclaim() {
    for seed in 0..8u64 {
        let (page_size, freelist_sync) = (if seed % 2 == 0 { 1024 } else { 4096 }, seed % 4 >= 2);
        let disk = SimDisk::new().dyn_disk();
        let db = open(&disk, page_size, freelist_sync);
        let mut rng = SplitMix(seed);
        let mut model = Model::default();
        let mut held: Vec<PinnedReader> = Vec::new();
        let mut tx = db.begin_write();
        let path = vec![b"key".to_vec()];
        apply(&mut tx, &mut model, &Op::Create(path.clone()));
        tx.commit().unwrap();
        for _ in 0..40 {
            let mut tx = db.begin_write();
            for _ in 0..1 + rng.next_u64() % 4 {
                let (from, count) = (rng.next_u64() as u32 % 2000, rng.next_u64() as u32 % 200);
                let op = match rng.next_u64() % 3 {
                    0 => Op::Trim(path.clone(), from, count * 4),
                    _ => Op::Append(path.clone(), from, count, rng.next_u64() as usize % 150),
                };
                apply(&mut tx, &mut model, &op);
            }
            tx.commit().unwrap();
            if rng.next_u64().is_multiple_of(2) {
                let tx = db.begin_read();
                held.push(PinnedReader { tx, model: model.clone() });
            }
            for _ in 0..rng.next_u64() % 3 {
                db.reclaim(30).unwrap();
            }
            if rng.next_u64().is_multiple_of(3) && !held.is_empty() {
                let index = rng.next_u64() as usize % held.len();
                held.swap_remove(index).verify();
            }
        }
        held.iter().for_each(PinnedReader::verify);
        drop(held);
        reclaim_all(&db, 40);
        let used = db.size() - db.free_bytes();
        assert!(
            db.size() <= used + used / 4 + 64 * page_size as u64,
            "{} bytes, {used} used",
            db.size()
        );
        assert!(read_all(&db.begin_read()) == model);
    }
}

/// Pages that no open reader can reach are reused, even while an old reader is open.
#[test]
fn old_reader_does_not_cause_unbounded_growth() {
    let disk = SimDisk::new().dyn_disk();
    let db = open(&disk, 4096, false);
    let write = |round: u32| {
        let mut tx = db.begin_write();
        let bucket = tx.create_bucket_if_missing(&[b"key"]).unwrap();
        for n in 0..500 {
            tx.put(bucket, &append_key(n), &[round as u8; 100]).unwrap();
        }
        tx.commit().unwrap();
    };
    write(0);
    let old = db.begin_read();
    (1..5).for_each(write);
    let size = db.size();
    (5..100).for_each(write);
    assert!(db.size() <= size + size / 2, "grew from {size} to {}", db.size());
    let bucket = old.bucket(b"key").unwrap().unwrap();
    assert_eq!(bucket.get(&append_key(7)).unwrap(), Some(&[0; 100][..]));
}

/// An open write transaction does not block readers, and readers on other threads see only complete commits.
#[test]
fn concurrent_readers_see_atomic_commits() {
    let disk = SimDisk::new().dyn_disk();
    let options = Options {
        page_size: Some(1024),
        ..Options::default()
    };
    let db = Db::open(&disk, Path::new(PATH), options).unwrap();
    let write = |round: u64| {
        let mut tx = db.begin_write();
        let bucket = tx.create_bucket_if_missing(&[b"key"]).unwrap();
        for n in 0..300u32 {
            tx.put(bucket, &append_key(n * 7919 % 1000), &round.to_be_bytes()).unwrap();
        }
        let during = db.begin_read();
        assert_eq!(during.txid() + 1, tx.txid());
        tx.commit().unwrap();
        db.reclaim(10).unwrap();
    };
    write(0);
    let stop = AtomicBool::new(false);
    let (failed, failures) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..3 {
            let (db, stop, failed) = (&db, &stop, failed.clone());
            scope.spawn(move || {
                let mut last = 0;
                while !stop.load(Ordering::Relaxed) {
                    let tx = db.begin_read();
                    let Some(Entry::Bucket(model)) = read_all(&tx).entries.remove(&b"key"[..]) else {
                        break;
                    };
                    let mut rounds = model.entries.values().map(|entry| match entry {
                        Entry::Value(value) => u64::from_be_bytes(value[..].try_into().unwrap()),
                        Entry::Bucket(_) => 0,
                    });
                    let first = rounds.next().unwrap();
                    if first < last || !rounds.all(|round| round == first) {
                        failed.send(first).unwrap();
                    }
                    last = first;
                }
            });
        }
        (1..200).for_each(write);
        stop.store(true, Ordering::Relaxed);
    });
    drop(failed);
    assert_eq!(failures.iter().count(), 0);
}

/// A file that outgrows its memory map is remapped, and existing readers keep the old map.
#[test]
fn readers_survive_remapping() {
    let disk = SimDisk::new().dyn_disk();
    let db = open(&disk, 4096, false);
    let mut held = Vec::new();
    let mut model = Model::default();
    for round in 0..6u32 {
        let mut tx = db.begin_write();
        if round == 0 {
            apply(&mut tx, &mut model, &Op::Create(vec![b"key".to_vec()]));
        }
        apply(&mut tx, &mut model, &Op::Append(vec![b"key".to_vec()], round * 1000, 1000, 200));
        tx.commit().unwrap();
        let tx = db.begin_read();
        held.push(PinnedReader { tx, model: model.clone() });
    }
    assert!(db.size() > 20 * (32 << 10), "the file must outgrow its initial 32 KiB map");
    held.iter().for_each(PinnedReader::verify);
}

/// Large values are relocated too, even if small ones are scattered across their destination.
#[test]
fn big_values_are_reclaimed() {
    for freelist_sync in [false, true] {
        let disk = SimDisk::new().dyn_disk();
        let db = open(&disk, 4096, freelist_sync);
        let mut model = Model::default();
        let path = vec![b"key".to_vec()];
        let mut tx = db.begin_write();
        apply(&mut tx, &mut model, &Op::Create(path.clone()));
        apply(&mut tx, &mut model, &Op::Append(path.clone(), 0, 4000, 500));
        tx.commit().unwrap();
        for big in 0..6u8 {
            let mut tx = db.begin_write();
            apply(&mut tx, &mut model, &Op::Put(path.clone(), vec![b'z', big], vec![big; 100_000]));
            tx.commit().unwrap();
        }
        // One page in five stays live, so no free run is longer than a few pages.
        let mut tx = db.begin_write();
        for n in (0..4000).step_by(30) {
            apply(&mut tx, &mut model, &Op::Trim(path.clone(), n, 24));
        }
        tx.commit().unwrap();
        reclaim_all(&db, 40);
        assert!(read_all(&db.begin_read()) == model);
        assert!(db.begin_read().check().is_clean());
        let used = db.size() - db.free_bytes();
        assert!(db.size() <= used + used / 8, "{} bytes, {used} used", db.size());
    }
}

/// After scattered deletes, the file shrinks to about the size of a compacted copy, and a second pass moves little.
#[test]
fn half_empty_pages_are_merged() {
    for (len, part) in [(100, 2), (700, 3), (20, 2)] {
        let disk = SimDisk::new().dyn_disk();
        let db = open(&disk, 4096, false);
        let (mut model, path) = (Model::default(), vec![b"key".to_vec()]);
        let mut tx = db.begin_write();
        apply(&mut tx, &mut model, &Op::Create(path.clone()));
        apply(&mut tx, &mut model, &Op::Append(path.clone(), 0, 20_000, len));
        tx.commit().unwrap();
        for from in (0..20_000u32).step_by(1000) {
            let mut tx = db.begin_write();
            for n in (from..from + 1000).filter(|n| n % part != 0) {
                apply(&mut tx, &mut model, &Op::Trim(path.clone(), n, 1));
            }
            tx.commit().unwrap();
        }
        reclaim_all(&db, 128);
        let tx = db.begin_read();
        assert!(read_all(&tx) == model && tx.check().is_clean());
        let copy = Path::new("/copy");
        bolt::compact_into(&tx, &disk, copy, 0.9, 10_000).unwrap();
        let copied = Db::open(&disk, copy, Options::default()).unwrap().begin_read().size();
        assert!(
            tx.size() <= copied + copied / 16 + (16 << 12),
            "{} bytes, a copy has {copied}",
            tx.size()
        );
        drop(tx);
        let again: u64 = std::iter::repeat_with(|| db.reclaim(128).unwrap())
            .take(1000)
            .take_while(|step| !step.done)
            .map(|step| step.moved)
            .sum();
        assert!(again < 50, "{again} pages were moved again");
    }
}
