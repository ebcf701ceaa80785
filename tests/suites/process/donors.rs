//! Which member may send a copy of its database for a repair, and which caller may fetch it.

use api::pb::etcdserverpb as pb;
use aws_lc_rs::digest::{SHA256, digest};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::lagging_follower::{BRIEFLY, Lagging};
use crate::peer_identity::{Caller, add_learner};
use crate::repair::{REPAIRED, damage, lone_member, read_setting, stop, write_setting};
use testkit::cluster::{Cluster, MEMBER_REMOVE};
use testkit::wait::{ensure, until};

const OFFER: &str = "POST /members/repair";
const IMAGE: &str = "POST /members/repair/image";

#[derive(Message)]
struct MemberRequest {
    #[prost(fixed64, tag = "1")]
    member: u64,
    #[prost(fixed64, tag = "2")]
    token: u64,
}

#[derive(Message)]
struct Offer {
    #[prost(fixed64, tag = "1")]
    token: u64,
}

#[tokio::test]
async fn a_witness_rejects_a_donor_with_other_data() {
    let dir = tempfile::tempdir().unwrap();
    // Without the hash check, rebuilt checksums stay unverified, and member 0 does not notice its damage.
    let mut cluster = Cluster::start_with(dir.path(), None, &[("feature-gates", "CompactHashCheck=false")]);
    write_setting(&cluster).await;
    (0..3).for_each(|index| stop(&mut cluster, index));
    for index in [0, 2] {
        damage(&cluster.specs[index]).await;
    }
    for index in [0, 1] {
        std::fs::remove_file(cluster.specs[index].data.join("member/checksums")).unwrap();
        cluster.restart(index);
    }
    cluster.leader().await;
    assert_eq!(read_setting(&cluster, 0).await, Ok(false));
    assert_eq!(read_setting(&cluster, 1).await, Ok(true));

    cluster.restart(2);
    let has_rejected = async || {
        let log = cluster.log(2);
        assert!(!log.contains(REPAIRED), "{log}");
        ensure(log.contains("no other voter confirms"), "no donor was rejected")
    };
    until(has_rejected, || cluster.log(2)).await;
    assert!(!cluster.specs[2].data.join("member/damaged").exists());
}

/// Adds a learner whose peer URL shows the hash of `secret`, as that of a member in repair does.
async fn add_receiver(cluster: &Cluster, secret: &str) -> u64 {
    let hash: String = digest(&SHA256, secret.as_bytes())
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let response = format!("HTTP/1.0 503 Waiting\r\nQuorate-Secret-Hash: {hash}\r\nContent-Length: 0\r\n\r\n");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let response = response.clone();
            tokio::spawn(async move {
                let _ = stream.read(&mut [0; 4096]).await;
                let _ = stream.write_all(response.as_bytes()).await;
            });
        }
    });
    add_learner(cluster, port).await
}

#[tokio::test]
async fn a_donor_lends_one_copy_and_only_to_the_process_at_the_members_url() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = lone_member(dir.path());
    let member = add_receiver(&cluster, "own").await;
    let caller = Caller::of(&cluster, 0).await;
    let [receiver, other] = ["own", "other"].map(|secret| caller.with("Quorate-Secret", secret));
    let request = |token| MemberRequest { member, token }.encode_to_vec();

    other.assert_refused(OFFER, &request(0), "does not reach the caller").await;
    let offered = receiver.send(OFFER, &request(0)).await;
    assert_eq!(offered.status, 200, "{}", String::from_utf8_lossy(&offered.body));
    let token = Offer::decode(&offered.body[..]).unwrap().token;
    receiver
        .assert_refused(OFFER, &request(0), "another member is being repaired")
        .await;
    other.assert_refused(IMAGE, &request(token), "the copy was released").await;
    receiver.assert_refused(IMAGE, &request(token - 1), "the copy was released").await;
    assert_eq!(receiver.send(IMAGE, &request(token)).await.status, 200);
}

#[tokio::test]
async fn a_lagging_donor_lends_no_copy_to_a_removed_member() {
    let dir = tempfile::tempdir().unwrap();
    let lagging = Lagging::start(dir.path(), &[]).await;
    let cluster = &lagging.cluster;
    let id = add_receiver(cluster, "own").await;
    // After a linearizable read, the follower knows the receiver.
    cluster.get(lagging.follower, "key", false).await;
    let receiver = Caller::of(cluster, lagging.follower).await.with("Quorate-Secret", "own");
    lagging.delay_next_change(BRIEFLY);
    let _: pb::MemberRemoveResponse =
        cluster.call(lagging.leader, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
    let request = MemberRequest { member: id, token: 0 }.encode_to_vec();
    receiver.assert_refused(OFFER, &request, "is not a member").await;
}

#[tokio::test]
async fn a_quarantined_member_is_no_donor() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = lone_member(dir.path());
    let member = add_receiver(&cluster, "own").await;
    let receiver = Caller::of(&cluster, 0).await.with("Quorate-Secret", "own");
    write_setting(&cluster).await;
    damage(&cluster.specs[0]).await;
    assert!(read_setting(&cluster, 0).await.is_err());
    let request = MemberRequest { member, token: 0 }.encode_to_vec();
    receiver.assert_refused(OFFER, &request, "this member is quarantined").await;

    #[derive(prost::Message)]
    struct Status {
        #[prost(bool, tag = "11")]
        is_quarantined: bool,
    }
    let status = receiver.send("GET /members/status", b"").await;
    assert!(Status::decode(&status.body[..]).unwrap().is_quarantined);
}

/// The receiver's WAL could not continue from a copy that lacks committed entries.
#[tokio::test]
async fn a_donor_without_a_quorum_offers_no_copy() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(dir.path(), None, &[]);
    let member = add_receiver(&cluster, "own").await;
    // After its own write, the donor knows the receiver.
    cluster.put(0, "key", "value").await;
    let receiver = Caller::of(&cluster, 0).await.with("Quorate-Secret", "own");
    (1..3).for_each(|index| cluster.kill(index));
    let request = MemberRequest { member, token: 0 }.encode_to_vec();
    receiver.assert_refused(OFFER, &request, "request timed out").await;
}
