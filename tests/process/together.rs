//! Clusters of several members, with and without mTLS: replication, failover, membership changes and leases.

use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

use crate::authority::Authority;
use crate::cluster::{
    Cluster, MEMBER_ADD, MEMBER_LIST, MEMBER_PROMOTE, MEMBER_REMOVE, MOVE_LEADER, PUT, RANGE, Way, flags, named_plan,
    tell,
};
use crate::harness::Plan;
use crate::wait::{LIMIT, so, until};

/// Writes through one member and reads through the others, while a follower crashes, the leader crashes, and the leader
/// shuts down.
async fn exercise(mut cluster: Cluster) {
    cluster.put(0, "first", "1").await;
    for place in [1, 2] {
        assert_eq!(
            cluster.get(place, "first", false).await.as_deref(),
            Some("1"),
            "read through m{place}"
        );
    }
    let list: pb::MemberListResponse = cluster.ask(2, MEMBER_LIST, &pb::MemberListRequest { linearizable: true }).await;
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
    let stopped = cluster.members[leader].take().expect("it runs").terminate();
    assert!(stopped.success(), "{stopped}");
    let next = cluster.leader().await;
    assert_ne!(next, leader, "leadership was handed over");
    assert!(
        cluster.log(leader).contains("leadership transfer finished"),
        "{}",
        cluster.log(leader)
    );
    cluster.put(next, "after the hand-over", "z").await;
    cluster.restart(leader);
    assert_eq!(cluster.get(leader, "after the hand-over", false).await.as_deref(), Some("z"));
    cluster.agree().await;
    // The members can agree on a version only once all of them are running again.
    for place in 0..3 {
        let look = async || {
            so(
                cluster.status(place).await.storage_version == "3.7.0",
                "no agreement on the version",
            )
        };
        until(look, || cluster.log(place)).await;
    }
}

#[tokio::test]
async fn three_members() {
    let folder = tempfile::tempdir().unwrap();
    exercise(Cluster::start(folder.path(), None)).await;
}

#[tokio::test]
async fn three_members_with_mutual_tls() {
    let authority = Authority::new();
    authority.issue_for("member", &["localhost", "127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    let folder = tempfile::tempdir().unwrap();
    exercise(Cluster::start(folder.path(), Some(authority))).await;
}

#[tokio::test]
async fn three_members_with_certificates_of_their_own() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(folder.path(), None, &[("peer-auto-tls", "true")]);
    cluster.put(0, "encrypted", "yes").await;
    for place in 0..3 {
        assert_eq!(cluster.get(place, "encrypted", false).await.as_deref(), Some("yes"));
    }
    let list: pb::MemberListResponse = cluster.ask(1, MEMBER_LIST, &pb::MemberListRequest::default()).await;
    assert!(list.members.iter().all(|member| member.peer_ur_ls[0].starts_with("https:")));
}

#[tokio::test]
async fn members_come_and_go() {
    let folder = tempfile::tempdir().unwrap();
    let mut first = named_plan(folder.path(), 0);
    let url = |plan: &Plan| format!("http://127.0.0.1:{}", plan.peer_port);
    let first_flags = flags(0, &first, "http", &format!("m0={}", url(&first)), "new");
    tell(&mut first, folder.path(), 0, &first_flags, Way::Equals);
    let mut second = named_plan(folder.path(), 1);
    let initial = format!("m0={},m1={}", url(&first), url(&second));
    let second_flags = flags(1, &second, "http", &initial, "existing");
    tell(&mut second, folder.path(), 1, &second_flags, Way::Apart);
    let mut cluster = Cluster {
        members: vec![Some(first.spawn()), None],
        plans: vec![first, second],
        tls: None,
    };
    cluster.put(0, "before", "1").await;

    let add = |url: String| pb::MemberAddRequest {
        peer_ur_ls: vec![url],
        is_learner: true,
    };
    let refused = cluster
        .try_ask::<pb::MemberAddResponse>(0, MEMBER_ADD, &add("nonsense".to_owned()))
        .await;
    assert!(refused.unwrap_err().contains("given member URLs are invalid"));
    let added: pb::MemberAddResponse = cluster.ask(0, MEMBER_ADD, &add(url(&cluster.plans[1]))).await;
    let id = added.member.expect("the member").id;
    assert_eq!(added.members.len(), 2);
    let again = cluster
        .try_ask::<pb::MemberAddResponse>(0, MEMBER_ADD, &add(url(&cluster.plans[1])))
        .await;
    let again = again.unwrap_err();
    // A member ID derives from the peer URLs and the time in seconds, so a request in the same second gets the same ID.
    assert!(
        again.contains("Peer URLs already exists") || again.contains("member ID already exist"),
        "{again}"
    );
    let promote = pb::MemberPromoteRequest { id };
    let early = cluster.try_ask::<pb::MemberPromoteResponse>(0, MEMBER_PROMOTE, &promote).await;
    assert!(
        early
            .unwrap_err()
            .contains("can only promote a learner member which is in sync with leader")
    );

    cluster.restart(1);
    assert!(cluster.status(1).await.is_learner);
    assert_eq!(cluster.get(1, "before", true).await.as_deref(), Some("1"));
    let refused = cluster.try_ask::<pb::PutResponse>(1, PUT, &pb::PutRequest::default()).await;
    assert!(refused.unwrap_err().contains("rpc not supported for learner"));
    // `call` retries until the learner has caught up.
    let promoted: pb::MemberPromoteResponse = cluster.ask(0, MEMBER_PROMOTE, &promote).await;
    assert!(promoted.members.iter().all(|member| !member.is_learner));
    assert_eq!(cluster.get(1, "before", false).await.as_deref(), Some("1"));

    let moved: pb::MoveLeaderResponse = cluster.ask(0, MOVE_LEADER, &pb::MoveLeaderRequest { target_id: id }).await;
    assert!(moved.header.is_none(), "etcd sends none");
    assert_eq!(cluster.leader().await, 1);
    cluster.put(0, "under the second", "2").await;
    let back = cluster.status(0).await.header.expect("a header").member_id;
    let _: pb::MoveLeaderResponse = cluster.ask(1, MOVE_LEADER, &pb::MoveLeaderRequest { target_id: back }).await;

    let begun = Instant::now();
    let remove = pb::MemberRemoveRequest { id };
    // `call` retries: a new member does not count as connected for five seconds.
    let removed: pb::MemberRemoveResponse = cluster.ask(0, MEMBER_REMOVE, &remove).await;
    assert_eq!(removed.members.len(), 1);
    let mut gone = cluster.members[1].take().expect("it runs");
    assert!(gone.ended(LIMIT).success(), "{}", cluster.log(1));
    assert!(begun.elapsed() < LIMIT);
    cluster.put(0, "alone again", "3").await;
    let unknown = cluster.try_ask::<pb::MemberRemoveResponse>(0, MEMBER_REMOVE, &remove).await;
    assert!(unknown.unwrap_err().contains("member not found"));
}

/// A removed member runs for a few more seconds, to tell its peers that it knows of the removal. Its clients must move
/// to another member at once.
#[tokio::test]
async fn clients_leave_a_removed_member() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(folder.path(), None);
    let leader = cluster.leader().await;
    let (gone, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let endpoint = |place: usize| format!("127.0.0.1:{}", cluster.plans[place].client_port);
    let client = client::Client::new(client::Options {
        endpoints: [gone, other].map(|place| endpoint(place).parse().unwrap()).into(),
        ..client::Options::default()
    });
    let put = pb::PutRequest {
        key: "key".into(),
        ..pb::PutRequest::default()
    };
    client.put(&put).await.unwrap();
    let id = cluster.status(gone).await.header.expect("a header").member_id;
    let _: pb::MemberRemoveResponse = cluster.ask(leader, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
    let mut removed = cluster.members[gone].take().expect("it runs");
    let mut answered = 0;
    while removed.runs() {
        answered += usize::from(client.put(&put).await.is_ok());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // A member that held the next write until its exit would let at most one write through.
    assert!(answered > 1, "{answered} writes while the removed member was ending");
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Leave {
    Stopped,
    Removed,
}

/// No write is applied twice either: a client retries only requests that were never proposed.
#[tokio::test]
async fn no_write_fails_when_a_member_leaves() {
    const WRITERS: u64 = 16;
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(folder.path(), None);
    for (leave, leads) in [
        (Leave::Stopped, false),
        (Leave::Stopped, true),
        (Leave::Removed, true),
        (Leave::Removed, false),
    ] {
        let leader = cluster.leader().await;
        let others = |place: usize| cluster.running().into_iter().filter(move |other| *other != place);
        let gone = if leads {
            leader
        } else {
            others(leader).next().expect("a follower")
        };
        let stays = others(gone).next().expect("another member");
        let endpoint = |place: usize| format!("127.0.0.1:{}", cluster.plans[place].client_port).parse().unwrap();
        let endpoints: Vec<client::Endpoint> = [gone].into_iter().chain(others(gone)).map(endpoint).collect();
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let client = client::Client::new(client::Options {
                    endpoints: endpoints.clone(),
                    ..client::Options::default()
                });
                let put = pb::PutRequest {
                    key: format!("{leave:?} {leads} {writer}").into(),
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
        let id = cluster.status(gone).await.header.expect("a header").member_id;
        if leave == Leave::Removed {
            let _: pb::MemberRemoveResponse = cluster.ask(stays, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
        }
        let mut member = cluster.members[gone].take().expect("it runs");
        let ended = tokio::task::spawn_blocking(move || match leave {
            Leave::Stopped => member.terminate(),
            Leave::Removed => member.ended(LIMIT),
        });
        assert!(ended.await.unwrap().success(), "{}", cluster.log(gone));
        stop.send_replace(true);
        for (number, writer) in writers.into_iter().enumerate() {
            let written = writer.await.unwrap();
            let written = written.unwrap_or_else(|error| panic!("{leave:?}, leads: {leads}: {error}"));
            let request = pb::RangeRequest {
                key: format!("{leave:?} {leads} {number}").into(),
                ..pb::RangeRequest::default()
            };
            let answer: pb::RangeResponse = cluster.ask(stays, RANGE, &request).await;
            assert_eq!(answer.kvs[0].version, written, "{leave:?}, leads: {leads}");
        }
        if leave == Leave::Stopped {
            cluster.restart(gone);
        }
    }
}

/// Once added, the second voter is needed for a quorum. So its startup must not wait for a request that needs one.
#[tokio::test]
async fn a_voter_joins_a_cluster_of_one() {
    let folder = tempfile::tempdir().unwrap();
    let mut plans = [0, 1].map(|place| named_plan(folder.path(), place));
    let urls = [0, 1].map(|place| format!("http://127.0.0.1:{}", plans[place].peer_port));
    let initial = [format!("m0={}", urls[0]), format!("m0={},m1={}", urls[0], urls[1])];
    for (place, state) in ["new", "existing"].into_iter().enumerate() {
        let flags = flags(place, &plans[place], "http", &initial[place], state);
        tell(&mut plans[place], folder.path(), place, &flags, Way::Equals);
    }
    let mut cluster = Cluster {
        members: vec![Some(plans[0].spawn()), None],
        plans: plans.into(),
        tls: None,
    };
    cluster.put(0, "before", "1").await;
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec![urls[1].clone()],
        is_learner: false,
    };
    let _: pb::MemberAddResponse = cluster.ask(0, MEMBER_ADD, &add).await;
    cluster.restart(1);
    assert_eq!(cluster.get(1, "before", false).await.as_deref(), Some("1"));
    let log = cluster.log(1);
    assert!(
        !log.contains("failed to reach the peer URL"),
        "it asked what nobody could answer:\n{log}"
    );
}

/// A member that has lost its data directory cannot rejoin with `--initial-cluster-state=new`.
#[tokio::test]
async fn a_cluster_is_begun_once() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(folder.path(), None);
    cluster.put(0, "k", "v").await;
    cluster.leader().await;
    cluster.kill(2);
    std::fs::remove_dir_all(&cluster.plans[2].data).expect("the directory goes");
    let mut again = cluster.plans[2].spawn();
    assert_eq!(again.ended(LIMIT).code(), Some(1));
    let log = cluster.log(2);
    assert!(log.contains("has already been bootstrapped"), "{log}");
}

/// Only the leader tracks lease expiry, so followers forward these requests.
#[tokio::test]
async fn leases_through_any_member() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), None);
    let leader = cluster.leader().await;
    for place in 0..3 {
        let id = 100 + place as i64;
        let grant = pb::LeaseGrantRequest { ttl: 600, id };
        let _: pb::LeaseGrantResponse = cluster.ask(place, "/etcdserverpb.Lease/LeaseGrant", &grant).await;
        let ask = pb::LeaseTimeToLiveRequest { id, keys: true };
        let left: pb::LeaseTimeToLiveResponse = cluster.ask(place, "/etcdserverpb.Lease/LeaseTimeToLive", &ask).await;
        assert!((500..=600).contains(&left.ttl), "through m{place} of leader m{leader}: {left:?}");
        let none: pb::LeaseTimeToLiveResponse = cluster
            .ask(
                place,
                "/etcdserverpb.Lease/LeaseTimeToLive",
                &pb::LeaseTimeToLiveRequest { id: 9, keys: false },
            )
            .await;
        assert_eq!(none.ttl, -1);
        let kept = crate::harness::http_post(
            &format!("127.0.0.1:{}", cluster.plans[place].client_port),
            "/v3/lease/keepalive",
            &format!("{{\"ID\":\"{id}\"}}"),
        );
        assert!(kept.as_deref().is_some_and(|answer| answer.contains("\"TTL\":\"600\"")), "{kept:?}");
    }
}

/// A write that reaches a follower just after the leader has crashed waits for the next leader, and succeeds.
#[tokio::test]
async fn a_write_after_the_death_of_the_leader_goes_to_the_next_one() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(folder.path(), None);
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    // Only this stream carries proposals. One that is sent before it closes may have arrived, and is not sent again.
    let count = |cluster: &Cluster, event: &str| {
        let is_match = |line: &&str| line.contains(event) && line.contains(r#""stream-writer-type":"stream Message""#);
        others.map(|place| cluster.log(place).lines().filter(is_match).count())
    };
    let begun = Instant::now();
    while count(&cluster, "established TCP streaming connection")
        .iter()
        .any(|streams| *streams < 2)
    {
        assert!(begun.elapsed() < LIMIT, "not connected:\n{}", cluster.log(others[0]));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let lost = |cluster: &Cluster| count(cluster, "lost TCP streaming connection");
    let before = lost(&cluster);
    cluster.kill(leader);
    while std::iter::zip(lost(&cluster), before).any(|(now, before)| now == before) {
        assert!(begun.elapsed() < LIMIT, "nobody notices:\n{}", cluster.log(others[0]));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    for place in others {
        let request = pb::PutRequest {
            key: "after".into(),
            ..Default::default()
        };
        let put = cluster.try_ask::<pb::PutResponse>(place, PUT, &request).await;
        put.unwrap_or_else(|error| panic!("through m{place}: {error}\n{}", cluster.log(place)));
    }
}

/// The outcome of a write that was forwarded to a frozen leader is unknown. The client gets an error when the next
/// leader is elected, not at the request timeout (5 s plus two election timeouts).
#[tokio::test]
async fn a_write_that_is_lost_with_its_leader_is_told_soon() {
    let folder = tempfile::tempdir().unwrap();
    let cluster =
        Cluster::start_with(folder.path(), None, &[("heartbeat-interval", "30"), ("election-timeout", "300")]);
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    cluster.freeze(leader);
    let request = pb::PutRequest {
        key: "lost".into(),
        ..Default::default()
    };
    let put = cluster.try_ask::<pb::PutResponse>((leader + 1) % 3, PUT, &request);
    let told = tokio::time::timeout(Duration::from_secs(5), put).await.expect("an answer in time");
    // On a slow host, the next leader may have been elected before the put arrived.
    if let Err(error) = told {
        assert!(error.contains("possibly due to previous leader failure"), "{error}");
    }
}

/// A lease must not expire under the new leader while its keep-alive waits for the old one.
#[tokio::test]
async fn what_a_frozen_leader_was_asked_of_leases_is_answered_by_the_next_one() {
    let folder = tempfile::tempdir().unwrap();
    let cluster =
        Cluster::start_with(folder.path(), None, &[("heartbeat-interval", "30"), ("election-timeout", "300")]);
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 7 };
    let _: pb::LeaseGrantResponse = cluster.ask(0, "/etcdserverpb.Lease/LeaseGrant", &grant).await;
    let leader = cluster.leader().await;
    cluster.freeze(leader);
    let (other, renew) = ((leader + 1) % 3, pb::LeaseKeepAliveRequest { id: 7 });
    let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let (kept, left) = tokio::join!(
        cluster.try_ask::<pb::LeaseKeepAliveResponse>(other, "/etcdserverpb.Lease/LeaseKeepAlive", &renew),
        cluster.try_ask::<pb::LeaseTimeToLiveResponse>(other, "/etcdserverpb.Lease/LeaseTimeToLive", &ask),
    );
    assert_eq!((kept.map(|kept| kept.ttl), left.map(|left| left.granted_ttl)), (Ok(600), Ok(600)));
}
