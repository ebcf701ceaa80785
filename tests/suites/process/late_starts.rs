//! Starts that must work: on a late volume, long after a restore, and as a late initial member. Also the similar ones
//! that must not.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use etcdutl::restore;
use testkit::cluster::Cluster;
use testkit::files::copy_tree;
use testkit::member::MemberSpec;
use testkit::requests::http;
use testkit::wait::{WAIT_TIMEOUT, ensure, until};

use crate::auto_join::{configured, wait_for_line, wait_for_voters};
use crate::disaster_recovery::restore_options;

fn disk() -> world::DynDisk {
    std::sync::Arc::new(world::OsDisk::default())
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
    restore(&disk(), &options, etcdutl::log_nowhere).unwrap();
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

const EXISTING: &str = "--initial-cluster-state=existing";

/// Starts two of three initial members, without `--auto-join`.
async fn start_first_two(cluster: &mut Cluster) {
    (0..3).for_each(|index| cluster.add_flags(index, &["--auto-join=false"]));
    cluster.specs.iter_mut().for_each(testkit::member::MemberSpec::bootstrap_as_etcd);
    (0..2).for_each(|index| cluster.restart(index));
    for index in 0..2 {
        cluster.put(index, "other", "value").await;
        let address = format!("127.0.0.1:{}", cluster.specs[index].client_port);
        let has_version = || {
            http(&address, "GET /version HTTP/1.1")
                .unwrap_or_default()
                .contains(r#""etcdcluster":"3"#)
        };
        until(async || ensure(has_version(), "no cluster version"), || cluster.log(index)).await;
    }
}

fn assert_third_is_refused(cluster: &Cluster, reason: &str) {
    assert!(!cluster.specs[2].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    assert!(cluster.log(2).contains(reason), "{}", cluster.log(2));
}

#[tokio::test]
#[ignore = "long"]
async fn a_late_initial_member_joins_once_even_if_a_peer_has_missed_that() {
    for auto_join in ["--auto-join=false", "--auto-join=true"] {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = configured(dir.path(), &[3, 3, 3], &[]);
        start_first_two(&mut cluster).await;
        cluster.put(0, "key", "value").await;
        let (data, lagging) = (cluster.specs[0].data.clone(), dir.path().join("lagging"));
        cluster.members[0].take().unwrap().terminate();
        copy_tree(&data, &lagging);
        cluster.restart(0);
        cluster.add_flags(2, &[EXISTING]);
        cluster.add_flags(2, &[auto_join]);
        cluster.restart(2);
        assert_eq!(cluster.get(2, "key", false).await.as_deref(), Some("value"));

        cluster.kill(2);
        fs::remove_dir_all(&cluster.specs[2].data).unwrap();
        cluster.add_flags(2, &["--auto-join=false"]);
        assert_third_is_refused(&cluster, "has been started before");

        (0..2).for_each(|index| cluster.kill(index));
        fs::remove_dir_all(&data).unwrap();
        fs::rename(&lagging, &data).unwrap();
        fs::remove_file(&cluster.specs[0].log).unwrap();
        cluster.restart(0);
        wait_for_line(&cluster, 0, "serving peer traffic").await;
        assert_third_is_refused(&cluster, "no quorum confirms");
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_late_member_of_a_restored_cluster_receives_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    let database = database_with_key(dir.path()).await;
    let mut cluster = configured(dir.path(), &[3, 3, 3], &[("initial-cluster-token", "restored".to_owned())]);
    let urls = [0, 1, 2].map(|index| format!("http://127.0.0.1:{}", cluster.specs[index].peer_port));
    let initial = [0, 1, 2].map(|index| format!("m{index}={}", urls[index])).join(",");
    for index in [0, 1] {
        let options = restore_options(&database, &cluster.specs[index].data, index, &initial, urls[index].clone());
        restore(&disk(), &options, etcdutl::log_nowhere).unwrap();
    }
    start_first_two(&mut cluster).await;
    assert_third_is_refused(&cluster, EXISTING);
    cluster.add_flags(2, &[EXISTING]);
    // A member that joins needs no token.
    cluster.add_flags(2, &["--initial-cluster-token=other"]);
    cluster.add_flags(2, &["--strict-bootstrap=true"]);
    cluster.restart(2);
    assert_eq!(cluster.get(2, "key", false).await.as_deref(), Some("value"));
}

/// Restores with the cluster ID that etcd's tool derives. That is also the old cluster's.
fn restore_with_old_ids(options: &etcdutl::Restore) {
    restore(&disk(), options, etcdutl::log_nowhere).unwrap();
    let pairs = options.initial_cluster.split(',').filter_map(|pair| pair.split_once('='));
    let config = lifecycle::Config {
        initial_cluster: pairs.map(|(name, url)| (name.to_owned(), url.to_owned())).collect(),
        initial_cluster_token: options.initial_cluster_token.clone(),
        ..lifecycle::Config::single(&options.name, options.data_dir.clone().unwrap(), "", "")
    };
    let restored = lifecycle::RestoredCluster::of(&config).unwrap();
    restored.rewrite_log(&disk(), &config).unwrap();
    let database = fs::OpenOptions::new().write(true).open(config.db_path()).unwrap();
    for meta in [0, 4096] {
        std::os::unix::fs::FileExt::write_all_at(&database, &[0; 40], meta + 80).unwrap();
    }
}

#[tokio::test]
async fn a_snapshot_replaces_the_data_of_a_member_that_has_missed_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let database = database_with_key(dir.path()).await;
    let flags = [("initial-cluster-token", "restored"), ("snapshot-catchup-entries", "20")];
    let mut cluster = configured(dir.path(), &[3, 3, 3], &flags.map(|(name, value)| (name, value.to_owned())));
    (0..3).for_each(|index| cluster.add_flags(index, &["--auto-join=false"]));
    (0..3).for_each(|index| cluster.restart(index));
    cluster.put(2, "key", "before the restore").await;
    (0..3).rev().for_each(|index| cluster.kill(index));

    let urls = [0, 1, 2].map(|index| format!("http://127.0.0.1:{}", cluster.specs[index].peer_port));
    let initial = [0, 1, 2].map(|index| format!("m{index}={}", urls[index])).join(",");
    for index in [0, 1] {
        fs::remove_dir_all(&cluster.specs[index].data).unwrap();
        let options = restore_options(&database, &cluster.specs[index].data, index, &initial, urls[index].clone());
        restore_with_old_ids(&options);
        cluster.restart(index);
    }
    for _ in 0..120 {
        cluster.put(0, "other", "value").await;
    }
    // A later process must know as much as the first.
    (0..2).for_each(|index| cluster.kill(index));
    start_first_two(&mut cluster).await;
    cluster.restart(2);
    wait_for_line(&cluster, 2, "applying snapshot").await;
    assert_eq!(cluster.get(2, "key", false).await.as_deref(), Some("value"));
    cluster.wait_for_convergence().await;
}

#[tokio::test]
async fn a_member_that_alone_was_restored_is_refused_until_all_are() {
    let dir = tempfile::tempdir().unwrap();
    let database = database_with_key(dir.path()).await;
    let mut cluster = configured(dir.path(), &[3, 3, 3], &[("initial-cluster-token", "restored".to_owned())]);
    (0..3).for_each(|index| cluster.add_flags(index, &["--auto-join=false"]));
    (0..3).for_each(|index| cluster.restart(index));
    cluster.put(2, "key", "before the restore").await;
    cluster.wait_for_convergence().await;
    // A peer first responds from its database, so that must have the client URLs.
    for member in &mut cluster.members {
        member.take().unwrap().terminate();
    }

    let urls = [0, 1, 2].map(|index| format!("http://127.0.0.1:{}", cluster.specs[index].peer_port));
    let initial = [0, 1, 2].map(|index| format!("m{index}={}", urls[index])).join(",");
    let restore_member = |cluster: &Cluster, index: usize| {
        fs::remove_dir_all(&cluster.specs[index].data).unwrap();
        let options = restore_options(&database, &cluster.specs[index].data, index, &initial, urls[index].clone());
        restore_with_old_ids(&options);
    };
    restore_member(&cluster, 2);
    // A campaign raises its term, which is no confirmation.
    cluster.add_flags(2, &["--pre-vote=false"]);
    cluster.restart(2);
    wait_for_line(&cluster, 2, "became candidate at term 3").await;
    start_first_two(&mut cluster).await;
    assert!(!cluster.members[2].take().unwrap().wait_for_exit(WAIT_TIMEOUT).success());
    fs::remove_file(&cluster.specs[2].log).unwrap();
    cluster.add_flags(2, &["--auto-join=true"]);
    assert_third_is_refused(&cluster, "knows it from before that");

    (0..2).for_each(|index| cluster.kill(index));
    (0..2).for_each(|index| restore_member(&cluster, index));
    (0..3).for_each(|index| cluster.restart(index));
    assert_eq!(cluster.get(2, "key", false).await.as_deref(), Some("value"));
    // Its peers know it now, which must not prevent a restart.
    cluster.wait_for_convergence().await;
    cluster.kill(2);
    cluster.restart(2);
    cluster.put(2, "key", "after the restart").await;
}

#[test]
fn a_directory_that_the_member_cannot_write_fails_its_startup() {
    let dir = tempfile::tempdir().unwrap();
    let mut spec = MemberSpec::new(dir.path());
    spec.start().terminate();
    if rustix::process::geteuid().is_root() {
        spec.shell = Some(r#"exec setpriv --bounding-set=-dac_override --inh-caps=-all "$0" "$@""#.to_owned());
    }
    for (path, kind) in [("member/wal", "WAL"), ("member", "member"), ("member/snap", "snapshot")] {
        let set_mode = |mode| fs::set_permissions(spec.data.join(path), fs::Permissions::from_mode(mode)).unwrap();
        set_mode(0o500);
        let mut member = spec.spawn();
        assert!(!member.wait_for_exit(WAIT_TIMEOUT).success());
        assert!(member.log_text().contains(&format!("cannot write to {kind} directory")));
        set_mode(0o700);
    }
    spec.start();
}
