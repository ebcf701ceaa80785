//! Locks and copies on the real disk.

use super::*;

#[test]
fn closing_a_file_releases_locks_that_a_child_has_inherited() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        OsDisk::default()
            .open(&dir.path().join("db"), OpenMode::CreateIfMissing(0o600))
            .unwrap()
    };
    let (first, second) = (open(), open());
    assert!(first.try_flock(true).unwrap() && first.try_lock_ofd().unwrap());
    let _inherited = first.descriptor().unwrap().try_clone_to_owned().unwrap();
    assert!(!second.try_flock(true).unwrap() && !second.try_lock_ofd().unwrap());
    drop(first);
    assert!(second.try_flock(true).unwrap() && second.try_lock_ofd().unwrap());
}

#[test]
fn copies_ranges() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| OsDisk::default().open(&dir.path().join(name), OpenMode::CreateNew(0o600)).unwrap();
    let content: Vec<u8> = (0..3_000_000u32).map(|n| (n % 251) as u8).collect();
    let (from, by_kernel, through_memory) = (file("from"), file("by-system"), file("by-hand"));
    from.write_at(&content, 0).unwrap();
    for (offset, len) in [(2_000_000, 900_001), (0, 0), (7, 1_999_993)] {
        by_kernel.copy_from(&*from, offset, len).unwrap();
        copy_through_memory(&*from, &*through_memory, offset, len).unwrap();
    }
    for copy in [by_kernel, through_memory] {
        let mut copied = vec![0; 2_900_001];
        copy.read_exact_at(&mut copied, 0).unwrap();
        assert_eq!(
            (copied.len() as u64, &copied[..7]),
            (copy.len().unwrap(), &[0; 7][..]),
            "nothing else is written"
        );
        assert!(copied[7..] == content[7..copied.len()]);
        let error = copy.copy_from(&*from, 2_999_999, 2).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }
}
