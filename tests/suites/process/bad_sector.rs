//! A sector that the disk cannot read, in a page that a salvage does not need.

use std::process::Command;

use testkit::cluster::Cluster;
use testkit::member::{MemberSpec, etcd_binary};
use testkit::volume::Volume;

#[tokio::test]
#[ignore = "needs a loop device"]
async fn needs_loop_an_unreadable_root_page_stops_neither_recover_nor_a_salvage() {
    let dir = tempfile::tempdir().unwrap();
    let volume = Volume::open(&dir.path().join("volume"), 400 << 20).unwrap();
    let mut spec = MemberSpec::new(dir.path());
    spec.data = dir.path().join("volume/data");
    let (data, mut cluster) = (
        spec.data.clone(),
        Cluster {
            members: vec![None],
            specs: vec![spec],
            tls: None,
        },
    );
    for value in ["old", "new"] {
        cluster.members[0] = Some(cluster.specs[0].start());
        cluster.put(0, "key", value).await;
        cluster.members[0].take().unwrap().terminate();
    }
    let database = data.join("member/snap/db");
    let (bytes, page) = (std::fs::read(&database).unwrap(), rustix::param::page_size());
    let field = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap());
    let (_txid, root) = (field(64), field(32)).max((field(page + 64), field(page + 32)));
    assert!(volume.break_sector(&database, root * page as u64 / 4096).unwrap());

    let mut recover = Command::new(etcd_binary().with_file_name("etcdutl"));
    let output = recover
        .args(["recover", "--data-dir"])
        .arg(&data)
        .arg("--output-dir")
        .arg(dir.path().join("new"))
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("No acknowledged write is lost"),
        "{output:?}"
    );
    cluster.members[0] = Some(cluster.specs[0].start());
    assert_eq!(cluster.get(0, "key", false).await.as_deref(), Some("new"));
    drop(cluster);
    volume.unmount().unwrap();
}
