//! `etcdctl history` and `etcdctl undo`, from the cluster and from its backup.

use std::collections::BTreeMap;
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};
use world::{Rng as _, SplitMix};

use super::*;

/// Runs command lines as a shell reads them, so that a test can paste a printed one.
struct Shell<'m>(&'m Member);

impl Shell<'_> {
    fn run(&self, line: &str) -> Output {
        let programs = testkit::member::etcd_binary().with_file_name("");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        let mut shell = Command::new("bash");
        shell
            .args(["-ec", line])
            .env("PATH", path)
            .env("ETCDCTL_ENDPOINTS", &self.0.endpoint);
        shell.output().unwrap()
    }

    fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn fails(&self, line: &str, problem: &str) {
        let output = self.run(line);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && text.contains(problem), "{line}: {text}");
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} -w json"))).unwrap()
    }

    fn value(&self, key: &str) -> String {
        self.ok(&format!("etcdctl get --print-value-only -- {key}")).trim_end().to_owned()
    }

    fn revision(&self) -> i64 {
        self.json("etcdctl get none")["header"]["revision"].as_i64().unwrap()
    }

    fn compact(&self) {
        self.ok(&format!("etcdctl compaction --physical {}", self.revision()));
    }

    /// Runs a command, and then the last one that it has printed.
    fn follow(&self, line: &str) -> String {
        self.ok(last_command(&self.ok(line)))
    }

    fn put_object(&self, key: &str, kind: &str, mut object: Value) {
        (object["apiVersion"], object["kind"]) = (json!("v1"), json!(kind));
        self.ok(&format!("etcdctl put /registry/{key} '{object}'"));
    }
}

fn last_command(output: &str) -> &str {
    output
        .lines()
        .rfind(|line| line.starts_with("  etcdctl undo"))
        .unwrap_or_else(|| panic!("{output}"))
}

fn member_without_backup() -> (Member, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (MemberSpec::new(dir.path()).start(), dir)
}

#[test]
fn an_undo_writes_one_key_and_prints_its_continuation_and_its_reverse() {
    let (member, _dir) = member_without_backup();
    let shell = Shell(&member);
    let key = r"$'-it\'s\xff\x1b'";
    shell.ok(&format!(r"etcdctl put -- {key} good; etcdctl put -- {key}-canary 1"));
    shell.ok(&format!(r"etcdctl put -- {key} $'bad\x1b[2J'; etcdctl put -- {key}-canary 2"));
    let plan = shell.ok(&format!("etcdctl undo -- {key}"));
    assert!(plan.contains("    - bad\\x1b[2J\n    + good\n") && !plan.contains('\x1b'), "{plan}");
    assert_eq!(shell.revision(), 5, "a plan writes nothing");
    let done = shell.ok(last_command(&plan));
    assert_eq!([shell.value(key), shell.value(&format!("{key}-canary"))], ["good", "2"]);
    assert!(shell.ok(last_command(&plan)).contains("1 already equal"));
    assert_eq!(shell.revision(), 6, "a repeat writes nothing");
    shell.follow(last_command(&done));
    assert_eq!(shell.value(key), "bad\x1b[2J");
    shell.fails(last_command(&plan), "skip (changed meanwhile)");

    shell.fails("etcdctl undo k --yes", "--plan-revision");
    shell.fails("etcdctl undo k --yes --plan-revision=5 --to=5m", "another plan each time");
    shell.fails("etcdctl undo k --to=", "expected a revision");
    shell.fails("etcdctl undo k", "there is no change to undo after revision 1");
    shell.fails("etcdctl history k --since=1h", "only a backup has times");
    shell.compact();
    shell.fails(
        "etcdctl undo k --to=3",
        "revision 3 is compacted, and the member has no --backup-to",
    );
    let history = shell.ok("etcdctl history --prefix '' --since=7");
    assert!(
        history.starts_with("This covers the changes after revision 7 and through 7.\nEarlier"),
        "{history}"
    );
}

#[test]
fn the_readme_shows_real_output() {
    let (member, _dir) = member_without_backup();
    let shell = Shell(&member);
    shell.ok("etcdctl put /app/replicas 30; etcdctl put /app/replicas 0");
    let output = shell.ok("etcdctl undo /app/replicas");
    let sample = format!("$ etcdctl undo /app/replicas\n{output}```");
    assert!(include_str!("../../../../README.md").contains(&sample), "{sample}");
}

#[test]
fn on_a_terminal_an_undo_writes_only_after_a_yes() {
    let (member, _dir) = member_without_backup();
    let shell = Shell(&member);
    shell.ok(r"etcdctl put k $'C:\temp'; etcdctl put k 'C:\temp'");
    for (answer, value) in [("", r"C:\temp"), ("no", r"C:\temp"), ("y", "C:\temp")] {
        let output = shell.ok(&format!("echo {answer} | script -qec 'etcdctl undo k' /dev/null"));
        assert!(
            output.contains("- C:\\temp\r\n    + C:\temp\r\n") && output.contains("[y/N]"),
            "{output}"
        );
        assert_eq!(shell.value("k"), value);
    }
}

#[test]
fn long_work_shows_progress_only_on_a_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _dir) = member_without_backup();
    let (shell, dir) = (Shell(&member), dir.path().display());
    // The examination takes two seconds.
    shell.run(&format!("script -qc 'etcdctl doctor' {dir}/screen; etcdctl doctor &>{dir}/file"));
    let [screen, file] = ["screen", "file"].map(|name| fs::read_to_string(format!("{dir}/{name}")).unwrap());
    assert!(
        screen.contains("\r\x1b[Kexamining the cluster: ") && screen.contains(" s\r\x1b[K"),
        "{screen}"
    );
    assert!(file.contains("voter") && !file.contains('\x1b'), "{file}");
}

#[test]
fn the_dependents_of_an_owned_object_return_after_it() {
    let (member, _dir) = member_without_backup();
    let shell = Shell(&member);
    for (uid, owners) in [("c", json!([{"uid": "b"}])), ("b", json!([{"uid": "a"}])), ("a", json!([]))] {
        shell.put_object(
            &format!("things/shop/{uid}"),
            "Thing",
            json!({"metadata": {"uid": uid, "ownerReferences": owners}}),
        );
    }
    assert!(
        !shell
            .follow("etcdctl del --prefix /registry/; etcdctl undo --prefix /registry/")
            .contains("has an owner")
    );
    let kvs = shell.json("etcdctl get --prefix /registry/")["kvs"].take();
    assert_eq!([0, 1, 2].map(|at| kvs[at]["mod_revision"].clone()), [6, 6, 7]);
    let plan = shell.ok("etcdctl del --prefix /registry/; etcdctl undo /registry/things/shop/b");
    assert!(plan.contains("has an owner that this plan does not create"), "{plan}");

    for name in ["shop/web", "other/web"] {
        shell.put_object(
            &format!("services/specs/{name}"),
            "Service",
            json!({"spec": {"clusterIP": "10.0.0.9"}}),
        );
    }
    let plan =
        shell.ok("etcdctl del /registry/services/specs/shop/web; etcdctl undo /registry/services/specs/shop/web");
    assert!(
        plan.contains("10.0.0.9, which /registry/services/specs/other/web has now"),
        "{plan}"
    );
}

#[test]
fn a_plan_names_earlier_deletions_and_its_reverse_spares_later_writes() {
    let (member, _dir) = member_without_backup();
    let shell = Shell(&member);
    shell.ok("etcdctl put a/unrelated 1; etcdctl del a/unrelated");
    shell.ok("for n in 1 2 3; do etcdctl put a/$n 1; done; for n in 1 2 3; do etcdctl del a/$n; done");
    shell.fails("etcdctl undo a/", "add --prefix");
    shell.fails("etcdctl history a/1 --since=-3h", "expected a revision");
    let plan = shell.ok("etcdctl undo --prefix a/");
    assert!(plan.contains("To get 2 more of the deleted keys back, add --to=6."), "{plan}");
    let plan = shell.ok("etcdctl undo --prefix a/ --to=6");
    let done = shell.ok(&format!("etcdctl put a/meanwhile 1; {}", last_command(&plan)));
    assert_eq!(shell.ok("etcdctl put a/other 1; etcdctl get --prefix a/").matches("a/").count(), 5);
    assert!(shell.ok(last_command(&done)).contains("keep (differs from --from) a/meanwhile"));
    shell.follow(last_command(&done));
    assert_eq!(shell.ok("etcdctl get --prefix a/"), "a/meanwhile\n1\na/other\n1\n");
    shell.compact();
    assert!(
        shell
            .ok("etcdctl del a/other; etcdctl undo --prefix a/")
            .contains("only the last change")
    );
}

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

#[test]
fn a_printed_command_writes_nothing_in_another_cluster() {
    let clusters = ["a", "z"].map(|key| {
        let started = member_without_backup();
        Shell(&started.0).ok(&format!("etcdctl put {key} 1; etcdctl put {key} 2"));
        started
    });
    let [planned, other] = clusters.each_ref().map(|(member, _)| Shell(member));
    other.fails(last_command(&planned.ok("etcdctl undo --prefix ''")), "not those of the plan");
    assert_eq!(other.revision(), 3);
}

#[test]
fn an_import_and_an_undo_doubt_an_encrypted_value() {
    let (member, dir) = member_without_backup();
    let (shell, file, key) = (
        Shell(&member),
        dir.path().join("saved.db").display().to_string(),
        "/registry/secrets/shop/a",
    );
    shell.ok(&format!(
        "etcdctl put {key} k8s:enc:aescbc:v1:old:...; etcdctl snapshot save {file}; etcdctl del {key}"
    ));
    let import = format!("etcdctl snapshot import {file} --kubernetes-namespace=shop");
    shell.fails(&import, "add --allow-unused-encryption-key");
    assert!(
        shell
            .ok(&format!("etcdctl undo {key} --allow-unused-encryption-key"))
            .contains("waited for a finalizer")
    );
    assert!(shell.ok(&format!("{import} --allow-unused-encryption-key")).contains("1 created"));
    shell.fails(&format!("truncate --size=-32 {file}; {import}"), "add --skip-hash-check");
    shell.ok(&format!("{import} --skip-hash-check"));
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

#[test]
fn the_guards_hold_under_a_longer_prefix_and_a_plan_tells_of_hidden_changes() {
    let (member, _dir) = member_without_backup();
    let shell = Shell(&member);
    for (other, key) in [
        ("configmaps/x/a", "secrets/x/a"),
        ("ex.com/bs/x/a", "ex.com/as/x/a"),
        ("ex.com/ds/a", "ex.com/cs/a"),
    ] {
        for prefix in ["/registry", "/one/registry"]
            .into_iter()
            .take(if key.contains("/x/") { 2 } else { 1 })
        {
            shell.ok(&format!(
                "for key in {key} {other}; do etcdctl put {prefix}/$key k8s:enc:aescbc:v1:k:...; done"
            ));
            shell.fails(
                &format!("etcdctl del {prefix}/{key}; etcdctl undo {prefix}/{key}"),
                "which no current value",
            );
        }
    }
    shell.put_object("two/namespaces/shop", "Namespace", json!({"status": {"phase": "Terminating"}}));
    shell.put_object("two/pods/shop/a", "Pod", json!({}));
    shell.fails(
        "etcdctl del /registry/two/pods/shop/a; etcdctl undo /registry/two/pods/shop/a",
        "is terminating",
    );

    for (label, password, is_told) in [(1, "old", false), (2, "old", false), (3, "new", true)] {
        shell.put_object(
            "secrets/y/a",
            "Secret",
            json!({"metadata": {"labels": {"n": label}}, "data": {"p": password}}),
        );
        assert_eq!(
            shell.ok("etcdctl undo /registry/secrets/y/a").contains("hidden data differs too"),
            is_told
        );
    }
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
        fixture.spec.data = fixture.dir.path().join("restored");
        let options = Restore {
            bump_revision,
            mark_compacted: bump_revision > 0,
            ..restore_options(&fixture.url, &fixture.spec.data, Until::Revision(kept))
        };
        restore(&disk(), &options, etcdutl::log_nowhere).unwrap();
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

#[test]
fn taking_an_undo_back_spares_a_key_that_has_registered_again() {
    let (member, _dir) = member_without_backup();
    let shell = Shell(&member);
    let register = "etcdctl put a/node 1 --lease=$(etcdctl lease grant 1000 | cut -d ' ' -f 2)";
    let done = shell.follow(&format!(
        "{register}; etcdctl put a/k 1; etcdctl del --prefix a/; etcdctl undo --prefix a/"
    ));
    shell.follow(&format!("{register}; {}", last_command(&done)));
    assert_eq!(shell.ok("etcdctl get --prefix a/"), "a/node\n1\n");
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

#[test]
fn a_plan_counts_the_many_keys_that_it_leaves() {
    let (member, _dir) = member_without_backup();
    let shell = Shell(&member);
    let plan = shell.ok("for n in $(seq 13); do etcdctl put k$n 1; done; etcdctl undo --prefix k --to=1");
    assert!(plan.matches("keep (").count() == 11 && plan.contains(" 3 more keys"), "{plan}");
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
fn later_and_leased_keys_change_only_on_request_and_no_lease_is_dropped() {
    let (member, _dir) = member_without_backup();
    let shell = Shell(&member);
    let grant = || shell.json("etcdctl lease grant 1000")["ID"].as_i64().unwrap();
    let (lease, revoked) = (grant(), grant());
    shell.ok(&format!(
        "etcdctl put a/lock 1 --lease={lease:x}; etcdctl put a/gone 1 --lease={revoked:x}"
    ));
    shell.ok(&format!(
        "etcdctl put a/held 1; etcdctl put a/held 2 --lease={lease:x}; etcdctl put a/later 1"
    ));
    shell.ok(&format!("etcdctl del a/lock; etcdctl lease revoke {revoked:x}"));
    let state = || {
        let kvs = shell.json("etcdctl get --prefix a/")["kvs"].as_array().unwrap().clone();
        Vec::from_iter(kvs.iter().map(|kv| kv["lease"].as_i64().unwrap_or(0)))
    };
    assert!(
        shell
            .follow("etcdctl undo --prefix a/ --to=4")
            .contains("a/held keeps its present lease")
    );
    assert_eq!((shell.value("a/held"), state()), ("1".to_owned(), vec![lease, 0]));
    let plan = shell.ok("etcdctl undo --prefix a/ --to=4 --delete-later --recreate-leased");
    shell.fails(last_command(&plan), "skip (lease expired) a/gone");
    assert_eq!((shell.value("a/lock"), state()), ("1".to_owned(), vec![lease, lease]));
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
async fn a_namespace_returns_from_the_backup_to_before_its_deletion_began() {
    let fixture = BackupMember::new(&[]);
    let member = fixture.spec.start();
    back_up(&member).await;
    let shell = Shell(&member);
    let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let claim = json!({"metadata": {"ownerReferences": [{"uid": "set"}]}, "spec": {"volumeName": "disk"}});
    shell.put_object("namespaces/shop", "Namespace", json!({}));
    shell.put_object("persistentvolumeclaims/shop/data", "PersistentVolumeClaim", claim);
    shell.put_object("statefulsets/shop/db", "StatefulSet", json!({"metadata": {"uid": "set"}}));
    shell.put_object("secrets/shop/plain", "Secret", json!({"data": {"password": "c2VjcmV0"}}));
    shell.ok("etcdctl put /registry/secrets/shop/tls k8s:enc:aescbc:v1:old:...");
    shell.ok("etcdctl put /registry/secrets/other/tls k8s:enc:aescbc:v1:new:...");
    let before = shell.revision();
    shell.put_object("namespaces/shop", "Namespace", deleted.clone());
    shell.ok(
        "for kind in secrets statefulsets persistentvolumeclaims; do etcdctl del --prefix /registry/$kind/shop/; done",
    );
    shell.put_object("namespaces/shop", "Namespace", deleted);
    let undo = "etcdctl undo --kubernetes-namespace shop";
    shell.fails(undo, "/registry/namespaces/shop is terminating, so");
    shell.fails("etcdctl undo /registry/secrets/shop/plain", "is terminating");
    shell.ok("etcdctl del /registry/namespaces/shop; etcdctl del /registry/secrets/other/none");
    back_up(&member).await;
    take_snapshot(&member).await;
    back_up(&member).await;
    shell.compact();

    let history =
        |options: &str| shell.ok(&format!("etcdctl history --kubernetes-namespace shop --since=1h {options}"));
    assert_eq!(history("--deletions").matches("  delete  /registry/").count(), 5);
    assert!(history("--values").contains("(encrypted at rest under aescbc:v1:old"));
    assert_eq!(
        ["--values --diff", "--values --show-secrets"].map(|it| history(it).contains("c2VjcmV0")),
        [false, true]
    );
    shell.fails(&format!("{undo} --to={}", before + 1), "choose an earlier point");
    shell.fails(undo, "which no current value of /registry/secrets/ uses");
    shell.ok(&format!("{undo} --allow-unused-encryption-key --controllers-stopped"));
    shell.ok("etcdctl put /registry/secrets/other/tls2 k8s:enc:aescbc:v1:old:...");
    shell.fails(undo, "then add --controllers-stopped");
    let plan = shell.json(&format!("{undo} --controllers-stopped"));
    assert_eq!(plan["toRevision"], before);
    assert!(plan["warnings"].to_string().contains("the volume disk of"), "{plan}");
    let done = shell.json(plan["command"].as_str().unwrap());
    let written = Vec::from_iter(done["results"].as_array().unwrap().iter().map(|it| it["key"].as_str().unwrap()));
    let order = [
        "namespaces/shop",
        "secrets/shop/plain",
        "statefulsets/shop/db",
        "persistentvolumeclaims/shop/data",
        "secrets/shop/tls",
    ];
    assert_eq!(written, order.map(|key| format!("/registry/{key}")));
    shell.fails(undo, "the namespace exists");
    shell.put_object(
        "pods/shop/doomed",
        "Pod",
        json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
    );
    let doomed = "/registry/pods/shop/doomed";
    let plan = shell.ok(&format!("etcdctl del {doomed}; etcdctl undo {doomed} --to={}", shell.revision()));
    assert!(plan.contains("it will not stay"), "{plan}");
    shell.put_object("app/secrets/login", "Config", json!({"token": "c2VjcmV0"}));
    assert!(
        !shell
            .ok("etcdctl history /registry/app/secrets/login --values")
            .contains("c2VjcmV0")
    );
}

#[tokio::test]
async fn an_object_returns_to_before_a_change_of_more_than_its_status_or_to_a_time() {
    let fixture = BackupMember::new(&[]);
    let member = fixture.spec.start();
    back_up(&member).await;
    let (shell, key) = (Shell(&member), "/registry/pods/shop/web");
    // A change has no time if the uploader was starved.
    let changes = loop {
        let since = shell.revision() + 1;
        for (image, ready) in [(1, false), (1, true), (2, true), (2, false), (2, true)] {
            shell.put_object(
                "pods/shop/web",
                "Pod",
                json!({"spec": {"image": image}, "status": {"ready": ready}}),
            );
            back_up(&member).await;
        }
        let changes = shell.json(&format!("etcdctl history {key} --since={since}"))["changes"].take();
        if changes.as_array().unwrap().iter().all(|change| change["time"].is_string()) {
            break changes;
        }
        assert!(since < 30, "{changes}");
    };
    assert_eq!(
        shell.json(&format!("etcdctl undo {key}"))["toRevision"],
        changes[2]["revision"].as_i64().unwrap() - 1
    );
    let time = changes[0]["time"].as_str().unwrap();
    shell.follow(&format!("etcdctl undo {key} --to={time}"));
    assert!(shell.value(key).contains(r#""image":1"#) && shell.value(key).contains("false"));
    let since = shell.json(&format!("etcdctl history {key} --since={}", changes[3]["time"]));
    assert_eq!(since["changes"][0], changes[3]);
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

#[derive(Clone, Debug, PartialEq)]
struct Stored {
    value: String,
    lease: i64,
}

#[derive(Default)]
struct Model {
    /// Each has its revision, its key, and what it stores unless it is a deletion.
    changes: Vec<(i64, String, Option<Stored>)>,
    /// The one that exists, or 0.
    lease: i64,
}

impl Model {
    fn state(&self, revision: i64) -> BTreeMap<&str, &Stored> {
        let changes = self.changes.iter().filter(|change| change.0 <= revision);
        let last = BTreeMap::from_iter(changes.map(|(_, key, value)| (&**key, value.as_ref())));
        last.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }

    fn delete(&mut self, revision: i64, selects: impl Fn(&str, &Stored) -> bool) {
        let keys = self.state(i64::MAX).into_iter().filter(|(key, stored)| selects(key, stored));
        self.changes
            .extend(Vec::from_iter(keys.map(|(key, _)| (revision, key.to_owned(), None))));
    }

    fn change(&mut self, shell: &Shell<'_>, rng: &mut SplitMix) {
        let (key, value) = (format!("m/{}/{}", rng.below(2), rng.below(3)), rng.below(1 << 30).to_string());
        let revision = |line: String| shell.json(&line)["header"]["revision"].as_i64().unwrap();
        match rng.below(8) {
            0 => self.delete(revision(format!("etcdctl del --prefix {}", &key[..4])), |it, _| it[..4] == key[..4]),
            1 if self.lease != 0 => {
                let lease = std::mem::take(&mut self.lease);
                self.delete(revision(format!("etcdctl lease revoke {lease:x}")), |_, stored| {
                    stored.lease == lease
                });
            }
            choice => {
                if self.lease == 0 {
                    self.lease = shell.json("etcdctl lease grant 100000")["ID"].as_i64().unwrap();
                }
                let lease = if choice < 4 { self.lease } else { 0 };
                let revision = revision(format!("etcdctl put {key} {value} --lease={lease:x}"));
                self.changes.push((revision, key, Some(Stored { value, lease })));
            }
        }
    }

    fn check_state(&self, shell: &Shell<'_>) {
        let kvs = shell.json("etcdctl get --prefix m/")["kvs"].take();
        let leases = kvs.as_array().into_iter().flatten().map(|kv| kv["lease"].as_i64().unwrap_or(0));
        assert!(leases.eq(self.state(i64::MAX).values().map(|stored| stored.lease)), "{kvs}");
    }

    fn check_history(&self, shell: &Shell<'_>, since: i64, options: &str) {
        let history = shell.json(&format!("etcdctl history --prefix m/ --values --since={since} {options}"));
        assert_eq!(
            [&history["period"]["after"], &history["period"]["through"]],
            [since - 1, shell.revision()]
        );
        assert!(
            history["period"]["gaps"]
                .as_array()
                .unwrap()
                .iter()
                .all(|gap| gap["isRestore"] == true),
            "{history}"
        );
        let listed = history["changes"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| json!([it["revision"], it["key"], (it["operation"] != "delete").then(|| &it["value"][0])]));
        let expected = self.changes.iter().filter(|change| change.0 >= since);
        let expected =
            expected.map(|(revision, key, stored)| json!([revision, key, stored.as_ref().map(|it| &it.value)]));
        assert_eq!(Value::from_iter(listed), Value::from_iter(expected));
    }

    /// Another client writes between the plan and its confirmation, and the first attempt is killed.
    fn check_undo(&mut self, shell: &Shell<'_>, rng: &mut SplitMix, to: i64, options: &str) {
        let recreates = rng.below(2) == 0;
        let flags = format!("--delete-later --recreate-leased={recreates} --to={to} {options}");
        let plan = shell.json(&format!("etcdctl undo --prefix m/ {flags}"));
        let (seen, command) = (plan["planRevision"].as_i64().unwrap(), plan["command"].as_str().unwrap());
        self.change(shell, rng);
        let changed = shell.revision();
        shell.run(&format!("timeout -s KILL 0.{:03} {command}", 1 + rng.below(60)));
        // The second run is a supervisor's retry.
        for _ in 0..2 {
            shell.run(command);
        }
        let (then, planned, now) = (self.state(to), self.state(seen), self.state(changed));
        let keys = std::collections::BTreeSet::from_iter(then.keys().chain(planned.keys()).copied());
        let value = |stored: Option<&&Stored>| stored.map(|it| it.value.clone());
        let differing = Vec::from_iter(keys.into_iter().filter(|key| value(then.get(key)) != value(planned.get(key))));
        assert_eq!(plan["steps"].as_array().unwrap().len(), differing.len());
        let write = |key: &str| {
            let Some(then) = then.get(key) else { return Some(None) };
            let lease = match planned.get(key).map_or(0, |it| it.lease) {
                0 if then.lease == 0 || recreates && then.lease == self.lease => then.lease,
                0 => return None,
                held => held,
            };
            Some(Some(Stored {
                lease,
                value: then.value.clone(),
            }))
        };
        let untouched = differing.into_iter().filter(|key| planned.get(key) == now.get(key));
        let mut writes = Vec::from_iter(untouched.filter_map(|key| Some((changed + 1, key.to_owned(), write(key)?))));
        assert_eq!(shell.revision(), changed + i64::from(!writes.is_empty()));
        // The order within the transaction is the plan's.
        writes.sort_by_key(|write| plan["steps"].as_array().unwrap().iter().position(|step| step["key"] == write.1));
        self.changes.extend(writes);
        self.check_state(shell);
        self.check_history(shell, changed.min(seen + 1), options);
    }
}

#[tokio::test]
async fn histories_are_complete_and_undos_exact_across_compactions_restores_and_encryption() {
    use age::secrecy::ExposeSecret as _;
    for seed in 1..=std::env::var("QUORATE_UNDO_SEEDS").map_or(2, |count| count.parse().unwrap()) {
        let (key, mut rng, mut model) = (age::pq::Identity::generate(), SplitMix(seed), Model::default());
        let mut fixture = BackupMember::new(&[&format!("--backup-recipients={}", key.to_public())]);
        let identity = fixture.dir.path().join("backup.key");
        fs::write(&identity, key.to_string().expose_secret()).unwrap();
        let options = format!("--identity={}", identity.display());
        let mut restored_to = 0;
        for life in 1..=2 {
            let member = fixture.spec.start();
            let has_snapshot = || fixture.histories().get(life - 1).is_some_and(|it| it.restorable().is_some());
            until(async || ensure(has_snapshot(), "no snapshot"), || member.log_text()).await;
            let shell = Shell(&member);
            let start = back_up(&member).await;
            if life > 1 {
                let undo = |to: i64| format!("etcdctl undo --prefix '' --to={to} {options}");
                shell.ok(&undo(restored_to));
                shell.fails(&undo(restored_to + 1), "a restore has discarded");
            }
            for _ in 0..25 {
                let earlier = model
                    .changes
                    .get(rng.below(model.changes.len() as u64 + 1) as usize)
                    .map_or(start, |it| it.0);
                match rng.below(10) {
                    0 => {
                        back_up(&member).await;
                        shell.compact();
                    }
                    1 => take_snapshot(&member).await,
                    2 => model.check_history(&shell, earlier, &options),
                    3 => model.check_undo(&shell, &mut rng, earlier, &options),
                    _ => model.change(&shell, &mut rng),
                }
            }
            // The restore loses the changes after this revision.
            let kept = back_up(&member).await;
            let lost = shell.json("etcdctl put m/0/0 lost")["header"]["revision"].as_i64().unwrap();
            model.changes.push((
                lost,
                "m/0/0".to_owned(),
                Some(Stored {
                    value: "lost".to_owned(),
                    lease: 0,
                }),
            ));
            back_up(&member).await;
            shell.compact();
            model.check_history(&shell, 2, &options);
            shell.fails("etcdctl history --prefix m/ --since=1h", "is not read");
            assert!(member.terminate().success());
            restored_to = kept;
            model.changes.retain(|change| change.0 <= kept);
            fixture.spec.data = fixture.dir.path().join(format!("restored {life}"));
            let url = ::backup::with_identity(&fixture.url, identity.to_str().unwrap());
            let restored = Restore {
                bump_revision: 1000,
                mark_compacted: true,
                ..restore_options(&url, &fixture.spec.data, Until::Revision(kept))
            };
            restore(&disk(), &restored, etcdutl::log_nowhere).unwrap();
        }
    }
}
