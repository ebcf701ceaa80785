//! `etcdctl member replace`, `prune`, `promote` and `ok-to-stop`.

use std::io::{BufRead as _, BufReader, Read as _};

use api::pb::etcdserverpb as pb;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use testkit::certificates::TestCa;
use testkit::cluster::{Cluster, ConfigStyle, MEMBER_ADD, MEMBER_REMOVE, configure, flags, named_spec};
use testkit::member::{Member, MemberSpec, Signal};
use testkit::ports::free_port;
use testkit::requests::{gofail, http};
use testkit::wait::{ensure, until, wait_for_log};

use super::{begin, etcdctl, run};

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

/// When `member replace` is interrupted after a step, running the same command again resumes it.
#[test]
fn replaces_a_member() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let old = MemberSpec::new(dirs[0].path()).start();
    let mut spec = MemberSpec::new(dirs[1].path());
    let (peer, client) = (
        format!("http://127.0.0.1:{}", spec.peer_port),
        format!("http://127.0.0.1:{}", spec.client_port),
    );
    let replace_arguments = ["member", "replace", "default", "--peer-urls", &peer];
    let planned = begin(&old, &[&replace_arguments[..], &["--dry-run"]].concat())
        .wait_with_output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&planned.stdout).contains("1. add default as a learner"),
        "{planned:?}"
    );
    let listed = begin(&old, &["member", "list"]).wait_with_output().unwrap();
    assert_eq!(listed.stdout.lines().count(), 1, "a dry run adds no member");
    let id = str::from_utf8(&listed.stdout).unwrap().split(',').next().unwrap();
    let (_, by_id) = super::run(&old, &["member", "replace", id, "--peer-urls", &peer, "--dry-run"]);
    assert!(by_id.contains("1. add default as a learner"), "the name is kept: {by_id}");
    let mut waiting = begin(&old, &replace_arguments);
    let lines = BufReader::new(waiting.stdout.take().unwrap()).lines().map(Result::unwrap);
    let setting = |line: &str| Some(line.strip_prefix("ETCD_INITIAL_CLUSTER=")?.trim_matches('"').to_owned());
    let initial = lines
        .into_iter()
        .find_map(|line| setting(&line))
        .expect("the settings of the new member");
    waiting.kill().unwrap();
    waiting.wait().unwrap();
    spec.arguments = Some(vec![
        "--name=default".to_owned(),
        format!("--data-dir={}", spec.data.display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster={initial}"),
        "--initial-cluster-state=existing".to_owned(),
    ]);
    let new = spec.spawn();
    let run = |member: &Member, arguments: &[&str]| {
        let output = begin(member, arguments).wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let listed = run(&old, &["member", "list"]);
    let learner = listed.lines().find(|line| line.contains(&peer)).expect("it was added");
    // Does the second step by hand, as if the command had been interrupted after it.
    run(&old, &["member", "promote", learner.split(',').next().unwrap()]);
    assert!(run(&old, &replace_arguments).starts_with("Removed default ("));
    let repeated = begin(&new, &replace_arguments).wait_with_output().unwrap();
    assert!(!repeated.status.success(), "a running member is not replaced");
    assert!(String::from_utf8_lossy(&repeated.stderr).contains("so nothing was changed"));
    assert_eq!(run(&new, &["member", "list"]).lines().count(), 1);
}

#[tokio::test]
async fn commands_take_a_members_name_and_print_json() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), None);
    cluster.leader().await;
    let endpoints = Vec::from_iter(cluster.members.iter().flatten().map(|member| &*member.endpoint)).join(",");
    let member = cluster.members[0].as_ref().unwrap();
    let json = |command: &str| {
        let words = Vec::from_iter(command.split(' ').chain(["-w", "json", "--endpoints", &endpoints]));
        let output = begin(member, &words).wait_with_output().unwrap();
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    };
    assert_eq!(json("member ok-to-stop m1 --wait")["okToStop"], true);
    assert_eq!(json("member ok-to-stop m1 m2")["okToStop"], false);
    assert_eq!(
        json("member replace m1 --peer-urls=http://127.0.0.1:1 --dry-run")["step"],
        "planned"
    );
    json("move-leader m0");
    assert_eq!([0, 1].map(|_| json("member prune m2")["step"].take()), ["removed", "skipped"]);
    let removes = async || ensure(run(member, &["member", "remove", "m1"]).0 == Some(0), "it is refused");
    until(removes, || member.log_text()).await;
    assert_eq!(json("member list")["members"][0]["name"], "m0");
}

#[tokio::test]
async fn prune_and_replace_rely_on_no_voter_that_is_down() {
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

#[tokio::test]
async fn replace_believes_the_peers_of_a_member_with_an_unreachable_client_url() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.leader().await;
    cluster.kill(0);
    let unreachable = format!("http://127.0.0.1:{}", free_port());
    let arguments = cluster.specs[0].arguments.as_mut().unwrap();
    arguments.push(format!("--advertise-client-urls={unreachable}"));
    cluster.restart(0);
    let member = cluster.members[1].as_ref().unwrap();
    let is_published = async || ensure(run(member, &["member", "list"]).1.contains(&unreachable), "the old URL");
    until(is_published, || cluster.log(0)).await;
    wait_for_active_peers(member, 2).await;
    let (_, printed) = run(
        member,
        &["member", "replace", "m0", "--peer-urls", &peer_url(&cluster.specs[0]), "--dry-run"],
    );
    assert!(printed.contains("runs at that address"), "{printed}");
}

#[tokio::test]
async fn replace_promotes_no_learner_that_is_down() {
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

#[tokio::test]
async fn a_member_that_alone_was_restored_returns_by_the_printed_command() {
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
    let restore = etcdutl::Restore {
        snapshot,
        until: etcdutl::Until::Newest,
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
    let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::default());
    etcdutl::restore(&disk, &restore, etcdutl::log_nowhere).unwrap();
    cluster.restart(0);
    crate::auto_join::wait_for_line(&cluster, 0, "knows it from before that").await;
    cluster.kill(0);

    let log = cluster.log(0);
    let command = log
        .split_once("knows it from before that")
        .and_then(|(_, advice)| advice.split_once("run `etcdctl "))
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

#[test]
fn a_promotion_with_only_a_certificate_finds_the_leader() {
    let ca = TestCa::new();
    ca.issue_with_usages("member", &["localhost", "127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    ca.issue("root", &[], ClientAuth, 2);
    let files = [("cacert", "ca.pem"), ("cert", "root.pem"), ("key", "root.key")];
    let tls = files.map(|(flag, file)| format!("--{flag}={}", ca.path(file)));
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), Some(ca));
    tokio::runtime::Runtime::new().unwrap().block_on(cluster.leader());
    let mut urls: Vec<String> = cluster
        .specs
        .iter()
        .map(|spec| format!("https://127.0.0.1:{}", spec.client_port))
        .collect();
    let run = |urls: &[String], arguments: &str| {
        let mut command = etcdctl();
        command.env("ETCDCTL_ENDPOINTS", urls.join(","));
        let output = command.args(&tls).args(arguments.split(' ')).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    run(&urls, "user add root --no-password");
    run(&urls, "user grant-role root root");
    assert!(run(&urls, "auth enable").contains("Authentication Enabled"));
    let list = run(&urls, "member list");
    let voter = list.split(',').next().unwrap();
    for _ in 0..urls.len() {
        // Only the leader returns this error.
        let output = run(&urls, &format!("member promote {voter}"));
        assert!(output.contains("Error: etcdserver: can only promote a learner member"), "{output}");
        urls.rotate_left(1);
    }
    let is_follower = |url: &&String| run(&[(*url).clone()], &format!("member promote {voter}")).contains("leader");
    let follower = urls.iter().find(is_follower).unwrap().clone();
    let learner = format!("--peer-urls=https://127.0.0.1:{}", free_port());
    let output = run(&[follower], &format!("member replace {voter} {learner}"));
    assert!(output.contains("remains a learner"), "{output}");
}

#[test]
fn a_member_may_stop_only_while_the_others_work() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    let first = cluster.members[0].take().unwrap();
    let ask = |arguments: &[&str]| run(&first, &[&["member", "ok-to-stop"], arguments].concat());
    let expected = "OK to stop m0: a quorum needs 2 of 3 voters, and m1, m2 work.\n".to_owned();
    assert_eq!(ask(&["m0", "--wait"]), (Some(0), expected.clone()));
    assert_eq!(ask(&["--self", "--wait"]), (Some(0), expected));
    assert_eq!([ask(&["m1", "m2", "--wait"]).0, ask(&["m3"]).0], [Some(1), Some(128)]);
    cluster.kill(2);
    assert_eq!(ask(&["m1", "--wait", "--wait-timeout=1ms"]).0, Some(1));
    let mut waiting = begin(&first, &["member", "ok-to-stop", "m1", "--wait"]);
    waiting.stderr.as_mut().unwrap().read_exact(&mut [0; "Waiting".len()]).unwrap();
    cluster.restart(2);
    assert!(waiting.wait().unwrap().success());
}

#[test]
fn ok_to_stop_waits_for_a_stalled_member_but_not_for_a_dead_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    let own = cluster.members[0].take().unwrap();
    // This returns once the cluster has formed.
    assert_eq!(run(&own, &["member", "ok-to-stop", "m0", "--wait"]).0, Some(0));
    let command = ["member", "ok-to-stop", "--self", "--wait", "--wait-timeout=2m"];
    own.signal(Signal::STOP);
    let mut waiting = begin(&own, &command);
    let mut first_word = [0; "Waiting".len()];
    waiting.stderr.as_mut().unwrap().read_exact(&mut first_word).unwrap();
    own.signal(Signal::CONT);
    let output = waiting.wait_with_output().unwrap();
    assert_eq!(&first_word, b"Waiting", "{output:?}");
    assert!(output.stdout.starts_with(b"OK to stop "), "{output:?}");

    own.signal(Signal::KILL);
    let refusal = "Error: --self: no running member responds at the endpoint\n";
    let (status, printed) = run(&own, &command);
    assert!(status == Some(1) && printed.ends_with(refusal), "{printed}");
}

#[tokio::test]
async fn ok_to_stop_takes_the_list_of_a_current_member() {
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
