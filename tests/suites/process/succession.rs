//! After a recovery, one cluster serves: old members stop for a recovered voter, and an operator can undo that.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use api::pb::etcdserverpb as pb;
use etcdutl::{Recover, RecoverOptions, recover};
use serde_json::Value;
use world::{DynDisk, OsDisk};

use testkit::cluster::{Cluster, ConfigStyle, MEMBER_ADD, MEMBER_REMOVE, configure, flags};
use testkit::member::MemberSpec;
use testkit::requests::http;
use testkit::wait::{WAIT_TIMEOUT, ensure, until};

const FORCE: &str = "--force-new-cluster";

async fn start(dir: &Path, extra: &[(&'static str, &str)]) -> Cluster {
    let fast = [("heartbeat-interval", "50"), ("election-timeout", "500")];
    let cluster = Cluster::start_with(dir, None, &[&fast, extra].concat());
    for index in 0..3 {
        cluster.put(index, "owner", "old").await;
    }
    cluster.wait_for_convergence().await;
    cluster
}

fn shell(command: &str) {
    assert!(Command::new("sh").args(["-c", command]).status().unwrap().success(), "{command}");
}

fn run_recover(cluster: &Cluster, index: usize, others: &[usize]) -> Result<String, etcdutl::Failure> {
    let request = Recover {
        data_dir: cluster.specs[index].data.clone(),
        compare: others.iter().map(|other| cluster.specs[*other].data.clone()).collect(),
        output_dir: None,
        bump_revision: 1000,
    };
    let disk: DynDisk = std::sync::Arc::new(OsDisk::default());
    let mut arguments = cluster.specs[index].arguments.iter().flatten();
    let options = RecoverOptions {
        wal_dir: arguments.find_map(|flag| flag.strip_prefix("--wal-dir=")).map(Into::into),
        ..RecoverOptions::default()
    };
    recover(&disk, &request, &options, etcdutl::log_nowhere)
}

/// Runs `etcdutl recover`, and the commands that put its result in place.
fn recover_in_place(cluster: &Cluster, index: usize) {
    let report = run_recover(cluster, index, &[]).unwrap();
    assert!(report.contains("fence the old members"), "{report}");
    let steps = report.split_once("Next, ").unwrap().1.lines().skip(1);
    steps.take_while(|line| line.starts_with("  ")).for_each(shell);
}

fn restart_with(cluster: &mut Cluster, index: usize, flags: &[&str]) {
    let usual = cluster.specs[index].arguments.clone();
    cluster.specs[index]
        .arguments
        .as_mut()
        .unwrap()
        .extend(flags.iter().map(|flag| (*flag).to_owned()));
    cluster.restart(index);
    cluster.specs[index].arguments = usual;
}

/// Returns the log, and empties it.
fn await_exit(cluster: &mut Cluster, index: usize, code: i32) -> String {
    let status = cluster.members[index].take().unwrap().wait_for_exit(WAIT_TIMEOUT);
    let log = cluster.log(index);
    assert_eq!(status.code(), Some(code), "{log}");
    fs::write(&cluster.specs[index].log, "").unwrap();
    log
}

fn logged(log: &str, field: &str) -> Value {
    let value = |line| serde_json::from_str::<Value>(line).ok()?.get(field).cloned();
    log.lines().rev().find_map(value).unwrap_or_else(|| panic!("no {field}: {log}"))
}

/// Waits until a running member reports that it is superseded. Returns the log, and empties it.
async fn await_verdict(cluster: &mut Cluster, index: usize) -> String {
    await_superseded(&cluster.specs[index]).await;
    assert!(cluster.members[index].as_mut().unwrap().is_running());
    let log = cluster.log(index);
    fs::write(&cluster.specs[index].log, "").unwrap();
    log
}

pub(crate) async fn await_superseded(spec: &MemberSpec) {
    let log = || fs::read_to_string(&spec.log).unwrap_or_default();
    let reports = async || {
        ensure(log().contains("this member is superseded"), "no verdict is logged")?;
        let response = http(&format!("127.0.0.1:{}", spec.peer_port), "GET /members HTTP/1.1").unwrap_or_default();
        // With TLS, there is no response.
        ensure(!response.contains(" 200 "), "it still responds as a member")
    };
    until(reports, log).await;
}

/// The last command in the error with which a member has exited.
fn advised_command(log: &str) -> String {
    logged(log, "error").as_str().unwrap().rsplit('`').nth(1).expect(log).to_owned()
}

/// Stops the recovered m0, and moves its data aside.
fn undo(cluster: &mut Cluster) {
    cluster.kill(0);
    fs::rename(&cluster.specs[0].data, cluster.specs[0].data.with_extension("mistake")).unwrap();
}

/// Follows the advice of m1 and m2, which a restart alone does not bring back.
async fn resume_old_members(cluster: &mut Cluster) {
    for index in [1, 2] {
        cluster.kill(index);
        cluster.restart(index);
        let advice = logged(&await_verdict(cluster, index).await, "advice");
        shell(advice.as_str().unwrap().split('`').nth(1).unwrap());
        assert!(advice.as_str().unwrap().contains("restart all clients"), "{advice}");
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_mistaken_recovery_is_refused_overridden_and_undone() {
    let dir = tempfile::Builder::new().prefix("it's ").tempdir().unwrap();
    let mut cluster = start(dir.path(), &[("auto-join", "true"), ("auto-join-insecure", "true")]).await;
    cluster.kill(0);
    cluster.put(1, "missed", "kept").await;
    cluster.wait_for_convergence().await;
    let revision = cluster.status(1).await.header.unwrap().revision;
    recover_in_place(&cluster, 0);
    cluster.restart(0);
    assert!(await_exit(&mut cluster, 0, 1).contains("still has a leader"));

    restart_with(&mut cluster, 0, &[FORCE, FORCE]);
    cluster.put(0, "owner", "new").await;
    for index in [1, 2] {
        assert_eq!(logged(&await_verdict(&mut cluster, index).await, "last-revision"), revision);
    }

    // The other two return without a command.
    undo(&mut cluster);
    let data = &cluster.specs[0].data;
    fs::rename(format!("{}.lost", data.display()), data).unwrap();
    cluster.restart(0);
    assert_eq!(cluster.get(0, "missed", false).await.as_deref(), Some("kept"));
    assert_eq!(cluster.get(0, "owner", false).await.as_deref(), Some("old"));
}

/// Follows "Undo a mistaken recovery" in docs/operating/recover.md.
#[tokio::test]
#[ignore = "long"]
async fn a_mistaken_recovery_with_a_separate_wal_is_undone() {
    let dir = tempfile::tempdir().unwrap();
    let in_dir = |command: &str| shell(&format!("cd '{}' && {command}", dir.path().display()));
    let mut cluster = start(dir.path(), &[]).await;
    let id = cluster.status(0).await.header.unwrap().member_id;
    cluster.members[0].take().unwrap().terminate();
    in_dir("mv m0/member/wal wal");
    let flag = format!("--wal-dir={}", dir.path().join("wal").display());
    cluster.specs[0].arguments.as_mut().unwrap().push(flag);
    cluster.put(1, "missed", "kept").await;
    recover_in_place(&cluster, 0);
    restart_with(&mut cluster, 0, &[FORCE, FORCE]);
    // The new WAL must reach beyond the old database, or its length alone would reveal a mix of the two.
    for _ in 0..50 {
        cluster.put(0, "owner", "new").await;
    }
    for index in [1, 2] {
        await_verdict(&mut cluster, index).await;
    }
    cluster.kill(0);

    // The operator forgets the WAL at first.
    in_dir("mv m0/member mistake && mv m0/member.lost m0/member");
    cluster.restart(0);
    let log = await_exit(&mut cluster, 0, 1);
    assert!(log.contains("belong to different clusters"), "{log}");

    in_dir("mv wal/*.wal mistake && mv wal/lost/*.wal wal");
    cluster.restart(0);
    assert_eq!(cluster.get(0, "missed", false).await.as_deref(), Some("kept"));
    assert_eq!(cluster.get(0, "owner", false).await.as_deref(), Some("old"));
    assert_eq!(cluster.status(0).await.header.unwrap().member_id, id);
    cluster.wait_for_convergence().await;
}

#[tokio::test]
#[ignore = "needs mount namespaces"]
async fn needs_mount_a_recovery_puts_its_files_on_volumes_within_the_data_directory() {
    if !crate::namespaces::enter("", "") {
        return;
    }
    for path in ["m0/member", "m0/member/snap", "m0/member/wal"] {
        let dir = tempfile::tempdir().unwrap();
        let in_dir = |command: String| shell(&format!("cd '{}' && {command}", dir.path().display()));
        let mut cluster = start(dir.path(), &[]).await;
        (0..3).for_each(|index| cluster.kill(index));
        in_dir(format!("mv {path} volume && mkdir {path} && mount --bind volume {path}"));
        recover_in_place(&cluster, 0);
        in_dir(format!("umount {path} && mount --bind volume {path}"));
        cluster.restart(0);
        assert_eq!(cluster.get(0, "owner", false).await.as_deref(), Some("old"));
        cluster.kill(0);
        in_dir(format!(
            "umount {path} && ls m0/member.lost/snap/db m0/member.lost/wal/*.wal && ! ls m0.recovered"
        ));
    }
}

/// The force has rewritten the member's WAL, so it returns as a new member.
#[tokio::test]
#[ignore = "long"]
async fn a_mistaken_force_stops_a_working_majority_and_is_undone() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(dir.path(), &[]).await;
    let id = cluster.status(0).await.header.unwrap().member_id;
    cluster.kill(0);
    cluster.put(1, "missed", "kept").await;
    restart_with(&mut cluster, 0, &[FORCE, FORCE]);
    for index in [1, 2] {
        assert!(await_verdict(&mut cluster, index).await.contains("permanently removed"));
    }

    undo(&mut cluster);
    resume_old_members(&mut cluster).await;
    let url = |index: usize| format!("http://127.0.0.1:{}", cluster.specs[index].peer_port);
    let _: pb::MemberRemoveResponse = cluster.call(1, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec![url(0)],
        is_learner: false,
    };
    let _: pb::MemberAddResponse = cluster.call(1, MEMBER_ADD, &add).await;
    cluster.wait_for_convergence().await;
    let initial = [0, 1, 2].map(|index| format!("m{index}={}", url(index))).join(",");
    let flags = flags(0, &cluster.specs[0], "http", &initial, "existing");
    configure(&mut cluster.specs[0], dir.path(), 0, &flags, ConfigStyle::Equals);
    cluster.restart(0);
    assert_eq!(cluster.get(0, "missed", false).await.as_deref(), Some("kept"));
}

#[tokio::test]
#[ignore = "long"]
async fn a_recovered_member_restarts_beside_an_old_leader_and_stops_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(dir.path(), &[("peer-auto-tls", "true")]).await;
    (0..3).for_each(|index| cluster.kill(index));
    recover_in_place(&cluster, 0);
    cluster.restart(0);
    cluster.put(0, "owner", "new").await;
    cluster.kill(0);
    (1..3).for_each(|index| cluster.restart(index));
    cluster.put(1, "owner", "stale").await;
    cluster.restart(0);
    for index in [1, 2] {
        await_verdict(&mut cluster, index).await;
    }
    assert_eq!(cluster.get(0, "owner", false).await.as_deref(), Some("new"));

    (0..3).for_each(|index| cluster.kill(index));
    let refusal = run_recover(&cluster, 1, &[0, 2]).unwrap_err();
    assert!(refusal.text.contains("was already recovered"), "{refusal}");
    assert!(
        run_recover(&cluster, 1, &[2])
            .unwrap()
            .contains("Possible data loss: this cluster was recovered")
    );
}

#[tokio::test]
#[ignore = "long"]
async fn a_recovery_of_a_superseded_member_repeats_no_revision() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(dir.path(), &[]).await;
    (0..3).for_each(|index| cluster.kill(index));
    recover_in_place(&cluster, 0);
    cluster.restart(0);
    cluster.put(0, "owner", "first").await;
    let issued = cluster.status(0).await.header.unwrap().revision;
    cluster.restart(1);
    await_verdict(&mut cluster, 1).await;
    (0..2).for_each(|index| cluster.kill(index));
    recover_in_place(&cluster, 1);
    cluster.restart(1);
    assert!(cluster.status(1).await.header.unwrap().revision > issued);
}

#[tokio::test]
#[ignore = "long"]
async fn a_recovered_survivor_outranks_a_forced_one_with_less_data() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(dir.path(), &[]).await;
    cluster.kill(0);
    cluster.put(1, "owner", "later").await;
    (1..3).for_each(|index| cluster.kill(index));
    recover_in_place(&cluster, 1);
    // A host that hangs makes the two surveys overlap.
    let _hung = std::net::TcpListener::bind(("127.0.0.1", cluster.specs[2].peer_port)).unwrap();
    cluster.restart(1);
    let listens = async || std::net::TcpStream::connect(("127.0.0.1", cluster.specs[1].peer_port));
    until(listens, || cluster.log(1)).await;
    restart_with(&mut cluster, 0, &[FORCE]);
    assert!(await_exit(&mut cluster, 0, 1).contains("still has a leader"));
    assert_eq!(cluster.get(1, "owner", false).await.as_deref(), Some("later"));
}

#[tokio::test]
#[ignore = "long"]
async fn a_second_survivor_does_not_start_beside_the_first() {
    let dir = tempfile::Builder::new().prefix("it's ").tempdir().unwrap();
    let mut cluster = start(dir.path(), &[]).await;
    (0..3).for_each(|index| cluster.kill(index));
    (0..2).for_each(|index| recover_in_place(&cluster, index));
    cluster.restart(0);
    cluster.put(0, "owner", "new").await;
    cluster.restart(1);
    restart_with(&mut cluster, 2, &[FORCE]);
    let refusals = [1, 2].map(|index| await_exit(&mut cluster, index, 1));
    assert!(refusals.iter().all(|log| log.contains("still has a leader")), "{refusals:?}");
    let command = advised_command(&refusals[0]);

    // A supervisor's retry during an outage does not end the refusal. Only the printed command does.
    cluster.kill(0);
    cluster.restart(1);
    assert_eq!(advised_command(&await_exit(&mut cluster, 1, 1)), command);
    shell(&command);
    cluster.restart(1);
    assert_eq!(cluster.get(1, "owner", false).await.as_deref(), Some("old"));
}

#[tokio::test]
#[ignore = "long"]
async fn the_members_of_an_earlier_recovery_from_the_same_data_overwrite_no_write() {
    let dir = tempfile::tempdir().unwrap();
    let in_dir = |command: &str| shell(&format!("cd '{}' && {command}", dir.path().display()));
    let mut cluster = start(dir.path(), &[]).await;
    (0..3).for_each(|index| cluster.kill(index));
    recover_in_place(&cluster, 0);
    in_dir("rm -r m1 m2");
    restart_with(&mut cluster, 0, &["--strict-reconfig-check=false"]);
    let urls = [0, 1, 2].map(|index| format!("http://127.0.0.1:{}", cluster.specs[index].peer_port));
    for index in [1, 2] {
        cluster.put(0, "owner", "first").await;
        let add = pb::MemberAddRequest {
            peer_ur_ls: vec![urls[index].clone()],
            is_learner: false,
        };
        let _: pb::MemberAddResponse = cluster.call(0, MEMBER_ADD, &add).await;
        let initial: Vec<String> = (0..=index).map(|index| format!("m{index}={}", urls[index])).collect();
        let flags = flags(index, &cluster.specs[index], "http", &initial.join(","), "existing");
        cluster.specs[index].environment.clear();
        configure(&mut cluster.specs[index], dir.path(), index, &flags, ConfigStyle::Equals);
        cluster.restart(index);
        cluster.put(index, "owner", "first").await;
    }
    cluster.wait_for_convergence().await;
    cluster.kill(0);
    cluster.put(1, "owner", "first").await;

    in_dir("rm -r m0 && mv m0.lost m0");
    recover_in_place(&cluster, 0);
    cluster.restart(0);
    let log = await_exit(&mut cluster, 0, 1);
    assert!(log.contains("still has a leader"), "{log}");
    (1..3).for_each(|index| cluster.kill(index));
    shell(&advised_command(&log));
    cluster.restart(0);
    cluster.put(0, "owner", "second").await;
    (1..3).for_each(|index| cluster.restart(index));
    for _ in 0..100 {
        cluster.put(1, "other", "value").await;
    }
    assert_eq!(cluster.get(0, "owner", false).await.as_deref(), Some("second"));
    let id = async |index| cluster.status(index).await.header.unwrap().cluster_id;
    assert_ne!(id(0).await, id(1).await);
}

#[tokio::test]
#[ignore = "needs root"]
async fn needs_mount_a_recovery_gives_a_new_wal_directory_to_the_owner_of_the_data() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(dir.path(), &[]).await;
    (0..3).for_each(|index| cluster.kill(index));
    let (data, wal) = (cluster.specs[0].data.display(), dir.path().join("wal"));
    shell(&format!(
        "rm -r {data}/member/wal && chown -R 65534 {data} && mkdir {}",
        wal.display()
    ));
    cluster.specs[0]
        .arguments
        .as_mut()
        .unwrap()
        .push(format!("--wal-dir={}", wal.display()));
    recover_in_place(&cluster, 0);
    assert_eq!(fs::metadata(wal).unwrap().uid(), 65534);
}

#[tokio::test]
async fn a_recovery_leaves_other_files_in_the_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(dir.path(), &[]).await;
    (0..3).for_each(|index| cluster.kill(index));
    let certificate = cluster.specs[0].data.join("server.pem");
    fs::write(&certificate, "").unwrap();
    recover_in_place(&cluster, 0);
    assert!(certificate.exists());
    cluster.restart(0);
    assert_eq!(cluster.get(0, "owner", false).await.as_deref(), Some("old"));
}

/// An ordinary removal is no recovery.
#[tokio::test]
#[ignore = "long"]
async fn a_member_that_was_removed_while_down_stops_on_one_serving_peers_claim() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(dir.path(), &[]).await;
    let id = cluster.status(2).await.header.unwrap().member_id;
    let moved = cluster.status(1).await.header.unwrap().member_id;
    cluster.kill(2);
    cluster.put(0, "owner", "two").await;
    let _: pb::MemberRemoveResponse = cluster.call(0, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
    // The removed member then finds only m0, which still lists m1.
    cluster.specs[1].peer_port = testkit::ports::free_port();
    let url = format!("http://127.0.0.1:{}", cluster.specs[1].peer_port);
    let update = pb::MemberUpdateRequest {
        id: moved,
        peer_ur_ls: vec![url.clone()],
    };
    let _: pb::MemberUpdateResponse = cluster.call(0, "/etcdserverpb.Cluster/MemberUpdate", &update).await;
    cluster.kill(1);
    restart_with(&mut cluster, 1, &[&format!("--listen-peer-urls={url}")]);
    cluster.put(1, "owner", "moved").await;
    cluster.restart(2);
    assert!(await_exit(&mut cluster, 2, 0).contains("permanently removed"));
    assert!(!cluster.specs[2].data.join("member/superseded").exists());
}
