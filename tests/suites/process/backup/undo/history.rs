//! What a history covers, whose past it is, and which times it gives.

use std::process::Stdio;

use super::*;

#[tokio::test]
async fn only_the_clusters_own_history_is_its_past() {
    let mut fixture = BackupMember::new(&[]);
    let member = fixture.spec.start();
    let file = fixture.dir.path().join("saved.db").display().to_string();
    Shell(&member).ok(&format!(
        "etcdctl snapshot save {file}; for n in $(seq 9); do etcdctl put k $n; done"
    ));
    back_up(&member).await;
    assert!(member.terminate().success());

    let (flags, url) = (std::mem::take(&mut fixture.spec.extra), fixture.url.clone());
    fixture.spec.data = fixture.dir.path().join("founded again");
    let member = fixture.spec.start();
    Shell(&member).fails(
        &format!("etcdctl history k --backup={url}"),
        "of an earlier cluster with the same ID",
    );
    fixture.spec.data = fixture.dir.path().join("restored");
    Shell(&member).ok(&format!(
        "etcdutl snapshot restore {file} --data-dir={}",
        fixture.spec.data.display()
    ));
    assert!(member.terminate().success());

    fixture.spec.extra = flags;
    let member = fixture.spec.start();
    let shell = Shell(&member);
    let has_snapshot = || fixture.histories().get(1).is_some_and(|it| it.restorable().is_some());
    until(async || ensure(has_snapshot(), "no snapshot"), || member.log_text()).await;
    // A change has no time if the uploader was starved.
    let change = loop {
        let revision = shell.json("etcdctl put k good")["header"]["revision"].take();
        back_up(&member).await;
        let change = shell.json(&format!("etcdctl history k --since={revision}"))["changes"][0].take();
        if change["time"].is_string() {
            break change;
        }
    };
    shell.ok("etcdctl put k bad");
    back_up(&member).await;
    shell.follow(&format!("etcdctl undo k --to={}", change["time"]));
    assert_eq!(shell.value("k"), "good");
}

#[tokio::test]
async fn a_cluster_that_uploads_nothing_has_no_past_in_the_backup() {
    use age::secrecy::ExposeSecret as _;
    let (key, mut fixture) = (age::pq::Identity::generate(), BackupMember::new(&[]));
    let (identity, plain) = (fixture.dir.path().join("backup.key"), fixture.spec.extra.clone());
    fs::write(&identity, key.to_string().expose_secret()).unwrap();
    fixture.spec.extra.push(format!("--backup-recipients={}", key.to_public()));
    let member = fixture.spec.start();
    back_up(&member).await;
    assert!(member.terminate().success());
    fixture.spec.data = fixture.dir.path().join("founded again");
    fixture.spec.extra.clear();
    assert!(fixture.spec.start().terminate().success());
    // It sends no plain text to an encrypted target.
    fixture.spec.extra = plain;
    let member = fixture.spec.start();
    let history = format!("etcdctl history key --since=1h --identity={}", identity.display());
    Shell(&member).fails(&history, "has not begun its history");
}

#[tokio::test]
async fn what_a_restored_cluster_does_before_its_first_snapshot_is_neither_hidden_nor_dated() {
    for bump_revision in [1000, 0] {
        let mut fixture = BackupMember::new(&[]);
        let member = fixture.spec.start();
        let kept = back_up(&member).await;
        let lease = "etcdctl lease grant 1000";
        Shell(&member).ok(&format!(
            "for n in 1 2 3 4; do {lease}; done; for n in 1 2 3; do etcdctl put k lost; done"
        ));
        back_up(&member).await;
        assert!(member.terminate().success());
        fixture.restore_to(Until::Revision(kept), bump_revision);
        let flags = std::mem::take(&mut fixture.spec.extra);
        let member = fixture.spec.start();
        Shell(&member).ok("etcdctl put k new; etcdctl del k");
        if bump_revision > 0 {
            Shell(&member).compact();
        }
        assert!(member.terminate().success());
        fixture.spec.extra = flags;
        let member = fixture.spec.start();
        let has_snapshot = || fixture.histories().get(1).is_some_and(|it| it.restorable().is_some());
        until(async || ensure(has_snapshot(), "no snapshot"), || member.log_text()).await;
        let history = Shell(&member).json("etcdctl history k");
        match bump_revision {
            0 => assert_eq!(
                history["changes"][0],
                json!({"key": "k", "operation": "create", "revision": kept + 1, "time": null})
            ),
            _ => assert_eq!(history["period"]["gaps"][0]["isRestore"], false, "{history}"),
        }
    }
}

#[tokio::test]
async fn a_summary_counts_only_its_period() {
    let mut fixture = BackupMember::new(&[]);
    let flags = std::mem::take(&mut fixture.spec.extra);
    let member = fixture.spec.start();
    Shell(&member).ok("etcdctl put a/1 1; etcdctl put a/2 1; etcdctl compaction --physical 3");
    assert!(member.terminate().success());
    fixture.spec.extra = flags;
    let member = fixture.spec.start();
    back_up(&member).await;
    let summary = Shell(&member).json("etcdctl put a/3 1 >&2; etcdctl history --prefix a/ --summary");
    assert_eq!([&summary["period"]["after"], &summary["prefixes"][0]["changes"]], [3, 1]);
}

#[tokio::test]
async fn a_change_in_a_hole_of_the_backup_has_no_time() {
    let fixture = BackupMember::new(&[]);
    let member = fixture.spec.start();
    back_up(&member).await;
    let (shell, lost) = (Shell(&member), back_up(&member).await);
    let tip = fixture.histories()[0].tip();
    shell.ok("etcdctl lease grant 1000");
    until(
        async || ensure(fixture.histories()[0].tip() > tip, "it is behind"),
        || member.log_text(),
    )
    .await;
    let history = fixture.histories().remove(0);
    let is_lost = |it: &&::backup::SegmentObject| it.last <= tip && it.summary().unwrap().revision == lost;
    for segment in history.segments.iter().filter(is_lost) {
        fs::remove_file(fixture.dir.path().join(format!("target/{}/{}", history.name, segment.file))).unwrap();
    }
    let change = shell.json(&format!("etcdctl history key --since={lost}"))["changes"][0].take();
    assert_eq!([&change["revision"], &change["time"]], [&json!(lost), &Value::Null]);
}

#[tokio::test]
async fn a_user_other_than_root_can_name_the_backup() {
    let fixture = BackupMember::new(&[]);
    let member = fixture.spec.start();
    back_up(&member).await;
    let (shell, url) = (Shell(&member), &fixture.url);
    shell.ok("etcdctl put a 1; etcdctl put a 2");
    back_up(&member).await;
    shell.compact();
    shell.ok(
        "etcdctl user add root:secret; etcdctl user grant-role root root; etcdctl user add u:secret
         etcdctl role add r; etcdctl role grant-permission r read a; etcdctl user grant-role u r; etcdctl auth enable",
    );
    let count = |flags: &str| {
        shell.json(&format!("etcdctl --user=u:secret history a {flags}"))["changes"]
            .as_array()
            .unwrap()
            .len()
    };
    assert_eq!([count(""), count(&format!("--backup={url}"))], [0, 2]);
}

#[test]
fn a_history_needs_only_the_permission_to_read_its_keys() {
    let (member, _dir) = member_without_backup();
    let shell = Shell(&member);
    shell.ok("etcdctl put a/x/1 12; etcdctl put a/y 1; etcdctl put a/x/1 12345; etcdctl del a/y; etcdctl put b 1");
    shell.ok(
        "etcdctl user add root:secret; etcdctl user grant-role root root; etcdctl user add u:secret
              etcdctl role add r; etcdctl role grant-permission r read a/ --prefix; etcdctl user grant-role u r
              etcdctl auth enable",
    );
    let history = |options: &str| shell.ok(&format!("etcdctl --user=u:secret history --prefix a/ {options}"));
    let period = "This covers the changes after revision 3 and through 6.\n";
    assert_eq!(
        history("--since=4 --diff --until=99"),
        format!("4  update  a/x/1\n    - 12\n    + 12345\n5  delete  a/y\n    - 1\n{period}")
    );
    assert_eq!(
        history("--since=4 --deletions --values"),
        format!("5  delete  a/y\n    1\n{period}")
    );
    let summary: Value = serde_json::from_str(&history("--summary -w json")).unwrap();
    let totals = summary["prefixes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| json!([it["prefix"], it["changes"], it["netBytes"]]));
    assert_eq!(Value::from_iter(totals), json!([["a/", 2, 0], ["a/x/", 2, 10]]));
    shell.fails("etcdctl --user=u:secret history b", "permission denied");
    assert!(!shell.ok("etcdctl --user=root:secret undo b --delete-later").contains("secret"));
}

#[tokio::test]
async fn no_time_is_guessed_and_an_unreadable_segment_hides_only_times() {
    let mut fixture = BackupMember::new(&[]);
    let member = fixture.spec.start();
    back_up(&member).await;
    assert!(member.terminate().success());
    let flags = std::mem::take(&mut fixture.spec.extra);
    let member = fixture.spec.start();
    put(&member, b"unseen".to_vec()).await;
    assert!(member.terminate().success());
    fixture.spec.extra = flags;
    let member = fixture.spec.start();
    back_up(&member).await;
    let changes = || Shell(&member).json("etcdctl history key")["changes"].take();
    assert_eq!((&changes()[1]["revision"], &changes()[1]["time"]), (&json!(3), &Value::Null));
    for history in fixture.histories() {
        for segment in &history.segments {
            fs::write(
                fixture.dir.path().join(format!("target/{}/{}", history.name, segment.file)),
                "corrupt",
            )
            .unwrap();
        }
    }
    assert_eq!(changes().as_array().unwrap().len(), 3);
}

#[test]
fn a_history_fails_if_its_member_dies() {
    use std::io::Read as _;
    let (member, _dir) = member_without_backup();
    Shell(&member).ok("for n in $(seq 40); do head -c 1000000 /dev/zero | tr '\\0' x | etcdctl put big; done");
    let mut history = Command::new(testkit::member::etcd_binary().with_file_name("etcdctl"));
    history.args([
        "--endpoints",
        &member.endpoint,
        "--command-timeout=2s",
        "history",
        "big",
        "--values",
    ]);
    let mut history = history.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    history.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    drop(member);
    let output = history.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(!String::from_utf8(output.stdout).unwrap().contains("This covers"));
}
