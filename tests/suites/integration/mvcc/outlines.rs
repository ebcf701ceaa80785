//! The key index, the sizes and the leases are the same from the checksum file as from a scan.

use std::collections::BTreeMap;
use std::path::Path;

use api::pb::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use api::{RaftIndex, Term};
use backend::{Backend, Committer, Options};
use bytes::Bytes;
use mvcc::{Step, Store, StoreOptions, Writer};
use world::sim::{Fate, SimDisk};

use super::common::{Lessor, checksums};

fn open(disk: &SimDisk, outlines_from: u64) -> (Store, Writer, Committer, BTreeMap<Bytes, i64>) {
    let checksums = Some(backend::Checksums {
        outlines_from,
        ..checksums()
    });
    let options = Options {
        checksums,
        reads_keys: true,
        ..super::common::options()
    };
    let (backend, committer) = Backend::open(&disk.dyn_disk(), Path::new("/db"), options).expect("opens");
    let mut leases = BTreeMap::new();
    let opened = Store::open(backend, StoreOptions::default(), &mut |lease, key| _ = leases.insert(key, lease.0));
    let (store, writer) = opened.expect("opens");
    (store, writer, committer, leases)
}

#[test]
fn a_store_is_the_same_from_outlines() {
    let disk = SimDisk::with_page_size(4096);
    let (_store, mut writer, mut committer, _) = open(&disk, 0);
    let mut lessor = Lessor::default();
    lessor.leases.extend([1, 2].map(|lease| (lease, Default::default())));
    for index in 1..=300 {
        let key = Bytes::from(format!("/{}/{}", index % 3, index % 17));
        if index % 7 == 0 {
            let delete = DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            };
            writer.delete_range(&delete, &mut lessor).unwrap();
        } else {
            let (value, lease) = ("v".repeat(index % 5 * 100).into(), index as i64 / 10 % 3);
            writer
                .put(
                    &PutRequest {
                        key,
                        value,
                        lease,
                        ..PutRequest::default()
                    },
                    &mut lessor,
                )
                .unwrap();
        }
        let job = (index == 200).then(|| writer.compact(150).unwrap());
        writer.finish(RaftIndex(index as u64), Term(1));
        if let Some(mut job) = job {
            while !matches!(job.step().unwrap(), Step::Done(_)) {}
        }
        committer.commit().unwrap();
    }
    let [restored, scanned] = [0, u64::MAX].map(|outlines_from| {
        let (store, mut writer, _, leases) = open(&disk.crash_with(&mut |_| Fate::Kept), outlines_from);
        assert_eq!(store.backend().is_unscanned(), outlines_from == 0);
        let space = store.space(b"", |key| key.escape_ascii().to_string());
        // A put takes its version and create revision from the index.
        for key in (0..51).map(|index| Bytes::from(format!("/{}/{}", index % 3, index % 17))) {
            writer
                .put(
                    &PutRequest {
                        key,
                        ..PutRequest::default()
                    },
                    &mut mvcc::NoLeases,
                )
                .unwrap();
        }
        writer.finish(RaftIndex(301), Term(1));
        let count = |revision| {
            let (key, range_end) = ("/".into(), "0".into());
            let all = RangeRequest {
                key,
                range_end,
                revision,
                ..RangeRequest::default()
            };
            store.range(&all).unwrap().count
        };
        let counts = Vec::from_iter((150..=store.revision()).map(count));
        let hash = store.hash_kv(0).unwrap();
        assert_eq!(store.hash_of_written().unwrap(), hash);
        (leases, space, counts, hash)
    });
    assert!(!scanned.0.is_empty());
    assert_eq!(restored, scanned);
}
