//! Corrupt files, and files of other formats, must never cause a panic or an endless loop.

use super::common;

use std::io::Read;
use std::path::Path;

use bolt::{Bucket, Db, Options, PageError, Verify};
use common::PATH;
use flate2::read::GzDecoder;
use world::sim::SimDisk;
use world::{Rng, SplitMix};

fn fixture(name: &str) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../data/fixtures/bolt")
        .join(format!("{name}.db.gz"));
    let mut bytes = Vec::new();
    GzDecoder::new(std::fs::File::open(path).unwrap()).read_to_end(&mut bytes).unwrap();
    bytes
}

/// Reads everything reachable, up to a limit far above the size of any intact fixture.
fn scan(bucket: &Bucket<'_>, budget: &mut u32, depth: u32) -> Result<(), PageError> {
    let mut cursor = bucket.cursor();
    let mut element = cursor.first()?;
    while let Some((key, _)) = element {
        let key = key.to_vec();
        *budget = budget.saturating_sub(1);
        if *budget == 0 {
            return Ok(());
        }
        if cursor.at_bucket() && depth < 20 {
            if let Some(nested) = bucket.bucket(&key)? {
                scan(&nested, budget, depth + 1)?;
            }
        } else {
            bucket.get(&key)?;
        }
        element = cursor.next()?;
    }
    let mut back = bucket.cursor();
    let mut element = back.last()?;
    while element.is_some() && *budget > 0 {
        *budget -= 1;
        element = back.prev()?;
    }
    bucket.cursor().seek(b"key-00100").map(|_| ())
}

/// Writes to a possibly corrupt database, and ignores errors.
fn write(db: &Db) {
    for round in 0..3u8 {
        let mut tx = db.begin_write();
        for name in [&b"alpha"[..], b"beta", b"new"] {
            let Ok(bucket) = tx.create_bucket_if_missing(&[name]) else {
                continue;
            };
            for n in 0..40u32 {
                let key = format!("key-{:05}", n * 9);
                let _ = if (n + u32::from(round)).is_multiple_of(3) {
                    tx.delete(bucket, key.as_bytes()).map(|_| ())
                } else {
                    tx.put(bucket, key.as_bytes(), &[round; 60])
                };
                let _ = tx.get(bucket, key.as_bytes());
            }
        }
        if round == 1 {
            let _ = tx.delete_bucket(&[b"beta"]);
        }
        let _ = tx.commit();
    }
    for _ in 0..3 {
        let _ = db.reclaim(20);
    }
}

/// Opens, checks, scans and writes a file. Errors must name it, and the check must detect whatever makes a scan fail.
fn exercise(bytes: &[u8]) {
    let disk = SimDisk::new();
    disk.install_file(Path::new(PATH), bytes).unwrap();
    let disk = disk.dyn_disk();
    for (read_only, verify) in [(true, Verify::AsNeeded), (true, Verify::Always), (false, Verify::AsNeeded)] {
        let options = Options {
            read_only,
            verify,
            ..Options::default()
        };
        let db = match Db::open(&disk, Path::new(PATH), options) {
            Ok(db) => db,
            Err(error) => {
                assert!(error.to_string().contains(PATH), "{error}");
                continue;
            }
        };
        let tx = db.begin_read();
        let report = tx.check();
        report.faults.iter().for_each(|fault| assert!(!fault.to_string().is_empty()));
        let scanned = scan(&tx.root(), &mut 100_000, 0);
        if let Err(error) = &scanned {
            assert!(error.to_string().contains(PATH), "{error}");
            assert!(
                verify == Verify::AsNeeded && !report.is_clean(),
                "{error}, but the check found no fault"
            );
        }
        let _ = tx.root().stats();
        if !read_only {
            write(&db);
            let _ = scan(&db.begin_read().root(), &mut 100_000, 0);
        }
    }
}

/// Recomputes both meta checksums, so that corrupt fields pass validation.
fn fix_meta_checksums(bytes: &mut [u8], page_size: usize) {
    for page in [0, page_size] {
        let body = &bytes[page + 16..page + 72];
        let checksum = body.iter().fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        bytes[page + 72..page + 80].copy_from_slice(&checksum.to_le_bytes());
    }
}

const SOURCES: [(&str, usize); 5] = [
    ("basic-1024", 1024),
    ("basic-4096", 4096),
    ("nofreelistsync-4096", 4096),
    ("nested-inline-sequence", 4096),
    ("after-rollback", 4096),
];

#[test]
fn survives_flipped_bits() {
    let mut rng = SplitMix(7);
    for (name, page_size) in SOURCES {
        let intact = fixture(name);
        for _ in 0..250 {
            let mut bytes = intact.clone();
            for _ in 0..1 + rng.next_u64() % 4 {
                let page = rng.next_u64() as usize % (bytes.len() / page_size);
                // Favor the start of a page, where corrupt headers and elements misdirect a traversal.
                let span = if rng.next_u64().is_multiple_of(4) { page_size } else { 160 };
                let at = page * page_size + rng.next_u64() as usize % span;
                bytes[at] ^= 1 << (rng.next_u64() % 8);
            }
            exercise(&bytes);
        }
    }
}

#[test]
fn survives_corrupt_metas_with_valid_checksums() {
    let mut rng = SplitMix(8);
    for (name, page_size) in SOURCES {
        let intact = fixture(name);
        for _ in 0..120 {
            let mut bytes = intact.clone();
            for page in [0, page_size] {
                let field = page + 16 + 8 + rng.next_u64() as usize % 48;
                bytes[field] = match rng.next_u64() % 3 {
                    0 => 0xFF,
                    1 => 0,
                    _ => rng.next_u64() as u8,
                };
            }
            fix_meta_checksums(&mut bytes, page_size);
            exercise(&bytes);
        }
    }
}

#[test]
fn survives_truncation() {
    for (name, _) in SOURCES {
        let intact = fixture(name);
        let lengths = (0..intact.len()).step_by(1777).chain([1, 15, 16, 79, 80, 512, 4095, 4097, 8191]);
        for len in lengths {
            exercise(&intact[..len.min(intact.len())]);
        }
    }
}

/// Copying pages over others creates cycles and shared children.
#[test]
fn survives_misplaced_pages() {
    let mut rng = SplitMix(9);
    for (name, page_size) in SOURCES.into_iter().chain([("deep-1024", 1024)]) {
        let intact = fixture(name);
        let pages = (intact.len() / page_size).min(900) as u64;
        for _ in 0..80 {
            let mut bytes = intact.clone();
            for _ in 0..1 + rng.next_u64() % 5 {
                let (from, to) = (rng.next_u64() % pages, 2 + rng.next_u64() % (pages - 2));
                let (from_at, to_at) = (from as usize * page_size, to as usize * page_size);
                bytes.copy_within(from_at..from_at + page_size, to_at);
                // Fix the page ID, so that the header check passes.
                bytes[to_at..to_at + 8].copy_from_slice(&to.to_le_bytes());
            }
            exercise(&bytes);
        }
    }
}

/// The stored freelist lists every page in use. A write then frees pages that remain in the run that it allocates from.
/// It must detect that, or a page would have two owners.
#[test]
fn commit_rejects_freelist_that_lists_live_pages() {
    let disk = SimDisk::new();
    {
        let db = common::open(&disk.dyn_disk(), 4096, true);
        let mut tx = db.begin_write();
        let bucket = tx.create_bucket_if_missing(&[b"alpha"]).unwrap();
        (0..900u32).for_each(|n| tx.put(bucket, &n.to_be_bytes(), &[7; 100]).unwrap());
        tx.commit().unwrap();
    }
    let mut bytes = disk.read_file(Path::new(PATH)).unwrap();
    let pages = bytes.len() / 4096;
    let list = (2..pages).rev().find(|page| bytes[page * 4096 + 8] == 0x10).expect("a stored list") * 4096;
    let used: Vec<u64> = (2..=(list / 4096) as u64).collect();
    bytes[list + 10..list + 12].copy_from_slice(&(used.len() as u16).to_le_bytes());
    for (slot, id) in used.iter().enumerate() {
        bytes[list + 16 + slot * 8..list + 24 + slot * 8].copy_from_slice(&id.to_le_bytes());
    }
    disk.install_file(Path::new(PATH), &bytes).unwrap();
    let db = common::open(&disk.dyn_disk(), 4096, false);
    for n in [400u32, 0, 899] {
        let mut tx = db.begin_write();
        let bucket = tx.create_bucket_if_missing(&[b"alpha"]).unwrap();
        tx.put(bucket, &n.to_be_bytes(), b"new").unwrap();
        let error = tx.commit().expect_err("a page that is free and in use").to_string();
        assert!(error.contains(PATH) && error.contains("free"), "{error}");
    }
}

/// Redirects all children of each branch: to the branch itself, to its first child, or to arbitrary pages.
#[test]
fn survives_cycles() {
    for (name, page_size) in SOURCES.into_iter().chain([("deep-1024", 1024)]) {
        let intact = fixture(name);
        for target in 0..3u64 {
            let mut bytes = intact.clone();
            for page in 2..bytes.len() / page_size {
                let at = page * page_size;
                let (id, flags) = (u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap()), bytes[at + 8]);
                if flags != 1 || id != page as u64 {
                    continue;
                }
                let count =
                    usize::from(u16::from_le_bytes([bytes[at + 10], bytes[at + 11]])).min((page_size - 16) / 16);
                for element in 0..count {
                    let child = at + 16 + element * 16 + 8;
                    let to = match target {
                        0 => page as u64,
                        1 => u64::from_le_bytes(bytes[at + 24..at + 32].try_into().unwrap()),
                        _ => 2 + (page as u64 * 7 + element as u64) % (bytes.len() / page_size) as u64,
                    };
                    bytes[child..child + 8].copy_from_slice(&to.to_le_bytes());
                }
            }
            exercise(&bytes);
        }
    }
}

#[test]
fn survives_files_of_other_formats() {
    let mut rng = SplitMix(10);
    let texts: [&[u8]; 4] = [b"", b"hello", b"SQLite format 3\0", &[0xFF; 100_000]];
    texts.into_iter().filter(|text| !text.is_empty()).for_each(exercise);
    for len in [100, 4096, 8192, 16384, 50_000] {
        let noise: Vec<u8> = (0..len).map(|_| rng.next_u64() as u8).collect();
        exercise(&noise);
    }
}
