//! Starts that must work: on a late volume, long after a restore, and as a late initial member.

use std::fs;
use std::path::{Path, PathBuf};

use etcdutl::log;
use etcdutl::restore::restore;
use testkit::wait::{ensure, until};

use crate::auto_join::{configured, wait_for_line, wait_for_voters};
use crate::disaster_recovery::restore_options;

fn disk() -> world::DynDisk {
    std::sync::Arc::new(world::os::OsDisk::default())
}

async fn database_with_key(dir: &Path) -> PathBuf {
    let dir = dir.join("source");
    fs::create_dir(&dir).unwrap();
    let mut source = configured(&dir, &[1], &[]);
    source.restart(0);
    source.put(0, "key", "value").await;
    source.members[0].take().unwrap().terminate();
    source.specs[0].data.join("member/snap/db")
}

#[tokio::test]
#[ignore = "long"]
async fn two_members_whose_volumes_are_mounted_late_keep_their_ids() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = configured(dir.path(), &[3, 3, 3], &[]);
    let wal = dir.path().join("wal");
    cluster.specs[1]
        .arguments
        .as_mut()
        .unwrap()
        .push(format!("--wal-dir={}", wal.display()));
    (0..3).for_each(|index| cluster.restart(index));
    wait_for_voters(&cluster, 3, 0).await;
    cluster.put(2, "key", "value").await;
    let volumes = [cluster.specs[0].data.join("member"), wal];
    let mut ids = Vec::new();
    for (index, volume) in volumes.iter().enumerate() {
        ids.push(cluster.status(index).await.header.unwrap().member_id);
        cluster.members[index].take().unwrap().terminate();
        fs::rename(volume, volume.with_extension("unmounted")).unwrap();
        fs::remove_file(&cluster.specs[index].log).unwrap();
    }
    for index in 0..2 {
        cluster.restart(index);
        wait_for_line(&cluster, index, "waiting to join a cluster").await;
    }
    for volume in &volumes {
        fs::rename(volume.with_extension("unmounted"), volume).unwrap();
    }
    for (index, id) in ids.into_iter().enumerate() {
        assert_eq!(cluster.get(index, "key", false).await.as_deref(), Some("value"));
        assert_eq!(cluster.status(index).await.header.unwrap().member_id, id);
    }
}

#[tokio::test]
async fn a_member_that_was_restored_without_flags_restarts_after_a_disk_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = configured(dir.path(), &[3, 3, 3], &[("snapshot-count", "1".to_owned())]);
    let url = "http://localhost:2380";
    let mut options = restore_options(
        &database_with_key(dir.path()).await,
        &cluster.specs[0].data,
        0,
        &format!("default={url}"),
        url.to_owned(),
    );
    options.name = "default".to_owned();
    restore(&disk(), &options, log::nowhere).unwrap();
    let snap_dir = cluster.specs[0].data.join("member/snap");
    for _ in 0..2 {
        cluster.restart(0);
        let has_snapshot = async || {
            cluster.put(0, "other", "value").await;
            let (term, _) = wal::snap::newest_name(&disk(), &snap_dir).unwrap().unwrap();
            ensure(term > 1, "no disk snapshot")
        };
        until(has_snapshot, || cluster.log(0)).await;
        assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("value"));
        cluster.members[0].take().unwrap().terminate();
    }
}
