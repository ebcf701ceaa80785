//! `--strict-bootstrap`: settings that form their cluster only once.

use api::pb::etcdserverpb as pb;
use testkit::cluster::{Cluster, MEMBER_ADD};
use testkit::wait::until;

use crate::auto_join::{configured, wait_for_line, wait_for_voters};
use crate::client_failover::client_of;

async fn with_a_key(dir: &std::path::Path) -> Cluster {
    // After a kill, only the WAL shows that the members have run.
    let cluster = Cluster::start_with(dir, None, &[("backend-batch-interval", "1h")]);
    for index in [0, 1, 2, 2] {
        cluster.put(index, "key", "value").await;
    }
    cluster
}

fn strict(dir: &std::path::Path, listed: &[usize]) -> Cluster {
    configured(dir, listed, &[("auto-join", "false".to_owned())])
}

fn owner(cluster: &Cluster, index: usize) -> lifecycle::Owner {
    let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::default());
    lifecycle::Owner::of_wal(&disk, &cluster.specs[index].data.join("member/wal")).unwrap()
}

fn erase(cluster: &mut Cluster, index: usize) {
    cluster.kill(index);
    std::fs::remove_dir_all(&cluster.specs[index].data).unwrap();
    std::fs::write(&cluster.specs[index].log, "").unwrap();
}

#[tokio::test]
async fn two_emptied_members_wait_for_a_stopped_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = with_a_key(dir.path()).await;
    cluster.kill(2);
    (0..2).for_each(|index| erase(&mut cluster, index));
    (0..2).for_each(|index| cluster.restart(index));
    wait_for_line(&cluster, 0, "these members may have data: m2;").await;
    let slow_replay = ("GOFAIL_FAILPOINTS".into(), "beforeApplyOneEntryNormal=1*sleep(3000)".into());
    cluster.specs[2].environment.push(slow_replay);
    cluster.restart(2);
    wait_for_line(&cluster, 0, "run etcdutl recover on a survivor").await;
}

#[tokio::test]
#[ignore = "long"]
async fn an_emptied_member_waits_until_an_operator_adds_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = with_a_key(dir.path()).await;
    let id = cluster.status(2).await.header.unwrap().member_id;
    erase(&mut cluster, 2);
    cluster.restart(2);
    let url = format!("http://127.0.0.1:{}", cluster.specs[2].peer_port);
    wait_for_line(&cluster, 2, &format!("etcdctl member replace m2 --peer-urls={url}")).await;

    let client = client_of(&[cluster.members[0].as_ref().unwrap()]);
    until(
        async || client.member_remove(&pb::MemberRemoveRequest { id }).await,
        || cluster.log(0),
    )
    .await;
    wait_for_line(&cluster, 2, "etcdctl member add m2 --learner").await;
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec![url],
        is_learner: true,
    };
    until(async || client.member_add(&request).await, || cluster.log(0)).await;
    assert_eq!(cluster.get(2, "key", true).await.unwrap(), "value");

    let learner = cluster.status(2).await.header.unwrap().member_id;
    erase(&mut cluster, 2);
    cluster.restart(2);
    wait_for_line(&cluster, 2, &format!("etcdctl member remove {learner:x}")).await;
    client.member_remove(&pb::MemberRemoveRequest { id: learner }).await.unwrap();
    wait_for_line(&cluster, 2, "etcdctl member add m2 --learner").await;
}

#[tokio::test]
#[ignore = "long"]
async fn an_added_voter_that_no_quorum_confirms_waits_for_the_operator() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = strict(dir.path(), &[3, 3, 3, 4]);
    (0..3).for_each(|index| cluster.restart(index));
    wait_for_voters(&cluster, 3, 0).await;
    let client = client_of(&[cluster.members[0].as_ref().unwrap()]);
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", cluster.specs[3].peer_port)],
        is_learner: false,
    };
    until(async || client.member_add(&request).await, || cluster.log(0)).await;
    cluster.put(1, "key", "value").await;
    cluster.kill(2);
    cluster.restart(3);
    // The silent member may know that this one has run, and has acknowledged writes.
    wait_for_line(&cluster, 3, "start it once with --strict-bootstrap=false").await;
    cluster.kill(3);
    cluster.specs[3]
        .arguments
        .as_mut()
        .unwrap()
        .push("--strict-bootstrap=false".to_owned());
    cluster.restart(3);
    assert_eq!(cluster.get(3, "key", false).await.unwrap(), "value");
}

#[tokio::test]
async fn a_single_member_keeps_the_ids_that_etcd_derives_and_gets_a_new_birth() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, mut owners) = (strict(dir.path(), &[1]), Vec::new());
    for is_strict in [true, false] {
        cluster.add_flags(0, &[&format!("--strict-bootstrap={is_strict}")]);
        cluster.restart(0);
        wait_for_voters(&cluster, 1, 0).await;
        owners.push(owner(&cluster, 0));
        erase(&mut cluster, 0);
    }
    assert_eq!((owners[0].cluster, owners[0].member), (owners[1].cluster, owners[1].member));
    assert!(api::Birth::differ(owners[0].birth, owners[1].birth));
}

#[tokio::test]
async fn the_initial_members_agree_on_their_birth() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = with_a_key(dir.path()).await;
    let births = [0, 1, 2].map(|index| owner(&cluster, index).birth.unwrap());
    assert_eq!(births, [births[0]; 3]);
}

#[tokio::test]
async fn two_of_three_found_a_cluster_only_by_the_printed_flag_and_the_third_joins_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = strict(dir.path(), &[3, 3, 3]);
    for index in 0..2 {
        cluster.restart(index);
    }
    for index in 0..2 {
        wait_for_line(&cluster, index, "start the other members once with --strict-bootstrap=false").await;
        cluster.kill(index);
        cluster.add_flags(index, &["--strict-bootstrap=false"]);
        cluster.restart(index);
    }
    cluster.put(0, "key", "value").await;
    cluster.restart(2);
    assert_eq!(cluster.get(2, "key", false).await.unwrap(), "value");
}

/// kubeadm's first member keeps its flags while the cluster grows.
/// The first member lists only itself.
async fn grown_from_one(dir: &std::path::Path) -> Cluster {
    let mut cluster = strict(dir, &[1, 2, 3]);
    cluster.add_flags(0, &["--strict-reconfig-check=false"]);
    cluster.restart(0);
    cluster.put(0, "key", "value").await;
    for index in [1, 2] {
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![format!("http://127.0.0.1:{}", cluster.specs[index].peer_port)],
            is_learner: false,
        };
        let _: pb::MemberAddResponse = cluster.call(0, MEMBER_ADD, &request).await;
        cluster.restart(index);
        wait_for_voters(&cluster, index + 1, 0).await;
    }
    cluster.wait_for_convergence().await;
    cluster
}

#[tokio::test]
#[ignore = "long"]
async fn an_emptied_founder_that_was_called_begins_again_only_by_the_advised_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = grown_from_one(dir.path()).await;
    erase(&mut cluster, 0);
    cluster.restart(0);
    wait_for_line(&cluster, 0, "etcdctl member replace m0").await;
    (1..3).for_each(|index| cluster.kill(index));
    wait_for_line(&cluster, 0, "restart this member while they are down").await;
    cluster.kill(0);
    cluster.restart(0);
    assert_eq!(cluster.get(0, "key", false).await, None);
}

#[tokio::test]
#[ignore = "long"]
async fn an_emptied_founder_stops_when_its_cluster_returns() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = grown_from_one(dir.path()).await;
    (1..3).for_each(|index| cluster.kill(index));
    erase(&mut cluster, 0);
    cluster.restart(0);
    assert_eq!(cluster.get(0, "key", false).await, None);
    cluster.kill(0);
    cluster.restart(0);

    (1..3).for_each(|index| cluster.restart(index));
    wait_for_line(&cluster, 0, "move its data and WAL directories aside").await;
    assert_eq!(cluster.get(1, "key", false).await.as_deref(), Some("value"));
    cluster.members[0].take().unwrap().terminate();
    let mut recover = std::process::Command::new(testkit::member::etcd_binary().with_file_name("etcdutl"));
    let refusal = recover
        .args(["recover", "--data-dir"])
        .arg(&cluster.specs[0].data)
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&refusal.stderr).contains("beside one that lists it"),
        "{refusal:?}"
    );
    cluster.restart(0);
    erase(&mut cluster, 0);
    cluster.restart(0);
    wait_for_line(&cluster, 0, "etcdctl member replace m0").await;
}

#[tokio::test]
async fn the_files_of_any_recovery_prevent_a_founding() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = strict(dir.path(), &[1]);
    std::fs::create_dir_all(cluster.specs[0].data.join("before-recovery.2")).unwrap();
    cluster.restart(0);
    wait_for_line(&cluster, 0, "other files show that this member has had data").await;
}

#[tokio::test]
async fn a_ticket_founds_one_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = strict(dir.path(), &[1]);
    cluster.add_flags(0, &["--initial-cluster-state=existing"]);
    cluster.restart(0);
    wait_for_line(&cluster, 0, "install.sh --new-cluster").await;
    let ticket = cluster.specs[0].data.join("member/ticket");
    std::fs::create_dir_all(ticket.parent().unwrap()).unwrap();
    std::fs::write(&ticket, "").unwrap();
    cluster.put(0, "key", "value").await;
    assert!(!ticket.exists());
}

#[tokio::test]
async fn a_leftover_of_an_earlier_life_prevents_a_founding() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = strict(dir.path(), &[2, 2]);
    (0..2).for_each(|index| cluster.restart(index));
    cluster.put(1, "key", "value").await;
    cluster.members[1].take().unwrap().terminate();
    erase(&mut cluster, 0);
    let member_dir = cluster.specs[1].data.join("member");
    for name in ["wal", "snap"] {
        std::fs::remove_dir_all(member_dir.join(name)).unwrap();
    }
    (0..2).for_each(|index| cluster.restart(index));
    wait_for_line(&cluster, 1, "other files show that this member has had data").await;
    wait_for_line(&cluster, 0, "these members may have data: m1;").await;
    assert!(!cluster.specs[0].data.join("member/wal").exists());
    std::fs::rename(&member_dir, dir.path().join("aside")).unwrap();
    assert_eq!(cluster.get(0, "key", false).await, None);
}

#[tokio::test]
async fn several_initial_members_get_the_ids_that_etcd_derives() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, mut ids) = (strict(dir.path(), &[2, 2]), Vec::new());
    for is_strict in [true, false] {
        for index in 0..2 {
            cluster.specs[index]
                .arguments
                .as_mut()
                .unwrap()
                .push(format!("--strict-bootstrap={is_strict}"));
            cluster.restart(index);
        }
        wait_for_voters(&cluster, 2, 0).await;
        ids.push(cluster.status(0).await.header.unwrap().cluster_id);
        (0..2).for_each(|index| erase(&mut cluster, index));
    }
    assert_eq!(ids[0], ids[1]);
}

#[tokio::test]
async fn a_join_continues_after_a_first_start_that_left_an_empty_wal() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = strict(dir.path(), &[1, 2]);
    cluster.restart(0);
    cluster.put(0, "key", "value").await;
    let request = crate::peer_identity::add_request(cluster.specs[1].peer_port, true);
    client_of(&[cluster.members[0].as_ref().unwrap()])
        .member_add(&request)
        .await
        .unwrap();
    let missing_key = ("ETCD_AUTH_TOKEN".into(), "jwt,sign-method=ES256,priv-key=/missing".into());
    cluster.specs[1].environment.push(missing_key);
    cluster.restart(1);
    wait_for_line(&cluster, 1, "invalid auth options").await;
    cluster.kill(1);
    cluster.specs[1].environment.pop();
    cluster.restart(1);
    assert_eq!(cluster.get(1, "key", true).await.unwrap(), "value");
}

#[tokio::test]
async fn a_member_that_replays_its_wal_confirms_no_emptied_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(dir.path(), None, &[("backend-batch-interval", "1h")]);
    // A member serves once it has published its URLs, and the next entry takes that commit index into the WAL.
    for index in [0, 2, 2] {
        cluster.put(index, "key", "value").await;
    }
    (1..3).for_each(|index| cluster.kill(index));
    erase(&mut cluster, 0);
    cluster.add_flags(0, &["--strict-bootstrap=false"]);
    cluster.restart(0);
    let slow_replay = ("GOFAIL_FAILPOINTS".into(), "beforeApplyOneEntryNormal=1*sleep(3000)".into());
    cluster.specs[2].environment.push(slow_replay);
    cluster.restart(2);
    wait_for_line(&cluster, 0, "has already been bootstrapped").await;
}

#[tokio::test]
#[ignore = "long"]
async fn tickets_also_found_a_cluster_without_a_missing_member() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = strict(dir.path(), &[3, 3, 3]);
    for index in 0..2 {
        cluster.add_flags(index, &["--initial-cluster-state=existing"]);
        cluster.specs[index].bootstrap_as_etcd();
        let member_dir = cluster.specs[index].data.join("member");
        std::fs::create_dir_all(&member_dir).unwrap();
        std::fs::write(member_dir.join("ticket"), "").unwrap();
        cluster.restart(index);
    }
    cluster.put(0, "key", "value").await;
}

#[tokio::test]
async fn an_added_member_finds_itself_by_its_entry_in_the_list() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = strict(dir.path(), &[1, 2]);
    cluster.restart(0);
    cluster.put(0, "key", "value").await;
    let [first, second] = [0, 1].map(|index| cluster.specs[index].peer_port);
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec![format!("http://localhost:{second}")],
        is_learner: false,
    };
    let _: pb::MemberAddResponse = cluster.call(0, testkit::cluster::MEMBER_ADD, &add).await;
    let listed = format!("--initial-cluster=m0=http://127.0.0.1:{first},m1=http://localhost:{second}");
    cluster.add_flags(1, &[&listed]);
    cluster.add_flags(1, &["--initial-cluster-state=existing"]);
    cluster.restart(1);
    assert_eq!(cluster.get(1, "key", false).await.unwrap(), "value");
}
