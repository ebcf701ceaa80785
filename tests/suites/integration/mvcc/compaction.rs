//! A compaction with checksums reads no value, and yields the hash of one that reads them all.

use std::path::Path;

use api::pb::etcdserverpb::PutRequest;
use api::{RaftIndex, Term};
use backend::{Backend, Options};
use mvcc::{HashKv, NoLeases, Step, Store, StoreOptions};
use world::sim::SimDisk;

/// Writes 30 revisions of 10 keys, and compacts to the last. With `is_checked`, it first corrupts every value.
fn compact(is_checked: bool) -> (HashKv, u64) {
    let (disk, path) = (SimDisk::with_page_size(4096), Path::new("/db"));
    let options = Options {
        checksums: is_checked.then(super::common::checksums),
        ..super::common::options()
    };
    let (backend, mut committer) = Backend::open(&disk.dyn_disk(), path, options).unwrap();
    let (_store, mut writer) = Store::open(backend.clone(), StoreOptions::default(), &mut |_, _| {}).unwrap();
    for index in 1..=30 {
        let request = PutRequest {
            key: format!("key{}", index % 10).into(),
            value: format!("{}marker", "v".repeat(index * 500)).into(),
            ..PutRequest::default()
        };
        writer.put(&request, &mut NoLeases).unwrap();
        writer.finish(RaftIndex(index as u64), Term(1));
    }
    committer.commit().unwrap();
    let file = disk.read_file(path).unwrap();
    let markers = Vec::from_iter((0..file.len()).filter(|at| is_checked && file[*at..].starts_with(b"marker")));
    assert_eq!(markers.len(), if is_checked { 30 } else { 0 });
    markers.into_iter().for_each(|at| disk.flip_bits(path, at as u64, 1));
    let mut job = writer.compact(31).unwrap();
    writer.finish(RaftIndex(31), Term(1));
    loop {
        if let Step::Done(hash) = job.step().unwrap() {
            assert_eq!(backend.damage(), None, "a value was read");
            return (hash, job.deleted());
        }
    }
}

#[test]
fn a_compaction_reads_no_value() {
    let (hash, deleted) = compact(true);
    assert_eq!((hash, deleted), (compact(false).0, 20));
}
