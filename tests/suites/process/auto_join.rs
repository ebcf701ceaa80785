//! `--auto-join`: members that keep one configuration while they form a cluster, join it, or lose their data.

use std::fs;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use api::pb::etcdserverpb as pb;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

use testkit::certificates::TestCa;
use testkit::cluster::{Cluster, ConfigStyle, MEMBER_LIST, configure, flags, named_spec};
use testkit::member::MemberSpec;
use testkit::requests::http;
use testkit::wait::{WAIT_TIMEOUT, ensure, until, wait_for_log};

/// Member `index` lists the first `listed[index]` members. None is running yet.
pub(crate) fn configured(dir: &Path, listed: &[usize], extra: &[(&'static str, String)]) -> Cluster {
    let mut specs: Vec<MemberSpec> = (0..listed.len()).map(|index| named_spec(dir, index)).collect();
    let entry = |(index, spec): (usize, &MemberSpec)| format!("m{index}=http://127.0.0.1:{}", spec.peer_port);
    let entries: Vec<String> = specs.iter().enumerate().map(entry).collect();
    for (index, spec) in specs.iter_mut().enumerate() {
        let mut flags = flags(index, spec, "http", &entries[..listed[index]].join(","), "new");
        flags.extend(["auto-join", "auto-join-insecure"].map(|name| (name, "true".to_owned())));
        flags.extend_from_slice(extra);
        configure(spec, dir, index, &flags, ConfigStyle::Equals);
    }
    Cluster {
        members: specs.iter().map(|_| None).collect(),
        specs,
        tls: None,
    }
}

/// Waits until the cluster consists of `count` started voters, none of them `former`.
pub(crate) async fn wait_for_voters(cluster: &Cluster, count: usize, former: u64) {
    let check = async || {
        let list: pb::MemberListResponse = cluster.call(0, MEMBER_LIST, &pb::MemberListRequest::default()).await;
        let is_voter =
            |member: &pb::Member| !member.is_learner && !member.client_ur_ls.is_empty() && member.id != former;
        let is_complete = list.members.len() == count && list.members.iter().all(is_voter);
        ensure(is_complete, "").map_err(|_| format!("{:?}", list.members))
    };
    until(check, || cluster.log(count - 1)).await;
}

const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";

fn damage_wal(wal: &Path, text: &str) {
    let path = wal.join(FIRST_SEGMENT);
    let bytes = fs::read(&path).unwrap();
    let at = bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap();
    fs::File::options()
        .write(true)
        .open(path)
        .unwrap()
        .write_all_at(b"#", at as u64)
        .unwrap();
}

pub(crate) async fn wait_for_line(cluster: &Cluster, index: usize, text: &str) {
    wait_for_log(cluster.members[index].as_ref().unwrap(), text, 1).await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_member_that_loses_its_disk_or_its_wal_returns_under_a_new_id() {
    let dir = tempfile::tempdir().unwrap();
    let flags = [("auto-join", "true")];
    let ca = TestCa::new();
    ca.issue_with_usages("member", &["localhost", "127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    let mut cluster = Cluster::start_with(dir.path(), Some(ca), &flags);
    cluster.put(0, "first key", "value").await;
    wait_for_voters(&cluster, 3, 0).await;
    let former = cluster.status(2).await.header.unwrap().member_id;
    cluster.kill(2);
    fs::remove_dir_all(&cluster.specs[2].data).unwrap();
    cluster.restart(2);
    wait_for_voters(&cluster, 3, former).await;
    assert_eq!(cluster.get(2, "first key", false).await.as_deref(), Some("value"));

    let former = cluster.status(1).await.header.unwrap().member_id;
    cluster.kill(1);
    let wal = cluster.specs[1].data.join("member/wal");
    damage_wal(&wal, "first key");
    cluster.restart(1);
    wait_for_voters(&cluster, 3, former).await;
    assert_eq!(cluster.get(1, "first key", false).await.as_deref(), Some("value"));
    assert!(wal.join("damaged").join(FIRST_SEGMENT).exists());

    cluster.kill(1);
    fs::remove_dir_all(&wal).unwrap();
    cluster.restart(1);
    wait_for_line(&cluster, 1, "damaged again within 24 hours of a repair").await;
    assert!(!wal.with_file_name("quarantine").exists(), "the WAL could not be put back");
}

#[tokio::test]
#[ignore = "long"]
async fn a_cluster_grows_from_one_member_to_three_and_replaces_its_founder() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = configured(dir.path(), &[1, 3, 3], &[]);
    cluster.restart(0);
    cluster.put(0, "key", "value").await;
    (1..3).for_each(|index| cluster.restart(index));
    wait_for_voters(&cluster, 3, 0).await;
    assert_eq!(cluster.get(2, "key", false).await.as_deref(), Some("value"));

    let former = cluster.status(0).await.header.unwrap().member_id;
    cluster.kill(0);
    fs::remove_dir_all(&cluster.specs[0].data).unwrap();
    cluster.restart(0);
    assert_eq!(cluster.get(0, "key", true).await.as_deref(), Some("value"));
    wait_for_voters(&cluster, 3, former).await;

    let former = cluster.status(0).await.header.unwrap().member_id;
    cluster.kill(0);
    fs::remove_dir_all(cluster.specs[0].data.join("member/wal")).unwrap();
    cluster.restart(0);
    wait_for_voters(&cluster, 3, former).await;
}

#[tokio::test]
async fn a_running_member_with_a_damaged_wal_keeps_its_id_and_can_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = configured(dir.path(), &[3, 3, 3], &[("scrub-interval", "100ms".to_owned())]);
    (0..3).for_each(|index| cluster.restart(index));
    cluster.put(2, "first key", "value").await;
    let id = cluster.status(2).await.header.unwrap().member_id;
    let wal = cluster.specs[2].data.join("member/wal");
    let is_written = || {
        fs::read(wal.join(FIRST_SEGMENT)).unwrap()[..1 << 20]
            .windows(9)
            .any(|it| it == b"first key")
    };
    until(async || ensure(is_written(), "the WAL lacks the key"), || cluster.log(2)).await;
    damage_wal(&wal, "first key");
    wait_for_line(&cluster, 2, "repaired this member's WAL").await;
    assert!(!wal.join(FIRST_SEGMENT).exists());

    cluster.kill(2);
    cluster.restart(2);
    assert_eq!(cluster.get(2, "first key", false).await.as_deref(), Some("value"));
    assert_eq!(cluster.status(2).await.header.unwrap().member_id, id);
}

#[tokio::test]
async fn two_empty_members_of_three_wait_and_stay_live() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = configured(dir.path(), &[3, 3, 3], &[]);
    let metrics = format!("127.0.0.1:{}", MemberSpec::new(dir.path()).client_port);
    cluster.specs[0]
        .arguments
        .as_mut()
        .unwrap()
        .push(format!("--listen-metrics-urls=http://{metrics}"));
    (0..2).for_each(|index| cluster.restart(index));
    wait_for_line(&cluster, 0, "these members may have data: m2").await;
    assert!(http(&metrics, "GET /livez HTTP/1.1").unwrap().contains("200 OK"));
    assert!(
        http(&metrics, "GET /readyz HTTP/1.1")
            .unwrap()
            .contains("waiting to join a cluster")
    );
    let client = format!("127.0.0.1:{}", cluster.specs[0].client_port);
    assert!(http(&client, "GET /health?serializable=true HTTP/1.1").unwrap().contains("200 OK"));
    let diagnostics = http(&client, "GET /diagnostics?starting=true HTTP/1.1").unwrap();
    assert!(diagnostics.contains("may have data: m2"), "{diagnostics}");
    assert!(!cluster.specs[0].data.join("member").exists());

    cluster.restart(2);
    wait_for_voters(&cluster, 3, 0).await;
    cluster.put(2, "key", "value").await;
    for index in 0..2 {
        cluster.kill(index);
        fs::remove_dir_all(&cluster.specs[index].data).unwrap();
        fs::remove_file(&cluster.specs[index].log).unwrap();
    }
    (0..2).for_each(|index| cluster.restart(index));
    for index in 0..2 {
        wait_for_line(&cluster, index, "the voters [m0, m1] have no data").await;
        assert!(
            !cluster.log(index).contains("waiting to join a cluster: "),
            "{}",
            cluster.log(index)
        );
        assert!(!cluster.specs[index].data.join("member").exists());
    }
    assert_eq!(cluster.get(2, "key", true).await.as_deref(), Some("value"));
}

#[tokio::test]
async fn a_waiting_member_asks_systemd_for_more_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = configured(dir.path(), &[3, 3, 3], &[]);
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    cluster.specs[0].shell = Some(format!("export NOTIFY_SOCKET='{}'", path.display()));
    cluster.restart(0);
    let mut message = [0; 4096];
    while !String::from_utf8_lossy(&message).contains("these members may have data: m1, m2;") {
        socket.recv(&mut message).expect("a message comes");
        assert!(
            message.starts_with(b"EXTEND_TIMEOUT_USEC="),
            "{}",
            String::from_utf8_lossy(&message)
        );
    }
}

#[tokio::test]
#[ignore = "long"]
async fn no_empty_cluster_forms_beside_a_backup() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    fs::create_dir(&backup).unwrap();
    let mut cluster = configured(dir.path(), &[1], &[("backup-to", format!("file://{}", backup.display()))]);
    cluster.restart(0);
    cluster.put(0, "key", "value").await;
    let has_history = || fs::read_dir(&backup).unwrap().flatten().any(|entry| entry.path().is_dir());
    until(async || ensure(has_history(), "no history"), || cluster.log(0)).await;
    cluster.members[0].take().unwrap().terminate();
    fs::remove_dir_all(&cluster.specs[0].data).unwrap();
    cluster.restart(0);
    let member_dir = cluster.specs[0].data.join("member");
    let address = format!("127.0.0.1:{}", cluster.specs[0].client_port);
    let waits_because = async |reason: &str| {
        let diagnostics = http(&address, "GET /diagnostics?starting=true HTTP/1.1").unwrap_or_default();
        assert!(!member_dir.exists(), "a cluster has formed:\n{}", cluster.log(0));
        if diagnostics.contains(reason) { Ok(()) } else { Err(diagnostics) }
    };
    until(async || waits_because("--in-place --from-backup=file://").await, || cluster.log(0)).await;

    // A second reason shows that the member has checked again, instead of forming a cluster after its warning.
    fs::rename(&backup, dir.path().join("moved")).unwrap();
    fs::write(&backup, "not a directory").unwrap();
    until(async || waits_because("cannot be listed").await, || cluster.log(0)).await;
}

#[test]
fn auto_join_needs_peer_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = MemberSpec::new(dir.path()).with(&["--auto-join"]).spawn();
    assert_eq!(member.wait_for_exit(WAIT_TIMEOUT).code(), Some(1));
    assert!(member.log_text().contains("--auto-join-insecure"), "{}", member.log_text());
}

#[test]
fn auto_join_refuses_a_peer_url_without_tls_despite_certificates() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), TestCa::new());
    ca.issue_with_usages("member", &["127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    let mut spec = MemberSpec::new(dir.path()).with(&["--auto-join"]);
    let certificates = ca.mtls_flags("member").into_iter().filter(|(name, _)| name.starts_with("peer-"));
    spec.extra.extend(certificates.map(|(name, value)| format!("--{name}={value}")));
    let mut member = spec.spawn();
    assert_eq!(member.wait_for_exit(WAIT_TIMEOUT).code(), Some(1));
    assert!(member.log_text().contains("needs https peer URLs"), "{}", member.log_text());
}

/// The leader could not verify such an applicant, and would send it the database in plain text.
#[tokio::test]
async fn a_certificate_for_the_peer_port_admits_no_member_at_a_url_without_tls() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), TestCa::new());
    ca.issue_with_usages("member", &["127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    let certificates = ca.mtls_flags("member").into_iter().filter(|(name, _)| name.starts_with("peer-"));
    let mut extra: Vec<_> = certificates.collect();
    extra.extend(["auto-join", "auto-join-insecure"].map(|name| (name, "true".to_owned())));
    let cluster = Cluster::start_with(dir.path(), Some(ca), &[("auto-join", "true")]);
    cluster.put(0, "key", "value").await;

    let mut spec = named_spec(dir.path(), 3);
    let entry = |(index, spec): (usize, &MemberSpec)| format!("m{index}=https://127.0.0.1:{},", spec.peer_port);
    let voters: String = cluster.specs.iter().enumerate().map(entry).collect();
    let listed = format!("{voters}m3=http://127.0.0.1:{}", spec.peer_port);
    extra.extend(flags(3, &spec, "http", &listed, "existing"));
    configure(&mut spec, dir.path(), 3, &extra, ConfigStyle::Equals);
    wait_for_log(&spec.spawn(), "needs --auto-join-insecure at the leader", 1).await;
    let list: pb::MemberListResponse = cluster.call(0, MEMBER_LIST, &pb::MemberListRequest::default()).await;
    assert_eq!(list.members.len(), 3);
}
