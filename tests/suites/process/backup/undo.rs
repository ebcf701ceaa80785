//! `etcdctl history` and `etcdctl undo`, from the cluster and from its backup.

mod history;
mod model;

use std::process::{Command, Output};

use serde_json::{Value, json};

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

#[test]
fn an_import_waits_until_a_terminating_namespace_is_gone() {
    let (member, dir) = member_without_backup();
    let (shell, file) = (Shell(&member), dir.path().join("saved.db").display().to_string());
    shell.put_object("namespaces/shop", "Namespace", json!({}));
    shell.put_object("pods/shop/a", "Pod", json!({}));
    shell.ok(&format!("etcdctl snapshot save {file}; etcdctl del /registry/pods/shop/a"));
    shell.put_object("namespaces/shop", "Namespace", json!({"status": {"phase": "Terminating"}}));
    let import = format!("etcdctl snapshot import {file} --kubernetes-namespace=shop");
    shell.fails(&import, "wait until it is gone");
    assert!(
        shell
            .ok(&format!("etcdctl del /registry/namespaces/shop; {import}"))
            .contains("2 created")
    );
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

#[test]
fn a_plan_counts_the_many_keys_that_it_leaves() {
    let (member, _dir) = member_without_backup();
    let shell = Shell(&member);
    let plan = shell.ok("for n in $(seq 13); do etcdctl put k$n 1; done; etcdctl undo --prefix k --to=1");
    assert!(plan.matches("keep (").count() == 11 && plan.contains(" 3 more keys"), "{plan}");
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
