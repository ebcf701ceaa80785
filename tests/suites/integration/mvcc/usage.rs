//! The sizes by prefix must equal a scan of the database after any sequence of operations.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use api::pb::etcdserverpb::{DeleteRangeRequest, PutRequest};
use backend::{Bucket, RevisionKey};
use bytes::Bytes;
use mvcc::kv::Kv;
use mvcc::{NoLeases, Store, row_under};
use world::{Rng, SplitMix};

use super::common::Member;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn scan(store: &Store, filter: &[u8]) -> BTreeMap<String, [u64; 3]> {
    let mut records = Vec::new();
    let mut visit = |at: &[u8], record: &[u8]| {
        let kv = Kv::parse(record).unwrap();
        records.push((
            kv.key.to_vec(),
            kv.key.len() + kv.value.len(),
            RevisionKey::parse(at).unwrap().tombstone,
        ));
        ControlFlow::Continue(())
    };
    store.backend().view().scan(Bucket::Key, &[], &[], &mut visit).unwrap();
    let mut rows = BTreeMap::<String, [u64; 3]>::new();
    for (n, (key, bytes, is_tombstone)) in records.iter().enumerate().filter(|(_, record)| record.0.starts_with(filter))
    {
        let is_live = !is_tombstone && records[n + 1..].iter().all(|later| later.0 != *key);
        let row = rows.entry(text(row_under(key, filter))).or_default();
        row[0] += u64::from(is_live);
        row[if is_live { 1 } else { 2 }] += *bytes as u64;
    }
    rows
}

#[test]
fn sizes_equal_a_scan_after_writes_revocations_compactions_and_restores() {
    for seed in 0..20 {
        let (mut member, mut rng) = (Member::new(), SplitMix(seed));
        for _ in 0..200 {
            let directory =
                ["/registry/pods/a/", "/registry/pods/b/", "/registry/pods/", "/x/", ""][rng.below(5) as usize];
            let key = Bytes::from(format!("{directory}{}", rng.below(3)));
            match rng.below(12) {
                0 => {
                    let revision = member.store.revision() - rng.below(3) as i64;
                    let Ok(job) = member.writer.compact(revision) else { continue };
                    member.finish();
                    member.run_compaction(job);
                }
                1 => drop(member.writer.delete_keys(&[key]).unwrap()),
                2 => {
                    let request = DeleteRangeRequest {
                        range_end: [&key[..], b"~"].concat().into(),
                        key,
                        prev_kv: false,
                    };
                    member.writer.delete_range(&request, &mut NoLeases).unwrap();
                }
                // The path of a restart and of a snapshot from the leader.
                3 => {
                    member.committer.commit().unwrap();
                    member.writer.restore(member.store.backend(), &mut |_, _| {}).unwrap();
                }
                _ => {
                    let request = PutRequest {
                        key,
                        value: vec![7; rng.below(300) as usize].into(),
                        ..PutRequest::default()
                    };
                    member.writer.put(&request, &mut NoLeases).unwrap();
                }
            }
            member.finish();
            for filter in [&b""[..], b"/registry/", b"/registry/pods/"] {
                let rows = member.store.space(filter, text).rows.into_iter();
                let rows = rows.map(|row| (row.name, [row.keys, row.live_bytes, row.history_bytes]));
                assert_eq!(rows.collect::<BTreeMap<_, _>>(), scan(&member.store, filter), "seed {seed}");
            }
        }
    }
}
