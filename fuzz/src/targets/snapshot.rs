//! Fuzzes the snapshot files that `etcdutl` reads, with and without a valid trailing hash.

use std::path::{Path, PathBuf};
use std::time::Duration;

use etcdutl::{Restore, Until, restore};
use lifecycle::Config;
use sha2::{Digest, Sha256};
use world::sim::SimDisk;

use super::Iteration;
use super::database::{fix_meta_checksums, mutate_pages};
use crate::corpus;

const FILE: &str = "/saved.db";
const PAGE: usize = 4096;
const HASH: usize = 32;

fn restore_request(skip_hash_check: bool, bump_revision: u64) -> Restore {
    Restore {
        snapshot: FILE.into(),
        until: Until::Newest,
        name: "m0".into(),
        data_dir: Some("/data".into()),
        wal_dir: None,
        initial_cluster: "m0=http://127.0.0.1:14002".into(),
        initial_cluster_token: "fuzz".into(),
        initial_advertise_peer_urls: "http://127.0.0.1:14002".into(),
        skip_hash_check,
        bump_revision,
        mark_compacted: bump_revision > 0,
    }
}

pub(crate) fn files() -> Iteration {
    let good = corpus::gunzip("fixtures/snapshots/3.7.1-good.db.gz");
    Box::new(move |rng| {
        let mut bytes = good.clone();
        if rng.one_in(6) {
            rng.mutate(&mut bytes, &[]);
        } else {
            mutate_pages(&mut bytes, PAGE, rng);
        }
        if rng.one_in(2) {
            fix_meta_checksums(&mut bytes, PAGE);
        }
        if let Some(end) = bytes.len().checked_sub(HASH).filter(|_| !rng.one_in(4)) {
            let hash = Sha256::digest(&bytes[..end]);
            bytes[end..].copy_from_slice(&hash);
        }
        let disk = SimDisk::new();
        disk.install_file(Path::new(FILE), &bytes).expect("a file");
        let disk = disk.dyn_disk();
        let _ = etcdutl::status(&disk, Path::new(FILE));
        let _ = etcdutl::hashkv(&disk, Path::new(FILE), 0);
        let bump = if rng.one_in(2) { 1000 } else { 0 };
        if restore(&disk, &restore_request(rng.one_in(2), bump), etcdutl::log_nowhere).is_err() {
            assert!(
                !disk.exists(Path::new("/data")).expect("a healthy disk"),
                "a failed restore left a data directory"
            );
            return;
        }
        let config = Config::single("m0", PathBuf::from("/data"), "http://127.0.0.1:14002", "http://127.0.0.1:14001");
        if let Ok(opened) = lifecycle::open(&disk, &config, Duration::ZERO, 1) {
            assert!(
                !opened.notes.contains(&lifecycle::Note::Created),
                "the member started empty instead of from the snapshot"
            );
        }
    })
}
