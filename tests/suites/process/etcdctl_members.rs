//! The changes that `etcdctl member prune` and `member replace` refuse, although the cluster would accept them,
//! the advice to run `member replace`, and the member list on which `member ok-to-stop` relies.

use std::io::{BufRead as _, BufReader};

use api::pb::etcdserverpb as pb;

use super::begin;
use super::diagnose::run;
use testkit::cluster::{Cluster, ConfigStyle, MEMBER_ADD, MEMBER_REMOVE, configure, flags, named_spec};
use testkit::member::{Member, MemberSpec};
use testkit::ports::free_port;
use testkit::requests::{gofail, http};
use testkit::wait::{WAIT_TIMEOUT, ensure, until, wait_for_log};

fn peer_url(spec: &MemberSpec) -> String {
    format!("http://127.0.0.1:{}", spec.peer_port)
}

fn assert_refused(member: &Member, command: &str, reason: &str) {
    let (status, text) = run(member, &command.split(' ').collect::<Vec<_>>());
    assert!(status == Some(1) && text.contains(reason), "{command}: {text}");
}

async fn wait_for_active_peers(member: &Member, count: usize) {
    let has_noticed = async || {
        let metrics = http(&member.endpoint, "GET /metrics HTTP/1.0").unwrap();
        let is_active = |line: &&str| line.starts_with("etcd_network_active_peers{") && !line.ends_with(" 0");
        ensure(metrics.lines().filter(is_active).count() == count, "the number of peers differs")
    };
    until(has_noticed, || member.log_text()).await;
}

#[tokio::main(flavor = "current_thread")]
pub async fn prune_and_replace_rely_on_no_voter_that_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    // Each member must have published its name before it is killed.
    cluster.leader().await;
    [2, 0].into_iter().for_each(|index| cluster.kill(index));
    cluster.specs[0]
        .arguments
        .as_mut()
        .unwrap()
        .push("--strict-reconfig-check=false".to_owned());
    cluster.restart(0);
    cluster.leader().await;
    let member = cluster.members[0].as_ref().unwrap();
    wait_for_active_peers(member, 1).await;
    let [up, down] = [1, 2].map(|index| peer_url(&cluster.specs[index]));
    assert_refused(member, &format!("member prune {down} --min-voters=3"), "only 2 would remain");
    assert_refused(
        member,
        &format!("member prune {up}"),
        "of the 2 voters that would remain are healthy",
    );
    assert_refused(
        member,
        &format!("member replace m1 --name=m2 --peer-urls={down} --dry-run"),
        "is down",
    );
}

#[tokio::main(flavor = "current_thread")]
pub async fn replace_promotes_no_learner_that_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let (voter, mut learner) = (MemberSpec::new(dir.path()), named_spec(dir.path(), 1));
    let (member, url) = (voter.start(), peer_url(&learner));
    assert_eq!(run(&member, &["member", "add", "m1", "--learner", "--peer-urls", &url]).0, Some(0));
    let flags = flags(1, &learner, "http", &format!("default={},m1={url}", peer_url(&voter)), "existing");
    configure(&mut learner, dir.path(), 1, &flags, ConfigStyle::Equals);
    let started = learner.spawn();
    wait_for_log(&started, "ready to serve client requests", 1).await;
    started.kill();
    wait_for_active_peers(&member, 0).await;
    let command = format!("member replace default --peer-urls={url} --dry-run --command-timeout=2s");
    assert_refused(&member, &command, "is down");
}

#[tokio::main(flavor = "current_thread")]
pub async fn a_member_that_alone_was_restored_returns_by_the_printed_command() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(dir.path(), None, &[("initial-cluster-token", "token")]);
    cluster.put(0, "key", "saved").await;
    let (snapshot, data) = (dir.path().join("snapshot.db"), cluster.specs[0].data.clone());
    let save = ["snapshot", "save", snapshot.to_str().unwrap()];
    assert_eq!(run(cluster.members[0].as_ref().unwrap(), &save).0, Some(0));
    cluster.kill(0);
    cluster.put(1, "key", "later").await;
    std::fs::remove_dir_all(&data).unwrap();
    let initial = [0, 1, 2].map(|index| format!("m{index}={}", peer_url(&cluster.specs[index])));
    let restore = etcdutl::restore::Restore {
        snapshot,
        until: etcdutl::restore::Until::Newest,
        name: "m0".to_owned(),
        data_dir: Some(data.clone()),
        wal_dir: None,
        initial_cluster: initial.join(","),
        initial_cluster_token: "token".to_owned(),
        initial_advertise_peer_urls: peer_url(&cluster.specs[0]),
        skip_hash_check: false,
        bump_revision: 0,
        mark_compacted: false,
    };
    let disk: world::DynDisk = std::sync::Arc::new(world::os::OsDisk::default());
    etcdutl::restore::restore(&disk, &restore, etcdutl::log::nowhere).unwrap();
    assert!(!cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());

    let log = cluster.log(0);
    let command = log
        .split_once("run `etcdctl ")
        .and_then(|(_, rest)| rest.split('`').next())
        .expect(&log);
    std::fs::rename(&data, dir.path().join("aside")).unwrap();
    let mut replace = begin(cluster.members[1].as_ref().unwrap(), &command.split(' ').collect::<Vec<_>>());
    let mut printed = BufReader::new(replace.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut setting = |name: &str| {
        let value = printed.find_map(|line| Some(line.strip_prefix(name)?.trim_matches('"').to_owned()));
        value.expect(name)
    };
    let (initial, state) = (setting("ETCD_INITIAL_CLUSTER="), setting("ETCD_INITIAL_CLUSTER_STATE="));
    let flags = flags(0, &cluster.specs[0], "http", &initial, &state);
    configure(&mut cluster.specs[0], dir.path(), 0, &flags, ConfigStyle::Equals);
    cluster.restart(0);
    assert!(replace.wait().unwrap().success(), "{:?}", printed.collect::<Vec<_>>());
    assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("later"));
}

#[tokio::main(flavor = "current_thread")]
pub async fn ok_to_stop_takes_the_list_of_a_current_member() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    let (leader, failpoints) = (cluster.leader().await, format!("127.0.0.1:{}", free_port()));
    let stale = (leader + 1) % 3;
    cluster.kill(stale);
    cluster.specs[stale].environment.push(("GOFAIL_HTTP".into(), failpoints.clone()));
    cluster.specs[stale]
        .arguments
        .as_mut()
        .unwrap()
        .push("--strict-reconfig-check=false".to_owned());
    cluster.restart(stale);
    let learner = pb::MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", free_port())],
        is_learner: true,
    };
    let added: pb::MemberAddResponse = cluster.call(stale, MEMBER_ADD, &learner).await;
    let id = added.member.unwrap().id;
    gofail(&failpoints, "PUT", "/beforeApplyOneConfChange", "sleep(600000)");
    let _: pb::MemberRemoveResponse = cluster.call(leader, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;

    let command = format!("member ok-to-stop {id:x} --wait --wait-timeout=20s");
    let (status, text) = run(cluster.members[stale].as_ref().unwrap(), &command.split(' ').collect::<Vec<_>>());
    assert!(status == Some(128) && text.contains("there is no member"), "{text}");
}
