//! Volumes and members that arrive late.

use std::fs;

use crate::auto_join::{configured, wait_for_line, wait_for_voters};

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
