//! `etcdutl backup drill`, and `backup history` across histories.

use serde_json::{Value, json};

use super::*;

/// Whether it has succeeded, and its JSON.
fn backup_command(arguments: &[&str]) -> (bool, Value) {
    let mut command = std::process::Command::new(testkit::member::etcd_binary().with_file_name("etcdutl"));
    let output = command.arg("backup").args(arguments).args(["-w", "json"]).output().unwrap();
    let printed = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    (output.status.success(), printed)
}

fn assert_drill_fails(arguments: &[&str], problem: &str) {
    let (has_succeeded, report) = backup_command(&[&["drill"], arguments].concat());
    assert!(!has_succeeded && report["passed"] == false, "{report}");
    assert!(report["problems"].to_string().contains(problem), "{report}");
}

impl BackupMember {
    fn object(&self, file: &str) -> PathBuf {
        self.dir.path().join("target").join(self.histories()[0].name.to_string()).join(file)
    }
}

#[tokio::test]
async fn a_drill_passes_an_intact_backup_and_fails_at_a_hole_of_one_entry() {
    let fixture = BackupMember::new(&[]);
    let member = fixture.spec.start();
    back_up(&member).await;
    let (early, lost) = (back_up(&member).await, back_up(&member).await);
    back_up(&member).await;
    take_snapshot(&member).await;
    let last = back_up(&member).await;
    assert!(member.terminate().success());

    let to_early = format!("--to-revision={early}");
    for (point, revision) in [("--max-age=1d", last), (&to_early, early)] {
        let (has_succeeded, report) = backup_command(&["drill", &fixture.url, point]);
        assert!(has_succeeded && report["passed"] == true, "{report}");
        assert_eq!(report["restored"]["revision"], revision);
        assert!(report["evidence"].to_string().contains("the cluster's snapshot"), "{report}");
    }
    assert_eq!(
        backup_command(&["verify", &fixture.url]).1[0]["history"],
        fixture.histories()[0].name.to_string()
    );
    let is_old = async || ensure(!backup_command(&["drill", &fixture.url, "--max-age=1s"]).0, "it passes");
    until(is_old, String::new).await;
    assert_drill_fails(&[&fixture.url, "--max-age=1s"], "--max-age allows 1 s");

    let segments = fixture.histories().remove(0).segments;
    let segment = segments.iter().find(|it| it.summary().unwrap().revision == lost).unwrap();
    assert_eq!(segment.first, segment.last, "{segments:?}");
    fs::remove_file(fixture.object(&segment.file)).unwrap();
    assert_eq!(
        fixture.restored_revision(&fixture.url),
        Ok(last),
        "the hole precedes the newest snapshot"
    );
    assert_drill_fails(&[&fixture.url], &format!("the entries {0} to {0} are missing", segment.first));
    let text = tool("etcdutl", &["backup", "history", &fixture.url, "key", "--since=2"]);
    assert!(text.contains(&format!("{last}, ")), "{text}");
    assert_drill_fails(&[&format!("{}-absent", fixture.url)], "absent");
}

#[tokio::test]
async fn a_drill_fails_if_a_snapshot_does_not_follow_from_the_entries() {
    let mut snapshots = Vec::new();
    let fixtures = [BackupMember::new(&[]), BackupMember::new(&[])];
    for (value, fixture) in (0..).zip(&fixtures) {
        let member = fixture.spec.start();
        back_up(&member).await;
        let client = connect(&member.endpoint).await.unwrap();
        let applied = async || call::<pb::StatusResponse>(&client, "/etcdserverpb.Maintenance/Status", &()).await;
        while applied().await.unwrap().raft_applied_index < 30 {
            put(&member, vec![value]).await;
        }
        back_up(&member).await;
        take_snapshot(&member).await;
        assert!(member.terminate().success());
        snapshots.push(fixture.object(&fixture.histories()[0].snapshots.last().unwrap().file));
    }
    assert!(backup_command(&["drill", &fixtures[0].url]).0);
    fs::copy(&snapshots[1], &snapshots[0]).unwrap();
    assert_drill_fails(&[&fixtures[0].url], "other keys");
    assert_drill_fails(&[&fixtures[0].url, "--to-revision=5"], "other keys");
    fs::write(&snapshots[1], "a restore uses the previous snapshot").unwrap();
    assert_drill_fails(&[&fixtures[1].url], snapshots[1].file_name().unwrap().to_str().unwrap());
}

#[tokio::test]
async fn the_changes_before_a_restore_are_listed_once_and_those_that_it_discarded_are_not() {
    for bump_revision in [0, 1000] {
        let mut fixture = BackupMember::new(&[]);
        let member = fixture.spec.start();
        let mut kept = vec![back_up(&member).await, back_up(&member).await, back_up(&member).await];
        back_up(&member).await;
        back_up(&member).await;
        assert!(member.terminate().success());

        fixture.restore_to(Until::Revision(kept[2]), bump_revision);
        let member = fixture.spec.start();
        until(
            async || ensure(fixture.histories().len() == 2, "no new history"),
            || member.log_text(),
        )
        .await;
        kept.push(back_up(&member).await);
        assert!(member.terminate().success());

        let (_, rows) = backup_command(&["history", &fixture.url, "key"]);
        let revisions = Value::from_iter(rows.as_array().unwrap().iter().map(|row| row["revision"].clone()));
        assert_eq!(revisions, json!(kept), "{bump_revision}");
        let text = tool("etcdutl", &["backup", "history", &fixture.url, "other"]);
        assert!(text.contains("was restored") && text.contains("searched this period"), "{text}");
    }
}

#[tokio::test]
async fn the_changes_before_a_new_key_are_listed_if_the_old_key_is_given() {
    use age::secrecy::ExposeSecret as _;
    let mut fixture = BackupMember::new(&[]);
    let (mut identities, mut revisions, plain) = (Vec::new(), Vec::new(), fixture.spec.extra.clone());
    for name in ["old.key", "new.key"] {
        let (key, file) = (age::pq::Identity::generate(), fixture.dir.path().join(name));
        fs::write(&file, key.to_string().expose_secret()).unwrap();
        identities.push(format!("--identity={}", file.display()));
        fixture.spec.extra = [plain.clone(), vec![format!("--backup-recipients={}", key.to_public())]].concat();
        let member = fixture.spec.start();
        // Later changes have a time.
        let has_snapshot = || {
            fixture
                .histories()
                .get(identities.len() - 1)
                .is_some_and(|it| it.restorable().is_some())
        };
        until(async || ensure(has_snapshot(), "no snapshot"), || member.log_text()).await;
        revisions.extend([back_up(&member).await, back_up(&member).await]);
        assert!(member.terminate().success());
    }
    let (url, old, new) = (&*fixture.url, &*identities[0], &*identities[1]);
    let listed = |arguments: &[&str]| {
        let (has_succeeded, rows) = backup_command(&[&["history", url, "key", "--since=1h"], arguments].concat());
        assert!(has_succeeded);
        Vec::from_iter(rows.as_array().unwrap().iter().map(|row| row["revision"].as_i64().unwrap()))
    };
    assert_eq!(listed(&[old, new]), revisions);
    assert_eq!(
        listed(&[new]),
        revisions,
        "the first snapshot under the new key has the uncompacted ones"
    );
    assert!(tool("etcdutl", &["backup", "history", url, "key", new]).contains("an earlier history is not searched"));

    fs::write(fixture.object(&fixture.histories()[0].snapshots[0].file), "corrupt").unwrap();
    assert!(tool("etcdutl", &["backup", "history", url, "key", old, new]).contains("Error: "));
}

#[tokio::test]
async fn after_a_restore_lost_objects_are_reported_as_lost() {
    let mut fixture = BackupMember::new(&[]);
    let member = fixture.spec.start();
    back_up(&member).await;
    let (_, lost, _) = (back_up(&member).await, back_up(&member).await, back_up(&member).await);
    assert!(member.terminate().success());
    fixture.restore_to(Until::Newest, 1000);
    let member = fixture.spec.start();
    let has_snapshot = || fixture.histories().get(1).is_some_and(|it| it.restorable().is_some());
    until(async || ensure(has_snapshot(), "no snapshot"), || member.log_text()).await;
    assert!(member.terminate().success());
    let [parent, child] = <[_; 2]>::try_from(fixture.histories()).unwrap();
    let segment = parent.segments.iter().find(|it| it.summary().unwrap().revision == lost).unwrap();
    let (hole, aside) = (fixture.object(&segment.file), fixture.dir.path().join("aside"));
    fs::rename(&hole, &aside).unwrap();
    for url in [fixture.url.clone(), format!("{}/{}", fixture.url, parent.name)] {
        let text = tool("etcdutl", &["backup", "history", &url, "key"]);
        assert!(text.contains(&format!("changes after revision {} and through", lost - 1)), "{text}");
    }
    fs::rename(aside, hole).unwrap();
    // A recovery can also reach further than the parent's end.
    let end = parent.segments.iter().filter(|it| it.last > segment.last);
    end.for_each(|it| fs::remove_file(fixture.object(&it.file)).unwrap());
    let text = tool("etcdutl", &["backup", "history", &fixture.url, "key"]);
    assert!(text.contains(&format!("changes after revision {lost} and through")), "{text}");

    let files = child
        .snapshots
        .iter()
        .map(|it| &it.file)
        .chain(child.segments.iter().map(|it| &it.file));
    files.for_each(|file| fs::remove_file(fixture.dir.path().join(format!("target/{}/{file}", child.name))).unwrap());
    assert_drill_fails(&[&fixture.url], "which has no snapshot");
}
