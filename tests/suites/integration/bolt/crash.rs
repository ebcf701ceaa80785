//! A power loss or disk error at every disk call. Recovery must find the last commit or the one in flight.

use super::common;

use std::path::Path;

use bolt::{CommitError, Db, OpenError, Options};
use common::{Model, Op, PATH, apply, read_all};
use world::sim::{EIO, ENOSPC, Fault, SimDisk};
use world::{Disk, Rng, SplitMix};

/// A sequence of transactions and reclaim steps, determined by a seed.
struct Script {
    page_size: usize,
    freelist_sync: bool,
    steps: Vec<Step>,
}

enum Step {
    Commit(Vec<Op>),
    Reclaim,
}

fn script(seed: u64) -> Script {
    let mut rng = SplitMix(seed);
    let mut steps = vec![Step::Commit(vec![
        Op::Create(vec![b"key".to_vec()]),
        Op::Create(vec![b"meta".to_vec()]),
    ])];
    let mut next = 0;
    for round in 0..14u64 {
        let mut ops = Vec::new();
        let key = || vec![b"key".to_vec()];
        ops.push(Op::Fill(key(), 0.9));
        let count = 5 + rng.next_u64() as u32 % 60;
        ops.push(Op::Append(key(), next, count, 20 + rng.next_u64() as usize % 200));
        next += count;
        let meta = round.to_be_bytes().to_vec();
        ops.push(Op::Put(vec![b"meta".to_vec()], b"consistent_index".to_vec(), meta));
        if round % 3 == 2 {
            ops.push(Op::Trim(key(), next / 3, next / 2));
        }
        if round % 5 == 4 {
            ops.push(Op::Put(vec![b"meta".to_vec()], b"big".to_vec(), vec![round as u8; 9000]));
        }
        steps.push(Step::Commit(ops));
        if round % 4 >= 2 {
            steps.push(Step::Reclaim);
        }
    }
    steps.extend([Step::Reclaim, Step::Reclaim]);
    Script {
        page_size: if seed.is_multiple_of(2) { 1024 } else { 4096 },
        freelist_sync: seed % 4 >= 2,
        steps,
    }
}

impl Script {
    fn open(&self, disk: &SimDisk) -> Result<Db, OpenError> {
        let options = Options {
            page_size: Some(self.page_size),
            freelist_sync: self.freelist_sync,
            ..Options::default()
        };
        Db::open(&disk.dyn_disk(), Path::new(PATH), options)
    }

    /// Runs until an error. Returns the last acknowledged state, the state if the failed commit took effect, and
    /// whether the script completed.
    fn run(&self, disk: &SimDisk) -> (Model, Model, bool) {
        self.run_recording(disk, &mut Vec::new())
    }

    /// Like `run`, but records in `replaced` each state that a commit replaces.
    fn run_recording(&self, disk: &SimDisk, replaced: &mut Vec<Model>) -> (Model, Model, bool) {
        let mut committed = Model::default();
        let Ok(db) = self.open(disk) else {
            return (committed.clone(), committed, false);
        };
        for step in &self.steps {
            match step {
                Step::Commit(ops) => {
                    let mut model = committed.clone();
                    let mut tx = db.begin_write();
                    ops.iter().for_each(|op| apply(&mut tx, &mut model, op));
                    if tx.commit().is_err() {
                        assert_poisoned(&db, &committed);
                        return (committed, model, false);
                    }
                    replaced.push(std::mem::replace(&mut committed, model));
                }
                Step::Reclaim => {
                    if db.reclaim(20).is_err() {
                        assert_poisoned(&db, &committed);
                        return (committed.clone(), committed, false);
                    }
                }
            }
        }
        (committed.clone(), committed, true)
    }

    /// Opens the file after a crash. It must be consistent, hold one of the two states, and accept another commit.
    fn recover(&self, disk: &SimDisk, committed: &Model, in_flight: &Model, context: &str) {
        let db = self.open(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
        let report = db.begin_read().check();
        assert!(report.is_clean(), "{context}: {:?}", report.faults);
        let mut found = read_all(&db.begin_read());
        assert!(
            found == *committed || found == *in_flight,
            "{context}: neither the last commit nor the one in flight"
        );
        let mut tx = db.begin_write();
        let bucket = tx.create_bucket_if_missing(&[b"after"]).unwrap();
        tx.put(bucket, b"key", b"value").unwrap();
        tx.commit().unwrap();
        let after = read_all(&db.begin_read());
        assert!(after.entries.contains_key(&b"after"[..]), "{context}");
        found.entries.remove(&b"after"[..]);
        assert!(db.begin_read().check().is_clean(), "{context}");
    }

    /// Checks that the commit of [`Script::recover`] survived a power loss.
    fn assert_durable(&self, disk: &SimDisk, context: &str) {
        let db = self
            .open(disk)
            .unwrap_or_else(|error| panic!("{context}, then a power cut: {error}"));
        let report = db.begin_read().check();
        assert!(report.is_clean(), "{context}, then a power cut: {:?}", report.faults);
        let found = read_all(&db.begin_read());
        assert!(
            found.entries.contains_key(&b"after"[..]),
            "{context}, then a power cut: a commit was lost"
        );
    }
}

/// After an error, commits are rejected, and readers still see the last one.
fn assert_poisoned(db: &Db, committed: &Model) {
    assert!(read_all(&db.begin_read()) == *committed);
    let error = db.begin_write().commit().unwrap_err();
    assert!(matches!(error, CommitError::Poisoned { .. }), "{error}");
    assert!(matches!(db.reclaim(1), Err(CommitError::Poisoned { .. })));
    assert!(error.to_string().contains(PATH), "{error}");
}

fn count_disk_calls(script: &Script) -> u64 {
    let disk = SimDisk::new();
    assert!(script.run(&disk).2, "the script completes without faults");
    disk.calls()
}

#[test]
fn power_cut_at_every_call() {
    for seed in 0..4 {
        let script = script(seed);
        for call in 1..=count_disk_calls(&script) {
            let disk = SimDisk::new();
            disk.fault_at(call, Fault::PowerCut);
            let (committed, in_flight, _) = script.run(&disk);
            assert!(disk.is_off());
            for crash in 0..6 {
                let context = format!("script {seed}, call {call}, crash {crash}");
                script.recover(&disk.crash(call * 100 + crash), &committed, &in_flight, &context);
            }
            script.recover(&disk.crash_losing_all(), &committed, &in_flight, "all lost");
        }
    }
}

/// A commit's pages stay intact until two later commits are durable. So the older meta page is a valid fallback, even
/// after an interrupted commit.
#[test]
fn older_meta_is_usable_after_a_power_cut() {
    for seed in 0..4 {
        let script = script(seed);
        for call in 1..=count_disk_calls(&script) {
            let mut disk = SimDisk::new();
            disk.fault_at(call, Fault::PowerCut);
            let mut states = Vec::new();
            let (committed, in_flight, _) = script.run_recording(&disk, &mut states);
            states.extend([committed, in_flight]);
            disk = disk.crash(call);
            let context = format!("script {seed}, call {call}");
            // Also interrupt a commit after a restart, which must rediscover the pages of the older meta page.
            for cut_again in [false, true] {
                if cut_again {
                    disk.fault_at(disk.calls() + 8 + call % 8, Fault::PowerCut);
                    if let Ok(db) = script.open(&disk) {
                        let mut tx = db.begin_write();
                        let bucket = tx.create_bucket_if_missing(&[b"key"]).unwrap();
                        (0..50u8).for_each(|n| tx.put(bucket, &[b'z', n], &[n; 90]).unwrap());
                        let _ = tx.commit();
                    }
                    disk = disk.crash(call);
                }
                let Some(corrupt) = corrupt_newest_meta(&disk, script.page_size) else {
                    continue;
                };
                let db = script
                    .open(&corrupt)
                    .unwrap_or_else(|error| panic!("{context}, {cut_again}: {error}"));
                let found = read_all(&db.begin_read());
                let known = states.iter().rev().take(3).any(|state| *state == found);
                assert!(known, "{context}, {cut_again}: not a recently committed state");
            }
        }
    }
}

/// A copy of the disk with a bit flipped in the newer meta page, or `None` if the file is not yet initialized.
fn corrupt_newest_meta(disk: &SimDisk, page_size: usize) -> Option<SimDisk> {
    const TXID_AT: usize = 64;
    let found = disk.read_file(Path::new(PATH)).ok();
    let mut bytes = found.filter(|bytes| bytes.len() >= 4 * page_size)?;
    let txid = |page: usize| bytes[page * page_size + TXID_AT];
    let newest = usize::from(txid(1) > txid(0));
    bytes[newest * page_size + TXID_AT] ^= 0x80;
    let corrupt = SimDisk::new();
    corrupt.install_file(Path::new(PATH), &bytes).unwrap();
    Some(corrupt)
}

#[test]
#[ignore = "long"]
fn disk_error_at_every_call() {
    for seed in 0..4 {
        let script = script(seed);
        for call in 1..=count_disk_calls(&script) {
            for errno in [EIO, ENOSPC] {
                let disk = SimDisk::new();
                disk.fault_at(call, Fault::Errno(errno));
                let (committed, in_flight, completed) = script.run(&disk);
                assert!(
                    !completed || call == count_disk_calls(&script),
                    "an error at call {call} of script {seed} was not reported"
                );
                let context = format!("script {seed}, error at call {call}");
                let next = disk.kill();
                // A database cannot be opened for writing in a directory that cannot be synced.
                if next.sync_dir(Path::new("/")).is_ok() {
                    script.recover(&next, &committed, &in_flight, &context);
                    script.assert_durable(&next.crash_losing_all(), &context);
                }
                let disk = SimDisk::new();
                disk.fault_at(call, Fault::Errno(errno));
                let (committed, in_flight, _) = script.run(&disk);
                script.recover(&disk.crash(call), &committed, &in_flight, &context);
            }
        }
    }
}

#[test]
fn full_disk_loses_no_commit() {
    let script = script(1);
    for free in (20_000..200_000u64).step_by(9973) {
        let disk = SimDisk::new();
        disk.set_free_bytes(Some(free));
        let (committed, in_flight, _) = script.run(&disk);
        disk.set_free_bytes(None);
        script.recover(&disk.kill(), &committed, &in_flight, &format!("{free} bytes free"));
    }
}

#[test]
fn file_lock_is_exclusive_for_writers_and_shared_for_readers() {
    let disk = SimDisk::new();
    let script = script(0);
    let db = script.open(&disk).unwrap();
    assert!(matches!(script.open(&disk), Err(OpenError::Locked)));
    let read = || {
        let options = Options {
            read_only: true,
            ..Options::default()
        };
        Db::open(&disk.dyn_disk(), Path::new(PATH), options)
    };
    assert!(matches!(read(), Err(OpenError::Locked)));
    drop(db);
    let both = (read().unwrap(), read().unwrap());
    assert!(matches!(script.open(&disk), Err(OpenError::Locked)));
    drop(both);
    script.open(&disk).unwrap();
}
