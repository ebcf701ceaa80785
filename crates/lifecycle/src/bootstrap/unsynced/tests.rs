//! After any crash, a settled database reads as it would after a power loss.

use world::sim::{EIO, Fault, SimDisk};

use super::*;
use crate::repair::Quarantine;

const PAGE: usize = 4096;

fn config() -> Config {
    Config::single("m0", PathBuf::from("/data"), "http://127.0.0.1:14002", "http://127.0.0.1:14001")
}

/// Opens and settles the database. Also returns whether the cache was kept.
fn start(disk: &SimDisk) -> (Box<dyn DiskFile>, bool) {
    let (tracking, path) = (TrackingDisk::new(&disk.dyn_disk(), &config(), true), config().db_path());
    let file = tracking.open(&path, OpenMode::ReadWrite).unwrap();
    file.settle().unwrap();
    assert!(disk.read_file(&path).unwrap() == disk.crash_losing_all().read_file(&path).unwrap());
    (file, tracking.has_kept.load(Ordering::Relaxed))
}

fn commit(file: &dyn DiskFile, number: u8) -> io::Result<()> {
    let write = |page: u8| file.write_at(&[number; PAGE], u64::from(page) * PAGE as u64);
    write(2 + number)?;
    write(8 + number)?;
    file.sync_data()?;
    write(number % 2)?;
    file.sync_data()
}

fn crashed() -> SimDisk {
    let disk = SimDisk::new();
    disk.install_file(&config().db_path(), &vec![0; 16 * PAGE]).unwrap();
    let (file, has_kept) = start(&disk);
    assert!(!has_kept);
    commit(&*file, 1).unwrap();
    disk.kill()
}

#[test]
fn crashes_in_a_row_keep_the_cache() {
    let disk = crashed();
    assert!(start(&disk).1);
    let (file, has_kept) = start(&disk.kill());
    file.set_len(12 * PAGE as u64).unwrap();
    assert!(has_kept && start(&disk.kill()).1);
}

/// A failure of the calls after a failed sync leaves the record, as when the process is killed during that sync.
#[test]
fn no_fault_leaves_unwritten_pages_in_the_cache() {
    let failure = Fault::Errno(EIO);
    for faults in [&[Fault::Kill][..], &[failure], &[failure; 3]] {
        for (first, second) in (1..=11).flat_map(|first| (1..=11).map(move |second| (first, second))) {
            let mut disk = crashed();
            for (number, call) in [(2, first), (3, second)] {
                let (file, _) = start(&disk);
                (disk.calls() + call..)
                    .zip(faults)
                    .for_each(|(at, fault)| disk.fault_at(at, *fault));
                let _ = commit(&*file, number);
                disk = disk.kill();
                disk.clear_faults();
            }
            start(&disk);
        }
    }
}

#[test]
fn a_sync_after_a_failed_one_proves_nothing() {
    let disk = crashed();
    let (file, _) = start(&disk);
    file.write_at(&[7; PAGE], 15 * PAGE as u64).unwrap();
    disk.fault_at(disk.calls() + 2, Fault::Errno(EIO));
    file.sync_data().unwrap_err();
    commit(&*file, 2).unwrap();
    assert!(!start(&disk.kill()).1);
}

#[test]
fn a_write_withdraws_the_record_even_if_the_stamp_stays() {
    let disk = crashed();
    let (file, _) = start(&disk);
    let stamp = file.stamp().unwrap().unwrap();
    let record = || String::from_utf8(disk.read_file(Path::new("/data/member/unsynced")).unwrap()).unwrap();
    assert!(decode(&record(), &stamp).is_some());
    assert_eq!(decode(&record().replace("-8192", "-8191"), &stamp), None);
    file.write_at(&[7; PAGE], 0).unwrap();
    assert_eq!(decode(&record(), &stamp), None);
}

#[test]
fn a_write_by_another_program_voids_the_record() {
    let disk = crashed();
    let file = disk.open(&config().db_path(), OpenMode::ReadWrite).unwrap();
    file.write_at(&[7; PAGE], 15 * PAGE as u64).unwrap();
    disk.fault_at(disk.calls() + 1, Fault::Errno(EIO));
    file.sync_data().unwrap_err();
    assert!(!start(&disk.kill()).1);
}

fn keeps_cache(disk: &SimDisk) -> bool {
    open_keeping_cache(&disk.kill().dyn_disk(), &config(), Duration::ZERO, 1).unwrap().1
}

#[test]
fn a_quarantined_member_keeps_no_cached_page() {
    let disk = SimDisk::new();
    assert!(!keeps_cache(&disk) && keeps_cache(&disk));
    let quarantine = Quarantine::new(Evidence::Database, "a test".to_owned());
    config()
        .repair_files(&disk.kill().dyn_disk())
        .record(&quarantine, Duration::ZERO)
        .unwrap();
    assert!(!keeps_cache(&disk));
}

#[test]
fn damage_only_in_the_cache_does_not_fail_the_startup() {
    let disk = SimDisk::new();
    keeps_cache(&disk);
    let disk = disk.kill();
    let file = disk.open(&config().db_path(), OpenMode::ReadWrite).unwrap();
    file.write_at(&[7; 2 * PAGE], 0).unwrap();
    disk.fault_at(disk.calls() + 1, Fault::Errno(EIO));
    file.sync_data().unwrap_err();
    let record = encode(&file.stamp().unwrap().unwrap(), &[]);
    disk.install_file(Path::new("/data/member/unsynced"), record.as_bytes()).unwrap();
    assert!(!keeps_cache(&disk));
}
