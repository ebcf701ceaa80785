//! Recovery from the permanent loss of a majority, or of all members.

use std::fs;
use std::path::Path;

use api::pb::etcdserverpb as pb;
use etcdutl::{Restore, Until, restore};

use testkit::cluster::{Cluster, ConfigStyle, MEMBER_ADD, MEMBER_LIST, configure, flags, named_spec};
use testkit::files::copy_tree;
use testkit::member::MemberSpec;
use testkit::wait::{WAIT_TIMEOUT, ensure, until};

async fn member_names(cluster: &Cluster, index: usize) -> Vec<String> {
    let list: pb::MemberListResponse = cluster
        .call(index, MEMBER_LIST, &pb::MemberListRequest { linearizable: true })
        .await;
    let mut names: Vec<String> = list.members.into_iter().map(|member| member.name).collect();
    names.sort_unstable();
    names
}

#[tokio::test]
async fn a_copy_of_a_running_member_becomes_its_own_cluster_with_the_flag_given_twice() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(0, "key", "copied").await;
    cluster.members[0].take().unwrap().terminate();
    let copy = MemberSpec::new(dir.path()).with(&["--force-new-cluster", "--force-new-cluster"]);
    copy_tree(&cluster.specs[0].data, &copy.data);
    cluster.restart(0);
    cluster.put(0, "key", "later").await;
    let alone = Cluster {
        members: vec![Some(copy.start())],
        specs: vec![copy],
        tls: None,
    };
    assert_eq!(alone.get(0, "key", false).await.as_deref(), Some("copied"));
    assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("later"));
}

/// Two of three members are lost. The third restarts with `--force-new-cluster`, and two new members join it.
#[tokio::test]
async fn force_new_cluster_recovers_from_a_lost_majority() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(0, "before", "1").await;
    cluster.wait_for_convergence().await;
    // Keeps the data directories under other names, so that a lost member can return later.
    let old = dir.path().join("old");
    for index in [1, 2] {
        cluster.kill(index);
        fs::rename(&cluster.specs[index].data, old.with_extension(index.to_string())).unwrap();
    }
    cluster.kill(0);

    let original_arguments = cluster.specs[0].arguments.clone().unwrap();
    cluster.specs[0].arguments = Some([&original_arguments[..], &["--force-new-cluster".to_owned()]].concat());
    cluster.restart(0);
    assert_eq!(cluster.get(0, "before", false).await.as_deref(), Some("1"));
    cluster.put(0, "alone", "2").await;
    assert_eq!(member_names(&cluster, 0).await, ["m0"]);
    // The flag is needed for one start only.
    cluster.kill(0);
    cluster.specs[0].arguments = Some(original_arguments);
    cluster.restart(0);
    assert_eq!(cluster.get(0, "alone", false).await.as_deref(), Some("2"));

    let mut initial = format!("m0=http://127.0.0.1:{}", cluster.specs[0].peer_port);
    for index in [1, 2] {
        let url = format!("http://127.0.0.1:{}", cluster.specs[index].peer_port);
        let add = pb::MemberAddRequest {
            peer_ur_ls: vec![url.clone()],
            is_learner: false,
        };
        // `call` retries: a newly added member does not count as connected for five seconds.
        let added: pb::MemberAddResponse = cluster.call(0, MEMBER_ADD, &add).await;
        assert_eq!(added.members.len(), index + 1);
        initial = format!("{initial},m{index}={url}");
        let mut spec = named_spec(dir.path(), index);
        (spec.client_port, spec.peer_port) = (cluster.specs[index].client_port, cluster.specs[index].peer_port);
        let flags = flags(index, &spec, "http", &initial, "existing");
        configure(&mut spec, dir.path(), index, &flags, ConfigStyle::Equals);
        cluster.specs[index] = spec;
        cluster.restart(index);
        assert_eq!(cluster.get(index, "alone", false).await.as_deref(), Some("2"));
    }
    cluster.wait_for_convergence().await;
    assert_eq!(member_names(&cluster, 2).await, ["m0", "m1", "m2"]);

    // An old member that returns learns of its removal, and stops serving.
    cluster.kill(1);
    fs::rename(&cluster.specs[1].data, dir.path().join("new.1")).unwrap();
    fs::rename(old.with_extension("1"), &cluster.specs[1].data).unwrap();
    cluster.restart(1);
    crate::succession::await_superseded(&cluster.specs[1]).await;
    assert!(cluster.log(1).contains("removed"), "{}", cluster.log(1));
    cluster.put(2, "without it", "3").await;
}

/// Only a copy of one member's database is left, and is restored on two hosts. The restored members reject an old
/// member that returns.
#[tokio::test]
async fn a_database_copy_restores_a_lost_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    for number in 0..50 {
        cluster.put(number % 3, &format!("key {number}"), "old").await;
    }
    cluster.wait_for_convergence().await;
    for member in &mut cluster.members {
        // A clean shutdown commits everything to the database.
        member.take().unwrap().terminate();
    }
    let copy = dir.path().join("copy.db");
    fs::copy(cluster.specs[0].data.join("member/snap/db"), &copy).unwrap();
    let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::default());
    let url = |index: usize| format!("http://127.0.0.1:{}", cluster.specs[index].peer_port);
    let initial: Vec<String> = (0..3).map(|index| format!("m{index}={}", url(index))).collect();
    for index in [0, 1] {
        // Empties the data directory without removing it, as runbooks do.
        let data = &cluster.specs[index].data;
        fs::remove_dir_all(data.join("member")).unwrap();
        restore(
            &disk,
            &restore_options(&copy, data, index, &initial.join(","), url(index)),
            etcdutl::log_nowhere,
        )
        .unwrap();
    }
    for index in 0..3 {
        cluster.restart(index);
    }
    cluster.put(0, "key 0", "new").await;
    assert_eq!(cluster.get(1, "key 0", false).await.as_deref(), Some("new"));
    assert_eq!(cluster.get(1, "key 49", false).await.as_deref(), Some("old"));
    // The restored cluster has a new ID, so it rejects the old member.
    let is_rejected = async || ensure(cluster.log(2).contains("cluster ID mismatch"), "the old member is not rejected");
    until(is_rejected, || cluster.log(2)).await;
    let revision = |response: pb::RangeResponse| response.header.unwrap().revision;
    let request = pb::RangeRequest {
        key: "key 0".into(),
        ..Default::default()
    };
    assert!(revision(cluster.call(1, "/etcdserverpb.KV/Range", &request).await) > 1_000_000);
}

/// Its bootstrap entries would match the restored ones, so Raft would never send it the keys.
#[tokio::test]
#[ignore = "long"]
async fn an_empty_member_does_not_take_a_restored_cluster_for_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let flags = [
        ("initial-cluster-token", "restored"),
        ("auto-join", "true"),
        ("auto-join-insecure", "true"),
    ];
    let mut cluster = Cluster::start_with(dir.path(), None, &flags);
    cluster.put(0, "key", "old").await;
    for member in &mut cluster.members {
        member.take().unwrap().terminate();
    }
    let copy = dir.path().join("copy.db");
    fs::copy(cluster.specs[0].data.join("member/snap/db"), &copy).unwrap();
    cluster.specs.iter().for_each(|spec| fs::remove_dir_all(&spec.data).unwrap());
    let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::default());
    let urls = [0, 1, 2].map(|index| format!("http://127.0.0.1:{}", cluster.specs[index].peer_port));
    let initial = [0, 1, 2].map(|index| format!("m{index}={}", urls[index])).join(",");
    for index in [1, 2] {
        let options = restore_options(&copy, &cluster.specs[index].data, index, &initial, urls[index].clone());
        restore(&disk, &options, etcdutl::log_nowhere).unwrap();
        cluster.restart(index);
    }
    cluster.put(1, "other", "new").await;

    let flags = cluster.specs[0].arguments.clone();
    cluster.specs[0].arguments.as_mut().unwrap().push("--auto-join=false".to_owned());
    cluster.specs[0].bootstrap_as_etcd();
    assert!(!cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    assert!(cluster.log(0).contains("were restored from a snapshot"), "{}", cluster.log(0));
    cluster.specs[0].arguments = flags;
    cluster.restart(0);
    assert_eq!(cluster.get(0, "key", true).await.as_deref(), Some("old"));
}

/// Other threads close the connections, for which each shutdown would otherwise wait.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_member_refuses_its_old_wal_directory() {
    // With the restore's token, the member keeps its IDs. An old WAL that starts after a snapshot looks like damage.
    for (token, snapshots) in [("restored", 10_000), ("other", 10_000), ("restored", 1)] {
        let dir = tempfile::tempdir().unwrap();
        let (wal, copy) = (dir.path().join("wal"), dir.path().join("copy.db"));
        let mut spec = MemberSpec::new(dir.path());
        spec.extra = vec![
            format!("--wal-dir={}", wal.display()),
            format!("--initial-cluster-token={token}"),
            format!("--snapshot-count={snapshots}"),
        ];
        let (data, url) = (spec.data.clone(), format!("http://127.0.0.1:{}", spec.peer_port));
        let mut cluster = Cluster {
            members: vec![Some(spec.start())],
            specs: vec![spec],
            tls: None,
        };
        cluster.put(0, "key", "good").await;
        cluster.members[0].take().unwrap().terminate();
        fs::copy(data.join("member/snap/db"), &copy).unwrap();
        cluster.restart(0);
        cluster.put(0, "key", "bad").await;
        cluster.members[0].take().unwrap().terminate();

        fs::remove_dir_all(&data).unwrap();
        let mut options = restore_options(&copy, &data, 0, &format!("default={url}"), url);
        options.name = "default".to_owned();
        let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::default());
        restore(&disk, &options, etcdutl::log_nowhere).unwrap();
        // The flag is still there at the first start, and returns after the member has run without it.
        for _ in 0..2 {
            fs::remove_file(&cluster.specs[0].log).unwrap();
            assert!(!cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
            assert!(cluster.log(0).contains("undo a restore"), "{}", cluster.log(0));
            let flag = cluster.specs[0].extra.remove(0);
            cluster.restart(0);
            assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("good"));
            cluster.members[0].take().unwrap().terminate();
            cluster.specs[0].extra.insert(0, flag);
        }

        // A copy of the member's own WAL is accepted, also once it has grown beyond the original.
        fs::remove_dir_all(&wal).unwrap();
        fs::create_dir(&wal).unwrap();
        for file in fs::read_dir(data.join("member/wal")).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), wal.join(file.file_name())).unwrap();
        }
        for _ in 0..2 {
            cluster.restart(0);
            assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("good"));
            cluster.members[0].take().unwrap().terminate();
        }
    }
}

pub(crate) fn restore_options(snapshot: &Path, data_dir: &Path, index: usize, initial: &str, url: String) -> Restore {
    Restore {
        snapshot: snapshot.to_owned(),
        until: Until::Newest,
        name: format!("m{index}"),
        data_dir: Some(data_dir.to_owned()),
        wal_dir: None,
        initial_cluster: initial.to_owned(),
        initial_cluster_token: "restored".to_owned(),
        initial_advertise_peer_urls: url,
        skip_hash_check: true,
        bump_revision: 1_000_000,
        mark_compacted: true,
    }
}
