//! Recovery from the permanent loss of a majority, or of all members.

use std::fs;
use std::path::Path;

use api::pb::etcdserverpb as pb;
use etcdutl::log;
use etcdutl::restore::{Restore, Until, restore};

use crate::cluster::{Cluster, MEMBER_ADD, MEMBER_LIST, Way, flags, named_plan, tell};
use crate::wait::{LIMIT, so, until};

async fn names(cluster: &Cluster, place: usize) -> Vec<String> {
    let list: pb::MemberListResponse =
        cluster.ask(place, MEMBER_LIST, &pb::MemberListRequest { linearizable: true }).await;
    let mut names: Vec<String> = list.members.into_iter().map(|member| member.name).collect();
    names.sort_unstable();
    names
}

/// Two of three members are lost. The third restarts with `--force-new-cluster`, and two new members join it.
#[tokio::test]
async fn majority_lost() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(folder.path(), None);
    cluster.put(0, "before", "1").await;
    cluster.agree().await;
    // Keeps the data directories under other names, so that a lost member can return later.
    let old = folder.path().join("old");
    for place in [1, 2] {
        cluster.kill(place);
        fs::rename(&cluster.plans[place].data, old.with_extension(place.to_string())).unwrap();
    }
    cluster.kill(0);

    let told = cluster.plans[0].arguments.clone().unwrap();
    cluster.plans[0].arguments = Some([&told[..], &["--force-new-cluster".to_owned()]].concat());
    cluster.restart(0);
    assert_eq!(cluster.get(0, "before", false).await.as_deref(), Some("1"));
    cluster.put(0, "alone", "2").await;
    assert_eq!(names(&cluster, 0).await, ["m0"]);
    // The flag is needed for one start only.
    cluster.kill(0);
    cluster.plans[0].arguments = Some(told);
    cluster.restart(0);
    assert_eq!(cluster.get(0, "alone", false).await.as_deref(), Some("2"));

    let mut initial = format!("m0=http://127.0.0.1:{}", cluster.plans[0].peer_port);
    for place in [1, 2] {
        let url = format!("http://127.0.0.1:{}", cluster.plans[place].peer_port);
        let add = pb::MemberAddRequest {
            peer_ur_ls: vec![url.clone()],
            is_learner: false,
        };
        // `call` retries: a newly added member does not count as connected for five seconds.
        let added: pb::MemberAddResponse = cluster.ask(0, MEMBER_ADD, &add).await;
        assert_eq!(added.members.len(), place + 1);
        initial = format!("{initial},m{place}={url}");
        let mut plan = named_plan(folder.path(), place);
        (plan.client_port, plan.peer_port) = (cluster.plans[place].client_port, cluster.plans[place].peer_port);
        let flags = flags(place, &plan, "http", &initial, "existing");
        tell(&mut plan, folder.path(), place, &flags, Way::Equals);
        cluster.plans[place] = plan;
        cluster.restart(place);
        assert_eq!(cluster.get(place, "alone", false).await.as_deref(), Some("2"));
    }
    cluster.agree().await;
    assert_eq!(names(&cluster, 2).await, ["m0", "m1", "m2"]);

    // An old member that returns learns of its removal, and exits.
    cluster.kill(1);
    fs::rename(&cluster.plans[1].data, folder.path().join("new.1")).unwrap();
    fs::rename(old.with_extension("1"), &cluster.plans[1].data).unwrap();
    let mut back = cluster.plans[1].spawn();
    back.ended(LIMIT);
    assert!(cluster.log(1).contains("removed"), "{}", cluster.log(1));
    cluster.put(2, "without it", "3").await;
}

/// Only a copy of one member's database is left, and is restored on two hosts. The restored members reject an old
/// member that returns.
#[tokio::test]
async fn all_lost() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(folder.path(), None);
    for number in 0..50 {
        cluster.put(number % 3, &format!("key {number}"), "old").await;
    }
    cluster.agree().await;
    for place in 0..3 {
        // A clean shutdown commits everything to the database.
        cluster.members[place].take().unwrap().terminate();
    }
    let copy = folder.path().join("copy.db");
    fs::copy(cluster.plans[0].data.join("member/snap/db"), &copy).unwrap();
    let disk: world::DynDisk = std::sync::Arc::new(world::os::OsDisk::default());
    let url = |place: usize| format!("http://127.0.0.1:{}", cluster.plans[place].peer_port);
    let initial: Vec<String> = (0..3).map(|place| format!("m{place}={}", url(place))).collect();
    for place in [0, 1] {
        // Empties the data directory without removing it, as runbooks do.
        let data = &cluster.plans[place].data;
        fs::remove_dir_all(data.join("member")).unwrap();
        restore(&disk, &asked(&copy, data, place, &initial.join(","), url(place)), log::nowhere).unwrap();
    }
    for place in 0..3 {
        cluster.restart(place);
    }
    cluster.put(0, "key 0", "new").await;
    assert_eq!(cluster.get(1, "key 0", false).await.as_deref(), Some("new"));
    assert_eq!(cluster.get(1, "key 49", false).await.as_deref(), Some("old"));
    // The restored cluster has a new ID, so it rejects the old member.
    let stranger = async || so(cluster.log(2).contains("cluster ID mismatch"), "it is taken for a member");
    until(stranger, || cluster.log(2)).await;
    let revision = |answer: pb::RangeResponse| answer.header.unwrap().revision;
    let request = pb::RangeRequest {
        key: "key 0".into(),
        ..Default::default()
    };
    assert!(revision(cluster.ask(1, "/etcdserverpb.KV/Range", &request).await) > 1_000_000);
}

fn asked(snapshot: &Path, data_dir: &Path, place: usize, initial: &str, url: String) -> Restore {
    Restore {
        snapshot: snapshot.to_owned(),
        until: Until::Newest,
        name: format!("m{place}"),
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
