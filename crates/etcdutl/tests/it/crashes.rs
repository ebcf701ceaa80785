//! Kills a restore, or cuts its power, at every disk call. A member that starts on the result must refuse, have all
//! data, or start empty as if no restore had begun. A command that fails must remove what it has written.

use std::path::{Path, PathBuf};
use std::time::Duration;

use etcdutl::{defrag, restore};
use lifecycle::Config;
use world::sim::{ENOSPC, Fault, SimDisk};
use world::{DynDisk, OpenMode};

use crate::fixtures::{restore_request, snapshot};

const DATA_DIR: &str = "/data/etcd";

fn new_disk() -> SimDisk {
    let disk = SimDisk::new();
    let dyn_disk = disk.dyn_disk();
    dyn_disk.create_dir(Path::new("/data"), 0o700).unwrap();
    let file = dyn_disk.open(Path::new("/data/saved.db"), OpenMode::CreateNew(0o600)).unwrap();
    file.write_at(&snapshot(), 0).unwrap();
    file.sync_data().unwrap();
    dyn_disk.sync_dir(Path::new("/data")).unwrap();
    dyn_disk.sync_dir(Path::new("/")).unwrap();
    disk
}

fn restore_on(disk: &DynDisk) -> bool {
    let request = restore_request(Path::new("/data/saved.db"), Path::new(DATA_DIR));
    restore(disk, &request, etcdutl::log_nowhere).is_ok()
}

#[derive(Debug, PartialEq)]
enum Start {
    Refused,
    Restored,
    /// The restore left no trace, so the member created a new data directory.
    New,
}

fn start(disk: &DynDisk) -> Start {
    let mut config = Config::single("m0", PathBuf::from(DATA_DIR), "http://127.0.0.1:14002", "http://127.0.0.1:14001");
    config.initial_cluster_token = "fx-restored".into();
    match lifecycle::open(disk, &config, Duration::ZERO, 1) {
        Err(_) => Start::Refused,
        Ok(opened) if opened.notes.contains(&lifecycle::Note::Created) => {
            assert_eq!(opened.store.revision(), 1, "a new WAL was created for a restored database");
            Start::New
        }
        Ok(opened) => {
            assert_eq!(opened.store.revision(), 178);
            Start::Restored
        }
    }
}

#[test]
fn interrupted_restore_never_starts_with_partial_data() {
    let reference = new_disk();
    let before = reference.calls();
    assert!(restore_on(&reference.dyn_disk()));
    let calls = reference.calls() - before;
    assert_eq!(start(&reference.dyn_disk()), Start::Restored);
    let mut refused = 0;
    for at in 0..calls {
        for fault in [Fault::Kill, Fault::PowerCut] {
            let disk = new_disk();
            disk.fault_at(disk.calls() + at, fault);
            let done = restore_on(&disk.dyn_disk());
            let after_crash = match fault {
                Fault::Kill => disk.kill(),
                _ => disk.crash(at),
            };
            let start = start(&after_crash.dyn_disk());
            refused += usize::from(start == Start::Refused);
            assert!(
                !done || start == Start::Restored,
                "a completed restore was lost: {fault:?} at call {at}: {start:?}"
            );
        }
    }
    assert!(refused > 10, "only {refused} restores were interrupted midway");
}

/// Everything below `dir`, as paths and sizes.
fn tree(disk: &SimDisk, dir: &Path) -> Vec<(PathBuf, usize)> {
    let mut found = Vec::new();
    for entry in disk.dyn_disk().list(dir).unwrap() {
        let path = dir.join(entry.name);
        if entry.is_dir {
            found.extend(tree(disk, &path));
        }
        found.push((path.clone(), disk.read_file(&path).map_or(0, |bytes| bytes.len())));
    }
    found
}

#[test]
fn a_restore_that_runs_out_of_space_removes_only_its_own_files() {
    let mut request = restore_request(Path::new("/data/saved.db"), Path::new(DATA_DIR));
    request.wal_dir = Some("/data/wal".into());
    let reference = new_disk();
    let before = (reference.calls(), tree(&reference, Path::new("/")));
    restore(&reference.dyn_disk(), &request, etcdutl::log_nowhere).unwrap();
    let mut failures = 0;
    for at in before.0 + 1..=reference.calls() {
        let disk = new_disk();
        disk.fault_at(at, Fault::Errno(ENOSPC));
        if restore(&disk.dyn_disk(), &request, etcdutl::log_nowhere).is_err() {
            assert_eq!(tree(&disk, Path::new("/")), before.1, "after a failure of call {at}");
            failures += 1;
        }
    }
    assert!(failures > 10, "only {failures} restores failed");
}

#[test]
fn a_defragmentation_that_runs_out_of_space_leaves_the_database_and_no_copy() {
    let disk = new_disk();
    assert!(restore_on(&disk.dyn_disk()));
    let before = tree(&disk, Path::new(DATA_DIR));
    disk.set_free_bytes(Some(16 << 10));
    let failure = defrag(&disk.dyn_disk(), Path::new(DATA_DIR), etcdutl::log_nowhere).unwrap_err();
    assert!(failure.text.to_lowercase().contains("no space left"), "{failure}");
    assert_eq!(tree(&disk, Path::new(DATA_DIR)), before);
    disk.set_free_bytes(None);
    assert_eq!(start(&disk.dyn_disk()), Start::Restored);
}
