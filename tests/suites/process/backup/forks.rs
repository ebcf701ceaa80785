//! `etcdutl recover` on a directory whose backup has gone on without it.

use super::*;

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
        restore(&disk(), &successor, log::nowhere).unwrap();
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
        let refusal = recover::recover(&disk(), &request, log::nowhere).unwrap_err().to_stderr(true);
        assert_eq!(
            refusal.contains("these directories hold writes that it lacks"),
            is_fork,
            "{refusal}"
        );

        // The operator can keep either side.
        let arguments = refusal.lines().find_map(|line| line.strip_prefix("  etcdutl snapshot restore "));
        let url = arguments.expect(&refusal).split(' ').next().unwrap();
        assert_eq!(fixture.restored_revision(url), Ok(successors_last));
        assert!(refusal.contains("add --ignore-backup"), "{refusal}");
        let options = recover::Options {
            ignores_backup: true,
            ..Default::default()
        };
        recover_with(&disk(), &request, &options, log::nowhere).unwrap();
        assert_eq!(hashkv(&disk(), &output.join("member/snap/db"), 0).unwrap().revision, last);
    }
}

#[tokio::test]
#[ignore = "long"]
async fn recover_notices_a_rollback_and_does_not_choose_among_unrelated_histories() {
    let fixture = BackupMember::new(&[]);
    let (data, early) = (&fixture.spec.data, fixture.dir.path().join("early"));
    let write = async || {
        let member = fixture.spec.start();
        let revision = back_up(&member).await;
        assert!(member.terminate().success());
        revision
    };
    let refusal = || {
        let request = Recover {
            data_dir: early.clone(),
            compare: Vec::new(),
            output_dir: None,
            bump_revision: 0,
        };
        recover::recover(&disk(), &request, log::nowhere).unwrap_err().to_stderr(true)
    };
    write().await;
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([data, &early])
            .status()
            .unwrap()
            .success()
    );
    assert!(refusal().contains("nothing is lost"));
    let last = write().await;
    assert!(refusal().contains("etcdutl snapshot restore file:"), "{}", refusal());

    // The same flags give a new cluster the same ID.
    fs::remove_dir_all(data).unwrap();
    let unrelated = write().await;
    let text = refusal();
    for expected in [
        "restore HISTORY",
        " && mv ",
        "which holds writes that they lack",
        "start the members as usual",
    ] {
        assert!(text.contains(expected), "{text}");
    }
    let urls = text.lines().filter_map(|line| line.trim().split_once(": from revision"));
    let revisions: Vec<_> = urls.map(|(url, _)| fixture.restored_revision(url)).collect();
    assert_eq!(revisions, [Ok(last), Ok(unrelated)]);
}

#[tokio::test]
#[ignore = "long"]
async fn recover_keeps_a_restored_directory_whose_backup_ends_before_the_restore() {
    let mut fixture = BackupMember::new(&[]);
    let member = fixture.spec.start();
    for _ in 0..20 {
        put(&member, b"before".to_vec()).await;
    }
    back_up(&member).await;
    assert!(member.terminate().success());

    let (restored, output) = (fixture.dir.path().join("restored"), fixture.dir.path().join("recovered"));
    let database = std::mem::replace(&mut fixture.spec.data, restored.clone()).join("member/snap/db");
    let url = format!("http://127.0.0.1:{}", fixture.spec.peer_port);
    let options = crate::disaster_recovery::restore_options(&database, &restored, 0, &format!("m0={url}"), url);
    restore(&disk(), &options, log::nowhere).unwrap();
    fixture.spec.extra.clear();
    let member = fixture.spec.start();
    let last = put(&member, b"after".to_vec()).await;
    assert!(member.terminate().success());

    fs::remove_dir_all(restored.join("member/wal")).unwrap();
    let request = Recover {
        data_dir: restored,
        compare: Vec::new(),
        output_dir: Some(output.clone()),
        bump_revision: 0,
    };
    let options = recover::Options {
        backup: Some(fixture.url.clone()),
        ..Default::default()
    };
    let report = recover_with(&disk(), &request, &options, log::nowhere).unwrap();
    assert!(report.contains("restores only a lower revision"), "{report}");
    assert_eq!(hashkv(&disk(), &output.join("member/snap/db"), 0).unwrap().revision, last);
}
