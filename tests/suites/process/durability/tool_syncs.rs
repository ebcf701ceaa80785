//! The files that `etcdctl` and `etcdutl` write. `strace::run` asserts the general rules for each command.

use api::pb::etcdserverpb as pb;

use super::strace::{Kind, run, try_run};
use super::{DATABASE, put, tempdir, wait_for_backup, with_backup};
use testkit::cluster::{Cluster, MEMBER_REMOVE};
use testkit::member::MemberSpec;

#[test]
#[ignore = "needs strace"]
fn needs_strace_a_saved_and_restored_snapshot_is_durable() {
    let dir = tempdir();
    let member = MemberSpec::new(dir.path()).start();
    let save = run(
        dir.path(),
        &format!("etcdctl --endpoints={} snapshot save $DIR/saved.db", member.endpoint),
    );
    save.expect(Kind::Write, "saved.db.part");
    save.expect(Kind::Rename, "saved.db.part");

    let restore = run(dir.path(), "etcdutl snapshot restore $DIR/saved.db --data-dir=$DIR/new/data");
    restore.expect(Kind::Write, "db.tmp.restore");
    // A database without its WAL would pass for the data of a new member.
    let (wal, database) = (restore.expect(Kind::Rename, "member/wal\""), restore.expect(Kind::Rename, DATABASE));
    restore.assert_synced_between(wal.path.parent().unwrap(), wal, database);
}

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_an_exported_or_restored_backup_is_durable() {
    let dir = tempdir();
    let spec = with_backup(dir.path(), "backups");
    let member = spec.start();
    assert!(put(&member, 9));
    wait_for_backup(&spec, &member).await;
    member.terminate();
    run(dir.path(), "etcdutl backup export file://$DIR/backups $DIR/exported.db").expect(Kind::Rename, "exported.db");
    let restore = run(dir.path(), "etcdutl snapshot restore file://$DIR/backups --data-dir=$DIR/new");
    for name in ["member/wal/", "backup.json", DATABASE] {
        restore.expect(Kind::Rename, name);
    }
}

#[test]
#[ignore = "needs strace"]
fn needs_strace_a_defragmented_or_recovered_database_is_durable() {
    let dir = tempdir();
    let member = MemberSpec::new(dir.path()).start();
    assert!(put(&member, 9));
    member.terminate();
    let defrag = run(dir.path(), "etcdutl defrag --data-dir=$DIR/data");
    assert!(!dir.path().join("data/member/checksums").exists());
    // This sync makes the removal of the old checksums durable.
    assert!(defrag.expect(Kind::Sync, "member>").precedes(defrag.expect(Kind::Rename, DATABASE)));
    std::fs::remove_dir_all(dir.path().join("data/member/wal")).unwrap();
    run(dir.path(), "etcdutl recover --data-dir=$DIR/data --output-dir=$DIR/new").expect(Kind::Rename, DATABASE);
}

#[test]
#[ignore = "needs strace"]
fn needs_strace_the_keys_of_a_new_cluster_are_durable() {
    let dir = tempdir();
    let init = run(dir.path(), "etcdutl cluster init a=192.0.2.1 --output=$DIR/prod");
    for kind in [Kind::CreateDir, Kind::Write, Kind::Rename] {
        init.expect(kind, "prod/ca");
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_a_removed_members_volume_is_set_aside_durably() {
    let dir = tempdir();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(2, "key", "value").await;
    let id = cluster.status(2).await.header.unwrap().member_id;
    cluster.members[2].take().unwrap().terminate();
    let _: pb::MemberRemoveResponse = cluster.call(0, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
    let port = cluster.specs[0].client_port;
    let command = format!("etcdctl --endpoints=127.0.0.1:{port} chart prepare-volume --data-dir=$DIR/m2");
    run(dir.path(), &command).expect(Kind::Rename, "removed-");
}

/// Opening the copy syncs it too, but attributes a first error to an earlier process.
#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_a_restore_fails_if_its_copy_cannot_be_synced() {
    let dir = tempdir();
    let spec = with_backup(dir.path(), "backups");
    let member = spec.start();
    assert!(put(&member, 9));
    wait_for_backup(&spec, &member).await;
    member.terminate();
    std::fs::remove_dir_all(spec.data.join("member/wal")).unwrap();
    let copy = dir.path().join("new/member/snap/db.tmp.restore").display().to_string();
    for command in [
        "etcdutl snapshot restore file://$DIR/backups --data-dir=$DIR/new",
        "etcdutl snapshot restore $DIR/data/member/snap/db --skip-hash-check --data-dir=$DIR/new",
        "etcdutl recover --data-dir=$DIR/data --output-dir=$DIR/new",
    ] {
        let (output, _) = try_run(dir.path(), command, &["-P", &copy, "--inject=fdatasync:error=EIO:when=1"]);
        let error = String::from_utf8_lossy(&output.stderr);
        let action = if command.starts_with("etcdutl recover") { "access" } else { "sync" };
        assert!(error.contains(&format!("Error: {action} {copy}: ")), "{command}: {error}");
        assert!(!output.status.success() && !dir.path().join("new").exists(), "{command}");
    }
}
