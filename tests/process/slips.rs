//! Operator errors: wrong peer URLs; data directories that are copied, swapped or from another cluster; and
//! `--force-new-cluster` while other members run. The log must explain the error, and the other members keep serving.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;

use crate::cluster::{Cluster, MEMBER_ADD, MEMBER_LIST, PUT, Way, flags, named_plan, tell};
use crate::harness::{Plan, healthy};
use crate::wait::{self, LIMIT, so};

/// Short timeouts, because these tests lose and regain the quorum repeatedly.
const QUICK: [(&str, &str); 2] = [("heartbeat-interval", "50"), ("election-timeout", "500")];

/// One operator error on a running cluster of three, and its expected result.
struct Slip {
    what: &'static str,
    make: fn(&mut Cluster),
    /// The member that must fail to start, and the reason that it logs.
    refused: Option<(usize, &'static str)>,
    /// The member that must log the problem and keep running, and its message.
    told: Option<(usize, &'static str)>,
}

const SLIPS: &[Slip] = &[
    Slip {
        what: "a member comes back with a copy of another one's data directory",
        make: |cluster| {
            stop(cluster, &[0, 1]);
            fs::remove_dir_all(&cluster.plans[1].data).unwrap();
            copy(&cluster.plans[0].data, &cluster.plans[1].data);
            cluster.restart(0);
            serves(cluster, 0);
            cluster.restart(1);
        },
        refused: Some((1, "is already running")),
        told: None,
    },
    Slip {
        what: "two members come back with each other's data directories",
        make: |cluster| {
            stop(cluster, &[0, 1]);
            let aside = cluster.plans[0].data.with_extension("aside");
            fs::rename(&cluster.plans[0].data, &aside).unwrap();
            fs::rename(&cluster.plans[1].data, &cluster.plans[0].data).unwrap();
            fs::rename(&aside, &cluster.plans[1].data).unwrap();
            cluster.restart(0);
            cluster.restart(1);
        },
        refused: None,
        told: Some((2, "another process responds at a member's peer URL")),
    },
    Slip {
        what: "a member comes back with the data directory of another cluster",
        make: |cluster| {
            stop(cluster, &[1]);
            fs::remove_dir_all(&cluster.plans[1].data).unwrap();
            let folder = cluster.plans[1].data.parent().unwrap();
            let mut alone = named_plan(folder, 7);
            alone.data.clone_from(&cluster.plans[1].data);
            drop(alone.start());
            cluster.restart(1);
        },
        refused: None,
        told: Some((0, "a member of another cluster")),
    },
    Slip {
        what: "a member is made a cluster of its own while the others have a leader",
        make: |cluster| {
            stop(cluster, &[0]);
            force(cluster, 0, 1);
        },
        refused: Some((0, "still has a leader")),
        told: None,
    },
    Slip {
        what: "the same, told twice",
        make: |cluster| {
            stop(cluster, &[0]);
            force(cluster, 0, 2);
            serves(cluster, 0);
        },
        refused: None,
        told: Some((1, "a peer claims that this member was removed from the cluster")),
    },
];

#[tokio::test]
async fn the_others_go_on() {
    for slip in SLIPS {
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::start_with(folder.path(), None, &QUICK);
        cluster.put(0, "before", "1").await;
        cluster.agree().await;
        (slip.make)(&mut cluster);
        if let Some((place, why)) = slip.refused {
            let mut refused = cluster.members[place].take().expect("it was started");
            assert!(!refused.ended(LIMIT).success(), "{}", slip.what);
            assert!(cluster.log(place).contains(why), "{}:\n{}", slip.what, cluster.log(place));
        }
        if let Some((place, what)) = slip.told {
            until(&cluster, place, what).await;
        }
        cluster.put(2, "after", "2").await;
        assert_eq!(cluster.get(2, "before", false).await.as_deref(), Some("1"), "{}", slip.what);
        for (place, member) in cluster.members.iter_mut().enumerate() {
            assert!(
                member.as_mut().is_none_or(|member| member.runs()),
                "{}: m{place} has ended",
                slip.what
            );
        }
    }
}

/// The fourth member's peer URL is that of the first, under another host name. The other three report it and keep
/// serving.
#[tokio::test]
async fn an_address_of_another_member() {
    let folder = tempfile::tempdir().unwrap();
    let mut plans: Vec<_> = (0..3).map(|place| named_plan(folder.path(), place)).collect();
    let urls: Vec<String> = plans
        .iter()
        .enumerate()
        .map(|(place, plan)| format!("m{place}=http://127.0.0.1:{}", plan.peer_port))
        .collect();
    let initial = format!("{},m3=http://localhost:{}", urls.join(","), plans[0].peer_port);
    for (place, plan) in plans.iter_mut().enumerate() {
        let flags = flags(place, plan, "http", &initial, "new");
        tell(plan, folder.path(), place, &flags, Way::Equals);
    }
    let mut cluster = Cluster {
        members: plans.iter().map(|plan| Some(plan.spawn())).collect(),
        plans,
        tls: None,
    };
    cluster.put(0, "k", "v").await;
    until(&cluster, 0, "this process itself").await;
    until(&cluster, 1, "(m0)").await;
    cluster.put(2, "k", "w").await;
    assert!(cluster.members.iter_mut().flatten().all(|member| member.runs()));
}

/// The peer URL of a new member must not be another member's peer or client address. The new voter would count toward
/// the quorum and never start, which stops a cluster of one.
#[tokio::test]
async fn an_address_is_given_once() {
    let folder = tempfile::tempdir().unwrap();
    let mut plan = named_plan(folder.path(), 0);
    let initial = format!("m0=http://127.0.0.1:{}", plan.peer_port);
    let flags = flags(0, &plan, "http", &initial, "new");
    tell(&mut plan, folder.path(), 0, &flags, Way::Equals);
    let other = Plan::new(&folder.path().join("other"));
    fs::create_dir(folder.path().join("other")).unwrap();
    let _other = other.start();
    let taken = [plan.peer_port, plan.client_port, other.peer_port];
    let cluster = Cluster {
        members: vec![Some(plan.spawn())],
        plans: vec![plan],
        tls: None,
    };
    cluster.put(0, "k", "v").await;
    for port in taken {
        let add = pb::MemberAddRequest {
            peer_ur_ls: vec![format!("http://localhost:{port}")],
            is_learner: false,
        };
        let refused = cluster.try_ask::<pb::MemberAddResponse>(0, MEMBER_ADD, &add).await.unwrap_err();
        assert!(refused.contains("Peer URLs already exists"), "{refused}");
    }
    cluster.put(0, "k", "w").await;
    let list: pb::MemberListResponse = cluster.ask(0, MEMBER_LIST, &pb::MemberListRequest::default()).await;
    assert_eq!(list.members.len(), 1);
}

/// Two members stop, and the first restarts with `--force-new-cluster`. The second returns with its old data, which is
/// newer than the first's. It must exit rather than form a second cluster with the third.
#[tokio::test]
async fn one_cluster_is_left() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(folder.path(), None, &QUICK);
    cluster.put(0, "before", "1").await;
    cluster.agree().await;
    stop(&mut cluster, &[0]);
    cluster.put(1, "between", "1").await;
    stop(&mut cluster, &[1]);
    let told = cluster.plans[0].arguments.clone();
    force(&mut cluster, 0, 1);
    serves(&cluster, 0);
    stop(&mut cluster, &[0]);
    cluster.plans[0].arguments = told;
    cluster.restart(0);
    serves(&cluster, 0);
    cluster.restart(1);
    let mut back = cluster.members[1].take().expect("it was started");
    assert!(back.ended(LIMIT).success());
    assert!(cluster.log(1).contains("permanently removed"), "{}", cluster.log(1));
    cluster.put(0, "after", "2").await;
    let put = pb::PutRequest {
        key: "beside".into(),
        ..Default::default()
    };
    let third = tokio::time::timeout(Duration::from_secs(2), cluster.try_ask::<pb::PutResponse>(2, PUT, &put)).await;
    assert!(!matches!(third, Ok(Ok(_))), "a second cluster serves");
}

fn stop(cluster: &mut Cluster, places: &[usize]) {
    for place in places {
        cluster.members[*place].take().expect("it runs").terminate();
    }
}

/// Restarts a stopped member with `--force-new-cluster`, repeated `times` times.
fn force(cluster: &mut Cluster, place: usize, times: usize) {
    let arguments = cluster.plans[place].arguments.as_mut().expect("flags");
    arguments.extend(std::iter::repeat_n("--force-new-cluster".to_owned(), times));
    cluster.restart(place);
}

fn serves(cluster: &Cluster, place: usize) {
    let begun = Instant::now();
    let endpoint = format!("127.0.0.1:{}", cluster.plans[place].client_port);
    while !healthy(&endpoint) {
        assert!(begun.elapsed() < LIMIT, "{}", cluster.log(place));
        std::thread::sleep(Duration::from_millis(10));
    }
}

async fn until(cluster: &Cluster, place: usize, text: &str) {
    wait::until(async || so(cluster.log(place).contains(text), text), || cluster.log(place)).await;
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-r").args([from, to]).status();
    assert!(copied.is_ok_and(|status| status.success()));
}
