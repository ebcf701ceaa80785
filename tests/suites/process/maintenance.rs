//! Maintenance: compaction, corruption checks, the NOSPACE alarm, downgrades, and the guards of member additions.

use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::alarm_request::AlarmAction;
use api::pb::etcdserverpb::downgrade_request::DowngradeAction;
use bytes::Bytes;

use testkit::cluster::{Cluster, PUT, RANGE};
use testkit::member::MemberSpec;
use testkit::requests::{call, connect, http};
use testkit::wait::{WAIT_TIMEOUT, ensure, until};

const COMPACT: &str = "/etcdserverpb.KV/Compact";
const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";
const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
const DOWNGRADE: &str = "/etcdserverpb.Maintenance/Downgrade";

fn put(key: &str, value: Vec<u8>) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: value.into(),
        ..Default::default()
    }
}

fn range_at(revision: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::from_static(b"k"),
        revision,
        ..Default::default()
    }
}

#[tokio::test]
async fn periodic_compaction_removes_old_revisions() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).with(&["--auto-compaction-retention=1s"]).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    for _ in 0..3 {
        call::<pb::PutResponse>(&client, PUT, &put("k", vec![1])).await.expect("a put");
    }
    let check = async || {
        call::<pb::RangeResponse>(&client, RANGE, &range_at(2))
            .await
            .err()
            .ok_or("nothing was compacted")
    };
    let refused = until(check, || member.log_text()).await;
    assert_eq!(&*refused.message, "etcdserver: mvcc: required revision has been compacted");
    let kept: pb::RangeResponse = call(&client, RANGE, &range_at(4)).await.expect("the newest stays");
    assert_eq!(kept.kvs.len(), 1);
    assert!(member.log_text().contains("completed auto periodic compaction"));
    assert!(member.terminate().success());
}

/// The request timeout covers only the path through the Raft log, so a physical compaction may take longer.
#[tokio::test]
#[ignore = "long"]
async fn a_physical_compaction_outlasts_the_request_timeout() {
    let dir = tempfile::tempdir().expect("a directory");
    // The request timeout is 5 s plus two election timeouts.
    let mut spec = MemberSpec::new(dir.path()).with(&["--heartbeat-interval=10", "--election-timeout=100"]);
    spec.environment = vec![("GOFAIL_FAILPOINTS".into(), "compactBeforeSetFinishedCompact=sleep(6000)".into())];
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    for _ in 0..3 {
        call::<pb::PutResponse>(&client, PUT, &put("k", vec![1])).await.expect("a put");
    }
    let compact = pb::CompactionRequest {
        revision: 3,
        physical: true,
    };
    let response: pb::CompactionResponse = call(&client, COMPACT, &compact).await.expect("the result");
    assert_eq!(response.header.expect("a header").revision, 4);
    assert!(member.log_text().contains("finished scheduled compaction"));
    assert!(member.terminate().success());
}

/// Changes a value in the database of a stopped member, as a bad disk could.
fn corrupt_database(spec: &MemberSpec) {
    let path = spec.data.join("member/snap/db");
    let mut bytes = std::fs::read(&path).expect("the database can be read");
    let offsets: Vec<usize> = (0..bytes.len() - ORIGINAL_VALUE.len())
        .filter(|at| bytes[*at..].starts_with(ORIGINAL_VALUE.as_bytes()))
        .collect();
    assert!(!offsets.is_empty(), "the value is not in the file");
    for at in offsets {
        bytes[at..at + CORRUPT_VALUE.len()].copy_from_slice(CORRUPT_VALUE.as_bytes());
    }
    std::fs::write(&path, bytes).expect("the database can be written");
    // Otherwise the member would find the damage itself, and repair it.
    std::fs::remove_file(spec.data.join("member/checksums")).expect("the member keeps checksums");
}

const ORIGINAL_VALUE: &str = "what was written";
const CORRUPT_VALUE: &str = "what is read now";

/// Returns a cluster with one stopped follower whose database is corrupt, and that follower's index and ID.
async fn with_a_corrupt_member(dir: &std::path::Path, flags: &[(&'static str, &str)]) -> (Cluster, usize, u64) {
    let mut cluster = Cluster::start_with(dir, None, flags);
    cluster.put(0, "k", ORIGINAL_VALUE).await;
    let corrupt = (cluster.leader().await + 1) % 3;
    assert_eq!(cluster.get(corrupt, "k", false).await.as_deref(), Some(ORIGINAL_VALUE));
    // Hash commits the value to the database, so that replaying the WAL does not repair it.
    let _: pb::HashResponse = cluster
        .call(corrupt, "/etcdserverpb.Maintenance/Hash", &pb::HashRequest::default())
        .await;
    let id = cluster.status(corrupt).await.header.expect("a header").member_id;
    cluster.kill(corrupt);
    corrupt_database(&cluster.specs[corrupt]);
    (cluster, corrupt, id)
}

/// Callers repeat this, because the check needs a compaction that every member has hashed.
async fn write_and_compact(cluster: &mut Cluster) {
    let leader = cluster.leader().await;
    let _ = cluster.try_call::<pb::PutResponse>(leader, PUT, &put("other", vec![1])).await;
    let revision = cluster.status(leader).await.header.expect("a header").revision;
    let compact = pb::CompactionRequest { revision, physical: true };
    let _ = cluster.try_call::<pb::CompactionResponse>(leader, COMPACT, &compact).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
}

#[tokio::test]
async fn the_default_hash_check_reports_a_corrupt_member_and_stops_no_write() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut cluster, corrupt, id) = with_a_corrupt_member(dir.path(), &[("compact-hash-check-time", "200ms")]).await;
    cluster.restart(corrupt);
    let started = Instant::now();
    let leader = loop {
        assert!(started.elapsed() < WAIT_TIMEOUT, "no mismatch was counted");
        write_and_compact(&mut cluster).await;
        let leader = cluster.leader().await;
        let endpoint = format!("127.0.0.1:{}", cluster.specs[leader].client_port);
        // After the second one, an alarm for the first would have been applied.
        if crate::requests::metric(&endpoint, "quorate_hash_mismatches_total").expect("the counter") >= 2 {
            break leader;
        }
    };
    assert!(cluster.log(leader).contains(&format!(r#""member-ids":"{id:x}""#)));
    assert!(cluster.status(leader).await.errors.is_empty());
    cluster.put(leader, "k", "v").await;
}

#[tokio::test]
async fn an_enabled_hash_check_raises_the_alarm() {
    let dir = tempfile::tempdir().expect("a directory");
    let flags = [("compact-hash-check-time", "200ms"), ("feature-gates", "CompactHashCheck=true")];
    let (mut cluster, corrupt, id) = with_a_corrupt_member(dir.path(), &flags).await;
    cluster.restart(corrupt);
    let other = (corrupt + 1) % 3;
    let started = Instant::now();
    while cluster.status(other).await.errors.is_empty() {
        assert!(started.elapsed() < WAIT_TIMEOUT, "no alarm:\n{}", cluster.log(other));
        write_and_compact(&mut cluster).await;
    }
    assert_eq!(cluster.status(other).await.errors, [format!("memberID:{id}  alarm:CORRUPT")]);
    let rejected = cluster.try_call::<pb::PutResponse>(other, PUT, &put("k", vec![1])).await;
    assert!(rejected.unwrap_err().contains("etcdserver: corrupt cluster"));
}

#[tokio::test]
async fn initial_and_periodic_checks_detect_a_corrupt_member() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut cluster, corrupt, id) = with_a_corrupt_member(dir.path(), &[("corrupt-check-time", "500ms")]).await;
    // The initial check fails the member's startup.
    let environment = cluster.specs[corrupt].environment.clone();
    let gates = ("ETCD_FEATURE_GATES".to_owned(), "InitialCorruptCheck=true".to_owned());
    cluster.specs[corrupt].environment.push(gates);
    let refused = cluster.specs[corrupt].spawn().wait_for_exit(WAIT_TIMEOUT);
    assert_eq!(refused.code(), Some(1));
    let log = cluster.log(corrupt);
    assert!(log.contains("found data inconsistency with peers"), "{log}");
    // The periodic check raises the CORRUPT alarm.
    cluster.specs[corrupt].environment = environment;
    cluster.restart(corrupt);
    let other = (corrupt + 1) % 3;
    wait_for_alarm(&cluster, other).await;
    assert_eq!(cluster.status(other).await.errors, [format!("memberID:{id}  alarm:CORRUPT")]);
}

async fn wait_for_alarm(cluster: &Cluster, index: usize) {
    let check = async || ensure(!cluster.status(index).await.errors.is_empty(), "no alarm");
    until(check, || cluster.log(index)).await;
}

/// NOSPACE rejects writes until space is reclaimed and the alarm is disarmed.
#[tokio::test]
async fn a_full_member_raises_the_alarm() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).with(&["--quota-backend-bytes=400000"]).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let started = Instant::now();
    let full = loop {
        match call::<pb::PutResponse>(&client, PUT, &put("k", vec![0; 100_000])).await {
            Ok(_) => assert!(started.elapsed() < WAIT_TIMEOUT, "never full"),
            Err(status) => break status,
        }
    };
    assert_eq!(&*full.message, "etcdserver: mvcc: database space exceeded");
    // The alarm is already set when a rejected client checks.
    let get = pb::AlarmRequest::default();
    let raised: pb::AlarmResponse = call(&client, ALARM, &get).await.expect("the alarms");
    assert_eq!(raised.alarms.len(), 1, "{raised:?}");
    let small = call::<pb::PutResponse>(&client, PUT, &put("k", vec![1]))
        .await
        .expect_err("the alarm rejects writes");
    assert_eq!(&*small.message, "etcdserver: mvcc: database space exceeded");
    let delete = pb::DeleteRangeRequest {
        key: Bytes::from_static(b"k"),
        ..Default::default()
    };
    let deleted: pb::DeleteRangeResponse = call(&client, "/etcdserverpb.KV/DeleteRange", &delete)
        .await
        .expect("deletes are allowed");
    let compact = pb::CompactionRequest {
        revision: deleted.header.expect("a header").revision,
        physical: true,
    };
    let _: pb::CompactionResponse = call(&client, COMPACT, &compact).await.expect("a compaction");
    let defragment = pb::DefragmentRequest::default();
    let _: pb::DefragmentResponse = call(&client, "/etcdserverpb.Maintenance/Defragment", &defragment)
        .await
        .expect("the file shrinks");
    let disarm = pb::AlarmRequest {
        action: AlarmAction::Deactivate as i32,
        ..raised_alarm(&raised)
    };
    let disarmed: pb::AlarmResponse = call(&client, ALARM, &disarm).await.expect("the alarm is disarmed");
    assert_eq!(disarmed.alarms, raised.alarms);
    call::<pb::PutResponse>(&client, PUT, &put("k", vec![1]))
        .await
        .expect("writes are accepted again");
    assert!(member.terminate().success());
}

fn raised_alarm(raised: &pb::AlarmResponse) -> pb::AlarmRequest {
    pb::AlarmRequest {
        member_id: raised.alarms[0].member_id,
        alarm: raised.alarms[0].alarm,
        ..Default::default()
    }
}

/// An alarm that was proposed without a leader is raised once there is one, even without further writes.
#[tokio::test]
async fn a_lost_alarm_is_raised_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start_with(dir.path(), None, &[("quota-backend-bytes", "300000")]);
    cluster.put(0, "k", "v").await;
    let leader = cluster.leader().await;
    let (survivor, others) = ((leader + 1) % 3, [leader, (leader + 2) % 3]);
    for index in others {
        cluster.kill(index);
    }
    // No proposal can commit now, but the quota check is local.
    let endpoint = format!("127.0.0.1:{}", cluster.specs[survivor].client_port);
    let client = connect(&endpoint).await.expect("a connection");
    let refused = tokio::spawn(async move { call::<pb::PutResponse>(&client, PUT, &put("k", vec![0; 400_000])).await });
    let is_proposed = async || ensure(cluster.log(survivor).contains("raising alarm"), "no alarm is proposed");
    until(is_proposed, || cluster.log(survivor)).await;
    for index in others {
        cluster.restart(index);
    }
    cluster.leader().await;
    assert!(refused.await.expect("the task does not panic").is_err());
    wait_for_alarm(&cluster, survivor).await;
}

/// Enabling a downgrade lowers the cluster and storage versions. Cancelling it raises them again.
#[tokio::test]
#[ignore = "long"]
async fn versions_follow_a_downgrade_and_its_cancellation() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let request = |action: DowngradeAction, version: &str| pb::DowngradeRequest {
        action: action as i32,
        version: version.to_owned(),
    };
    wait_for_version(&member.endpoint, "3.7.0").await;
    let enable = request(DowngradeAction::Enable, "3.6");
    let enabled: pb::DowngradeResponse = call(&client, DOWNGRADE, &enable).await.expect("one version down");
    assert_eq!(enabled.version, "3.7");
    let again = call::<pb::DowngradeResponse>(&client, DOWNGRADE, &enable)
        .await
        .expect_err("a downgrade is in progress");
    assert_eq!(&*again.message, "etcdserver: cluster has a downgrade job in progress");
    wait_for_version(&member.endpoint, "3.6.0").await;
    let cancel = request(DowngradeAction::Cancel, "");
    let _: pb::DowngradeResponse = call(&client, DOWNGRADE, &cancel).await.expect("the downgrade is cancelled");
    wait_for_version(&member.endpoint, "3.7.0").await;
    assert!(member.terminate().success());
}

/// Waits until both the cluster version and the storage version are `version`.
async fn wait_for_version(endpoint: &str, version: &str) {
    let wanted = format!("\"etcdcluster\":\"{version}\",\"storage\":\"{version}\"");
    let check = async || {
        let response = http(endpoint, "GET /version HTTP/1.1").unwrap_or_default();
        if response.contains(&wanted) {
            Ok(())
        } else {
            Err(format!("not {wanted}: {response}"))
        }
    };
    until(check, String::new).await;
}

/// A voter counts toward the quorum before it starts, so adding one logs a warning. Learners do not count, and are
/// limited by `--max-learners`.
#[tokio::test]
async fn member_add_limits_learners_and_warns_about_voters() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).with(&["--max-learners=2"]).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let add = |port: u16, is_learner| pb::MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{port}")],
        is_learner,
    };
    for port in [1, 2] {
        let added = call::<pb::MemberAddResponse>(&client, MEMBER_ADD, &add(port, true)).await;
        added.expect("a learner");
    }
    let third = call::<pb::MemberAddResponse>(&client, MEMBER_ADD, &add(3, true)).await;
    assert_eq!(
        &*third.expect_err("the limit is two learners").message,
        "etcdserver: too many learner members in cluster"
    );
    assert!(!member.log_text().contains("all writes stop"));
    let added = call::<pb::MemberAddResponse>(&client, MEMBER_ADD, &add(4, false)).await;
    assert_eq!(added.expect("a voter").members.len(), 4);
    let log = member.log_text();
    let warning = log.lines().find(|line| line.contains("all writes stop until it has started"));
    assert!(warning.is_some_and(|line| line.contains("member add --learner")), "{log}");
}
