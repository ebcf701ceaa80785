//! Every way to a new cluster passes the revisions that any file on its host, or its backup, shows.

use std::fs;
use std::path::Path;

use testkit::wait::{ensure, until};

use super::{Hosts, RECOVER, printed};
use crate::auto_join::wait_for_line;

/// Forces the first member, and replaces its database with an earlier one. Returns the last revision that it has issued,
/// and the command that restores that database.
async fn forced_and_rolled_back(dir: &Path) -> (Hosts, i64, String) {
    let mut hosts = Hosts::start(dir, 3, &[]).await;
    let restore = hosts.save();
    hosts.stop(1..3);
    hosts.cluster.add_flags(0, &["--force-new-cluster"]);
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "forced").await;
    let issued = hosts.revision(0).await;
    hosts.cluster.members[0].take().unwrap().terminate();
    fs::copy(dir.join("saved.db"), hosts.data(0).join("member/snap/db")).unwrap();
    (hosts, issued, restore)
}

async fn assert_passes(hosts: &mut Hosts, index: usize, issued: i64) {
    hosts.cluster.restart(index);
    assert_eq!(hosts.value(index).await, "old");
    let revision = hosts.revision(index).await;
    assert!(revision > issued, "{revision} after {issued}");
}

#[tokio::test]
#[ignore = "long"]
async fn a_recovery_passes_a_force_that_only_the_checksums_show() {
    let dir = tempfile::tempdir().unwrap();
    let (mut hosts, issued, _) = forced_and_rolled_back(dir.path()).await;
    fs::remove_dir_all(hosts.data(0).join("member/wal")).unwrap();
    hosts.run(0, RECOVER).unwrap();
    assert_passes(&mut hosts, 0, issued).await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_restore_passes_a_force_that_only_the_wal_shows() {
    let dir = tempfile::tempdir().unwrap();
    let (mut hosts, issued, restore) = forced_and_rolled_back(dir.path()).await;
    fs::remove_file(hosts.data(0).join("member/checksums")).unwrap();
    hosts.run(0, &restore).unwrap();
    assert_passes(&mut hosts, 0, issued).await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_recovery_from_a_backup_passes_the_cluster_that_has_superseded_its_directory() {
    let dir = tempfile::tempdir().unwrap();
    let url = testkit::member::backup_target(&dir.path().join("backups"));
    let mut hosts = Hosts::start(dir.path(), 3, &[&format!("--backup-to={url}")]).await;
    let list = || hosts.run(0, &format!("etcdutl backup history {url} key"));
    until(async || ensure(list().is_ok_and(|it| it.contains("PUT")), "behind"), String::new).await;
    hosts.stop(0..3);
    hosts.cluster.add_flags(0, &["--force-new-cluster", "--backup-to="]);
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "forced").await;
    let issued = hosts.revision(0).await;
    hosts.cluster.restart(2);
    wait_for_line(&hosts.cluster, 2, "this member is superseded").await;
    hosts.stop([0, 2]);
    let (old, new) = (hosts.data(2).to_owned(), dir.path().join("new"));
    let paths = format!("--data-dir={} --output-dir={}", old.display(), new.display());
    hosts.run(2, &format!("etcdutl recover {paths} --from-backup={url}")).unwrap();
    fs::remove_dir_all(&old).and_then(|()| fs::rename(new, old)).unwrap();
    assert_passes(&mut hosts, 2, issued).await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_force_passes_a_recovery_that_was_undone() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    hosts.stop(0..3);
    let report = hosts.run(0, RECOVER).unwrap();
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "undone").await;
    let issued = hosts.revision(0).await;
    hosts.stop([0]);
    hosts.run(0, printed(&report, "--undo")).unwrap();
    hosts.cluster.add_flags(0, &["--force-new-cluster"]);
    assert_passes(&mut hosts, 0, issued).await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_snapshot_on_an_empty_host_passes_the_revisions_in_its_backup() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("backups");
    let url = testkit::member::backup_target(&target);
    let mut hosts = Hosts::start(dir.path(), 1, &[&format!("--backup-to={url}")]).await;
    let restore = hosts.save();
    hosts.run(0, &restore).unwrap();
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "new").await;
    let issued = hosts.revision(0).await;
    let backup = format!("etcdctl --endpoints=127.0.0.1:{} backup now", hosts.cluster.specs[0].client_port);
    until(async || hosts.run(0, &backup), String::new).await;
    hosts.stop([0]);

    let unmounted = dir.path().join("unmounted");
    fs::rename(&target, &unmounted).unwrap();
    fs::remove_dir_all(hosts.data(0)).unwrap();
    let report = hosts.run(0, &restore).unwrap();
    assert!(report.contains("The backup could not be read"), "{report}");
    assert_passes(&mut hosts, 0, issued).await;
    hosts.stop([0]);
    fs::rename(unmounted, target).unwrap();
    fs::remove_dir_all(hosts.data(0)).unwrap();
    hosts.run(0, &restore).unwrap();
    assert_passes(&mut hosts, 0, issued).await;
}
