//! After a failed sync and a restart, the next process's commits must survive a power cut.

use std::path::Path;

use api::{RaftIndex, Term};
use backend::{Backend, BackendError, Batch, Bucket, Committer, Options};
use world::sim::{EIO, Fault, SimDisk};

const DB: &str = "/db";

fn open(disk: &SimDisk) -> (Backend, Committer) {
    let options = Options {
        initial_map: 1 << 20,
        verify: true,
        ..Options::default()
    };
    Backend::open(&disk.dyn_disk(), Path::new(DB), options).expect("opens")
}

/// Values large enough that each commit needs pages of its own.
fn batch(index: u64) -> Batch {
    let mut batch = Batch::new();
    batch.put(Bucket::Lease, index.to_be_bytes().to_vec(), vec![index as u8; 6000]);
    batch.set_consistent_index(RaftIndex(index), Term(1));
    batch
}

fn indexes(backend: &Backend) -> Vec<u64> {
    let view = backend.view();
    let held = |index: &u64| {
        let value = view.get(Bucket::Lease, &index.to_be_bytes()).expect("reads");
        value.is_some_and(|value| value.iter().all(|byte| *byte == *index as u8))
    };
    (1..20).filter(held).collect()
}

#[test]
fn commits_after_a_failed_sync_outlive_a_power_cut() {
    // A commit writes its pages, syncs, writes a meta page, and syncs again.
    for call in 1..=5 {
        let disk = SimDisk::new();
        let (backend, mut committer) = open(&disk);
        for index in 1..=3 {
            backend.append(batch(index));
            committer.commit().expect("commits");
        }
        disk.fault_at(disk.calls() + call, Fault::Errno(EIO));
        backend.append(batch(4));
        let failed = committer.commit().is_err();
        assert!(failed || call == 5, "the failure of call {call} was not reported");

        let next = disk.kill();
        next.clear_faults();
        let (backend, mut committer) = open(&next);
        let start_index = backend.consistent_index().0;
        assert!(start_index >= 3, "call {call}");
        for index in start_index + 1..start_index + 4 {
            backend.append(batch(index));
            committer.commit().expect("commits");
            let (after, _) = open(&next.crash_losing_all());
            assert_eq!(after.consistent_index().0, index, "call {call}");
            assert_eq!(indexes(&after), (1..=index).collect::<Vec<_>>(), "call {call}");
        }
    }
}

#[test]
fn a_failed_commit_is_never_retried() {
    let disk = SimDisk::new();
    let (backend, mut committer) = open(&disk);
    disk.fault_at(disk.calls() + 1, Fault::Errno(EIO));
    backend.append(batch(1));
    assert!(committer.commit().is_err());
    assert!(matches!(committer.commit(), Err(BackendError::Poisoned)));
    assert!(matches!(committer.reclaim(1), Err(BackendError::Poisoned)));
}
