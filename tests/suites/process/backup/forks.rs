//! `etcdutl recover` on a directory whose backup has gone on without it.

use super::*;
use crate::client_failover::client_of;
use testkit::files::copy_tree;

fn listed_histories(refusal: &str) -> Vec<&str> {
    refusal
        .lines()
        .filter_map(|line| Some(line.trim().split_once(": from revision")?.0))
        .collect()
}

/// The report or the refusal of a dry run.
fn dry_run(url: &str, data_dir: &Path) -> String {
    let request = Recover {
        data_dir: data_dir.to_owned(),
        compare: Vec::new(),
        output_dir: None,
        bump_revision: 0,
    };
    let options = etcdutl::RecoverOptions {
        backup: Some(url.to_owned()),
        is_dry_run: true,
        ..Default::default()
    };
    recover(&disk(), &request, &options, etcdutl::log_nowhere).unwrap_or_else(|failure| failure.to_stderr(true))
}

/// Runs the printed command that recovers from the backup. The test's paths need no quotes.
fn follow(refusal: &str, history: &str) {
    let line = refusal
        .lines()
        .find_map(|line| line.strip_prefix("  etcdutl "))
        .expect(refusal)
        .replace("HISTORY", history);
    let (arguments, moves) = line.split_once(" && ").unwrap();
    assert_eq!(etcdutl::main(&arguments.split(' ').map(Into::into).collect::<Vec<_>>()), 0);
    assert!(std::process::Command::new("sh").args(["-c", moves]).status().unwrap().success());
}

#[tokio::test]
#[ignore = "long"]
async fn recover_warns_if_the_backups_successor_lacks_writes_of_the_directory() {
    for is_fork in [true, false] {
        let mut fixture = BackupMember::new(&[]);
        let member = fixture.spec.start();
        let (first, last) = (back_up(&member).await, back_up(&member).await);
        assert!(member.terminate().success());

        let original = std::mem::replace(&mut fixture.spec.data, fixture.dir.path().join("successor"));
        let end = if is_fork { Until::Revision(first) } else { Until::Newest };
        let peer_url = format!("http://127.0.0.1:{}", fixture.spec.peer_port);
        let successor = Restore {
            initial_cluster: format!("default={peer_url}"),
            initial_advertise_peer_urls: peer_url,
            ..restore_options(&fixture.url, &fixture.spec.data, end)
        };
        restore(&disk(), &successor, etcdutl::log_nowhere).unwrap();
        let member = fixture.spec.start();
        put(&member, b"only in the successor".to_vec()).await;
        let successors_last = back_up(&member).await;
        assert!(member.terminate().success());

        // An intact member would need no recovery.
        fs::remove_dir_all(original.join("member/wal")).unwrap();
        let output = fixture.dir.path().join("recovered");
        let request = Recover {
            data_dir: original,
            compare: Vec::new(),
            output_dir: Some(output.clone()),
            bump_revision: 0,
        };
        let refusal = etcdutl::recover(&disk(), &request, &Default::default(), etcdutl::log_nowhere)
            .unwrap_err()
            .to_stderr(true);
        assert_eq!(
            refusal.contains("these directories hold writes that it lacks"),
            is_fork,
            "{refusal}"
        );

        // The operator can keep either side.
        let arguments = refusal.split("--from-backup=").nth(1);
        let named = arguments.expect(&refusal).split(' ').next().unwrap();
        assert_eq!(named == "HISTORY", is_fork);
        let url = if is_fork { listed_histories(&refusal)[1] } else { named };
        assert_eq!(fixture.restored_revision(url), Ok(successors_last));
        assert!(refusal.contains("add --ignore-backup"), "{refusal}");
        let options = etcdutl::RecoverOptions {
            ignores_backup: true,
            ..Default::default()
        };
        recover(&disk(), &request, &options, etcdutl::log_nowhere).unwrap();
        assert_eq!(hashkv(&disk(), &output.join("member/snap/db"), 0).unwrap().revision, last);
    }
}

#[tokio::test]
#[ignore = "long"]
async fn recover_notices_a_rollback_and_does_not_choose_among_unrelated_histories() {
    let fixture = BackupMember::new(&["--strict-bootstrap=false"]);
    let (data, early) = (&fixture.spec.data, fixture.dir.path().join("early"));
    let write = async || {
        let member = fixture.spec.start();
        let revision = back_up(&member).await;
        assert!(member.terminate().success());
        revision
    };
    let refusal = || dry_run(&fixture.url, &early);
    write().await;
    copy_tree(data, &early);
    assert!(refusal().contains("nothing is lost"));
    let last = write().await;
    assert!(refusal().contains("--from-backup=file:"), "{}", refusal());

    // The same flags give a new cluster the same ID.
    fs::remove_dir_all(data).unwrap();
    let unrelated = write().await;
    let text = refusal();
    for expected in [
        "--from-backup=HISTORY",
        " && mv ",
        "which holds writes that they lack",
        "start the members as usual",
    ] {
        assert!(text.contains(expected), "{text}");
    }
    let revisions: Vec<_> = listed_histories(&text)
        .into_iter()
        .map(|url| fixture.restored_revision(url))
        .collect();
    assert_eq!(revisions, [Ok(last), Ok(unrelated)]);
}

#[tokio::test]
#[ignore = "long"]
async fn recover_does_not_choose_between_a_backup_and_a_directory_with_another_history() {
    let mut fixture = BackupMember::new(&[]);
    let [early, forced, restored, recreated] =
        ["early", "forced", "restored", "recreated"].map(|name| fixture.dir.path().join(name));
    let write = async |spec: &MemberSpec, count: usize| {
        let member = spec.start();
        for _ in 0..count {
            put(&member, b"value".to_vec()).await;
        }
        member
    };
    let member = write(&fixture.spec, 0).await;
    // A forced start is recorded only if it abandons a member.
    let learner = crate::peer_identity::add_request(testkit::ports::free_port(), true);
    client_of(&[&member]).member_add(&learner).await.unwrap();
    back_up(&member).await;
    assert!(member.terminate().success());
    copy_tree(&fixture.spec.data, &early);
    let member = write(&fixture.spec, 20).await;
    // Entries without a revision keep the revisions alone from telling the histories apart.
    for _ in 0..10 {
        client_of(&[&member]).auth_status(&Default::default()).await.unwrap();
    }
    back_up(&member).await;
    assert!(member.terminate().success());

    // None of the later clusters reaches the backup.
    fixture.spec.extra.clear();
    let url = format!("http://127.0.0.1:{}", fixture.spec.peer_port);
    let (database, cluster) = (early.join("member/snap/db"), format!("m0={url}"));
    let options = crate::disaster_recovery::restore_options(&database, &restored, 0, &cluster, url.clone());
    restore(
        &disk(),
        &Restore {
            initial_cluster_token: "etcd-cluster".into(),
            bump_revision: 0,
            mark_compacted: false,
            ..options
        },
        etcdutl::log_nowhere,
    )
    .unwrap();
    let options = crate::disaster_recovery::restore_options(&database, &recreated, 0, &cluster, url);
    restore(
        &disk(),
        &Restore {
            bump_revision: 1000,
            mark_compacted: true,
            ..options
        },
        etcdutl::log_nowhere,
    )
    .unwrap();
    copy_tree(&early, &forced);
    for dir in [&restored, &recreated, &forced] {
        fixture.spec.data = dir.clone();
        fixture
            .spec
            .extra
            .extend((*dir == forced).then(|| "--force-new-cluster".to_owned()));
        assert!(write(&fixture.spec, 1).await.terminate().success());
    }
    fs::remove_dir_all(recreated.join("member/wal")).unwrap();
    for (dir, reason) in [
        (restored, "of another cluster"),
        (forced, "restored or forced"),
        (recreated, "only a lower revision"),
    ] {
        let text = dry_run(&fixture.url, &dir);
        assert!(text.contains(reason) && text.contains("--from-backup=HISTORY"), "{text}");
    }
}

#[tokio::test]
#[ignore = "long"]
async fn recover_notices_the_backup_of_a_cluster_that_was_restored_from_a_file() {
    for token in ["etcd-cluster", "another"] {
        let mut fixture = BackupMember::new(&[]);
        let flags = std::mem::take(&mut fixture.spec.extra);
        let member = fixture.spec.start();
        for _ in 0..20 {
            put(&member, b"before".to_vec()).await;
        }
        assert!(member.terminate().success());

        let old = std::mem::replace(&mut fixture.spec.data, fixture.dir.path().join("restored"));
        let (database, url) = (old.join("member/snap/db"), format!("http://127.0.0.1:{}", fixture.spec.peer_port));
        let options =
            crate::disaster_recovery::restore_options(&database, &fixture.spec.data, 0, &format!("m0={url}"), url);
        restore(
            &disk(),
            &Restore {
                initial_cluster_token: token.into(),
                ..options
            },
            etcdutl::log_nowhere,
        )
        .unwrap();
        fixture.spec.extra = flags;
        let member = fixture.spec.start();
        let last = back_up(&member).await;
        assert!(member.terminate().success());
        let text = dry_run(&fixture.url, &old);
        assert!(
            text.contains("may have replaced this one") && text.contains("--from-backup=HISTORY"),
            "{text}"
        );
        // The old WAL is longer, and has the same terms.
        follow(&text, listed_histories(&text)[0]);
        assert_eq!(hashkv(&disk(), &database, 0).unwrap().revision, last);
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_recovery_from_the_backup_keeps_the_later_writes_of_the_wal() {
    let mut fixture = BackupMember::new(&[]);
    let member = fixture.spec.start();
    back_up(&member).await;
    assert!(member.terminate().success());
    // The WAL of a recovered member cannot rebuild its database.
    let data = fixture.spec.data.clone();
    fs::remove_dir_all(data.join("member")).unwrap();
    follow(&dry_run(&fixture.url, &data), "");
    let member = fixture.spec.start();
    back_up(&member).await;
    back_up(&member).await;
    assert!(member.terminate().success());

    fixture.spec.extra.clear();
    let member = fixture.spec.start();
    let last = put(&member, b"only in the WAL".to_vec()).await;
    member.kill();
    fs::remove_file(data.join("member/snap/db")).unwrap();
    follow(&dry_run(&fixture.url, &data), "");
    assert_eq!(hashkv(&disk(), &data.join("member/snap/db"), 0).unwrap().revision, last);
}

#[tokio::test]
#[ignore = "long"]
async fn old_members_stop_for_a_recovery_from_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = BackupCluster::start(dir.path());
    fixture.cluster.put(0, "early", "1").await;
    fixture.wait_for_backup(0).await;
    fixture.cluster.kill(0);
    fixture.cluster.put(1, "late", "2").await;
    fixture.wait_for_backup(1).await;
    let cluster = &mut fixture.cluster;
    (1..3).for_each(|index| cluster.kill(index));
    follow(&dry_run(&fixture.url, &cluster.specs[0].data), "");
    cluster.restart(0);
    assert_eq!(cluster.get(0, "late", false).await.as_deref(), Some("2"));
    let stops = async |spec: &MemberSpec| {
        let _ = fs::remove_file(&spec.log);
        testkit::wait::wait_for_log(&spec.spawn(), "this member is superseded", 1).await;
        fs::remove_file(spec.data.join("member/superseded")).unwrap();
    };
    stops(&cluster.specs[2]).await;

    // The next recovery has a directory of the first cluster, and the backup of the second.
    back_up(cluster.members[0].as_ref().unwrap()).await;
    cluster.kill(0);
    let successor = History::list_all(&Target::open(&fixture.url).unwrap()).unwrap().pop().unwrap().name;
    follow(
        &dry_run(&fixture.url, &cluster.specs[1].data),
        &format!("{}/{successor}", fixture.url),
    );
    cluster.restart(1);
    cluster.put(1, "last", "3").await;
    stops(&cluster.specs[2]).await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_directory_bridges_a_corrupt_segment_of_the_backup() {
    let fixture = BackupMember::new(&[]);
    let (member, early) = (fixture.spec.start(), fixture.dir.path().join("early"));
    back_up(&member).await;
    back_up(&member).await;
    let history = fixture.histories().remove(0);
    back_up(&member).await;
    assert!(member.terminate().success());
    copy_tree(&fixture.spec.data, &early);
    let member = fixture.spec.start();
    let last = back_up(&member).await;
    assert!(member.terminate().success());

    let dir = Path::new(fixture.url.trim_start_matches("file://")).join(history.name.to_string());
    fs::write(dir.join(&history.last_segment().unwrap().file), "corrupt").unwrap();
    assert!(fixture.restored_revision(&fixture.url).is_err());
    for (name, lost) in [
        ("only-database", "member/wal"),
        ("only-wal", "member/snap"),
        ("no-snapshot", "member/wal"),
    ] {
        if name == "no-snapshot" {
            fs::remove_file(dir.join(&history.last_segment().unwrap().file)).unwrap();
            fs::write(dir.join(&history.snapshots[0].file), "corrupt").unwrap();
        }
        let data = fixture.dir.path().join(name);
        copy_tree(&early, &data);
        fs::remove_dir_all(data.join(lost)).unwrap();
        follow(&dry_run(&fixture.url, &data), "");
        assert_eq!(hashkv(&disk(), &data.join("member/snap/db"), 0).unwrap().revision, last, "{name}");
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_forced_cluster_is_backed_up_with_its_raised_revision() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = BackupCluster::start(dir.path());
    fixture.cluster.put(0, "key", "before").await;
    fixture.wait_for_backup(0).await;
    (0..3).for_each(|index| fixture.cluster.kill(index));
    fixture.cluster.specs[0]
        .arguments
        .as_mut()
        .unwrap()
        .push("--force-new-cluster".to_owned());
    fixture.cluster.restart(0);
    fixture.cluster.put(0, "key", "after").await;
    fixture.wait_for_backup(0).await;
    let restored = fixture.restore("restored", Until::Newest).unwrap();
    assert!(restored.revision > lifecycle::REVISION_BUMP as i64);
    assert_eq!(restored, fixture.hash(0).await);
    // The other members may still run, so their history is not this cluster's to delete.
    let histories = backup::History::list_all(&backup::Target::open(&fixture.url).unwrap()).unwrap();
    let relation = histories.last().unwrap().parent().map(|link| link.relation);
    assert_eq!(relation, Some(backup::Relation::Restored));
}
