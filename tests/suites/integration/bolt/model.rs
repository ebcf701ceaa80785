//! Compares random operations with a model of nested maps, and checks the file's consistency after every commit.

use super::common;

use common::{Model, Op, apply, assert_matches_model, open};
use proptest::prelude::*;
use world::sim::SimDisk;

#[derive(Clone, Debug)]
enum Step {
    Op(Op),
    Commit,
    Rollback,
    Reopen,
    /// Reopens the file with `freelist_sync` inverted.
    ToggleFreelistSync,
    Reclaim(usize),
}

fn name() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        Just(b"a".to_vec()),
        Just(b"b".to_vec()),
        Just(b"key".to_vec()),
        Just(b"key-00004".to_vec())
    ]
}

fn path() -> impl Strategy<Value = Vec<Vec<u8>>> {
    prop_oneof![8 => prop::collection::vec(name(), 1), 3 => prop::collection::vec(name(), 2),
        1 => prop::collection::vec(name(), 3)]
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        10 => (0..400u32).prop_map(|n| format!("key-{n:05}").into_bytes()),
        2 => prop::collection::vec(any::<u8>(), 1..40),
        1 => (1..2000usize).prop_map(|len| vec![b'k'; len]),
    ]
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        10 => (any::<u8>(), 0..120usize).prop_map(|(byte, len)| vec![byte; len]),
        2 => (any::<u8>(), 0..3000usize).prop_map(|(byte, len)| vec![byte; len]),
        1 => (any::<u8>(), 0..30_000usize).prop_map(|(byte, len)| vec![byte; len]),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        30 => (path(), key(), value()).prop_map(|(path, key, value)| Step::Op(Op::Put(path, key, value))),
        15 => (path(), key()).prop_map(|(path, key)| Step::Op(Op::Delete(path, key))),
        6 => path().prop_map(|path| Step::Op(Op::Create(path))),
        1 => path().prop_map(|path| Step::Op(Op::Drop(path))),
        2 => (path(), any::<u64>()).prop_map(|(path, n)| Step::Op(Op::Sequence(path, n))),
        2 => (path(), 0.0..1.2f32).prop_map(|(path, fill)| Step::Op(Op::Fill(path, fill))),
        5 => (path(), 0..3000u32, 1..600u32,
            0..100usize).prop_map(|(path, from, count, len)| Step::Op(Op::Append(path, from, count, len))),
        5 => (path(), 0..3000u32, 1..1000u32).prop_map(|(path, from, count)| Step::Op(Op::Trim(path, from, count))),
        8 => Just(Step::Commit),
        1 => Just(Step::Rollback),
        1 => Just(Step::Reopen),
        1 => Just(Step::ToggleFreelistSync),
        3 => (1..50usize).prop_map(Step::Reclaim),
    ]
}

fn run(page_size: usize, mut freelist_sync: bool, steps: &[Step]) {
    let disk = SimDisk::with_page_size(page_size).dyn_disk();
    let mut db = open(&disk, page_size, freelist_sync);
    let mut committed = Model::default();
    let mut tx = db.begin_write();
    for name in [&b"a"[..], b"key"] {
        apply(&mut tx, &mut committed, &Op::Create(vec![name.to_vec()]));
    }
    tx.commit().unwrap();
    let mut at = 0;
    while at < steps.len() {
        let mut model = committed.clone();
        let mut tx = db.begin_write();
        // Operations up to the next step of another kind are one transaction.
        while let Some(Step::Op(op)) = steps.get(at) {
            apply(&mut tx, &mut model, op);
            at += 1;
        }
        match steps.get(at) {
            Some(Step::Rollback) => tx.rollback(),
            _ => {
                tx.commit().unwrap();
                committed = model;
            }
        }
        match steps.get(at) {
            Some(Step::Reopen) => {
                drop(db);
                db = open(&disk, page_size, freelist_sync);
            }
            Some(Step::ToggleFreelistSync) => {
                drop(db);
                freelist_sync = !freelist_sync;
                db = open(&disk, page_size, freelist_sync);
            }
            Some(Step::Reclaim(pages)) => {
                let before = db.size();
                db.reclaim(*pages).unwrap();
                assert!(db.size() <= before);
            }
            _ => {}
        }
        assert_matches_model(&db, &committed);
        at += 1;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, max_shrink_iters: 300, failure_persistence: None,
        ..ProptestConfig::default() })]

    #[test]
    fn matches_model_with_1k_pages(freelist_sync: bool, steps in prop::collection::vec(step(), 1..150)) {
        run(1024, freelist_sync, &steps);
    }

    #[test]
    fn matches_model_with_4k_pages(freelist_sync: bool, steps in prop::collection::vec(step(), 1..150)) {
        run(4096, freelist_sync, &steps);
    }
}

/// bbolt panics when it rebalances the only child of a branch.
#[test]
fn a_large_delete_leaves_no_branch_with_one_child() {
    const PAGE: usize = 1024;
    let key = |n: u32| format!("{n:0150}").into_bytes();
    for deleted in (1..40).map(|n| n..n + 300 + 7 * n) {
        let disk = SimDisk::new();
        let db = open(&disk.dyn_disk(), PAGE, true);
        let mut tx = db.begin_write();
        let bucket = tx.create_bucket(&[b"key"]).unwrap();
        (0..700).for_each(|n| tx.put(bucket, &key(n), b"value").unwrap());
        tx.commit().unwrap();
        let mut tx = db.begin_write();
        let bucket = tx.bucket(&[b"key"]).unwrap().unwrap();
        deleted.clone().for_each(|n| assert!(tx.delete(bucket, &key(n)).unwrap()));
        tx.commit().unwrap();
        let report = db.begin_read().check();
        let file = disk.read_file(common::PATH.as_ref()).unwrap();
        let used = file.chunks(PAGE).zip(0..).filter(|(_, id)| !report.free.contains(id));
        // A header is the page's ID, its type and its number of elements.
        let children: Vec<u8> = used.filter(|(page, _)| page[8] == 1).map(|(page, _)| page[10]).collect();
        assert_eq!(children.len() as u64, report.pages.branch);
        assert!(report.is_clean() && !children.contains(&1), "{deleted:?}");
    }
}
