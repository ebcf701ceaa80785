//! A recovery in place from a continuous backup.

use std::fs;

use testkit::wait::{ensure, until};

use super::{Hosts, RECOVER, printed};
use crate::auto_join::wait_for_voters;

#[tokio::test]
#[ignore = "long"]
async fn only_the_first_host_reads_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let url = testkit::member::backup_target(&dir.path().join("backups"));
    let mut hosts = Hosts::start(dir.path(), 2, &[&format!("--backup-to={url}")]).await;
    let before = hosts.revision(0).await;
    let wait_for_puts = async |count: usize| {
        let list = || hosts.run(0, &format!("etcdutl backup history {url} key"));
        let is_written = async || ensure(list().is_ok_and(|it| it.matches("PUT").count() == count), "behind");
        until(is_written, || format!("{:?}", list())).await;
    };
    // The first snapshot must precede the mistake.
    wait_for_puts(1).await;
    hosts.cluster.put(0, "key", "mistake").await;
    wait_for_puts(2).await;
    hosts.stop(0..2);
    // A host without data takes the later entries of another's WAL.
    let (copy, wal) = (hosts.data(0).with_extension("copy"), hosts.data(0).join("member/wal"));
    fs::rename(hosts.data(0), &copy).unwrap();
    fs::create_dir(hosts.data(0)).unwrap();
    let report = hosts
        .run(0, &format!("{RECOVER} --from-backup={url} --compare={}", copy.display()))
        .unwrap();
    assert!(report.contains("The backup and the WALs reach") && wal.exists(), "{report}");
    fs::remove_dir_all(hosts.data(0)).unwrap();
    fs::rename(copy, hosts.data(0)).unwrap();
    for (point, value) in [(String::new(), "mistake"), (format!("--to-revision={before}"), "old")] {
        let report = hosts.run(1, &format!("{RECOVER} --from-backup={url} {point}")).unwrap();
        assert_eq!(report.contains("--discard-newer"), !point.is_empty());
        hosts.run(0, printed(&report, "rejoin")).unwrap();
        (0..2).for_each(|index| hosts.cluster.restart(index));
        assert_eq!(hosts.value(1).await, value);
        wait_for_voters(&hosts.cluster, 2, 0).await;
        hosts.stop(0..2);
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_repeated_recovery_to_a_duration_ago_is_the_same_one() {
    let dir = tempfile::tempdir().unwrap();
    let url = testkit::member::backup_target(&dir.path().join("backups"));
    let mut hosts = Hosts::start(dir.path(), 2, &[&format!("--backup-to={url}")]).await;
    let endpoint = hosts.cluster.members[0].as_ref().unwrap().endpoint.clone();
    let back_up = format!("etcdctl --endpoints={endpoint} backup now");
    until(async || hosts.run(0, &back_up), String::new).await;
    let point = std::time::Instant::now();
    hosts.run(0, "sleep 6").unwrap();
    hosts.cluster.put(0, "key", "mistake").await;
    hosts.run(0, &back_up).unwrap();
    hosts.stop(0..2);
    let command = format!("{RECOVER} --from-backup={url} --to-time={}s -w json", point.elapsed().as_secs() - 2);
    let json = |index, command: &str| -> serde_json::Value {
        serde_json::from_str(&hosts.run(index, command).unwrap()).unwrap()
    };
    let (first, second) = (json(0, &command), json(0, &command));
    assert_eq!(first["clusterId"], second["clusterId"]);
    let rejoin = format!("{} -w json", second["rejoinCommand"].as_str().unwrap());
    assert_eq!(json(1, &rejoin)["clusterId"], first["clusterId"]);
    hosts.cluster.restart(0);
    assert_eq!(hosts.value(0).await, "old");
}

#[tokio::test]
#[ignore = "long"]
async fn the_end_of_a_backup_does_not_replace_newer_data() {
    let dir = tempfile::tempdir().unwrap();
    let (target, away) = (dir.path().join("backups"), dir.path().join("away"));
    let url = testkit::member::backup_target(&target);
    let mut hosts = Hosts::start(dir.path(), 2, &[&format!("--backup-to={url}")]).await;
    // The first write can be in the snapshot. Only an entry in a segment proves that the WAL continues the backup.
    for key in ["first", "second"] {
        hosts.cluster.put(0, key, "").await;
        let list = || hosts.run(0, &format!("etcdutl backup history {url} {key}"));
        until(
            async || ensure(list().is_ok_and(|it| it.contains("PUT")), "behind"),
            || format!("{:?}", list()),
        )
        .await;
    }
    fs::rename(&target, &away).unwrap();
    hosts.cluster.put(0, "key", "late").await;
    hosts.cluster.wait_for_convergence().await;
    hosts.stop(0..2);
    hosts.run(0, RECOVER).unwrap();
    fs::rename(&away, &target).unwrap();
    let from_backup = format!("{RECOVER} --from-backup={url}");
    let refusal = hosts.run(0, &from_backup).unwrap_err();
    hosts.run(0, printed(&refusal, "--undo")).unwrap();
    // As after an interrupted command.
    let leftover = hosts.data(0).join("recovering.download");
    fs::create_dir(&leftover).unwrap();
    hosts.run(0, &from_backup).unwrap();
    assert!(!leftover.exists());
    // With the backup away, its end stays that of the old cluster.
    fs::rename(&target, &away).unwrap();
    hosts.cluster.restart(0);
    assert_eq!(hosts.value(0).await, "late");
    hosts.stop([0]);
    fs::rename(&away, &target).unwrap();

    let refusal = hosts.run(0, &from_backup).unwrap_err();
    assert!(
        refusal.contains("Nothing was changed") && !hosts.data(0).join("recovering").exists(),
        "{refusal}"
    );
    hosts.run(0, &format!("{from_backup} --discard-newer")).unwrap();
    hosts.cluster.restart(0);
    assert_eq!(hosts.value(0).await, "old");
}
