//! A force is spent by its first use, and a restore is a cluster of its own.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use api::pb::etcdserverpb as pb;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use testkit::certificates::TestCa;
use testkit::cluster::{Cluster, MEMBER_ADD, MEMBER_LIST};
use testkit::files::copy_tree;
use testkit::member::{MemberSpec, etcd_binary};
use testkit::wait::{WAIT_TIMEOUT, ensure, until};

use crate::auto_join::{configured, wait_for_line};
use crate::disaster_recovery::restore_options;

const FORCE: &str = "--force-new-cluster";
const DEFAULT_URL: &str = "http://localhost:2380";

/// Members that have stopped after one write.
async fn stopped(dir: &Path, count: usize) -> Cluster {
    let fast = [("auto-join", "false"), ("heartbeat-interval", "50"), ("election-timeout", "500")];
    let mut cluster = configured(dir, &vec![count; count], &fast.map(|(name, value)| (name, value.to_owned())));
    (0..count).for_each(|index| cluster.restart(index));
    cluster.put(0, "key", "old").await;
    cluster.wait_for_convergence().await;
    for member in &mut cluster.members {
        member.take().unwrap().terminate();
    }
    cluster
}

fn peer_url(cluster: &Cluster, index: usize) -> String {
    format!("http://127.0.0.1:{}", cluster.specs[index].peer_port)
}

/// The first member has missed a write, and starts with its flag while the others are down.
async fn assert_retry_is_ordinary(mut cluster: Cluster) {
    (1..3).for_each(|index| cluster.kill(index));
    cluster.restart(0);
    wait_for_line(&cluster, 0, "so this is an ordinary start").await;
    cluster.restart(1);
    assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("missed"));
}

#[tokio::test]
#[ignore = "long"]
async fn a_flag_that_stays_in_the_unit_loses_no_write() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 3).await;
    cluster.add_flags(0, &[FORCE, "--strict-reconfig-check=false"]);
    cluster.restart(0);
    assert!(cluster.status(0).await.header.unwrap().revision > lifecycle::REVISION_BUMP as i64);
    for index in [1, 2] {
        let add = pb::MemberAddRequest {
            peer_ur_ls: vec![peer_url(&cluster, index)],
            is_learner: false,
        };
        let _: pb::MemberAddResponse = cluster.call(0, MEMBER_ADD, &add).await;
        fs::remove_dir_all(&cluster.specs[index].data).unwrap();
        let listed: Vec<String> = (0..=index).map(|at| format!("m{at}={}", peer_url(&cluster, at))).collect();
        cluster.add_flags(index, &[&format!("--initial-cluster={}", listed.join(","))]);
        cluster.restart(index);
        cluster.put(index, "key", "grown").await;
    }
    cluster.kill(0);
    cluster.put(1, "key", "missed").await;
    assert_retry_is_ordinary(cluster).await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_refused_force_does_not_succeed_by_a_retry() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 3).await;
    (1..3).for_each(|index| cluster.restart(index));
    cluster.put(1, "key", "missed").await;
    cluster.add_flags(0, &[FORCE]);
    assert!(!cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    assert_retry_is_ordinary(cluster).await;
}

#[tokio::test]
#[ignore = "long"]
async fn of_two_survivors_that_are_forced_together_one_serves() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 2).await;
    (0..2).for_each(|index| cluster.add_flags(index, &[FORCE]));
    (0..2).for_each(|index| cluster.restart(index));
    let find_refused = async || {
        (0..2)
            .find(|index| cluster.log(*index).contains("still has a leader"))
            .ok_or("neither")
    };
    let refused = until(find_refused, || cluster.log(0) + &cluster.log(1)).await;
    assert!(!cluster.members[refused].take().unwrap().wait_for_exit(WAIT_TIMEOUT).success());
    assert_eq!(cluster.get(1 - refused, "key", false).await.as_deref(), Some("old"));
}

#[tokio::test]
#[ignore = "long"]
async fn a_force_asks_again_where_a_connection_was_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 2).await;
    let rival = tokio::net::TcpListener::bind(("127.0.0.1", cluster.specs[1].peer_port))
        .await
        .unwrap();
    cluster.add_flags(0, &[FORCE]);
    cluster.restart(0);
    for _ in 0..3 {
        drop(tokio::time::timeout(WAIT_TIMEOUT, rival.accept()).await.expect("no further survey"));
    }
    drop(rival);
    assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("old"));
}

#[tokio::test]
#[ignore = "long"]
async fn a_force_of_a_superseded_member_repeats_no_revision() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 3).await;
    cluster.add_flags(0, &[FORCE]);
    cluster.restart(0);
    cluster.put(0, "key", "first").await;
    let issued = cluster.status(0).await.header.unwrap().revision;
    cluster.restart(1);
    wait_for_line(&cluster, 1, "this member is superseded").await;
    (0..2).for_each(|index| cluster.kill(index));
    cluster.add_flags(1, &[FORCE]);
    cluster.restart(1);
    assert_eq!(cluster.get(1, "key", false).await.as_deref(), Some("old"));
    assert!(cluster.status(1).await.header.unwrap().revision > issued);
}

fn restore(database: &Path, data_dir: &Path, index: usize, urls: &[String]) -> api::ClusterId {
    let initial: Vec<String> = urls.iter().enumerate().map(|(at, url)| format!("m{at}={url}")).collect();
    let options = restore_options(database, data_dir, index, &initial.join(","), urls[index].clone());
    let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::default());
    etcdutl::restore(&disk, &options, etcdutl::log_nowhere).unwrap();
    etcdutl::data_dir_identity(data_dir).unwrap().0
}

#[tokio::test]
async fn restored_hosts_have_one_cluster_id_exactly_if_they_have_the_same_data() {
    let dir = tempfile::tempdir().unwrap();
    let [mut red, mut blue] = [
        stopped(&made(dir.path(), "red"), 2).await,
        stopped(&made(dir.path(), "blue"), 2).await,
    ];
    for (cluster, value) in [(&mut red, "red"), (&mut blue, "blue")] {
        (0..2).for_each(|index| cluster.restart(index));
        cluster.put(0, "key", value).await;
        cluster.wait_for_convergence().await;
        cluster.members.iter_mut().for_each(|member| _ = member.take().unwrap().terminate());
    }
    let urls = [0, 1].map(|index| peer_url(&red, index));
    let restored = |cluster: &Cluster, index: usize| {
        let data = &cluster.specs[index].data;
        restore(&data.join("member/snap/db"), &data.with_extension("restored"), index, &urls)
    };
    let id = restored(&red, 0);
    assert_eq!(restored(&red, 1), id);
    assert_ne!(restored(&blue, 1), id);
}

/// As kubeadm's first member does. Only its data then names the others.
fn list_only_itself(cluster: &mut Cluster) {
    let listed = format!("--initial-cluster=m0={}", peer_url(cluster, 0));
    cluster.add_flags(0, &[&listed]);
}

/// Restores the first host's database in its place, with the old token, as a cluster of `urls`.
fn restore_first(cluster: &Cluster, urls: &[String]) {
    restore_at(cluster, 0, urls);
}

fn restore_at(cluster: &Cluster, index: usize, urls: &[String]) {
    let data = &cluster.specs[index].data;
    let old = data.with_extension("old");
    fs::rename(data, &old).unwrap();
    let initial: Vec<String> = urls.iter().enumerate().map(|(at, url)| format!("m{at}={url}")).collect();
    let mut options = restore_options(&old.join("member/snap/db"), data, 0, &initial.join(","), urls[0].clone());
    options.initial_cluster_token = "handbook".to_owned();
    let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::default());
    etcdutl::restore(&disk, &options, etcdutl::log_nowhere).unwrap();
}

#[tokio::test]
#[ignore = "long"]
async fn a_restore_on_one_host_does_not_start_beside_the_others() {
    for (is_told_its_url, lists_others) in [(true, true), (true, false), (false, true), (false, false)] {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = stopped(dir.path(), 3).await;
        let url = if is_told_its_url {
            peer_url(&cluster, 0)
        } else {
            DEFAULT_URL.to_owned()
        };
        restore_first(&cluster, &[url]);
        if !lists_others {
            list_only_itself(&mut cluster);
        }
        (1..3).for_each(|index| cluster.restart(index));
        cluster.put(1, "key", "later").await;
        assert!(!cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
        let log = cluster.log(0);
        let advice = log.split_once("stop its members, and run `").expect(&log).1;
        (1..3).for_each(|index| cluster.kill(index));
        let command = advice.split('`').next().unwrap();
        assert!(Command::new("sh").args(["-c", command]).status().unwrap().success());
        cluster.restart(0);
        assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("old"));
    }
}

#[tokio::test]
#[ignore = "long"]
async fn old_members_stop_for_a_host_that_was_restored_without_them() {
    for (listed, flags, lists_others) in [
        (0, &[][..], true),
        (0, &[], false),
        (0, &[FORCE], false),
        (1, &[FORCE], false),
        (3, &[FORCE], false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = stopped(dir.path(), 3).await;
        let urls = match listed {
            0 => vec![DEFAULT_URL.to_owned()],
            _ => (0..listed).map(|index| peer_url(&cluster, index)).collect(),
        };
        restore_first(&cluster, &urls);
        if !lists_others {
            list_only_itself(&mut cluster);
        }
        cluster.add_flags(0, flags);
        cluster.restart(0);
        cluster.put(0, "key", "restored").await;
        (1..3).for_each(|index| cluster.restart(index));
        for index in 1..3 {
            wait_for_line(&cluster, index, "this member is superseded").await;
        }
    }
}

async fn registered(cluster: &Cluster, index: usize) -> Vec<String> {
    let list: pb::MemberListResponse = cluster.call(index, MEMBER_LIST, &pb::MemberListRequest::default()).await;
    list.members.into_iter().flat_map(|member| member.peer_ur_ls).collect()
}

/// The first host has a restore without flags, which has run at another address. The other two run.
async fn inspected(dir: &Path) -> Cluster {
    let elsewhere = tempfile::tempdir().unwrap();
    let (mut cluster, mut drill) = (stopped(dir, 3).await, stopped(elsewhere.path(), 1).await);
    restore_first(&cluster, &[DEFAULT_URL.to_owned()]);
    let (data, scratch) = (cluster.specs[0].data.clone(), drill.specs[0].data.clone());
    fs::remove_dir_all(&scratch).unwrap();
    fs::rename(&data, &scratch).unwrap();
    (1..3).for_each(|index| cluster.restart(index));
    drill.restart(0);
    drill.put(0, "key", "restored").await;
    assert_eq!(registered(&drill, 0).await, [peer_url(&drill, 0)]);
    drill.kill(0);
    fs::rename(&scratch, &data).unwrap();
    cluster
}

/// Starts the first member while the others are down, with a flag that fails. They then take a write.
async fn fail_first_start(cluster: &mut Cluster, flags: &[&str]) {
    (1..3).for_each(|index| cluster.kill(index));
    let usual = cluster.specs[0].arguments.clone();
    cluster.add_flags(0, flags);
    assert!(!cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    cluster.specs[0].arguments = usual;
    (1..3).for_each(|index| cluster.restart(index));
    cluster.put(1, "key", "later").await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_start_that_fails_before_its_election_is_not_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = inspected(dir.path()).await;
    fail_first_start(&mut cluster, &["--audit-log=/dev/null/absent"]).await;
    assert!(cluster.log(0).contains("is now registered"), "{}", cluster.log(0));
    assert!(!cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    assert_eq!(cluster.get(1, "key", false).await.as_deref(), Some("later"));
}

#[tokio::test]
#[ignore = "long"]
async fn a_missing_token_key_fails_the_start_before_a_force() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 3).await;
    (1..3).for_each(|index| cluster.restart(index));
    fail_first_start(
        &mut cluster,
        &[FORCE, "--auth-token=jwt,sign-method=HS256,priv-key=/dev/null/absent"],
    )
    .await;
    cluster.restart(0);
    assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("later"));
}

#[tokio::test]
#[ignore = "long"]
async fn a_restore_that_was_inspected_elsewhere_asks_before_it_takes_an_old_address() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = inspected(dir.path()).await;
    let data = cluster.specs[0].data.clone();
    cluster.put(1, "key", "later").await;
    assert!(!cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    assert_eq!(cluster.get(1, "key", false).await.as_deref(), Some("later"));
    (1..3).for_each(|index| cluster.kill(index));
    assert!(!cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    fs::remove_file(data.join("member/predecessor.refused")).unwrap();
    cluster.restart(0);
    assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("restored"));
    assert_eq!(registered(&cluster, 0).await, [peer_url(&cluster, 0)]);
    cluster.kill(0);

    // It has its place now, so the old members no longer keep it from starting.
    (1..3).for_each(|index| cluster.restart(index));
    cluster.put(1, "key", "lost").await;
    cluster.restart(0);
    for index in 1..3 {
        wait_for_line(&cluster, index, "this member is superseded").await;
    }
}

/// A command line whose `etcdctl` calls the member `at`.
fn shell(cluster: &Cluster, at: usize, line: &str) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", line]).env("PATH", etcd_binary().parent().unwrap());
    shell.env("ETCDCTL_ENDPOINTS", format!("127.0.0.1:{}", cluster.specs[at].client_port));
    shell
}

/// Runs the command that a refusal prints against the member `at`, and starts the refused one on an empty directory.
async fn join_as_refused(cluster: &mut Cluster, index: usize, at: usize) {
    assert!(!cluster.specs[index].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    let log = cluster.log(index);
    let command = log.rsplit_once("aside, run `etcdctl ").expect(&log).1.split('`').next().unwrap();
    fs::remove_dir_all(&cluster.specs[index].data).unwrap();
    let mut joining = shell(cluster, at, &format!("etcdctl {command}"))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(joining.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
    let mut settings =
        lines.filter_map(|line| Some(line.trim().strip_prefix("ETCD_INITIAL_CLUSTER=")?.replace('"', "")));
    let listed = format!("--initial-cluster={}", settings.next().unwrap());
    cluster.add_flags(index, &[&listed, "--initial-cluster-state=existing"]);
    cluster.restart(index);
    assert!(joining.wait().unwrap().success());
    until(
        async || ensure(cluster.get(index, "key", true).await.is_some(), "it has no data"),
        || cluster.log(index),
    )
    .await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_refused_restore_joins_by_the_printed_command() {
    for is_first_restored in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = stopped(dir.path(), 3).await;
        restore_at(&cluster, 2, &[DEFAULT_URL.to_owned()]);
        if is_first_restored {
            restore_first(&cluster, &[DEFAULT_URL.to_owned()]);
        } else {
            cluster.restart(1);
        }
        cluster.restart(0);
        cluster.put(0, "key", "later").await;
        join_as_refused(&mut cluster, 2, 0).await;
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_refused_restore_that_is_listed_as_a_learner_becomes_a_voter_by_the_printed_commands() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 3).await;
    restore_first(&cluster, &[DEFAULT_URL.to_owned()]);
    cluster.restart(0);
    cluster.put(0, "key", "later").await;
    let (data, image) = (cluster.specs[2].data.clone(), dir.path().join("image"));
    copy_tree(&data, &image);
    restore_at(&cluster, 2, &[DEFAULT_URL.to_owned()]);
    join_as_refused(&mut cluster, 2, 0).await;
    cluster.kill(2);
    for obsolete in [&data, &data.with_extension("old")] {
        fs::remove_dir_all(obsolete).unwrap();
    }
    fs::rename(image, &data).unwrap();
    restore_at(&cluster, 2, &[DEFAULT_URL.to_owned()]);
    join_as_refused(&mut cluster, 2, 0).await;
    let log = cluster.log(2);
    assert!(
        log.contains("aside, run `etcdctl member remove") && log.contains("then promote it"),
        "{log}"
    );
    let learner = cluster.status(2).await.header.unwrap().member_id;
    let promote = || shell(&cluster, 0, &format!("etcdctl member promote {learner:x}")).output().unwrap();
    until(async || ensure(promote().status.success(), "it is behind"), || cluster.log(2)).await;
    crate::auto_join::wait_for_voters(&cluster, 2, 0).await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_restore_does_not_start_beside_one_that_waits_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 2).await;
    (0..2).for_each(|index| restore_at(&cluster, index, &[DEFAULT_URL.to_owned()]));
    cluster.restart(0);
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec![peer_url(&cluster, 1)],
        is_learner: false,
    };
    let _: pb::MemberAddResponse = cluster.call(0, MEMBER_ADD, &add).await;
    wait_for_line(&cluster, 0, "stepped down").await;
    assert!(!cluster.specs[1].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    assert!(
        cluster.log(1).contains("the settings that member add has printed"),
        "{}",
        cluster.log(1)
    );
    fs::remove_dir_all(&cluster.specs[1].data).unwrap();
    cluster.add_flags(1, &["--initial-cluster-state=existing"]);
    cluster.restart(1);
    assert_eq!(cluster.get(1, "key", false).await.as_deref(), Some("old"));
}

#[tokio::test]
#[ignore = "long"]
async fn a_refusal_outlasts_an_election_by_another_program() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 2).await;
    restore_first(&cluster, &[peer_url(&cluster, 0)]);
    cluster.restart(0);
    cluster.put(0, "key", "restored").await;
    cluster.kill(0);
    fs::write(cluster.specs[0].data.join("member/predecessor.refused"), "").unwrap();
    assert!(!cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
}

#[tokio::test]
#[ignore = "long"]
async fn each_restore_of_one_member_has_its_own_birth() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = stopped(dir.path(), 1).await;
    let (data, urls) = (cluster.specs[0].data.clone(), [peer_url(&cluster, 0)]);
    let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
    let [id, same_id] = [&first, &second].map(|path| restore(&data.join("member/snap/db"), path, 0, &urls));
    assert_eq!(id, same_id);
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&second, &data).unwrap();
    fs::rename(first.join("member/snap/db"), data.join("member/snap/db")).unwrap();
    assert!(!cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    assert!(cluster.log(0).contains("belong to different clusters"), "{}", cluster.log(0));
}

#[tokio::test]
#[ignore = "long"]
async fn a_restored_member_keeps_a_url_that_was_chosen() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 1).await;
    let chosen = ["http://127.0.0.1:1".to_owned()];
    restore_first(&cluster, &chosen);
    cluster.restart(0);
    assert_eq!(registered(&cluster, 0).await, chosen);
}

#[tokio::test]
#[ignore = "long"]
async fn a_member_of_several_keeps_the_default_url() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 3).await;
    let urls = [DEFAULT_URL.to_owned(), peer_url(&cluster, 1), peer_url(&cluster, 2)];
    restore_first(&cluster, &urls);
    cluster.add_flags(0, &["--log-level=info"]);
    cluster.restart(0);
    wait_for_line(&cluster, 0, "differ").await;
    assert!(!cluster.log(0).contains("is now registered"), "{}", cluster.log(0));
}

#[tokio::test]
#[ignore = "long"]
async fn a_snapshot_from_elsewhere_does_not_start_beside_the_listed_members() {
    let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut cluster, source) = (stopped(dir.path(), 3).await, stopped(elsewhere.path(), 1).await);
    let (database, data) = (source.specs[0].data.join("member/snap/db"), &cluster.specs[0].data);
    fs::remove_dir_all(data).unwrap();
    restore(&database, data, 0, &[DEFAULT_URL.to_owned()]);
    (1..3).for_each(|index| cluster.restart(index));
    cluster.put(1, "key", "later").await;
    join_as_refused(&mut cluster, 0, 1).await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_restore_for_another_address_runs_beside_the_cluster() {
    let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut cluster, mut drill) = (stopped(dir.path(), 3).await, stopped(elsewhere.path(), 1).await);
    let (database, data) = (cluster.specs[0].data.join("member/snap/db"), &drill.specs[0].data);
    fs::remove_dir_all(data).unwrap();
    restore(&database, data, 0, &[peer_url(&drill, 0)]);
    (0..3).for_each(|index| cluster.restart(index));
    cluster.put(0, "key", "later").await;
    drill.restart(0);
    assert_eq!(drill.get(0, "key", false).await.as_deref(), Some("old"));
}

fn made(parent: &Path, name: &str) -> std::path::PathBuf {
    fs::create_dir(parent.join(name)).unwrap();
    parent.join(name)
}

#[tokio::test]
async fn a_quarantine_does_not_apply_to_restored_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 1).await;
    let (data, restored) = (cluster.specs[0].data.clone(), dir.path().join("restored"));
    restore(&data.join("member/snap/db"), &restored, 0, &[peer_url(&cluster, 0)]);
    let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::default());
    let files = lifecycle::Config::single("", data.clone(), "", "").repair_files(&disk);
    let found = lifecycle::Quarantine::new(lifecycle::Evidence::Wal, "a test");
    files.record(&found, std::time::Duration::ZERO).unwrap();
    assert_eq!(files.quarantine().unwrap(), Some(found));
    for name in ["member/snap", "member/wal"] {
        fs::remove_dir_all(data.join(name)).unwrap();
        fs::rename(restored.join(name), data.join(name)).unwrap();
    }
    cluster.restart(0);
    assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("old"));
}

#[tokio::test]
async fn a_copied_wal_is_accepted_after_a_crash_before_the_first_commit() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 1).await;
    let (original, copy) = (cluster.specs[0].data.join("member/wal"), dir.path().join("wal"));
    copy_tree(&original, &copy);
    cluster.add_flags(0, &[&format!("--wal-dir={}", copy.display()), "--backend-batch-interval=1h"]);
    cluster.restart(0);
    cluster.put(0, "key", "new").await;
    cluster.kill(0);
    cluster.restart(0);
    assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("new"));
}

/// m0 would be the founder. Its certificate is either not allowed, or not trusted.
#[tokio::test]
#[ignore = "long"]
async fn only_a_name_that_is_not_allowed_leaves_a_member_out_of_a_founding() {
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    for (issuer, name) in [(&ca, "allowed"), (&ca, "excluded"), (&other_ca, "allowed")] {
        issuer.issue_with_usages(name, &["127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    }
    for (first_issuer, first_name) in [(&ca, "excluded"), (&other_ca, "allowed")] {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = configured(dir.path(), &[3, 3, 3], &[("auto-join", "false".to_owned())]);
        for (index, (issuer, name)) in [(first_issuer, first_name), (&ca, "allowed"), (&ca, "allowed")]
            .into_iter()
            .enumerate()
        {
            use_peer_tls(&mut cluster.specs[index], &ca, &issuer.path(name));
            cluster.restart(index);
        }
        if first_name == "excluded" {
            cluster.put(1, "key", "value").await;
        } else {
            let waits = async || ensure(cluster.log(1).contains("unknown authority"), "no cause is logged");
            until(waits, || cluster.log(1)).await;
            wait_for_line(&cluster, 1, "these members may have data: m0;").await;
        }
    }
}

/// `certificate` is the path of the certificate and its key, without their endings.
fn use_peer_tls(spec: &mut MemberSpec, ca: &TestCa, certificate: &str) {
    let arguments = spec.arguments.as_mut().unwrap();
    for flag in arguments
        .iter_mut()
        .filter(|flag| flag.contains("peer-urls=") || flag.contains("initial-cluster="))
    {
        *flag = flag.replace("http:", "https:");
    }
    arguments.extend([
        format!("--peer-cert-file={certificate}.pem"),
        format!("--peer-key-file={certificate}.key"),
        format!("--peer-trusted-ca-file={}", ca.path("ca.pem")),
        "--peer-cert-allowed-cn=allowed".to_owned(),
    ]);
}

#[tokio::test]
#[ignore = "long"]
async fn a_lost_database_is_rebuilt_across_a_force() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = stopped(dir.path(), 3).await;
    cluster.add_flags(0, &[FORCE]);
    cluster.restart(0);
    cluster.put(0, "key", "forced").await;
    let issued = cluster.status(0).await.header.unwrap().revision;
    cluster.members[0].take().unwrap().terminate();
    let (data, output) = (cluster.specs[0].data.clone(), dir.path().join("recovered"));
    fs::remove_file(data.join("member/snap/db")).unwrap();
    let request = etcdutl::Recover {
        data_dir: data.clone(),
        compare: Vec::new(),
        output_dir: Some(output.clone()),
        bump_revision: lifecycle::REVISION_BUMP,
    };
    let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::default());
    etcdutl::recover(&disk, &request, &Default::default(), etcdutl::log_nowhere).unwrap();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(output, data).unwrap();
    cluster.restart(0);
    assert!(cluster.status(0).await.header.unwrap().revision > issued);
    assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("forced"));
}
