//! Invalid or corrupt snapshots, existing directories and locked databases: each fails with a reason, and leaves no
//! files.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use bolt::{Db, Options};
use etcdutl::{Failure, defrag, hashkv, migrate, restore, status};

use crate::fixtures::{disk, restore_request, snapshot, unpack};

fn full_text(failure: &Failure) -> String {
    format!("{} | {}", failure.text, failure.advice.clone().unwrap_or_default())
}

/// Restores a file into an empty directory, and asserts that a failure leaves it empty.
fn try_restore(content: &[u8], skip_hash_check: bool) -> Result<i64, String> {
    let dir = tempfile::tempdir().unwrap();
    let (file, target) = (dir.path().join("saved.db"), dir.path().join("target"));
    fs::write(&file, content).unwrap();
    fs::create_dir(&target).unwrap();
    let mut request = restore_request(&file, &target);
    request.skip_hash_check = skip_hash_check;
    restore(&disk(), &request, etcdutl::log_nowhere)
        .map(|ready| ready.revision)
        .map_err(|failure| {
            assert_eq!(fs::read_dir(&target).unwrap().count(), 0, "a failed restore left files");
            full_text(&failure)
        })
}

#[test]
fn invalid_snapshots_are_rejected_with_a_reason() {
    let good = snapshot();
    let database = good.len() - 32;
    let changed = |at: usize| {
        let mut bytes = good.clone();
        bytes[at] ^= 1;
        bytes
    };
    let zeroed = [vec![0; 8192], good[8192..].to_vec()].concat();
    let foreign = b"not a database at all. ".repeat(1000);
    for (content, skip, reason) in [
        (&good[..0], false, "it has only 0 bytes"),
        (&b"some text"[..], false, "it has only 9 bytes"),
        (&foreign, false, "snapshot missing hash"),
        (&foreign, true, "invalid database"),
        (&good[..database], false, "snapshot missing hash"),
        (&good[..database / 2], false, "snapshot missing hash"),
        (&good[..database / 2], true, "is truncated, its database needs 159744 bytes"),
        (&changed(good.len() - 1), false, "expected sha256 ["),
        (&changed(database / 2), false, "is corrupt, or was changed after it was saved"),
        (&zeroed, false, "expected sha256 ["),
        (&zeroed, true, "invalid database"),
    ] {
        let message = try_restore(content, skip).unwrap_err();
        assert!(message.contains(reason), "{reason:?} is not in {message:?}");
    }
    assert_eq!(try_restore(&good, false), Ok(178));
    assert_eq!(try_restore(&good[..database], true), Ok(178));
    assert_eq!(try_restore(&changed(good.len() - 1), true), Ok(178));
}

/// A member hashes what its disk returns, so a correct hash says nothing about the pages.
#[test]
fn corrupt_page_is_rejected_despite_a_valid_hash() {
    let good = snapshot();
    let mut refused = 0;
    for page in 2..good.len() / 4096 {
        let mut bytes = good[..good.len() - 32].to_vec();
        bytes[page * 4096..][..16].fill(0xff);
        let is_refused = try_restore(&bytes, true).is_err_and(|message| message.contains("restore another copy"));
        bytes.extend(<sha2::Sha256 as sha2::Digest>::digest(&bytes));
        assert_eq!(try_restore(&bytes, false).is_err(), is_refused, "page {page}");
        refused += usize::from(is_refused);
    }
    // The other pages are free, so their corruption is harmless.
    assert!(refused > 10, "only {refused} corrupt pages were detected");
}

#[test]
fn existing_directories_are_not_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    fs::write(at("saved.db"), snapshot()).unwrap();
    fs::create_dir_all(at("taken/member")).unwrap();
    fs::create_dir(at("wal")).unwrap();
    let refused = restore(&disk(), &restore_request(&at("saved.db"), &at("taken")), etcdutl::log_nowhere).unwrap_err();
    assert!(refused.text.ends_with("taken\" not empty or could not be read"), "{refused}");
    let mut with_wal_dir = restore_request(&at("saved.db"), &at("new"));
    with_wal_dir.wal_dir = Some(at("wal"));
    let refused = restore(&disk(), &with_wal_dir, etcdutl::log_nowhere).unwrap_err();
    assert!(refused.text.ends_with("wal\" exists"), "{refused}");
    assert_eq!(fs::read_dir(at("taken/member")).unwrap().count(), 0);
    assert!(!at("new").exists());
}

/// Member IDs derive from the peer URLs and the token, which is why a restore with the old ones warns. The warning
/// itself is not checked.
#[test]
fn same_token_gives_the_old_member_id() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved.db");
    fs::write(&file, snapshot()).unwrap();
    let restored = |name: &str, token: &str| {
        let mut request = restore_request(&file, &dir.path().join(name));
        request.initial_cluster_token = token.into();
        restore(&disk(), &request, etcdutl::log_nowhere).unwrap();
        let db = Db::open(&disk(), &dir.path().join(name).join("member/snap/db"), Options::default()).unwrap();
        let read = db.begin_read();
        let members = read
            .bucket(b"members")
            .unwrap()
            .unwrap()
            .cursor()
            .first()
            .unwrap()
            .unwrap()
            .0
            .to_vec();
        String::from_utf8(members).unwrap()
    };
    assert_eq!(restored("a", "fx"), "8633bdd0743213ae", "the ID of the snapshot's member");
    assert_ne!(restored("b", "fx2"), "8633bdd0743213ae");
}

#[test]
fn locked_database_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    unpack("3.7.1-restored", dir.path());
    let data_dir = dir.path().join("3.7.1-restored");
    let database = data_dir.join("member/snap/db");
    let running = Db::open(&disk(), &database, Options::default()).unwrap();
    let assert_locked = |result: Result<(), Failure>| {
        let message = full_text(&result.unwrap_err());
        let process = format!("is in use by process {} (", std::process::id());
        assert!(
            message.contains(&process) && message.contains("Stop that member first"),
            "{message}"
        );
    };
    assert_locked(defrag(&disk(), &data_dir, etcdutl::log_nowhere));
    assert_locked(migrate(&disk(), &data_dir, "3.7", false, etcdutl::log_nowhere));
    assert_locked(hashkv(&disk(), &database, 0).map(drop));
    assert_locked(status(&disk(), &database).map(drop));
    drop(running);
    defrag(&disk(), &data_dir, etcdutl::log_nowhere).unwrap();
    assert_eq!(
        names(&data_dir.join("member/snap")),
        ["0000000000000001-0000000000000001.snap", "db"]
    );
}

#[test]
fn defrag_waits_for_a_member_that_is_shutting_down() {
    let dir = tempfile::tempdir().unwrap();
    unpack("3.7.1-restored", dir.path());
    let data_dir = dir.path().join("3.7.1-restored");
    let running = Db::open(&disk(), &data_dir.join("member/snap/db"), Options::default()).unwrap();
    let mut defrag = Command::new(env!("CARGO_BIN_EXE_etcdutl"))
        .args(["defrag", "--timeout=1m", "--data-dir"])
        .arg(&data_dir)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut log = BufReader::new(defrag.stderr.take().unwrap()).lines().map(Result::unwrap);
    let is_waiting = log.any(|line| line.contains("waiting for the database lock"));
    drop(running);
    let rest: Vec<String> = log.collect();
    assert!(defrag.wait().unwrap().success() && is_waiting, "{rest:?}");
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}
