//! A reference model of nested maps, and helpers to apply operations to it and to a database and compare them.
#![allow(dead_code)] // each test uses only some helpers

use std::collections::BTreeMap;
use std::path::Path;

use bolt::{Bucket, Db, Options, ReadTx, TxError, WriteTx};
use world::DynDisk;

pub(crate) const PATH: &str = "/db";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Model {
    pub sequence: u64,
    pub entries: BTreeMap<Vec<u8>, Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    Value(Vec<u8>),
    Bucket(Model),
}

impl Model {
    pub(crate) fn at(&mut self, path: &[Vec<u8>]) -> Option<&mut Model> {
        path.iter().try_fold(self, |model, name| match model.entries.get_mut(name) {
            Some(Entry::Bucket(bucket)) => Some(bucket),
            _ => None,
        })
    }
}

/// The entire content of a read transaction.
pub(crate) fn read_all(tx: &ReadTx) -> Model {
    read_bucket(&tx.root())
}

fn read_bucket(bucket: &Bucket<'_>) -> Model {
    let mut model = Model {
        sequence: bucket.sequence(),
        ..Model::default()
    };
    let mut cursor = bucket.cursor();
    let mut element = cursor.first().unwrap();
    while let Some((key, value)) = element {
        let entry = if cursor.at_bucket() {
            assert_eq!(bucket.get(key).unwrap(), None);
            Entry::Bucket(read_bucket(&bucket.bucket(key).unwrap().expect("a bucket the cursor shows")))
        } else {
            assert_eq!(bucket.get(key).unwrap(), Some(value));
            Entry::Value(value.to_vec())
        };
        assert!(model.entries.insert(key.to_vec(), entry).is_none(), "a duplicate key");
        element = cursor.next().unwrap();
    }
    model
}

pub(crate) fn open(disk: &DynDisk, page_size: usize, freelist_sync: bool) -> Db {
    let options = Options {
        page_size: Some(page_size),
        freelist_sync,
        ..Options::default()
    };
    Db::open(disk, Path::new(PATH), options).unwrap()
}

/// One operation of a write transaction.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    Put(Vec<Vec<u8>>, Vec<u8>, Vec<u8>),
    Delete(Vec<Vec<u8>>, Vec<u8>),
    Create(Vec<Vec<u8>>),
    Drop(Vec<Vec<u8>>),
    Sequence(Vec<Vec<u8>>, u64),
    Fill(Vec<Vec<u8>>, f32),
    /// Puts ascending keys: first number, count, value length.
    Append(Vec<Vec<u8>>, u32, u32, usize),
    /// Deletes keys of `Append`: first number, count.
    Trim(Vec<Vec<u8>>, u32, u32),
}

pub(crate) fn append_key(n: u32) -> Vec<u8> {
    format!("n{n:010}").into_bytes()
}

/// Applies the operation to the transaction and the model, and asserts that their results agree.
pub(crate) fn apply(tx: &mut WriteTx<'_>, model: &mut Model, op: &Op) {
    fn names(path: &[Vec<u8>]) -> Vec<&[u8]> {
        path.iter().map(Vec::as_slice).collect()
    }
    match op {
        Op::Put(path, key, value) => {
            let Some(bucket) = tx.bucket(&names(path)).unwrap() else {
                assert!(model.at(path).is_none());
                return;
            };
            let model = model.at(path).expect("the bucket is in the model");
            match (tx.put(bucket, key, value), model.entries.get(key)) {
                (Err(TxError::IncompatibleValue), Some(Entry::Bucket(_))) => {}
                (Ok(()), Some(Entry::Value(_)) | None) => {
                    model.entries.insert(key.clone(), Entry::Value(value.clone()));
                    assert_eq!(tx.get(bucket, key).unwrap(), Some(&value[..]));
                }
                (result, entry) => panic!("{result:?} with {entry:?}"),
            }
        }
        Op::Delete(path, key) => {
            let Some(bucket) = tx.bucket(&names(path)).unwrap() else { return };
            let model = model.at(path).expect("the bucket is in the model");
            match (tx.delete(bucket, key), model.entries.get(key)) {
                (Err(TxError::IncompatibleValue), Some(Entry::Bucket(_))) => {}
                (Ok(true), Some(Entry::Value(_))) => {
                    model.entries.remove(key);
                    assert_eq!(tx.get(bucket, key).unwrap(), None);
                }
                (Ok(false), None) => {}
                (result, entry) => panic!("{result:?} with {entry:?}"),
            }
        }
        Op::Create(path) => {
            let result = tx.create_bucket(&names(path));
            let (name, parent) = path.split_last().expect("a path");
            match (result, model.at(parent)) {
                (Err(TxError::BucketNotFound), None) => {}
                (Err(TxError::BucketExists), Some(parent)) => {
                    assert!(matches!(parent.entries.get(name), Some(Entry::Bucket(_))))
                }
                (Err(TxError::IncompatibleValue), Some(parent)) => {
                    assert!(matches!(parent.entries.get(name), Some(Entry::Value(_))))
                }
                (Ok(_), Some(parent)) => {
                    assert!(parent.entries.insert(name.clone(), Entry::Bucket(Model::default())).is_none());
                }
                (result, _) => panic!("{result:?}"),
            }
        }
        Op::Drop(path) => {
            let result = tx.delete_bucket(&names(path));
            let (name, parent) = path.split_last().expect("a path");
            match (result, model.at(parent)) {
                (Err(TxError::BucketNotFound), None) => {}
                (Err(TxError::BucketNotFound), Some(parent)) => assert!(!parent.entries.contains_key(name)),
                (Err(TxError::IncompatibleValue), Some(parent)) => {
                    assert!(matches!(parent.entries.get(name), Some(Entry::Value(_))))
                }
                (Ok(()), Some(parent)) => assert!(matches!(parent.entries.remove(name), Some(Entry::Bucket(_)))),
                (result, _) => panic!("{result:?}"),
            }
        }
        Op::Sequence(path, sequence) => {
            if let Some(bucket) = tx.bucket(&names(path)).unwrap() {
                tx.set_sequence(bucket, *sequence);
                model.at(path).expect("the bucket is in the model").sequence = *sequence;
            }
        }
        Op::Fill(path, fill) => {
            if let Some(bucket) = tx.bucket(&names(path)).unwrap() {
                tx.set_fill_percent(bucket, *fill);
            }
        }
        Op::Append(path, from, count, len) => {
            for n in *from..from + count {
                let value = vec![n as u8; *len];
                apply(tx, model, &Op::Put(path.clone(), append_key(n), value));
            }
        }
        Op::Trim(path, from, count) => {
            for n in *from..from + count {
                apply(tx, model, &Op::Delete(path.clone(), append_key(n)));
            }
        }
    }
}

/// Asserts that the consistency check passes, and that the content equals the model.
pub(crate) fn assert_matches_model(db: &Db, model: &Model) {
    let tx = db.begin_read();
    let report = tx.check();
    assert!(report.is_clean(), "{:?}", report.faults);
    assert!(read_all(&tx) == *model, "the content differs from the model");
}

/// Reclaims until done. Panics if that takes too many steps.
pub(crate) fn reclaim_all(db: &Db, max_pages: usize) {
    let steps = db.size() / db.page_size() as u64 / max_pages as u64 * 2 + 100;
    for _ in 0..steps {
        if db.reclaim(max_pages).unwrap().done {
            return;
        }
    }
    panic!("reclaim does not finish: {} bytes with {} free", db.size(), db.free_bytes());
}
