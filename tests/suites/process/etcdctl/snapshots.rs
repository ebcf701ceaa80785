//! `etcdctl snapshot save` and `snapshot import`.

use std::os::unix::fs::FileTypeExt as _;
use std::process::{Child, Command};

use testkit::member::{MemberSpec, Signal};

use super::{begin, run};

fn handles_sigterm(process: &Child) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
    u64::from_str_radix(caught.trim(), 16).unwrap() & 1 << (Signal::TERM.as_raw() - 1) != 0
}

#[test]
fn an_unfinished_snapshot_leaves_the_earlier_file_and_no_other() {
    let member_dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(member_dir.path()).start();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snapshot.db");
    std::fs::write(&file, "earlier").unwrap();
    let count_files = || std::fs::read_dir(dir.path()).unwrap().count();
    member.freeze();
    for (timeout, is_interrupted) in [("--command-timeout=100ms", false), ("--command-timeout=1h", true)] {
        let mut saving = begin(member, &["snapshot", "save", "--dial-timeout=0", timeout, file.to_str().unwrap()]);
        if is_interrupted {
            while !handles_sigterm(&saving) {
                assert_eq!(saving.try_wait().unwrap(), None);
            }
            assert_eq!(count_files(), 2);
            Command::new("kill").arg(saving.id().to_string()).status().unwrap();
        }
        assert!(!saving.wait().unwrap().success());
        assert_eq!((count_files(), std::fs::read(&file).unwrap()), (1, b"earlier".to_vec()));
    }
}

#[test]
fn a_snapshot_replaces_only_a_regular_file() {
    let (member_dir, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let member = MemberSpec::new(member_dir.path()).start();
    let (status, error) = run(&member, &["snapshot", "save", &format!("{}/", dir.path().display())]);
    assert!(status != Some(0) && error.contains("is a directory"), "{error}");
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);

    // Any user can create a pipe, so it stands for a device such as /dev/null.
    let pipe = dir.path().join("pipe");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
    let path = pipe.clone();
    let reader = std::thread::spawn(move || std::fs::read(path).unwrap());
    assert_eq!(run(&member, &["snapshot", "save", pipe.to_str().unwrap()]).0, Some(0));
    assert!(pipe.metadata().unwrap().file_type().is_fifo());
    assert!(!reader.join().unwrap().is_empty());
}

#[test]
fn a_snapshot_warns_only_without_a_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = testkit::cluster::Cluster::start(dir.path(), None);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(cluster.put(0, "key", "value"));
    let file = dir.path().join("snapshot.db");
    let warns = |cluster: &testkit::cluster::Cluster| {
        let saving = begin(cluster.members[0].as_ref().unwrap(), &["snapshot", "save", file.to_str().unwrap()]);
        let saved = saving.wait_with_output().unwrap();
        let errors = String::from_utf8_lossy(&saved.stderr);
        assert!(saved.status.success(), "{errors}");
        errors.contains("may lack acknowledged writes")
    };
    // On a busy machine, the confirmation can come too late.
    assert!((0..10).any(|_| !warns(&cluster)));
    [1, 2].into_iter().for_each(|index| cluster.kill(index));
    assert!(warns(&cluster));
}

#[test]
fn imports_missing_keys_and_overwrites_only_when_asked() {
    let dir = tempfile::tempdir().unwrap();
    let [backup, file] = ["backup", "before.db"].map(|name| dir.path().join(name).display().to_string());
    let member = MemberSpec::new(dir.path())
        .with(&[
            "--max-txn-ops=4",
            &format!("--backup-to={}", testkit::member::backup_target(backup.as_ref())),
        ])
        .start();
    let run = |arguments: &[&str]| {
        let output = begin(&member, arguments).wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for key in ["app/1", "app/2", "app/3", "app/4", "app/line\nbreak", "other"] {
        run(&["put", key, "old"]);
    }
    let namespace = r#"{"apiVersion":"v1","kind":"Namespace","status":{"phase":"Terminating"}}"#;
    run(&["put", "/registry/namespaces/shop", namespace]);
    let lease = run(&["lease", "grant", "600"]).split(' ').nth(1).unwrap().to_owned();
    run(&["put", "app/lock", "held", "--lease", &lease]);
    assert!(run(&["backup", "now"]).contains("restorable to revision 9"));
    assert!(run(&["backup", "status", "-w", "json"]).contains("\"snapshotRevision\":9"));
    let (disk, newest): (world::DynDisk, _) = (std::sync::Arc::new(world::OsDisk::default()), Default::default());
    etcdutl::export_backup(&disk, &format!("file://{backup}"), newest, file.as_ref(), etcdutl::log_nowhere).unwrap();
    run(&["lease", "revoke", &lease]);
    run(&["del", "", "--prefix"]);
    run(&["put", "app/1", "new"]);

    let import = |flags: &[&str]| run(&[&["snapshot", "import", &file, "--prefix=app/"], flags].concat());
    let values = || run(&["get", "", "--prefix", "--print-value-only"]);
    let too_late = ["snapshot", "import", &file, "--prefix=/registry/", "--kubernetes-namespace=shop"];
    for refused in [&too_late[..], &["backup", "verify"]] {
        assert!(!begin(&member, refused).wait().unwrap().success(), "{refused:?}");
    }
    let planned = import(&["--dry-run"]);
    assert!(
        planned.contains("create \"app/line\\nbreak\"") && planned.contains("skip (lease expired) app/lock"),
        "{planned}"
    );
    assert_eq!(values(), "new\n");
    assert!(import(&[]).contains("4 created, 1 kept with another value"));
    assert_eq!(values(), "new\nold\nold\nold\nold\n");
    assert!(import(&["--overwrite"]).contains("0 created, 1 overwritten, 4 already equal"));
    assert_eq!(values(), "old\n".repeat(5));

    let claim = r#"{"kind":"PersistentVolumeClaim","metadata":{"ownerReferences":[{"uid":"1"}]}}"#;
    run(&["put", "/registry/persistentvolumeclaims/db/data", claim]);
    run(&[
        "put",
        "/registry/statefulsets/db/db",
        r#"{"kind":"StatefulSet","metadata":{"uid":"1"}}"#,
    ]);
    run(&["snapshot", "save", &file]);
    run(&["del", "/registry/", "--prefix"]);
    let owned = ["snapshot", "import", &file, "--prefix=/registry/", "--kubernetes-namespace=db"];
    assert!(!begin(&member, &owned).wait().unwrap().success());
    let created = run(&[&owned[..], &["--controllers-stopped"]].concat());
    assert!(
        created.starts_with("create /registry/statefulsets/db/db\ncreate /registry/persistent"),
        "{created}"
    );
}
