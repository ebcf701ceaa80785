//! What the peer port accepts from other clusters, removed members, applicants and earlier processes.

use std::path::Path;

use api::pb::etcdserverpb as pb;
use api::pb::raftpb::{self, MessageType};
use prost::Message;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::repair::{lone_member, stop};
use testkit::cluster::{Cluster, ConfigStyle, MEMBER_ADD, MEMBER_REMOVE, configure, flags, named_spec};
use testkit::files::copy_tree;
use testkit::member::MemberSpec;
use testkit::ports::free_port;
use testkit::wait::{WAIT_TIMEOUT, ensure, until};

pub(crate) const JOIN: &str = "POST /members/join";
pub(crate) const CAMPAIGN: &str = "is starting a new election";

/// Sends HTTP requests to a port, with the headers of a peer.
#[derive(Clone)]
pub(crate) struct Caller {
    port: u16,
    headers: String,
}

pub(crate) struct Response {
    head: String,
    pub status: u16,
    pub body: Vec<u8>,
}

impl Caller {
    pub(crate) fn new(port: u16) -> Caller {
        let headers = "Host: localhost\r\nX-Server-Version: 3.7.0\r\nX-Min-Cluster-Version: 3.0.0\r\n".to_owned();
        Caller { port, headers }
    }

    /// Calls a member's peer port, and names that member's cluster.
    pub(crate) async fn of(cluster: &Cluster, index: usize) -> Caller {
        let id = cluster.status(index).await.header.unwrap().cluster_id;
        Caller::new(cluster.specs[index].peer_port).with("X-Etcd-Cluster-ID", &format!("{id:x}"))
    }

    pub(crate) fn with(&self, name: &str, value: &str) -> Caller {
        let headers = format!("{}{name}: {value}\r\n", self.headers);
        Caller { port: self.port, headers }
    }

    /// `route` is a method and a path.
    pub(crate) async fn send(&self, route: &str, body: &[u8]) -> Response {
        let connect = async || tokio::net::TcpStream::connect(("127.0.0.1", self.port)).await;
        let mut stream = until(connect, String::new).await;
        let head = format!("{route} HTTP/1.0\r\n{}Content-Length: {}\r\n\r\n", self.headers, body.len());
        stream.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
        let mut bytes = Vec::new();
        tokio::time::timeout(WAIT_TIMEOUT, stream.read_to_end(&mut bytes))
            .await
            .expect(route)
            .unwrap();
        let head_len = bytes.windows(4).position(|window| window == b"\r\n\r\n").expect(route);
        let body = bytes.split_off(head_len + 4);
        let head = String::from_utf8(bytes).unwrap().to_lowercase();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Response { head, status, body }
    }

    pub(crate) async fn assert_refused(&self, route: &str, body: &[u8], reason: &str) {
        let response = self.send(route, body).await;
        let text = String::from_utf8_lossy(&response.body);
        assert!(
            response.status >= 400 && text.contains(reason),
            "{route}: {}{text:.300}",
            response.head
        );
    }
}

impl Response {
    fn header(&self, name: &str) -> &str {
        self.head
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
            .expect(name)
    }
}

pub(crate) fn add_request(port: u16, is_learner: bool) -> pb::MemberAddRequest {
    pb::MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{port}")],
        is_learner,
    }
}

pub(crate) async fn add_learner(cluster: &Cluster, port: u16) -> u64 {
    let added: pb::MemberAddResponse = cluster.call(0, MEMBER_ADD, &add_request(port, true)).await;
    added.member.unwrap().id
}

/// The members of a new cluster. None is running yet.
pub(crate) fn unstarted(dir: &Path, count: usize) -> Cluster {
    let mut specs: Vec<MemberSpec> = (0..count).map(|index| named_spec(dir, index)).collect();
    let entry = |(index, spec): (usize, &MemberSpec)| format!("m{index}=http://127.0.0.1:{}", spec.peer_port);
    let initial = specs.iter().enumerate().map(entry).collect::<Vec<_>>().join(",");
    for (index, spec) in specs.iter_mut().enumerate() {
        let flags = flags(index, spec, "http", &initial, "new");
        configure(spec, dir, index, &flags, ConfigStyle::Equals);
    }
    Cluster {
        members: specs.iter().map(|_| None).collect(),
        specs,
        tls: None,
    }
}

fn message(kind: i32, from: u64, to: u64) -> raftpb::Message {
    raftpb::Message {
        r#type: Some(kind),
        from: Some(from),
        to: Some(to),
        ..Default::default()
    }
}

#[tokio::test]
async fn requests_from_another_cluster_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = lone_member(dir.path());
    let foreign = Caller::new(cluster.specs[0].peer_port).with("X-Etcd-Cluster-ID", "1");
    for route in [
        "POST /raft",
        "POST /raft/snapshot",
        "POST /raft/parts",
        "GET /raft/stream/message/1",
        "GET /members/hashkv",
        "POST /members/repair",
        "POST /members/repair/image",
        "POST /members/join",
        "POST /members/join/promote",
    ] {
        foreign.assert_refused(route, b"", "cluster ID mismatch").await;
    }
}

#[tokio::test]
async fn a_removed_member_opens_no_stream_and_sends_no_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = lone_member(dir.path());
    let id = add_learner(&cluster, free_port()).await;
    let removed: pb::MemberRemoveResponse = cluster.call(0, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
    let caller = Caller::of(&cluster, 0).await.with("X-Quorate-Snapshot-Size", "4096");
    let stream = format!("GET /raft/stream/message/{id:x}");
    caller.assert_refused(&stream, b"", "removed member").await;
    let snapshot = message(MessageType::MsgSnap as i32, id, removed.members[0].id).encode_to_vec();
    caller.assert_refused("POST /raft/parts", &snapshot, "removed member").await;
}

#[derive(Message)]
pub(crate) struct JoinRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    peer_url: String,
    #[prost(bool, tag = "4")]
    is_trial: bool,
    #[prost(bool, tag = "5")]
    has_checked_cluster: bool,
}

pub(crate) fn trial(name: &str, port: u16) -> JoinRequest {
    JoinRequest {
        name: name.to_owned(),
        peer_url: format!("http://127.0.0.1:{port}"),
        is_trial: true,
        has_checked_cluster: true,
    }
}

#[tokio::test]
async fn a_member_without_auto_join_admits_no_applicant() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = lone_member(dir.path());
    let request = trial("new", free_port()).encode_to_vec();
    Caller::of(&cluster, 0)
        .await
        .assert_refused(JOIN, &request, "runs without --auto-join")
        .await;
}

#[tokio::test]
async fn a_copy_of_a_members_flags_does_not_replace_that_member() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(dir.path(), None, &[("auto-join", "true"), ("auto-join-insecure", "true")]);
    cluster.leader().await;
    let valid = || trial("m1", cluster.specs[1].peer_port);
    // The leader can change at any time, so each request goes to all members until one responds as the leader.
    let ask_leader = async |request: JoinRequest| {
        let ask_all = async || {
            let mut responses = Vec::new();
            for index in 0..3 {
                let response = Caller::of(&cluster, index).await.send(JOIN, &request.encode_to_vec()).await;
                responses.push((response.status, String::from_utf8(response.body).unwrap()));
            }
            responses.retain(|(_, text)| !text.contains("not the leader"));
            assert!(responses.len() < 3, "followers respond too: {responses:?}");
            responses.pop().ok_or("no member leads")
        };
        until(ask_all, || cluster.log(0)).await
    };
    let unchecked = JoinRequest {
        has_checked_cluster: false,
        ..valid()
    };
    let unproven = JoinRequest {
        is_trial: false,
        ..valid()
    };
    for (request, reason) in [(unchecked, "upgrade it to 0.4.0 first"), (unproven, "does not reach this process")] {
        let (status, text) = ask_leader(request).await;
        assert!(status == 409 && text.contains(reason), "{status}: {text}");
    }
    // A trial needs no proof, so it must change nothing.
    assert_eq!(ask_leader(valid()).await, (200, String::new()));
}

#[tokio::test]
async fn a_report_of_a_failed_startup_needs_a_members_name_and_url() {
    #[derive(Message)]
    struct FailedStart {
        #[prost(string, tag = "1")]
        name: String,
        #[prost(string, tag = "2")]
        peer_url: String,
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = lone_member(dir.path());
    let (caller, own_port) = (Caller::of(&cluster, 0).await, cluster.specs[0].peer_port);
    for (name, port, status) in [("default", own_port, 200), ("other", own_port, 409), ("default", free_port(), 409)] {
        let report = FailedStart {
            name: name.to_owned(),
            peer_url: format!("http://127.0.0.1:{port}"),
        };
        let response = caller.send("POST /members/failed-start", &report.encode_to_vec()).await;
        assert_eq!(response.status, status, "{report:?}");
    }
}

/// The test sends the messages of the two other initial members.
#[tokio::test]
async fn a_new_member_holds_raft_messages_until_a_peer_confirms_this_very_process() {
    const NOTE: i32 = 103;
    const MEMBERS_RESPONSE: u8 = 5;
    const FOLLOWS: &str = "became follower at term 50";
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = unstarted(dir.path(), 3);
    cluster.specs[0].bootstrap_as_etcd();
    cluster.restart(0);
    wait_while_running(&mut cluster, 0, "waiting for the other initial members", 1).await;
    let caller = Caller::new(cluster.specs[0].peer_port);
    let listed = caller.send("GET /members", b"").await;
    let caller = caller.with("X-Etcd-Cluster-ID", listed.header("x-etcd-cluster-id"));
    let members: Vec<Value> = serde_json::from_slice(&listed.body).unwrap();
    let id_of = |name: &str| {
        members.iter().find(|member| member["name"] == name).unwrap()["id"]
            .as_u64()
            .unwrap()
    };
    let post = async |message: raftpb::Message| caller.send("POST /raft", &message.encode_to_vec()).await;
    let probed = post(message(MessageType::MsgHup as i32, 0, id_of("m0"))).await;
    let incarnation: u64 = probed.header("x-etcd-life").parse().unwrap();
    let confirmation = |incarnation: u64| raftpb::Message {
        context: Some(
            [&[MEMBERS_RESPONSE, 0][..], &incarnation.to_be_bytes(), &listed.body]
                .concat()
                .into(),
        ),
        ..message(NOTE, id_of("m1"), id_of("m0"))
    };

    let heartbeat = message(MessageType::MsgHeartbeat as i32, id_of("m2"), id_of("m0"));
    post(raftpb::Message {
        term: Some(50),
        ..heartbeat
    })
    .await;
    post(confirmation(incarnation - 1)).await;
    // The member campaigns once per election timeout, and polls for confirmations more often.
    let campaigns = cluster.log(0).matches(CAMPAIGN).count();
    wait_while_running(&mut cluster, 0, CAMPAIGN, campaigns + 2).await;
    assert!(!cluster.log(0).contains(FOLLOWS), "{}", cluster.log(0));
    post(confirmation(incarnation)).await;
    wait_while_running(&mut cluster, 0, FOLLOWS, 1).await;
}

async fn wait_while_running(cluster: &mut Cluster, index: usize, text: &str, times: usize) {
    let member = cluster.members[index].as_mut().unwrap();
    let is_logged = async || {
        let log = member.log_text();
        assert!(member.is_running(), "{log}");
        ensure(log.matches(text).count() >= times, text).map_err(|text| format!("{text}\n{log}"))
    };
    until(is_logged, String::new).await;
}

async fn second_ignores_its_removal(cluster: &mut Cluster) {
    wait_while_running(cluster, 1, "a peer claims that this member was removed", 1).await;
    // The member compares the hashes within a second of losing its leader.
    let campaigns = cluster.log(1).matches(CAMPAIGN).count();
    wait_while_running(cluster, 1, CAMPAIGN, campaigns + 4).await;
    assert!(!cluster.log(1).contains("removed-by"), "{}", cluster.log(1));
    assert_eq!(cluster.get(1, "key", true).await.as_deref(), Some("acknowledged"));
}

#[tokio::test]
#[ignore = "long"]
async fn one_of_two_members_ignores_its_removal_by_a_peer_that_lacks_its_writes() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = unstarted(dir.path(), 2);
    (0..2).for_each(|index| cluster.restart(index));
    cluster.put(0, "key", "old").await;
    stop(&mut cluster, 0);
    let (data, old) = (cluster.specs[0].data.clone(), dir.path().join("old"));
    copy_tree(&data, &old);
    cluster.restart(0);
    cluster.put(1, "key", "acknowledged").await;

    cluster.kill(0);
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&old, &data).unwrap();
    cluster.specs[0]
        .arguments
        .as_mut()
        .unwrap()
        .extend(["--force-new-cluster"; 2].map(str::to_owned));
    // etcd records no recovery, so its claim could be that of any stale copy.
    cluster.freeze(1);
    cluster.restart(0);
    cluster.get(0, "key", false).await;
    cluster.kill(0);
    std::fs::remove_file(data.join("member/predecessor")).unwrap();
    cluster.thaw(1);
    cluster.restart(0);
    second_ignores_its_removal(&mut cluster).await;
}

/// As when its host has gone back to a snapshot of its disk. Unlike a force, that leaves it in the same birth.
#[tokio::test]
#[ignore = "long"]
async fn one_of_two_members_ignores_its_removal_by_an_older_copy_of_its_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = unstarted(dir.path(), 2);
    let data = [0, 1].map(|index| cluster.specs[index].data.clone());
    let save = |index: usize, copy: &str| copy_tree(&data[index], &data[index].with_extension(copy));
    let start_on = |cluster: &mut Cluster, index: usize, copy: &str| {
        std::fs::remove_dir_all(&data[index]).unwrap();
        std::fs::rename(data[index].with_extension(copy), &data[index]).unwrap();
        cluster.restart(index);
    };
    cluster.add_flags(0, &["--strict-reconfig-check=false"]);
    (0..2).for_each(|index| cluster.restart(index));
    cluster.put(1, "key", "old").await;
    for index in 0..2 {
        stop(&mut cluster, index);
        save(index, "old");
    }
    (0..2).for_each(|index| cluster.restart(index));
    cluster.get(1, "key", false).await;
    let id = cluster.status(1).await.header.unwrap().member_id;
    let _: pb::MemberRemoveResponse = cluster.call(0, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
    cluster.kill(1);
    stop(&mut cluster, 0);
    save(0, "removed");

    std::fs::write(&cluster.specs[1].log, "").unwrap();
    (0..2).for_each(|index| start_on(&mut cluster, index, "old"));
    cluster.put(1, "key", "acknowledged").await;
    cluster.kill(0);
    start_on(&mut cluster, 0, "removed");
    second_ignores_its_removal(&mut cluster).await;
}
