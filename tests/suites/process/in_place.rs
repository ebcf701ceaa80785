//! `etcdutl recover --in-place`, and the commands that it prints. Each host is a directory with an `etcd.conf`.

mod addresses;
mod backups;
mod births;
mod revisions;

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::cluster::Cluster;
use testkit::member::etcd_binary;
use testkit::wait::{WAIT_TIMEOUT, ensure, until};

use crate::auto_join::{configured, wait_for_line, wait_for_voters};

const RECOVER: &str = "etcdutl recover --in-place --env-file=etcd.conf";

struct Hosts {
    cluster: Cluster,
    dir: PathBuf,
}

impl Hosts {
    /// Running members that have one key. The second has a WAL directory of its own.
    async fn start(dir: &Path, count: usize, extra: &[&str]) -> Hosts {
        let fast = [("auto-join", "false"), ("heartbeat-interval", "50"), ("election-timeout", "500")];
        let mut cluster = configured(dir, &vec![count; count], &fast.map(|(name, value)| (name, value.to_owned())));
        for index in 0..count {
            cluster.add_flags(index, extra);
            if index == 1 {
                cluster.add_flags(index, &[&format!("--wal-dir={}/wal", dir.display())]);
            }
            let variable = |flag: &String| {
                let (name, value) = flag.trim_start_matches('-').split_once('=').unwrap();
                format!("ETCD_{}='{value}'\n", name.to_uppercase().replace('-', "_"))
            };
            let variables: String = cluster.specs[index].arguments.iter().flatten().map(variable).collect();
            fs::create_dir(dir.join(format!("host{index}"))).unwrap();
            fs::write(dir.join(format!("host{index}/etcd.conf")), variables).unwrap();
            cluster.restart(index);
        }
        cluster.put(0, "key", "old").await;
        cluster.wait_for_convergence().await;
        let dir = dir.to_owned();
        Hosts { cluster, dir }
    }

    /// The command's stdout, or its stderr if it fails.
    fn run(&self, index: usize, command: &str) -> Result<String, String> {
        let path = format!("{}:/usr/bin:/bin", etcd_binary().parent().unwrap().display());
        let mut shell = Command::new("sh");
        shell
            .args(["-c", command])
            .env("PATH", path)
            .current_dir(self.dir.join(format!("host{index}")));
        let output = shell.output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() {
            Ok(text(output.stdout))
        } else {
            Err(text(output.stderr))
        }
    }

    fn stop(&mut self, indexes: impl IntoIterator<Item = usize>) {
        indexes.into_iter().for_each(|index| self.cluster.kill(index));
    }

    fn data(&self, index: usize) -> &Path {
        &self.cluster.specs[index].data
    }

    async fn value(&self, index: usize) -> String {
        self.cluster.get(index, "key", false).await.unwrap()
    }

    async fn revision(&self, index: usize) -> i64 {
        self.cluster.status(index).await.header.unwrap().revision
    }

    /// Stops the first member, and returns the command that restores a copy of its database.
    fn save(&mut self) -> String {
        self.cluster.members[0].take().unwrap().terminate();
        fs::copy(self.data(0).join("member/snap/db"), self.dir.join("saved.db")).unwrap();
        format!("{RECOVER} --from-snapshot={}/saved.db --skip-hash-check", self.dir.display())
    }
}

/// The first command in `text` that contains `word`: a line of its own, or one in backticks.
fn printed<'t>(text: &'t str, word: &str) -> &'t str {
    let lines = text.lines().filter_map(|line| line.strip_prefix("  "));
    let mut commands = text.split('`').skip(1).step_by(2).chain(lines);
    commands
        .find(|command| command.contains(word))
        .unwrap_or_else(|| panic!("no {word} in {text}"))
}

#[tokio::test]
#[ignore = "long"]
async fn one_command_on_each_host_recovers_the_cluster_and_one_undoes_that() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    assert!(hosts.run(0, RECOVER).unwrap_err().contains("seems to be running"));
    hosts.stop(0..3);
    fs::remove_dir_all(hosts.data(2)).unwrap();
    let report = hosts.run(0, RECOVER).unwrap();
    assert!(hosts.run(0, RECOVER).unwrap().ends_with(&report));
    let (rejoin, undo) = (printed(&report, "rejoin"), printed(&report, "--undo"));
    for index in [1, 2] {
        hosts.run(index, rejoin).unwrap();
        assert!(hosts.data(index).join("proxy").exists(), "etcd would found an empty cluster");
        hosts.cluster.restart(index);
    }
    // Their settings say that the cluster is new, and nothing else responds.
    wait_for_line(&hosts.cluster, 1, "does not respond; start its members").await;
    assert!(hosts.run(1, rejoin).unwrap_err().contains("seems to be running"));
    hosts.cluster.restart(0);
    wait_for_voters(&hosts.cluster, 3, 0).await;
    assert_eq!(hosts.value(2).await, "old");
    hosts.cluster.put(1, "key", "new").await;
    let is_spent = async || ensure((0..3).all(|at| !hosts.data(at).join("member/ticket").exists()), "a ticket");
    until(is_spent, || hosts.cluster.log(0)).await;
    assert!(
        (0..3).all(|at| !hosts.data(at).join("proxy").exists()),
        "the way back to etcd is open"
    );

    hosts.stop([1]);
    assert!(hosts.run(1, rejoin).unwrap().contains("already belongs"));
    assert!(hosts.run(1, undo).unwrap_err().contains("still runs"));
    hosts.stop([0, 2]);
    for index in [0, 1, 2, 1] {
        hosts.run(index, undo).unwrap();
    }
    (0..2).for_each(|index| hosts.cluster.restart(index));
    assert_eq!(hosts.value(1).await, "old");
    assert!(hosts.data(0).join("undone-recovery/member/snap/db").exists());
    assert!(!hosts.data(1).join("undone-recovery.2").exists());
    hosts.stop(0..2);
    hosts.cluster.restart(2);
    wait_for_line(&hosts.cluster, 2, "this member has had data").await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_host_with_newer_data_refuses_to_rejoin_and_says_how_to_keep_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    hosts.stop([0]);
    hosts.cluster.put(1, "key", "missed").await;
    hosts.stop([1, 2]);
    let report = hosts.run(0, RECOVER).unwrap();
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "first").await;
    let issued = hosts.revision(0).await;
    hosts.stop([0]);
    let refusal = hosts.run(1, printed(&report, "rejoin")).unwrap_err();
    assert!(refusal.contains("has newer data"), "{refusal}");
    hosts.run(2, printed(&refusal, "--discard-newer")).unwrap();
    hosts.run(0, printed(&report, "--undo")).unwrap();

    let report = hosts.run(1, printed(&refusal, "--in-place")).unwrap();
    hosts.cluster.restart(1);
    // Its data is newer than the first recovery, which has never run there.
    let refusal = hosts.run(2, printed(&report, "rejoin")).unwrap_err();
    assert!(hosts.run(2, RECOVER).unwrap_err().contains("has never run here"));
    hosts.run(2, printed(&refusal, "--undo")).unwrap();
    for index in [0, 2] {
        hosts.run(index, printed(&report, "rejoin")).unwrap();
        hosts.cluster.restart(index);
    }
    assert_eq!(hosts.value(0).await, "missed");
    assert!(hosts.revision(1).await > issued);
}

#[tokio::test]
#[ignore = "long"]
async fn a_later_leader_admits_the_last_host_and_no_other_address() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    hosts.stop(0..3);
    let report = hosts.run(0, RECOVER).unwrap();
    let rejoin = printed(&report, "rejoin");
    hosts.run(1, rejoin).unwrap();
    (0..2).for_each(|index| hosts.cluster.restart(index));
    wait_for_voters(&hosts.cluster, 2, 0).await;
    while hosts.cluster.leader().await == 0 {
        hosts.cluster.members[0].take().unwrap().terminate();
        hosts.cluster.restart(0);
        hosts.value(0).await;
    }
    let port = hosts.cluster.specs[2].peer_port;
    let (own, other) = (format!("127.0.0.1:{port}"), "127.0.0.1:1".to_owned());
    assert!(
        hosts
            .run(2, &rejoin.replace(&own, &other))
            .unwrap_err()
            .contains("expects no member")
    );
    hosts.run(2, rejoin).unwrap();

    let ticket = hosts.data(1).join("member/ticket");
    let original = fs::read_to_string(&ticket).unwrap();
    fs::write(&ticket, original.replace(&own, &other)).unwrap();
    hosts.cluster.restart(2);
    wait_for_line(&hosts.cluster, 2, "runs without --auto-join").await;
    fs::write(&ticket, original).unwrap();
    wait_for_voters(&hosts.cluster, 3, 0).await;
}

#[tokio::test]
#[ignore = "long"]
async fn only_a_deliberate_return_gives_up_the_newer_data_of_other_hosts() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    let restore = hosts.save();
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "mistake").await;
    hosts.cluster.wait_for_convergence().await;
    hosts.stop(0..3);

    fs::remove_dir_all(hosts.data(2)).unwrap();
    let report = hosts.run(2, &restore).unwrap();
    let elsewhere = printed(&report, "rejoin");
    let refusal = hosts.run(2, &format!("{elsewhere} --cluster-id=1")).unwrap_err();
    assert!(
        refusal.contains("another cluster") && refusal.contains("never had a leader"),
        "{refusal}"
    );
    assert!(hosts.run(1, printed(&report, "rejoin")).unwrap_err().contains("has newer data"));

    hosts.run(0, &restore).unwrap();
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "another mistake").await;
    hosts.stop([0]);
    let report = hosts.run(0, &restore).unwrap();
    hosts.run(1, printed(&report, "rejoin")).unwrap();
    (0..2).for_each(|index| hosts.cluster.restart(index));
    assert_eq!(hosts.value(0).await, "old");
    wait_for_voters(&hosts.cluster, 2, 0).await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_restored_member_does_not_start_beside_the_cluster_that_it_replaces() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    let restore = hosts.save();
    hosts.cluster.put(1, "key", "later").await;
    hosts.run(0, &restore).unwrap();
    let mut member = hosts.cluster.specs[0].spawn();
    assert!(!member.wait_for_exit(WAIT_TIMEOUT).success());
    let log = member.log_text();
    let undo = log.split("after recover --in-place: ").nth(1).unwrap().split(')').next().unwrap();
    hosts.run(0, &format!("{undo} --env-file=etcd.conf")).unwrap();
    hosts.cluster.restart(0);
    assert_eq!(hosts.value(0).await, "later");
}

#[tokio::test]
async fn restoring_one_snapshot_again_repeats_no_revision() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 1, &[]).await;
    let (restore, mut issued) = (hosts.save(), 0);
    for is_undone in [false, true, false] {
        let report = hosts.run(0, &restore).unwrap();
        hosts.cluster.restart(0);
        assert_eq!(hosts.value(0).await, "old");
        assert!(hosts.revision(0).await > issued);
        hosts.cluster.put(0, "key", "new").await;
        issued = hosts.revision(0).await;
        hosts.stop([0]);
        if is_undone {
            hosts.run(0, printed(&report, "--undo")).unwrap();
        }
    }
}

#[tokio::test]
async fn two_recoveries_are_undone_from_the_last_to_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 1, &[]).await;
    let restore = hosts.save();
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "newest").await;
    hosts.stop([0]);
    let first = hosts.run(0, &restore).unwrap();
    hosts.run(0, &format!("{restore} --bump-revision=5")).unwrap();

    let refusal = hosts.run(0, printed(&first, "--undo")).unwrap_err();
    let report = hosts.run(0, printed(&refusal, "--undo")).unwrap();
    assert_eq!(printed(&report, "--undo"), printed(&first, "--undo"));
    assert!(!hosts.run(0, printed(&report, "--undo")).unwrap().contains("--undo"));
    hosts.cluster.restart(0);
    assert_eq!(hosts.value(0).await, "newest");
}

#[tokio::test]
#[ignore = "long"]
async fn a_restore_in_place_replaces_one_without_flags_that_has_not_run() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 1, &[]).await;
    let restore = hosts.save();
    fs::remove_dir_all(hosts.data(0)).unwrap();
    let plain = format!(
        "etcdutl snapshot restore ../saved.db --skip-hash-check --data-dir={}",
        hosts.data(0).display()
    );
    hosts.run(0, &plain).unwrap();
    hosts.run(0, &restore).unwrap();
    hosts.cluster.restart(0);
    assert_eq!(hosts.value(0).await, "old");
}

#[tokio::test]
#[ignore = "long"]
async fn an_undo_does_not_offer_to_undo_a_recovery_that_is_complete() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 1, &[]).await;
    let restore = hosts.save();
    hosts.run(0, &restore).unwrap();
    hosts.cluster.restart(0);
    let is_complete = async || ensure(!hosts.data(0).join("member/ticket").exists(), "it has its invitation");
    until(is_complete, || hosts.cluster.log(0)).await;
    hosts.stop([0]);
    let mistake = hosts.run(0, &restore).unwrap();
    let report = hosts.run(0, printed(&mistake, "--undo")).unwrap();
    assert!(!report.contains("--undo"), "{report}");
}

#[tokio::test]
#[ignore = "long"]
async fn a_restore_after_an_unfinished_rejoin_repeats_no_revision() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    let restore = hosts.save();
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "newer").await;
    hosts.stop(0..3);
    let report = hosts.run(0, &restore).unwrap();
    assert!(printed(&report, "rejoin").contains("--discard-newer"));
    hosts.run(1, printed(&report, "rejoin")).unwrap();
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "lost").await;
    let issued = hosts.revision(0).await;
    hosts.stop([0]);
    hosts.run(1, &restore).unwrap();
    hosts.cluster.restart(1);
    assert!(hosts.revision(1).await > issued);
}

#[tokio::test]
async fn another_snapshot_at_the_same_path_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 1, &[]).await;
    let (restore, saved, newer) = (hosts.save(), dir.path().join("saved.db"), dir.path().join("newer.db"));
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "newer").await;
    hosts.cluster.members[0].take().unwrap().terminate();
    fs::copy(hosts.data(0).join("member/snap/db"), &newer).unwrap();
    hosts.run(0, &restore).unwrap();
    fs::rename(newer, saved).unwrap();
    hosts.run(0, &restore).unwrap();
    hosts.cluster.restart(0);
    assert_eq!(hosts.value(0).await, "newer");
}

#[tokio::test]
#[ignore = "long"]
async fn after_an_undo_the_manuals_bump_repeats_no_revision_on_another_host() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    hosts.stop(0..3);
    let report = hosts.run(0, RECOVER).unwrap();
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "undone").await;
    let issued = hosts.revision(0).await;
    hosts.stop([0]);
    hosts.run(0, printed(&report, "--undo")).unwrap();
    let flag = printed(include_str!("../../../docs/operating/recover.md"), "--bump-revision=2");
    hosts.run(1, &format!("{RECOVER} {flag}")).unwrap();
    hosts.cluster.restart(1);
    assert_eq!(hosts.value(1).await, "old");
    assert!(hosts.revision(1).await > issued);
}

#[tokio::test]
#[ignore = "long"]
async fn only_a_snapshot_from_before_a_force_is_added_to_its_wal() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    let leader = hosts.cluster.leader().await;
    let survivor = if leader == 0 { 2 } else { 0 };
    let save = format!(
        "etcdctl --endpoints=127.0.0.1:{} snapshot save",
        hosts.cluster.specs[leader].client_port
    );
    hosts.run(survivor, &format!("{save} before.db")).unwrap();
    hosts.cluster.members[survivor].take().unwrap().terminate();
    hosts.cluster.put(leader, "key", "missed").await;
    hosts.run(survivor, &format!("{save} after.db")).unwrap();
    hosts.stop((0..3).filter(|index| *index != survivor));
    hosts.cluster.add_flags(survivor, &["--force-new-cluster"]);
    hosts.cluster.restart(survivor);
    hosts.cluster.put(survivor, "other", "new").await;
    hosts.cluster.members[survivor].take().unwrap().terminate();

    let database = hosts.data(survivor).join("member/snap/db");
    let recover = |file: &str| hosts.run(survivor, &format!("cp {file} {} && {RECOVER}", database.display()));
    assert!(recover("after.db").unwrap_err().contains("belong to different clusters"));
    let report = recover("before.db").unwrap();
    assert!(report.contains("database  intact"), "{report}");
}

#[tokio::test]
#[ignore = "long"]
async fn a_restore_on_a_host_that_has_founded_a_cluster_alone_stops_no_working_majority() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    let restore = hosts.save();
    hosts.stop(1..3);
    fs::remove_dir_all(hosts.data(0)).unwrap();
    let alone = format!("--initial-cluster=m0=http://127.0.0.1:{}", hosts.cluster.specs[0].peer_port);
    hosts.cluster.add_flags(0, &[&alone]);
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "founded").await;
    hosts.cluster.members[0].take().unwrap().terminate();
    (1..3).for_each(|index| hosts.cluster.restart(index));
    hosts.cluster.put(1, "key", "later").await;

    assert!(hosts.run(0, &restore).unwrap().contains("etcdutl rejoin"));
    assert!(!hosts.cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    assert_eq!(hosts.value(2).await, "later");
}

#[tokio::test]
#[ignore = "long"]
async fn a_second_restore_on_a_superseded_host_repeats_no_revision() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    let restore = hosts.save();
    hosts.stop(1..3);
    hosts.run(0, &restore).unwrap();
    hosts.cluster.restart(0);
    hosts.cluster.put(0, "key", "first").await;
    let issued = hosts.revision(0).await;
    hosts.cluster.restart(2);
    wait_for_line(&hosts.cluster, 2, "this member is superseded").await;
    hosts.stop([0, 2]);
    hosts.run(2, &restore).unwrap();
    hosts.cluster.restart(2);
    assert_eq!(hosts.value(2).await, "old");
    assert!(hosts.revision(2).await > issued);
}

#[tokio::test]
#[ignore = "long"]
async fn a_snapshot_from_other_addresses_does_not_start_beside_the_listed_hosts() {
    let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let restore = Hosts::start(elsewhere.path(), 1, &[]).await.save();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    hosts.stop([0]);
    hosts.cluster.put(1, "key", "live").await;
    fs::remove_dir_all(hosts.data(0)).unwrap();
    let report = hosts.run(0, &restore).unwrap();
    assert!(report.contains("etcdutl rejoin"), "{report}");
    assert!(!hosts.cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    assert_eq!(hosts.value(2).await, "live");
}

#[tokio::test]
async fn a_snapshot_from_other_addresses_does_not_start_beside_hosts_that_only_the_old_data_names() {
    let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let restore = Hosts::start(elsewhere.path(), 1, &[]).await.save();
    let mut hosts = Hosts::start(dir.path(), 3, &[]).await;
    hosts.stop([0]);
    hosts.cluster.put(1, "key", "live").await;
    let own = format!("m0=http://127.0.0.1:{}", hosts.cluster.specs[0].peer_port);
    hosts.cluster.add_flags(0, &[&format!("--initial-cluster={own}")]);
    hosts
        .run(0, &format!("echo ETCD_INITIAL_CLUSTER={own} >>etcd.conf; {restore}"))
        .unwrap();
    assert!(!hosts.cluster.specs[0].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    assert!(
        hosts.cluster.log(0).contains("after recover --in-place: "),
        "{}",
        hosts.cluster.log(0)
    );
    assert_eq!(hosts.value(2).await, "live");
}

#[tokio::test]
#[ignore = "long"]
async fn a_corrected_restore_still_protects_the_newer_data_of_other_hosts() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 2, &[]).await;
    let restore = hosts.save();
    fs::remove_dir_all(hosts.data(0)).unwrap();
    for command in [format!("{restore} --bump-revision=5000"), restore] {
        assert!(printed(&hosts.run(0, &command).unwrap(), "rejoin").contains("--recovered-to"));
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_rehearsal_on_other_hosts_leaves_production_alone() {
    let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut production = Hosts::start(dir.path(), 2, &[]).await;
    production.cluster.put(0, "key", "saved").await;
    let restore = production.save();
    production.cluster.restart(0);
    let mut rehearsal = Hosts::start(elsewhere.path(), 2, &[]).await;
    rehearsal.stop(0..2);
    let report = rehearsal.run(0, &restore).unwrap();
    let refusal = rehearsal.run(1, printed(&report, "rejoin")).unwrap_err();
    rehearsal.run(1, printed(&refusal, "--discard-newer")).unwrap();
    (0..2).for_each(|index| rehearsal.cluster.restart(index));
    assert_eq!(rehearsal.value(1).await, "saved");
    wait_for_voters(&rehearsal.cluster, 2, 0).await;
    production.cluster.put(1, "key", "later").await;
    assert_eq!(rehearsal.value(0).await, "saved");
}

#[tokio::test]
async fn settings_that_are_incomplete_or_still_force_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 1, &[]).await;
    let restore = hosts.save();
    // The member could not write to a log file that root has created.
    hosts
        .run(0, &format!("{restore} -- --log-outputs=member.log && test ! -e member.log"))
        .unwrap();
    hosts.cluster.restart(0);
    hosts.value(0).await;
    hosts.stop([0]);
    let forcing = hosts.run(0, &format!("{restore} -- --force-new-cluster")).unwrap_err();
    assert!(forcing.contains("have --force-new-cluster"), "{forcing}");
    let other = "-- --name=other --initial-advertise-peer-urls=http://localhost:1";
    fs::write(
        dir.path().join("host0/etcd.conf"),
        format!("ETCD_DATA_DIR={}", hosts.data(0).display()),
    )
    .unwrap();
    let listen = format!("--listen-peer-urls=http://127.0.0.1:{}", hosts.cluster.specs[0].peer_port);
    let refusal = hosts.run(0, &format!("{restore} {other} {listen}")).unwrap_err();
    assert!(refusal.contains("the data is that of m0"), "{refusal}");
}

/// etcd needs the `initial-` settings only for its first start, so operators remove them.
#[tokio::test]
async fn an_empty_host_is_not_restored_at_the_default_peer_url() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 2, &[]).await;
    let restore = hosts.save();
    fs::remove_dir_all(hosts.data(0)).unwrap();
    hosts.stop([1]);
    hosts.run(0, "sed -i /^ETCD_INITIAL_/d etcd.conf").unwrap();
    let refusal = hosts.run(0, &restore).unwrap_err();
    assert!(refusal.contains("ETCD_INITIAL_ADVERTISE_PEER_URLS"), "{refusal}");
    let url = format!("http://127.0.0.1:{}", hosts.cluster.specs[0].peer_port);
    hosts
        .run(0, &format!("echo ETCD_INITIAL_ADVERTISE_PEER_URLS={url} >>etcd.conf"))
        .unwrap();
    assert!(printed(&hosts.run(0, &restore).unwrap(), "rejoin").contains(&url));
}

#[tokio::test]
async fn no_member_starts_on_half_exchanged_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 1, &[]).await;
    let restore = hosts.save();
    let report = hosts.run(0, &restore).unwrap();
    // As if it had been killed before it installed the WAL.
    let (data, staged) = (hosts.data(0).to_owned(), hosts.data(0).join("recovering"));
    fs::create_dir_all(staged.join("member/snap")).unwrap();
    fs::rename(data.join("member/wal"), staged.join("member/wal")).unwrap();
    fs::rename(data.join("before-recovery/recovery.json"), staged.join("recovery.json")).unwrap();
    let mut member = hosts.cluster.specs[0].spawn();
    assert!(!member.wait_for_exit(WAIT_TIMEOUT).success());
    assert!(member.log_text().contains("Repeat that command"));
    assert!(hosts.run(0, &restore).unwrap().ends_with(&report));
    hosts.cluster.restart(0);
    assert_eq!(hosts.value(0).await, "old");
}

#[tokio::test]
#[ignore = "needs permission to mount"]
async fn needs_mount_the_files_stay_on_their_volumes_and_get_the_members_owner() {
    const USER: u32 = 4242;
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 1, &[]).await;
    let restore = hosts.save();
    let (snap, moved) = (hosts.data(0).join("member/snap"), dir.path().join("volume"));
    fs::rename(&snap, &moved).unwrap();
    fs::create_dir(&snap).unwrap();
    chown(moved.join("db"), Some(USER), Some(USER)).unwrap();
    let mounted = format!(
        "unshare --mount sh -c 'mount --bind {} {} && {restore}'",
        moved.display(),
        snap.display()
    );
    hosts.run(0, &mounted).unwrap();
    assert!(moved.join("before-recovery/db").exists());
    for path in [
        moved.join("db"),
        hosts.data(0).join("member/ticket"),
        hosts.data(0).join("member/wal"),
    ] {
        assert_eq!(path.metadata().unwrap().uid(), USER, "{path:?}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn needs_mount_a_database_that_root_has_copied_does_not_decide_the_owner() {
    const USER: u32 = 4242;
    let dir = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::start(dir.path(), 1, &[]).await;
    let restore = hosts.save();
    let member = hosts.data(0).join("member");
    let copied = format!("chown -R {USER} {0} && chown 0 {0}/snap/db", member.display());
    hosts.run(0, &format!("{copied} && {restore}")).unwrap();
    // A force reads the record.
    for name in ["snap/db", "wal", "ticket", "../before-recovery", "../before-recovery/recovery.json"] {
        assert_eq!(member.join(name).metadata().unwrap().uid(), USER, "{name}");
    }
}
