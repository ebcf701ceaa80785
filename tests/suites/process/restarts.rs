//! Restarts after a clean shutdown, an interrupted first start, and missing more entries than the leader keeps in memory.

use testkit::cluster::Cluster;
use testkit::member::MemberSpec;

const CLEAN_SHUTDOWN_MESSAGE: &str = "the last shutdown was clean";

#[test]
fn only_a_clean_stop_with_real_syncs_keeps_the_page_cache() {
    let dir = tempfile::tempdir().expect("a directory");
    let start = |flags: &[&str]| {
        let spec = MemberSpec::new(dir.path()).with(flags);
        let _ = std::fs::remove_file(&spec.log);
        let member = spec.start();
        let is_warm = member.log_text().contains(CLEAN_SHUTDOWN_MESSAGE);
        (member, is_warm)
    };
    assert!(start(&[]).0.terminate().success());
    let (member, is_warm) = start(&[]);
    assert!(is_warm);
    member.kill();
    let (member, is_warm) = start(&["--unsafe-no-fsync"]);
    assert!(!is_warm && member.terminate().success());
    assert!(!start(&[]).1);
}

#[tokio::test]
async fn a_follower_catches_up_from_the_wal_unless_that_is_gone() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(dir.path(), None);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    for is_wal_lost in [false, true] {
        cluster.kill(follower);
        for n in 0..12 {
            cluster.put(leader, &format!("k{n}"), &"v".repeat(1_000_000)).await;
        }
        if is_wal_lost {
            // The leader keeps appending through its open file descriptor.
            let wal = cluster.specs[leader].data.join("member/wal");
            std::fs::remove_file(wal.join("0000000000000000-0000000000000000.wal")).expect("the only segment");
        }
        cluster.restart(follower);
        cluster.wait_for_convergence().await;
        assert_eq!(cluster.log(follower).contains("applying snapshot"), is_wal_lost);
    }
}

#[tokio::test]
async fn members_that_were_killed_before_their_first_entry_start_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.leader().await;
    let disk: world::DynDisk = std::sync::Arc::new(world::os::OsDisk::default());
    for index in 0..3 {
        cluster.kill(index);
        let member = cluster.specs[index].data.join("member");
        let metadata = wal::read(&disk, &member.join("wal"), &Default::default()).unwrap().metadata;
        std::fs::remove_dir_all(&member).unwrap();
        std::fs::create_dir_all(member.join("snap")).unwrap();
        std::fs::write(member.join("unconfirmed"), "").unwrap();
        wal::Wal::create(&disk, &member.join("wal"), &metadata.unwrap())
            .unwrap()
            .close()
            .unwrap();
    }
    (0..3).for_each(|index| cluster.restart(index));
    cluster.put(0, "first", "1").await;
    assert_eq!(cluster.get(2, "first", false).await.as_deref(), Some("1"));
}
