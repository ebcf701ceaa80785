//! Forming a new cluster: with leftover data, and over links that only one end can open.

use std::path::Path;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

use crate::peer_identity::CAMPAIGN;
use testkit::certificates::TestCa;
use testkit::cluster::{Cluster, ConfigStyle, configure, flags, named_spec};
use testkit::member::MemberSpec;
use testkit::wait::WAIT_TIMEOUT;

const DEFAULT_URL: [&str; 2] = [
    "--initial-advertise-peer-urls=http://localhost:2380",
    "--initial-cluster=default=http://localhost:2380",
];

#[test]
fn the_data_of_an_unconfigured_member_does_not_pass_for_a_member_of_a_new_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut spec = MemberSpec::new(dir.path()).with(&DEFAULT_URL);
    spec.start().terminate();
    let own_url = format!("http://127.0.0.1:{}", spec.peer_port);
    let listed = format!(
        "--initial-cluster=default={own_url},other=http://127.0.0.1:{}",
        testkit::ports::free_port()
    );

    spec.extra = vec![listed.clone()];
    let mut refused = spec.spawn();
    assert_eq!(refused.wait_for_exit(WAIT_TIMEOUT).code(), Some(1));
    assert!(
        refused.log_text().contains("holds a cluster of one member"),
        "{}",
        refused.log_text()
    );

    let growing = vec![listed, "--initial-cluster-state=existing".to_owned()];
    let moved_alone = Vec::new();
    for legitimate in [growing, moved_alone, DEFAULT_URL.map(str::to_owned).to_vec()] {
        spec.extra = legitimate;
        spec.start().terminate();
    }
}

/// The others reject the connections of the last member, which has no certificate for client authentication.
fn cluster_whose_last_member_cannot_dial(dir: &Path) -> Cluster {
    let ca = TestCa::new();
    ca.issue_with_usages("member", &["127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    ca.issue("server", &["127.0.0.1"], ServerAuth, 2);
    let mut specs: Vec<MemberSpec> = (0..3).map(|index| named_spec(dir, index)).collect();
    let entry = |(index, spec): (usize, &MemberSpec)| format!("m{index}=https://127.0.0.1:{}", spec.peer_port);
    let initial = specs.iter().enumerate().map(entry).collect::<Vec<_>>().join(",");
    for (index, certificate) in ["member", "member", "server"].into_iter().enumerate() {
        let mut flags = flags(index, &specs[index], "https", &initial, "new");
        flags.extend(ca.mtls_flags(certificate));
        configure(&mut specs[index], dir, index, &flags, ConfigStyle::Equals);
        specs[index].bootstrap_as_etcd();
    }
    Cluster {
        members: specs.iter().map(|spec| Some(spec.spawn())).collect(),
        specs,
        tls: Some(ca),
    }
}

#[tokio::test]
async fn a_member_that_cannot_dial_joins_a_new_cluster_but_not_again_without_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = cluster_whose_last_member_cannot_dial(dir.path());
    cluster.put(2, "key", "value").await;
    for index in 0..2 {
        assert_eq!(cluster.get(index, "key", false).await.as_deref(), Some("value"));
    }
    cluster.kill(2);
    std::fs::remove_dir_all(&cluster.specs[2].data).unwrap();
    assert!(!cluster.specs[2].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    assert!(cluster.log(2).contains("has already been bootstrapped"), "{}", cluster.log(2));
}

#[tokio::test]
async fn a_member_does_not_confirm_itself_at_the_address_of_another() {
    let dir = tempfile::tempdir().unwrap();
    let mut spec = named_spec(dir.path(), 0);
    let port = spec.peer_port;
    let absent = testkit::ports::free_port();
    let initial = format!("m0=http://127.0.0.1:{port},m1=http://localhost:{port},m2=http://127.0.0.1:{absent}");
    let flags = flags(0, &spec, "http", &initial, "new");
    configure(&mut spec, dir.path(), 0, &flags, ConfigStyle::Equals);
    spec.bootstrap_as_etcd();
    let member = spec.spawn();
    // One poll of its peers can fail by chance. The member polls several times between two campaigns.
    testkit::wait::wait_for_log(&member, CAMPAIGN, 3).await;
    assert!(spec.data.join("member/unconfirmed").exists());
}

/// Its next start would take that snapshot for the one that a restore writes.
#[tokio::test]
#[ignore = "long"]
async fn no_disk_snapshot_precedes_the_first_election() {
    let dir = tempfile::tempdir().unwrap();
    let mut spec = crate::peer_identity::unstarted(dir.path(), 3).specs.remove(0);
    spec.bootstrap_as_etcd();
    spec.arguments.as_mut().unwrap().push("--snapshot-count=1".to_owned());
    testkit::wait::wait_for_log(&spec.spawn(), CAMPAIGN, 2).await;
    let files = std::fs::read_dir(spec.data.join("member/snap")).unwrap();
    assert_eq!(files.map(|file| file.unwrap().file_name()).collect::<Vec<_>>(), ["db"]);
}
