//! Loads and unpacks the fixtures in `tests/data`.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcdutl::{Restore, Until};
use flate2::read::GzDecoder;
use world::{DynDisk, OsDisk};

pub(crate) fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data").join(name)
}

pub(crate) fn gunzip(name: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    GzDecoder::new(File::open(data(name)).unwrap()).read_to_end(&mut bytes).unwrap();
    bytes
}

/// A snapshot of etcd 3.7.1, saved by its etcdctl.
pub(crate) fn snapshot() -> Vec<u8> {
    gunzip("fixtures/snapshots/3.7.1-good.db.gz")
}

/// Unpacks a data directory that etcd wrote. Its files lack their trailing holes.
pub(crate) fn unpack(name: &str, to: &Path) {
    let packed = File::open(data(&format!("fixtures/data-dirs/{name}.tar.gz"))).unwrap();
    tar::Archive::new(GzDecoder::new(packed)).unpack(to).unwrap();
}

pub(crate) fn disk() -> DynDisk {
    Arc::new(OsDisk::without_sync())
}

/// The flags with which etcd's etcdutl restored the fixtures.
pub(crate) fn restore_request(snapshot: &Path, data_dir: &Path) -> Restore {
    Restore {
        snapshot: snapshot.to_owned(),
        until: Until::Newest,
        name: "m0".into(),
        data_dir: Some(data_dir.to_owned()),
        wal_dir: None,
        initial_cluster: "m0=http://127.0.0.1:14002".into(),
        initial_cluster_token: "fx-restored".into(),
        initial_advertise_peer_urls: "http://127.0.0.1:14002".into(),
        skip_hash_check: false,
        bump_revision: 0,
        mark_compacted: false,
    }
}
