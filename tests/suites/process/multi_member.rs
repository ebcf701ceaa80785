//! Clusters of several members, with and without mTLS: replication, failover, membership changes and leases.

use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

use testkit::certificates::TestCa;
use testkit::cluster::{
    Cluster, ConfigStyle, MEMBER_ADD, MEMBER_LIST, MEMBER_PROMOTE, MEMBER_REMOVE, MOVE_LEADER, PUT, RANGE, configure,
    flags, named_spec,
};
use testkit::member::MemberSpec;
use testkit::wait::{WAIT_TIMEOUT, ensure, until};

/// With the default, a pause of a second on a busy host moves the leader, or leaves it without a known successor.
const STABLE_LEADER: [(&str, &str); 1] = [("election-timeout", "5000")];

/// Writes through one member and reads through the others, while a follower crashes, the leader crashes, and the leader
/// shuts down.
async fn exercise(mut cluster: Cluster) {
    cluster.put(0, "first", "1").await;
    for index in [1, 2] {
        assert_eq!(
            cluster.get(index, "first", false).await.as_deref(),
            Some("1"),
            "read through m{index}"
        );
    }
    let list: pb::MemberListResponse =
        cluster.call(2, MEMBER_LIST, &pb::MemberListRequest { linearizable: true }).await;
    let mut names: Vec<&str> = list.members.iter().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["m0", "m1", "m2"]);
    assert!(
        list.members
            .iter()
            .all(|member| member.client_ur_ls.len() == 1 && !member.is_learner)
    );

    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    cluster.kill(follower);
    for number in 0..20 {
        cluster.put(third, &format!("without a follower {number}"), "x").await;
    }
    cluster.restart(follower);
    assert_eq!(cluster.get(follower, "without a follower 19", false).await.as_deref(), Some("x"));

    cluster.kill(leader);
    cluster.put(follower, "without the leader", "y").await;
    assert_eq!(cluster.get(third, "without the leader", false).await.as_deref(), Some("y"));
    cluster.restart(leader);
    assert_eq!(cluster.get(leader, "without the leader", false).await.as_deref(), Some("y"));

    let leader = cluster.leader().await;
    let stopped = cluster.members[leader].take().expect("the member is running").terminate();
    assert!(stopped.success(), "{stopped}");
    let next = cluster.leader().await;
    assert_ne!(next, leader, "leadership was transferred");
    assert!(
        cluster.log(leader).contains("leadership transfer finished"),
        "{}",
        cluster.log(leader)
    );
    cluster.put(next, "after the hand-over", "z").await;
    cluster.restart(leader);
    assert_eq!(cluster.get(leader, "after the hand-over", false).await.as_deref(), Some("z"));
    cluster.wait_for_convergence().await;
    // The members can agree on a version only once all of them are running again.
    for index in 0..3 {
        let check = async || {
            ensure(
                cluster.status(index).await.storage_version == "3.7.0",
                "no agreement on the version",
            )
        };
        until(check, || cluster.log(index)).await;
    }
}

#[tokio::test]
async fn three_members_survive_single_failures() {
    let dir = tempfile::tempdir().unwrap();
    exercise(Cluster::start_with(dir.path(), None, &STABLE_LEADER)).await;
}

#[tokio::test]
#[ignore = "long"]
async fn three_members_survive_single_failures_with_mtls() {
    let ca = TestCa::new();
    ca.issue_with_usages("member", &["localhost", "127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    let dir = tempfile::tempdir().unwrap();
    exercise(Cluster::start_with(dir.path(), Some(ca), &STABLE_LEADER)).await;
}

#[tokio::test]
async fn three_members_replicate_with_peer_auto_tls() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(dir.path(), None, &[("peer-auto-tls", "true")]);
    cluster.put(0, "encrypted", "yes").await;
    for index in 0..3 {
        assert_eq!(cluster.get(index, "encrypted", false).await.as_deref(), Some("yes"));
    }
    let list: pb::MemberListResponse = cluster.call(1, MEMBER_LIST, &pb::MemberListRequest::default()).await;
    assert!(list.members.iter().all(|member| member.peer_ur_ls[0].starts_with("https:")));
}

#[tokio::test]
#[ignore = "long"]
async fn a_learner_is_added_promoted_made_leader_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = named_spec(dir.path(), 0);
    let url = |spec: &MemberSpec| format!("http://127.0.0.1:{}", spec.peer_port);
    let first_flags = flags(0, &first, "http", &format!("m0={}", url(&first)), "new");
    configure(&mut first, dir.path(), 0, &first_flags, ConfigStyle::Equals);
    let mut second = named_spec(dir.path(), 1);
    let initial = format!("m0={},m1={}", url(&first), url(&second));
    let second_flags = flags(1, &second, "http", &initial, "existing");
    configure(&mut second, dir.path(), 1, &second_flags, ConfigStyle::Separate);
    let mut cluster = Cluster {
        members: vec![Some(first.spawn()), None],
        specs: vec![first, second],
        tls: None,
    };
    cluster.put(0, "before", "1").await;

    let add = |url: String| pb::MemberAddRequest {
        peer_ur_ls: vec![url],
        is_learner: true,
    };
    let refused = cluster
        .try_call::<pb::MemberAddResponse>(0, MEMBER_ADD, &add("nonsense".to_owned()))
        .await;
    assert!(refused.unwrap_err().contains("given member URLs are invalid"));
    let added: pb::MemberAddResponse = cluster.call(0, MEMBER_ADD, &add(url(&cluster.specs[1]))).await;
    let id = added.member.expect("the member").id;
    assert_eq!(added.members.len(), 2);
    let again = cluster
        .try_call::<pb::MemberAddResponse>(0, MEMBER_ADD, &add(url(&cluster.specs[1])))
        .await;
    let again = again.unwrap_err();
    // A member ID derives from the peer URLs and the time in seconds, so a request in the same second gets the same ID.
    assert!(
        again.contains("Peer URLs already exists") || again.contains("member ID already exist"),
        "{again}"
    );
    let promote = pb::MemberPromoteRequest { id };
    let early = cluster.try_call::<pb::MemberPromoteResponse>(0, MEMBER_PROMOTE, &promote).await;
    assert!(
        early
            .unwrap_err()
            .contains("can only promote a learner member which is in sync with leader")
    );

    cluster.restart(1);
    assert!(cluster.status(1).await.is_learner);
    assert_eq!(cluster.get(1, "before", true).await.as_deref(), Some("1"));
    let refused = cluster.try_call::<pb::PutResponse>(1, PUT, &pb::PutRequest::default()).await;
    assert!(refused.unwrap_err().contains("rpc not supported for learner"));
    // `call` retries until the learner has caught up.
    let promoted: pb::MemberPromoteResponse = cluster.call(0, MEMBER_PROMOTE, &promote).await;
    assert!(promoted.members.iter().all(|member| !member.is_learner));
    assert_eq!(cluster.get(1, "before", false).await.as_deref(), Some("1"));

    let moved: pb::MoveLeaderResponse = cluster.call(0, MOVE_LEADER, &pb::MoveLeaderRequest { target_id: id }).await;
    assert!(moved.header.is_none(), "etcd sends none");
    assert_eq!(cluster.leader().await, 1);
    cluster.put(0, "under the second", "2").await;
    let first_id = cluster.status(0).await.header.expect("a header").member_id;
    let _: pb::MoveLeaderResponse = cluster.call(1, MOVE_LEADER, &pb::MoveLeaderRequest { target_id: first_id }).await;

    let started = Instant::now();
    let remove = pb::MemberRemoveRequest { id };
    // `call` retries: a new member does not count as connected for five seconds.
    let removed: pb::MemberRemoveResponse = cluster.call(0, MEMBER_REMOVE, &remove).await;
    assert_eq!(removed.members.len(), 1);
    let mut departing = cluster.members[1].take().expect("the member is running");
    assert!(departing.wait_for_exit(WAIT_TIMEOUT).success(), "{}", cluster.log(1));
    assert!(started.elapsed() < WAIT_TIMEOUT);
    cluster.put(0, "alone again", "3").await;
    let unknown = cluster.try_call::<pb::MemberRemoveResponse>(0, MEMBER_REMOVE, &remove).await;
    assert!(unknown.unwrap_err().contains("member not found"));
}

/// A removed member runs for a few more seconds, to tell its peers that it knows of the removal. Its clients must move
/// to another member at once.
#[tokio::test]
async fn clients_leave_a_removed_member_whose_next_start_exits_with_success() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    let leader = cluster.leader().await;
    let (departing, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let endpoint = |index: usize| format!("127.0.0.1:{}", cluster.specs[index].client_port);
    let client = client::Client::new(client::Options {
        endpoints: [departing, other].map(|index| endpoint(index).parse().unwrap()).into(),
        ..client::Options::default()
    });
    let put = pb::PutRequest {
        key: "key".into(),
        ..pb::PutRequest::default()
    };
    client.put(&put).await.unwrap();
    let id = cluster.status(departing).await.header.expect("a header").member_id;
    let _: pb::MemberRemoveResponse = cluster.call(leader, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
    let mut removed = cluster.members[departing].take().expect("the member is running");
    let mut acknowledged = 0;
    while removed.is_running() {
        acknowledged += usize::from(client.put(&put).await.is_ok());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // A member that held the next write until its exit would let at most one write through.
    assert!(acknowledged > 1, "{acknowledged} writes while the removed member was shutting down");

    // A service manager would repeat a startup that fails for ever.
    let status = cluster.specs[departing].spawn().wait_for_exit(WAIT_TIMEOUT);
    assert!(status.success(), "{}", cluster.log(departing));
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Departure {
    Stopped,
    Removed,
}

/// No write is applied twice either: a client retries only requests that were never proposed.
#[tokio::test]
#[ignore = "long"]
async fn no_write_fails_when_a_member_leaves() {
    const WRITERS: u64 = 16;
    let dir = tempfile::tempdir().unwrap();
    // A leader waits only one heartbeat interval for a departing member's last writes, which a busy host can exceed.
    let flags = [("heartbeat-interval", "500"), ("election-timeout", "2500")];
    let mut cluster = Cluster::start_with(dir.path(), None, &flags);
    for (departure, is_leader) in [
        (Departure::Stopped, false),
        (Departure::Stopped, true),
        (Departure::Removed, true),
        (Departure::Removed, false),
    ] {
        let leader = cluster.leader().await;
        let others = |index: usize| cluster.running().into_iter().filter(move |other| *other != index);
        let departing = if is_leader {
            leader
        } else {
            others(leader).next().expect("a follower")
        };
        let remaining = others(departing).next().expect("another member");
        let endpoint = |index: usize| format!("127.0.0.1:{}", cluster.specs[index].client_port).parse().unwrap();
        let endpoints: Vec<dial::Endpoint> = [departing].into_iter().chain(others(departing)).map(endpoint).collect();
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let client = client::Client::new(client::Options {
                    endpoints: endpoints.clone(),
                    ..client::Options::default()
                });
                let put = pb::PutRequest {
                    key: format!("{departure:?} {is_leader} {writer}").into(),
                    ..pb::PutRequest::default()
                };
                let stopped = stopped.clone();
                tokio::spawn(async move {
                    let mut written = 0;
                    while !*stopped.borrow() {
                        client.put(&put).await?;
                        written += 1;
                    }
                    Ok::<i64, api::Status>(written)
                })
            })
            .collect();
        let id = cluster.status(departing).await.header.expect("a header").member_id;
        if departure == Departure::Removed {
            let _: pb::MemberRemoveResponse =
                cluster.call(remaining, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
        }
        let mut member = cluster.members[departing].take().expect("the member is running");
        let ended = tokio::task::spawn_blocking(move || match departure {
            Departure::Stopped => member.terminate(),
            Departure::Removed => member.wait_for_exit(WAIT_TIMEOUT),
        });
        assert!(ended.await.unwrap().success(), "{}", cluster.log(departing));
        stop.send_replace(true);
        for (number, writer) in writers.into_iter().enumerate() {
            let written = writer.await.unwrap();
            let written = written.unwrap_or_else(|error| panic!("{departure:?}, leads: {is_leader}: {error}"));
            let request = pb::RangeRequest {
                key: format!("{departure:?} {is_leader} {number}").into(),
                ..pb::RangeRequest::default()
            };
            let response: pb::RangeResponse = cluster.call(remaining, RANGE, &request).await;
            assert_eq!(response.kvs[0].version, written, "{departure:?}, leads: {is_leader}");
        }
        if departure == Departure::Stopped {
            cluster.restart(departing);
        }
    }
}

/// Once added, the second voter is needed for a quorum. So its startup must not wait for a request that needs one.
#[tokio::test]
async fn a_voter_joins_a_cluster_of_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut specs = [0, 1].map(|index| named_spec(dir.path(), index));
    let urls = [0, 1].map(|index| format!("http://127.0.0.1:{}", specs[index].peer_port));
    let initial = [format!("m0={}", urls[0]), format!("m0={},m1={}", urls[0], urls[1])];
    for (index, state) in ["new", "existing"].into_iter().enumerate() {
        let flags = flags(index, &specs[index], "http", &initial[index], state);
        configure(&mut specs[index], dir.path(), index, &flags, ConfigStyle::Equals);
    }
    let mut cluster = Cluster {
        members: vec![Some(specs[0].spawn()), None],
        specs: specs.into(),
        tls: None,
    };
    cluster.put(0, "before", "1").await;
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec![urls[1].clone()],
        is_learner: false,
    };
    let _: pb::MemberAddResponse = cluster.call(0, MEMBER_ADD, &add).await;
    cluster.restart(1);
    assert_eq!(cluster.get(1, "before", false).await.as_deref(), Some("1"));
    let log = cluster.log(1);
    assert!(
        !log.contains("failed to reach the peer URL"),
        "it sent a request that needs a quorum:\n{log}"
    );
}

/// A member that has lost its data directory cannot rejoin with `--initial-cluster-state=new`.
#[tokio::test]
async fn a_member_cannot_be_bootstrapped_twice() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(0, "k", "v").await;
    cluster.leader().await;
    cluster.kill(2);
    std::fs::remove_dir_all(&cluster.specs[2].data).expect("the directory is removed");
    cluster.specs[2].bootstrap_as_etcd();
    let mut again = cluster.specs[2].spawn();
    assert_eq!(again.wait_for_exit(WAIT_TIMEOUT).code(), Some(1));
    let log = cluster.log(2);
    assert!(log.contains("has already been bootstrapped"), "{log}");
}

/// Only the leader tracks lease expiry, so followers forward these requests.
#[tokio::test]
async fn lease_requests_succeed_through_any_member() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), None);
    let leader = cluster.leader().await;
    for index in 0..3 {
        let id = 100 + index as i64;
        let grant = pb::LeaseGrantRequest { ttl: 600, id };
        let _: pb::LeaseGrantResponse = cluster.call(index, "/etcdserverpb.Lease/LeaseGrant", &grant).await;
        let ttl_request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let time_to_live: pb::LeaseTimeToLiveResponse =
            cluster.call(index, "/etcdserverpb.Lease/LeaseTimeToLive", &ttl_request).await;
        assert!(
            (500..=600).contains(&time_to_live.ttl),
            "through m{index} of leader m{leader}: {time_to_live:?}"
        );
        let none: pb::LeaseTimeToLiveResponse = cluster
            .call(
                index,
                "/etcdserverpb.Lease/LeaseTimeToLive",
                &pb::LeaseTimeToLiveRequest { id: 9, keys: false },
            )
            .await;
        assert_eq!(none.ttl, -1);
        let renewed = testkit::requests::http_post(
            &format!("127.0.0.1:{}", cluster.specs[index].client_port),
            "/v3/lease/keepalive",
            &format!("{{\"ID\":\"{id}\"}}"),
        );
        assert!(
            renewed.as_deref().is_some_and(|response| response.contains("\"TTL\":\"600\"")),
            "{renewed:?}"
        );
    }
}

/// A write that reaches a follower just after the leader has crashed waits for the next leader, and succeeds.
#[tokio::test]
async fn a_write_after_a_leader_crash_goes_to_the_next_leader() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    // Only this stream carries proposals. One that is sent before it closes may have arrived, and is not sent again.
    let count = |cluster: &Cluster, event: &str| {
        let is_match = |line: &&str| line.contains(event) && line.contains(r#""stream-writer-type":"stream Message""#);
        others.map(|index| cluster.log(index).lines().filter(is_match).count())
    };
    let started = Instant::now();
    while count(&cluster, "established TCP streaming connection")
        .iter()
        .any(|streams| *streams < 2)
    {
        assert!(started.elapsed() < WAIT_TIMEOUT, "not connected:\n{}", cluster.log(others[0]));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let lost = |cluster: &Cluster| count(cluster, "lost TCP streaming connection");
    let before = lost(&cluster);
    cluster.kill(leader);
    while std::iter::zip(lost(&cluster), before).any(|(now, before)| now == before) {
        assert!(
            started.elapsed() < WAIT_TIMEOUT,
            "the followers do not detect the crash:\n{}",
            cluster.log(others[0])
        );
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    for index in others {
        let request = pb::PutRequest {
            key: "after".into(),
            ..Default::default()
        };
        let put = cluster.try_call::<pb::PutResponse>(index, PUT, &request).await;
        put.unwrap_or_else(|error| panic!("through m{index}: {error}\n{}", cluster.log(index)));
    }
}

/// The outcome of a write that was forwarded to a frozen leader is unknown. The client gets an error when the next
/// leader is elected, not at the request timeout (5 s plus two election timeouts).
#[tokio::test]
async fn a_write_to_a_frozen_leader_fails_before_the_request_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(dir.path(), None, &[("heartbeat-interval", "30"), ("election-timeout", "300")]);
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    cluster.freeze(leader);
    let request = pb::PutRequest {
        key: "lost".into(),
        ..Default::default()
    };
    let put = cluster.try_call::<pb::PutResponse>((leader + 1) % 3, PUT, &request);
    let result = tokio::time::timeout(Duration::from_secs(5), put)
        .await
        .expect("a response before the timeout");
    // On a slow host, the next leader may have been elected before the put arrived.
    if let Err(error) = result {
        assert!(error.contains("possibly due to previous leader failure"), "{error}");
    }
}

/// A lease must not expire under the new leader while its keep-alive waits for the old one.
#[tokio::test]
async fn lease_requests_move_from_a_frozen_leader_to_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(dir.path(), None, &[("heartbeat-interval", "30"), ("election-timeout", "300")]);
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 7 };
    let _: pb::LeaseGrantResponse = cluster.call(0, "/etcdserverpb.Lease/LeaseGrant", &grant).await;
    let leader = cluster.leader().await;
    cluster.freeze(leader);
    let (other, renew) = ((leader + 1) % 3, pb::LeaseKeepAliveRequest { id: 7 });
    let ttl_request = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let (renewed, time_to_live) = tokio::join!(
        cluster.try_call::<pb::LeaseKeepAliveResponse>(other, "/etcdserverpb.Lease/LeaseKeepAlive", &renew),
        cluster.try_call::<pb::LeaseTimeToLiveResponse>(other, "/etcdserverpb.Lease/LeaseTimeToLive", &ttl_request),
    );
    assert_eq!(
        (
            renewed.map(|renewed| renewed.ttl),
            time_to_live.map(|time_to_live| time_to_live.granted_ttl)
        ),
        (Ok(600), Ok(600))
    );
}

#[tokio::test]
async fn debug_vars_show_the_vote_and_the_progress_of_raft() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), None);
    let has_real_values = async || {
        let leader = cluster.leader().await;
        let statuses = [0, 1, 2].map(|index| {
            let address = format!("127.0.0.1:{}", cluster.specs[index].client_port);
            let response = testkit::requests::http(&address, "GET /debug/vars HTTP/1.0").unwrap_or_default();
            let json = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
            serde_json::from_str::<serde_json::Value>(json).unwrap_or_default()["raft.status"].take()
        });
        let led = &statuses[leader];
        let is_replicated = |status: &serde_json::Value| {
            let progress = &led["progress"][status["id"].as_str().unwrap_or_default()];
            progress["state"] == "StateReplicate" && progress["match"] == led["commit"]
        };
        let votes = statuses.iter().filter(|status| status["vote"] == led["id"]).count();
        let is_real = led["raftState"] == "StateLeader" && statuses.iter().all(is_replicated) && votes >= 2;
        if is_real { Ok(()) } else { Err(format!("{statuses:?}")) }
    };
    testkit::wait::until(has_real_values, String::new).await;
}

/// etcd 3.5 and 3.6 would apply the put.
#[tokio::test]
async fn a_transaction_whose_read_fails_stays_out_of_the_raft_log_while_older_members_can_exist() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(dir.path(), None, &[("max-cluster-version", "3.6")]);
    for index in 0..3 {
        cluster.put(index, "key", "value").await;
    }
    let compaction = pb::CompactionRequest {
        revision: 3,
        physical: false,
    };
    let _: pb::CompactionResponse = cluster.call(0, "/etcdserverpb.KV/Compact", &compaction).await;
    let op = |request| pb::RequestOp { request: Some(request) };
    let put = op(pb::request_op::Request::RequestPut(pb::PutRequest {
        key: "new".into(),
        ..Default::default()
    }));
    let read_at = |revision| {
        op(pb::request_op::Request::RequestRange(pb::RangeRequest {
            key: "key".into(),
            revision,
            ..Default::default()
        }))
    };
    let send = async |success, failure| {
        let txn = pb::TxnRequest {
            compare: Vec::new(),
            success,
            failure,
        };
        cluster.try_call::<pb::TxnResponse>(1, "/etcdserverpb.KV/Txn", &txn).await
    };
    for (revision, error) in [(2, "has been compacted"), (1000, "future revision")] {
        // The leader may add an entry of its own, such as the cluster version.
        let is_kept_out = async || {
            let before = cluster.status(0).await.raft_index;
            let refusal = send(vec![put.clone(), read_at(revision)], Vec::new()).await.unwrap_err();
            cluster.get(0, "key", false).await;
            let has_no_entry = refusal.contains(error) && cluster.status(0).await.raft_index == before;
            if has_no_entry { Ok(()) } else { Err(refusal) }
        };
        testkit::wait::until(is_kept_out, String::new).await;
    }
    assert!(send(vec![put, read_at(3)], vec![read_at(2)]).await.unwrap().succeeded);
}
