//! Kills a restore, or cuts its power, at every disk call. A member that starts on the result must refuse, have all
//! data, or start empty as if no restore had begun.

use std::path::{Path, PathBuf};
use std::time::Duration;

use etcdutl::log;
use etcdutl::restore::restore;
use member::bootstrap::{self, Config};
use world::sim::{Fault, SimDisk};
use world::{DynDisk, OpenMode};

use crate::fixtures::{asked, snapshot};

const DATA_DIR: &str = "/data/etcd";

fn new_disk() -> SimDisk {
    let disk = SimDisk::new();
    let all = disk.dyn_disk();
    all.create_dir(Path::new("/data"), 0o700).unwrap();
    let file = all.open(Path::new("/data/saved.db"), OpenMode::CreateNew(0o600)).unwrap();
    file.write_at(&snapshot(), 0).unwrap();
    file.sync_data().unwrap();
    all.sync_dir(Path::new("/data")).unwrap();
    all.sync_dir(Path::new("/")).unwrap();
    disk
}

fn restore_on(disk: &DynDisk) -> bool {
    let asked = asked(Path::new("/data/saved.db"), Path::new(DATA_DIR));
    restore(disk, &asked, log::nowhere).is_ok()
}

#[derive(Debug, PartialEq)]
enum Start {
    Refused,
    Whole,
    /// The restore left no trace, so the member created a new data directory.
    New,
}

fn start(disk: &DynDisk) -> Start {
    let mut config = Config::single("m0", PathBuf::from(DATA_DIR), "http://127.0.0.1:14002", "http://127.0.0.1:14001");
    config.initial_cluster_token = "fx-restored".into();
    match bootstrap::open(disk, &config, Duration::ZERO, 1) {
        Err(_) => Start::Refused,
        Ok(opened) if opened.notes.contains(&bootstrap::Note::Created) => {
            assert_eq!(opened.store.revision(), 1, "a new log under old data");
            Start::New
        }
        Ok(opened) => {
            assert_eq!(opened.store.revision(), 178);
            Start::Whole
        }
    }
}

#[test]
fn killed_or_cut_off() {
    let whole = new_disk();
    let before = whole.calls();
    assert!(restore_on(&whole.dyn_disk()));
    let calls = whole.calls() - before;
    assert_eq!(start(&whole.dyn_disk()), Start::Whole);
    let mut refused = 0;
    for at in 0..calls {
        for fault in [Fault::Kill, Fault::PowerCut] {
            let disk = new_disk();
            disk.fault_at(disk.calls() + at, fault);
            let done = restore_on(&disk.dyn_disk());
            let left = match fault {
                Fault::Kill => disk.kill(),
                _ => disk.crash(at),
            };
            let start = start(&left.dyn_disk());
            refused += usize::from(start == Start::Refused);
            assert!(
                !done || start == Start::Whole,
                "a restore that was done is lost: {fault:?} at call {at}: {start:?}"
            );
        }
    }
    assert!(refused > 10, "{refused} restores were begun and not finished");
}
