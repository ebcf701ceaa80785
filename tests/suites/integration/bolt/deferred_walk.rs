//! The walk that finds the free pages also serves the first scan of a bucket.

use std::path::Path;

use bolt::{Db, OpenError, Options, Verify};
use world::sim::SimDisk;

const KEYS: u32 = 2000;

fn open(disk: &SimDisk, verify: Verify) -> Result<Db, OpenError> {
    let options = Options {
        verify,
        ..Options::default()
    };
    Db::open(&disk.dyn_disk(), Path::new("/db"), options)
}

/// A database with two buckets, in which only every third key remains.
fn fragmented_disk() -> SimDisk {
    let disk = SimDisk::new();
    let db = open(&disk, Verify::AsNeeded).unwrap();
    for deletes in [false, true] {
        let mut tx = db.begin_write();
        for name in [&b"key"[..], b"other"] {
            let bucket = tx.create_bucket_if_missing(&[name]).unwrap();
            for n in 0..KEYS {
                if !deletes {
                    tx.put(bucket, &n.to_be_bytes(), &vec![n as u8; n as usize * 7 % 6000]).unwrap();
                } else if n % 3 != 0 {
                    tx.delete(bucket, &n.to_be_bytes()).unwrap();
                }
            }
        }
        tx.commit().unwrap();
    }
    disk
}

#[test]
fn a_deferred_walk_visits_the_bucket_and_finds_the_same_free_pages() {
    let disk = fragmented_disk();
    let sizes = |db: &Db| (db.free_bytes(), db.live_bytes());
    let expected = sizes(&open(&disk, Verify::AsNeeded).unwrap());
    let db = open(&disk, Verify::Deferring(b"key")).unwrap();
    let (tx, mut visited) = (db.begin_read(), Vec::new());
    assert!(
        db.finish_walk(&tx, &mut |key, value| visited.push((key.to_vec(), value.len())))
            .unwrap()
    );
    let kept = (0..KEYS).step_by(3).map(|n| (n.to_be_bytes().to_vec(), n as usize * 7 % 6000));
    assert_eq!(visited, kept.collect::<Vec<_>>());
    assert_eq!(sizes(&db), expected);
    assert!(!db.finish_walk(&tx, &mut |_, _| panic!("a second walk")).unwrap());
}

#[test]
fn a_deferred_walk_reports_corruption_as_opening_does() {
    let disk = fragmented_disk();
    let root = open(&disk, Verify::AsNeeded)
        .unwrap()
        .begin_read()
        .bucket(b"key")
        .unwrap()
        .unwrap()
        .root_page();
    disk.flip_bits(Path::new("/db"), root * 4096, 0x55);
    assert!(matches!(open(&disk, Verify::AsNeeded), Err(OpenError::Faulty { .. })));
    let db = open(&disk, Verify::Deferring(b"key")).unwrap();
    let error = db.finish_walk(&db.begin_read(), &mut |_, _| {}).unwrap_err();
    assert!(matches!(error, OpenError::Faulty { .. }), "{error}");
}
