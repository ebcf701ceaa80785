//! A member's files are closed to other local users, and hold no plaintext password.

use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::{Callers, start};
use testkit::member::MemberSpec;
use testkit::wait::until;

/// The example key of age's manual.
const RECIPIENT: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

/// `path` and everything under it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let children = std::fs::read_dir(path).into_iter().flatten();
    children
        .flat_map(|child| tree(&child.unwrap().path()))
        .chain([path.to_owned()])
        .collect()
}

#[tokio::test]
async fn data_backups_and_the_audit_log_are_private_under_any_umask() {
    let dir = tempfile::tempdir().unwrap();
    let [data, backups, audit] = ["data", "backups", "audit.log"].map(|name| dir.path().join(name));
    let mut spec = MemberSpec::new(dir.path()).with(&[
        &format!("--backup-to={}", testkit::member::backup_target(&backups)),
        &format!("--backup-recipients={RECIPIENT}"),
        &format!("--audit-log={}", audit.display()),
    ]);
    spec.shell = Some("umask 0".to_owned());
    let (member, Callers { root, .. }) = start(spec).await;
    until(async || root.call("quorate.v1.Backup/Snapshot", "{}").await, || member.log_text()).await;
    member.kill();
    let has_extension = |path: &Path, wanted: &str| path.extension().is_some_and(|found| found == wanted);
    assert!(
        tree(&backups).iter().any(|path| has_extension(path, "age")),
        "the backup is not encrypted"
    );
    // The operator has created the target's own directory.
    for path in [tree(&data), tree(&backups), tree(&audit)]
        .concat()
        .into_iter()
        .filter(|path| *path != backups)
    {
        let mode = path.metadata().unwrap().mode();
        // As in etcd, only their directory protects the `.snap` files. They hold no keys.
        assert!(mode & 0o077 == 0 || has_extension(&path, "snap"), "{mode:o} {}", path.display());
    }
}

#[tokio::test]
async fn the_wal_holds_no_password() {
    let dir = tempfile::tempdir().unwrap();
    let (_member, Callers { root, .. }) = start(MemberSpec::new(dir.path())).await;
    for method in ["Auth/UserAdd", "Auth/UserChangePassword", "Auth/Authenticate"] {
        root.succeed(method, r#"{"name":"carol","password":"planted"}"#).await;
    }
    let segment = dir.path().join("data/member/wal/0000000000000000-0000000000000000.wal");
    let mut bytes = Vec::new();
    std::fs::File::open(segment).unwrap().take(1 << 20).read_to_end(&mut bytes).unwrap();
    let text = String::from_utf8_lossy(&bytes);
    assert_eq!((text.matches("carol").count(), text.matches("planted").count()), (3, 0));
}
