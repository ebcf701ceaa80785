//! Scenarios that cause log messages about membership, leadership, snapshots and peer TLS.

use std::path::Path;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

use super::members::put;
use crate::authority::Authority;
use crate::cluster::{Cluster, MEMBER_ADD, PUT, RANGE, Way, flags, named_plan, tell};
use crate::harness::Plan;
use crate::wait::{LIMIT, so, until};

const MEMBER_PROMOTE: &str = "/etcdserverpb.Cluster/MemberPromote";
const MEMBER_UPDATE: &str = "/etcdserverpb.Cluster/MemberUpdate";
const MEMBER_REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";

/// Adds a learner, promotes it, updates its peer URL and removes it.
pub async fn change_members(folder: &Path) {
    let mut cluster = Cluster::start(folder, None);
    cluster.leader().await;
    let mut plan = named_plan(folder, 3);
    // Only `*.log` files are checked. This member is left out, because it cannot log what happened before it joined.
    plan.log = folder.join("late.txt");
    let url = |plan: &Plan, host: &str| format!("http://{host}:{}", plan.peer_port);
    let known = cluster
        .plans
        .iter()
        .enumerate()
        .map(|(place, plan)| format!("m{place}={}", url(plan, "127.0.0.1")));
    let initial = known
        .chain([format!("m3={}", url(&plan, "127.0.0.1"))])
        .collect::<Vec<_>>()
        .join(",");
    let flags = flags(3, &plan, "http", &initial, "existing");
    tell(&mut plan, folder, 3, &flags, Way::Equals);
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec![url(&plan, "127.0.0.1")],
        is_learner: true,
    };
    let added: pb::MemberAddResponse = cluster.ask(0, MEMBER_ADD, &add).await;
    let id = added.member.expect("the member").id;
    let moved = pb::MemberUpdateRequest {
        id,
        peer_ur_ls: vec![url(&plan, "localhost")],
    };
    cluster.plans.push(plan);
    cluster.members.push(None);
    cluster.restart(3);
    let _: pb::MemberPromoteResponse = cluster.ask(0, MEMBER_PROMOTE, &pb::MemberPromoteRequest { id }).await;
    let _: pb::MemberUpdateResponse = cluster.ask(0, MEMBER_UPDATE, &moved).await;
    let _: pb::MemberRemoveResponse = cluster.ask(0, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
    let told = || (0..3).all(|place| cluster.log(place).contains("removed member"));
    until(async || so(told(), "not told of the removal"), || cluster.log(0)).await;
}

/// Runs a compaction hash check. Then the leader is paused, then stopped, which transfers leadership. Finally the
/// quorum is lost, and a read times out.
pub async fn freeze(folder: &Path) {
    let mut cluster = Cluster::start_with(folder, None, &[("compact-hash-check-time", "200ms")]);
    cluster.put(0, "k", "v").await;
    let compaction = pb::CompactionRequest {
        revision: 2,
        physical: true,
    };
    let _: pb::CompactionResponse = cluster.ask(0, "/etcdserverpb.KV/Compact", &compaction).await;
    let compared = || (0..3).any(|place| cluster.log(place).contains("finished compaction hash check"));
    until(async || so(compared(), "not compared"), || cluster.log(0)).await;
    let leader = cluster.leader().await;
    let signal = |name| cluster.members[leader].as_ref().expect("it runs").signal(name);
    let late = || cluster.log(leader).contains("failed to send out heartbeat");
    let begun = Instant::now();
    while !late() {
        assert!(begun.elapsed() < LIMIT, "never late:\n{}", cluster.log(leader));
        signal("-STOP");
        // Longer than two heartbeat intervals, and shorter than the election timeout.
        tokio::time::sleep(Duration::from_millis(400)).await;
        signal("-CONT");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let leader = cluster.leader().await;
    assert!(cluster.members[leader].take().expect("it runs").terminate().success());
    let next = cluster.leader().await;
    cluster.restart(leader);
    cluster.leader().await;
    cluster.kill(next);
    let last = cluster.leader().await;
    cluster.kill(3 - next - last);
    let alone = async || so(cluster.status(last).await.leader == 0, "it still has a leader");
    until(alone, || cluster.log(last)).await;
    let read = pb::RangeRequest {
        key: "k".into(),
        ..Default::default()
    };
    let answer = cluster.try_ask::<pb::RangeResponse>(last, RANGE, &read).await;
    assert!(answer.is_err_and(|error| error.contains("request timed out")));
}

/// Kills a follower and writes more than the Raft log retains. Returns the follower's index.
async fn miss_much(cluster: &mut Cluster) -> usize {
    let late = (cluster.leader().await + 1) % 3;
    cluster.kill(late);
    for _ in 0..40 {
        let _: pb::PutResponse = cluster.ask((late + 1) % 3, PUT, &put("k", 10)).await;
    }
    late
}

const SHORT_LOG: &[(&str, &str)] = &[("snapshot-count", "10"), ("snapshot-catchup-entries", "5")];

/// A lagging follower catches up from a snapshot.
pub async fn fall_behind(folder: &Path) {
    let mut cluster = Cluster::start_with(folder, None, SHORT_LOG);
    let late = miss_much(&mut cluster).await;
    cluster.restart(late);
    cluster.get(late, "k", false).await;
}

/// A follower crashes between receiving a snapshot and opening it, and recovers from it at the next start.
pub async fn die_between(folder: &Path) {
    let mut cluster = Cluster::start_with(folder, None, SHORT_LOG);
    let late = miss_much(&mut cluster).await;
    let dying = ("GOFAIL_FAILPOINTS".to_owned(), "applyBeforeOpenSnapshot=panic".to_owned());
    cluster.plans[late].environment.push(dying);
    cluster.restart(late);
    cluster.members[late].take().expect("it runs").ended(LIMIT);
    cluster.plans[late].environment.pop();
    cluster.restart(late);
    cluster.get(late, "k", false).await;
}

/// The database is rolled back to a state older than the last snapshot in the WAL, so startup fails.
pub async fn lose_database(folder: &Path) {
    let plan = Plan::new(folder).with(&["--snapshot-count=5"]);
    let database = plan.data.join("member/snap/db");
    let (first, plan) = tokio::task::spawn_blocking(move || (plan.start(), plan)).await.expect("it starts");
    assert!(first.terminate().success());
    let old = std::fs::read(&database).expect("a database");
    let (member, plan) = tokio::task::spawn_blocking(move || (plan.start(), plan)).await.expect("it starts");
    let client = crate::harness::connect(&member.endpoint).await.expect("a connection");
    while member.log_text().matches("saved snapshot to disk").count() < 2 {
        let done = crate::harness::call::<pb::PutResponse>(&client, PUT, &put("k", 10)).await;
        done.expect("a put");
    }
    assert!(member.terminate().success());
    std::fs::write(&database, old).expect("put back");
    assert!(!plan.spawn().ended(LIMIT).success());
}

/// Starts members whose certificate is valid only for `address`, and waits until each of `expected` is in some log.
async fn refuse(folder: &Path, address: &str, more: &[(&'static str, &str)], told: &[&str]) {
    let authority = Authority::new();
    authority.issue_for("member", &[address], vec![ServerAuth, ClientAuth], 1);
    let cluster = Cluster::start_with(folder, Some(authority), more);
    let is_told = |text: &&str| (0..3).any(|place| cluster.log(place).contains(text));
    let look = async || so(told.iter().all(is_told), "a line is missing");
    until(look, || cluster.log(0)).await;
}

pub async fn mistake_address(folder: &Path) {
    refuse(folder, "127.0.0.2", &[], &["x509: certificate is valid for"]).await;
}

pub async fn mistake_name(folder: &Path) {
    let name = [("peer-cert-allowed-hostname", "other.example")];
    // The rejected member logs the alert after the other has logged the rejection.
    let told = ["client certificate authentication failed", "remote error: tls: bad certificate"];
    refuse(folder, "127.0.0.1", &name, &told).await;
}
