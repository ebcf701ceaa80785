//! Injects a power loss or an error at every disk call of random histories. Whichever unsynced writes persist, opening
//! the WAL must find all synced records and a prefix of the others.

use super::history;

use std::path::Path;

use api::pb::{raftpb, walpb};
use history::{Model, Run, Step, recover, steps};
use proptest::prelude::*;
use wal::{SnapError, Wal, WalError, snap};
use world::sim::{EIO, ENOSPC, Fate, Fault, SimDisk};
use world::{Disk, OpenMode, SplitMix};

/// Runs a history to its end or to the first error.
fn run_history(disk: &SimDisk, segment_bytes: u64, history: &[Step]) -> (Run, Option<WalError>) {
    let mut run = Run::new(disk, Model::new(segment_bytes));
    let mut error = run.start().err();
    for step in history {
        if error.is_some() {
            break;
        }
        error = run.step(step).err();
    }
    (run, error)
}

/// Simulates a power loss, recovers, runs a few more steps, and recovers from a second power loss.
fn check_crash_recovery(run: &Run, crash: u64, history: &[Step]) {
    let after = run.disk.crash(crash);
    let mut second = recover(&after, &run.model);
    if second.wal.is_none() {
        return;
    }
    for step in history.iter().rev().take(6) {
        second.step(step).unwrap();
    }
    let model = second.model.clone();
    drop(second);
    let _ = recover(&after.crash(crash ^ 0x5a5a), &model);
}

fn generate_history(seed: u64) -> (u64, Vec<Step>) {
    let mut rng = SplitMix(seed);
    let segment_bytes = [1024, 4096, 10_000][(seed % 3) as usize];
    let history = steps(&mut rng, 30);
    (segment_bytes, history)
}

#[test]
fn recovers_from_power_loss_at_every_disk_call() {
    for seed in 0..10 {
        let (segment_bytes, history) = generate_history(seed);
        let baseline = SimDisk::new();
        let (_, error) = run_history(&baseline, segment_bytes, &history);
        assert!(error.is_none(), "seed {seed}: {error:?}");
        for call in 1..=baseline.calls() {
            let disk = SimDisk::new();
            disk.fault_at(call, Fault::PowerCut);
            let (run, _) = run_history(&disk, segment_bytes, &history);
            assert!(disk.is_off(), "seed {seed} call {call}");
            for crash in 0..3 {
                println!("seed {seed}, segments of {segment_bytes}, power cut at call {call}, crash {crash}");
                check_crash_recovery(&run, crash * 1000 + call, &history);
            }
        }
    }
}

/// A killed process may leave unsynced directory entries and records. The next process reads them, so it must make them
/// durable before it relies on them.
#[test]
fn open_syncs_the_writes_of_a_killed_process() {
    for seed in 400..406 {
        let (segment_bytes, history) = generate_history(seed);
        let baseline = SimDisk::new();
        let _ = run_history(&baseline, segment_bytes, &history);
        for call in 1..=baseline.calls() {
            println!("seed {seed}, segments of {segment_bytes}, killed at call {call}");
            let disk = SimDisk::new();
            disk.fault_at(call, Fault::Kill);
            let (run, _) = run_history(&disk, segment_bytes, &history);
            let next = disk.kill();
            let mut second = recover(&next, &run.model);
            if second.wal.is_none() {
                continue;
            }
            let _ = recover(&next.crash_losing_all(), &second.model);
            second
                .step(&Step::Append {
                    entries: 1,
                    rewind: 0,
                    size: 7,
                    zeros: false,
                    state: true,
                })
                .unwrap();
            second.step(&Step::Sync).unwrap();
            let _ = recover(&next.crash_losing_all(), &second.model);
        }
    }
}

#[test]
fn recovers_from_an_error_at_every_disk_call() {
    for seed in 100..104 {
        let (segment_bytes, history) = generate_history(seed);
        let baseline = SimDisk::new();
        let _ = run_history(&baseline, segment_bytes, &history);
        for call in 1..=baseline.calls() {
            for errno in [EIO, ENOSPC] {
                println!("seed {seed}, segments of {segment_bytes}, errno {errno} at call {call}");
                let disk = SimDisk::new();
                disk.fault_at(call, Fault::Errno(errno));
                let (mut run, error) = run_history(&disk, segment_bytes, &history);
                if let (Some(WalError::Disk { path, source, .. }), Some(log)) = (&error, &mut run.wal) {
                    assert_eq!(source.raw_os_error(), Some(errno));
                    assert!(path.starts_with(history::DIR), "{}", path.display());
                    // The failed call may belong to `purge`, which does not poison the WAL.
                    let result = log.sync();
                    assert!(matches!(result, Ok(()) | Err(WalError::Poisoned { .. })), "{result:?}");
                }
                check_crash_recovery(&run, call, &history);
            }
        }
    }
}

/// After a failed sync, the lost data is still visible in the page cache. The next process must not rely on it, because
/// a later power loss removes it.
#[test]
fn restart_ignores_data_lost_by_a_failed_sync() {
    for seed in 500..506 {
        let (segment_bytes, history) = generate_history(seed);
        let baseline = SimDisk::new();
        let _ = run_history(&baseline, segment_bytes, &history);
        for call in 1..=baseline.calls() {
            println!("seed {seed}, segments of {segment_bytes}, call {call} fails");
            let disk = SimDisk::new();
            disk.fault_at(call, Fault::Errno(EIO));
            let (run, _) = run_history(&disk, segment_bytes, &history);
            let next = disk.kill();
            // A WAL cannot be opened in a directory whose sync keeps failing.
            if ["/", "/member", history::DIR]
                .map(Path::new)
                .iter()
                .any(|dir| next.sync_dir(dir).is_err())
            {
                continue;
            }
            let mut second = recover(&next, &run.model);
            if second.wal.is_none() {
                continue;
            }
            for step in history.iter().rev().take(6) {
                second.step(step).unwrap();
            }
            second.step(&Step::Sync).unwrap();
            let _ = recover(&next.crash_losing_all(), &second.model);
        }
    }
}

/// Tries every subset of up to seven unsynced writes; further writes repeat the pattern. No write is torn.
#[test]
fn recovers_from_every_subset_of_unsynced_writes() {
    for seed in 200..203 {
        let (segment_bytes, history) = generate_history(seed);
        for steps in (0..history.len()).step_by(3) {
            let disk = SimDisk::new();
            let (run, _) = run_history(&disk, segment_bytes, &history[..steps]);
            let unsynced = disk.unsynced().len().min(7);
            for subset in 0..1u32 << unsynced {
                let mut number = 0;
                let after = disk.crash_with(&mut |_| {
                    number += 1;
                    let kept = subset >> ((number - 1) % 7) & 1 == 1;
                    if kept { Fate::Kept } else { Fate::Lost }
                });
                println!("seed {seed}, {steps} steps, subset {subset:b}");
                let _ = recover(&after, &run.model);
            }
        }
    }
}

#[test]
fn full_disk_loses_no_synced_records() {
    for free in (0..60_000).step_by(1500) {
        let (_, history) = generate_history(300);
        let disk = SimDisk::new();
        disk.set_free_bytes(Some(free));
        let (run, error) = run_history(&disk, 8192, &history);
        let mut run = run;
        run.wal = None;
        disk.set_free_bytes(None);
        if let Some(error) = error {
            assert!(matches!(error, WalError::Disk { .. }), "{error}");
        }
        // Restart both without and with a power loss.
        let _ = recover(&disk.kill(), &run.model);
        check_crash_recovery(&run, free, &history);
    }
}

/// Stale content in `0.tmp` or `1.tmp` must not be read as records.
#[test]
fn leftover_preallocated_segment_is_emptied() {
    let disk = SimDisk::new();
    let mut run = Run::new(&disk, Model::new(1024));
    run.start().unwrap();
    for number in 0..2 {
        let path = format!("{}/{number}.tmp", history::DIR);
        disk.install_file(std::path::Path::new(&path), &[0xee; 5000]).unwrap();
    }
    for prepare in [false, true, false, true] {
        for _ in 0..2 {
            run.step(&Step::Append {
                entries: 2,
                rewind: 0,
                size: 400,
                zeros: false,
                state: true,
            })
            .unwrap();
            if prepare {
                run.step(&Step::Prepare).unwrap();
            }
        }
        run.step(&Step::Sync).unwrap();
        let restarted = Run::new(&disk.crash_losing_all(), run.model.clone());
        let opened = restarted.reopen().unwrap();
        assert_eq!(opened.repaired, None);
        assert_eq!(opened.entries, run.model.content(run.model.records.len()).entries);
        let locked = restarted.reopen().err().unwrap();
        assert!(matches!(locked, WalError::Locked { .. }), "{locked}");
    }
    assert!(wal::segments(&disk.dyn_disk(), std::path::Path::new(history::DIR)).unwrap().len() > 3);
}

fn any_step() -> impl Strategy<Value = Step> {
    let append =
        (0..4u8, 0..4u8, 0..1600u16, any::<bool>(), any::<bool>()).prop_map(|(entries, rewind, size, zeros, state)| {
            Step::Append {
                entries,
                rewind,
                size,
                zeros,
                state,
            }
        });
    prop_oneof![
        6 => append,
        2 => Just(Step::Sync),
        1 => Just(Step::Snapshot),
        1 => (1..4u8).prop_map(|keep| Step::Purge { keep }),
        1 => Just(Step::Prepare),
        1 => Just(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_histories_recover(history in prop::collection::vec(any_step(), 1..40), crash in any::<u64>(),
        segment_bytes in 512..12_000u64) {
        let disk = SimDisk::new();
        let (run, error) = run_history(&disk, segment_bytes, &history);
        prop_assert!(error.is_none(), "{:?}", error);
        check_crash_recovery(&run, crash, &history);
        // A kill without a power loss keeps every record, synced or not.
        let count = run.model.records.len();
        let Run { model, .. } = run;
        let recovered = recover(&disk.kill(), &model);
        prop_assert_eq!(recovered.model.records.len(), count);
    }
}

fn with_unsynced_entry(disk: &SimDisk) -> Wal {
    let append = Step::Append {
        entries: 1,
        rewind: 0,
        size: 10,
        zeros: false,
        state: false,
    };
    run_history(disk, 4096, &[append]).0.wal.unwrap()
}

/// Leaves a file whose content is only in the page cache.
fn write_and_fail_sync(disk: &SimDisk, path: &Path, content: &[u8]) {
    disk.install_file(path, &[]).unwrap();
    let file = disk.open(path, OpenMode::ReadWrite).unwrap();
    file.write_at(content, 0).unwrap();
    disk.fault_at(disk.calls() + 1, Fault::Errno(EIO));
    assert!(file.sync_data().is_err());
}

fn count_entries(disk: &SimDisk) -> usize {
    let read = wal::read(&disk.dyn_disk(), Path::new(history::DIR), &walpb::Snapshot::default());
    read.unwrap().entries.len()
}

/// A second sync would succeed, although the kernel has dropped the data.
#[test]
fn a_failed_sync_is_never_retried() {
    let disk = SimDisk::new();
    let mut wal = with_unsynced_entry(&disk);
    disk.fault_at(disk.calls() + 1, Fault::Errno(EIO));
    assert!(wal.sync().is_err());
    assert!(matches!(wal.sync(), Err(WalError::Poisoned { .. })));
}

#[test]
fn purged_segments_stay_removed_after_power_loss() {
    let (disk, dir) = (SimDisk::new(), Path::new(history::DIR));
    let (run, _) = run_history(&disk, 4096, &[]);
    let mut wal = run.wal.unwrap();
    wal.start_segment().unwrap();
    wal.close().unwrap();
    let removed = wal::purge(&disk.dyn_disk(), dir, 1).unwrap();
    assert_eq!(removed.len(), 1);
    assert!(!disk.crash_losing_all().exists(&dir.join(&removed[0])).unwrap());
}

#[test]
fn close_syncs_the_last_entries() {
    let disk = SimDisk::new();
    let wal = with_unsynced_entry(&disk);
    assert_eq!(count_entries(&disk.crash_losing_all()), 0);
    wal.close().unwrap();
    assert_eq!(count_entries(&disk.crash_losing_all()), 1);
}

#[test]
fn entries_that_were_read_survive_power_loss() {
    let disk = SimDisk::new();
    let _wal = with_unsynced_entry(&disk);
    assert_eq!(count_entries(&disk), 1);
    assert_eq!(count_entries(&disk.crash_losing_all()), 1);
}

/// A restore, or etcd's first start, can be killed directly after this rename.
#[test]
fn open_syncs_the_name_of_a_renamed_wal_directory() {
    let (disk, renamed) = (SimDisk::new(), Path::new("/member/renamed"));
    with_unsynced_entry(&disk).close().unwrap();
    disk.rename(Path::new(history::DIR), renamed).unwrap();
    let _opened = Wal::open(&disk.dyn_disk(), renamed, &walpb::Snapshot::default(), wal::Options::default()).unwrap();
    assert!(disk.crash_losing_all().exists(renamed).unwrap());
}

#[test]
fn a_leftover_segment_whose_sync_failed_becomes_durable() {
    let disk = SimDisk::new();
    let mut wal = with_unsynced_entry(&disk);
    write_and_fail_sync(&disk, &Path::new(history::DIR).join("0.tmp"), &[0; 512]);
    wal.start_segment().unwrap();
    assert!(disk.unsynced().is_empty(), "{:?}", disk.unsynced());
}

#[test]
fn a_snap_file_whose_sync_failed_is_not_read_from_the_page_cache() {
    let (disk, path) = (SimDisk::new(), Path::new("/unsynced.snap"));
    write_and_fail_sync(&disk, path, &snap::encode(&raftpb::Snapshot::default()));
    assert!(snap::decode(disk.read_file(path).unwrap().into(), path).is_ok());
    assert!(matches!(snap::read(&disk.dyn_disk(), path), Err(SnapError::Empty { .. })));
}
