//! The exact responses to rejected requests, and the sender's reaction to them.

use std::time::Duration;

use api::MemberId;
use api::pb::raftpb::MessageType;
use bytes::Bytes;
use http::{Method, Request, Response};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use peer::{Refusal, RequestBody, StreamVerdict, encode_message};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::support::{Member, cluster, message, run, wait_until};

struct TestClient<'a> {
    member: &'a Member,
    headers: Vec<(&'static str, String)>,
}

impl<'a> TestClient<'a> {
    fn from_member(id: u64, member: &'a Member) -> TestClient<'a> {
        let headers = vec![
            ("x-server-from", format!("{id:x}")),
            ("x-server-version", "3.6.14".to_owned()),
            ("x-min-cluster-version", "3.0.0".to_owned()),
            ("x-etcd-cluster-id", "d328a1d63d11b972".to_owned()),
            ("x-raft-to", member.id.to_string()),
        ];
        TestClient { member, headers }
    }

    fn with_header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.retain(|(other, _)| *other != name);
        if !value.is_empty() {
            self.headers.push((name, value.to_owned()));
        }
        self
    }

    async fn send(&self, method: Method, path: &str, body: impl Into<Bytes>) -> Response<Bytes> {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let request = request.header("host", "member").body(peer::Body::full(body)).unwrap();
        let socket = TcpStream::connect(&self.member.address).await.unwrap();
        let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await.unwrap();
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await.unwrap().into_parts();
        let body = RequestBody::new(body, Duration::from_secs(30)).read_all(4096).await.unwrap();
        Response::from_parts(head, body)
    }

    async fn get(&self, path: &str) -> (u16, String) {
        let response = self.send(Method::GET, path, Bytes::new()).await;
        (response.status().as_u16(), String::from_utf8_lossy(response.body()).into_owned())
    }

    async fn post(&self, path: &str, body: impl Into<Bytes>) -> (u16, String) {
        let response = self.send(Method::POST, path, body).await;
        (response.status().as_u16(), String::from_utf8_lossy(response.body()).into_owned())
    }
}

fn expected(status: u16, text: &str) -> (u16, String) {
    (status, text.to_owned())
}

#[test]
fn rejects_invalid_stream_requests() {
    run(async {
        let member = Member::start(1).await;
        let path = "/raft/stream/message/2";
        let client = TestClient::from_member(2, &member);
        assert_eq!(client.get(path).await, expected(404, "error sender not found\n"));
        assert_eq!(client.get("/raft/stream/message/x").await, expected(404, "invalid from\n"));
        assert_eq!(client.get("/raft/stream/message/+2").await, expected(404, "invalid from\n"));
        assert_eq!(client.get("/raft/stream/snapshots/2").await, expected(404, "invalid path\n"));
        assert_eq!(client.get("/raft/elsewhere").await, expected(404, "404 page not found\n"));
        let post = client.send(Method::POST, path, Bytes::new()).await;
        assert_eq!(
            (post.status().as_u16(), &post.headers()["allow"]),
            (405, &http::HeaderValue::from_static("GET"))
        );
        let bad_version = expected(412, "incompatible version\n");
        for version in ["2.3.8", "", "nonsense"] {
            assert_eq!(
                TestClient::from_member(2, &member)
                    .with_header("x-server-version", version)
                    .get(path)
                    .await,
                bad_version,
                "{version}"
            );
        }
        assert_eq!(
            TestClient::from_member(2, &member)
                .with_header("x-min-cluster-version", "3.8.0")
                .get(path)
                .await,
            bad_version
        );
        // The version is checked before the cluster ID.
        let client = TestClient::from_member(2, &member).with_header("x-etcd-cluster-id", "1");
        assert_eq!(client.get(path).await, expected(412, "cluster ID mismatch\n"));
        assert_eq!(client.with_header("x-server-version", "2.0.0").get(path).await, bad_version);
        member.transport.add_peer(MemberId(2), &["http://127.0.0.1:9".to_owned()]).unwrap();
        assert_eq!(
            TestClient::from_member(2, &member).with_header("x-raft-to", "3").get(path).await,
            expected(412, "to field mismatch\n")
        );
        member.recorder.removed_ids.lock().insert(2);
        let response = TestClient::from_member(2, &member).send(Method::GET, path, Bytes::new()).await;
        assert_eq!((response.status().as_u16(), &response.body()[..]), (410, &b"removed member\n"[..]));
        assert_eq!(response.headers()["x-server-version"], "3.7.1");
        assert_eq!(response.headers()["x-etcd-cluster-id"], "d328a1d63d11b972");
    });
}

#[test]
fn rejects_a_member_of_another_birth_unless_it_must_learn_of_its_removal() {
    run(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let member = Member::start_with(listener, 1, |config| config.birth = Some(api::Birth(0xa))).await;
        let of_birth = |birth| TestClient::from_member(2, &member).with_header("quorate-birth", birth);
        let (path, mismatch) = ("/raft/stream/message/2", expected(412, "cluster ID mismatch\n"));
        assert_eq!(of_birth("b").get(path).await, mismatch);
        assert_eq!(of_birth("b").post("/raft", Bytes::new()).await, mismatch);
        assert_eq!(of_birth("b").post("/raft/snapshot", Bytes::new()).await, mismatch);
        for birth in ["a", ""] {
            assert_eq!(of_birth(birth).get(path).await, expected(404, "error sender not found\n"));
        }
        member.recorder.removed_ids.lock().insert(2);
        assert_eq!(of_birth("b").get(path).await, expected(410, "removed member\n"));
    });
}

#[test]
fn rejects_invalid_pipeline_messages() {
    run(async {
        let member = Member::start(1).await;
        let client = TestClient::from_member(2, &member);
        let heartbeat = |from, to| encode_message(&message(MessageType::MsgHeartbeat, MemberId(from), MemberId(to)));
        assert_eq!(client.post("/raft", heartbeat(2, 1)).await, expected(204, ""));
        assert_eq!(member.recorder.count(MessageType::MsgHeartbeat), 1);
        let refused = client.post("/raft", &b"\xff\xff"[..]).await;
        assert_eq!(refused, expected(400, "error unmarshalling raft message\n"));
        assert_eq!(client.get("/raft").await, expected(405, "Method Not Allowed\n"));
        let elsewhere = client.post("/raft", heartbeat(2, 3)).await;
        assert_eq!(elsewhere, expected(500, "error processing raft message\n"));
        *member.recorder.refusal.lock() = Some(Refusal::Stopped);
        assert_eq!(
            client.post("/raft", heartbeat(2, 1)).await,
            expected(500, "error processing raft message\n")
        );
        *member.recorder.refusal.lock() = None;
        member.recorder.removed_ids.lock().insert(2);
        let removed = client.post("/raft", heartbeat(2, 1)).await;
        assert_eq!(removed, expected(500, "error processing raft message\n"));
        let wrong_cluster = TestClient::from_member(2, &member)
            .with_header("x-etcd-cluster-id", "")
            .post("/raft", heartbeat(2, 1))
            .await;
        assert_eq!(wrong_cluster, expected(412, "cluster ID mismatch\n"));
        // A local message type is accepted and dropped, as in etcd.
        let client = TestClient::from_member(3, &member);
        let hup = encode_message(&message(MessageType::MsgHup, MemberId(3), MemberId(1)));
        let response = client.send(Method::POST, "/raft", hup).await;
        assert_eq!(
            (response.status().as_u16(), &response.headers()[peer::INCARNATION_HEADER]),
            (204, &http::HeaderValue::from(101))
        );
        assert_eq!(member.recorder.messages.lock().len(), 1);
        let proposal = encode_message(&message(MessageType::MsgProp, MemberId(3), MemberId(1)));
        assert_eq!(client.post("/raft", proposal).await, expected(204, ""));
        assert_eq!(member.recorder.proposals.lock().len(), 1);
    });
}

#[test]
fn rejects_invalid_snapshots() {
    run(async {
        let member = Member::start(1).await;
        let client = TestClient::from_member(2, &member);
        let framed = |kind, from| {
            let message = encode_message(&message(kind, MemberId(from), MemberId(1)));
            [&(message.len() as u64).to_be_bytes()[..], &message, b"image"].concat()
        };
        let wrong_type = client.post("/raft/snapshot", framed(MessageType::MsgApp, 2)).await;
        assert_eq!(wrong_type, expected(400, "wrong raft message type\n"));
        let too_long = client.post("/raft/snapshot", (65u64 << 20).to_be_bytes().to_vec()).await;
        assert!(
            too_long.0 == 400 && too_long.1.starts_with("failed to decode raft message ("),
            "{too_long:?}"
        );
        let truncated = client.post("/raft/snapshot", framed(MessageType::MsgSnap, 2)[..10].to_vec()).await;
        assert!(
            truncated.0 == 400 && truncated.1.starts_with("failed to decode raft message ("),
            "{truncated:?}"
        );
        member.recorder.removed_ids.lock().insert(2);
        let refused = client.post("/raft/snapshot", framed(MessageType::MsgSnap, 2)).await;
        let text = "failed to process raft message (cannot process message from removed member)\n";
        assert_eq!(refused, expected(500, text));
        assert!(member.recorder.images.lock().is_empty());
        assert_eq!(
            client.post("/raft/snapshot", framed(MessageType::MsgSnap, 3)).await,
            expected(204, "")
        );
        let images = member.recorder.images.lock();
        assert_eq!((images.len(), &images[0].1[..]), (1, &b"image"[..]));
        assert_eq!(member.recorder.count(MessageType::MsgSnap), 1);
    });
}

#[test]
fn routes_other_endpoints_and_probes() {
    run(async {
        let member = Member::start(1).await;
        let client = TestClient::from_member(2, &member);
        assert_eq!(client.post("/leases", "body").await, expected(200, "page /leases body"));
        assert_eq!(client.get("/version").await, expected(200, "page /version "));
        let (status, probe) = client.get("/raft/probing").await;
        assert!(
            status == 200 && probe.starts_with("{\"OK\":true,\"Now\":\"2") && probe.ends_with("Z\"}\n"),
            "{probe}"
        );
    });
}

#[test]
fn unknown_sender_becomes_a_remote() {
    run(async {
        let (member, unknown) = (Member::start(1).await, Member::start(2).await);
        let client = TestClient::from_member(2, &member).with_header("x-peerurls", &unknown.url());
        assert_eq!(
            client.get("/raft/stream/message/2").await,
            expected(404, "error sender not found\n")
        );
        member
            .transport
            .send(vec![member.message(MessageType::MsgHeartbeatResp, unknown.id)]);
        wait_until("the response arrives through the pipeline", || {
            unknown.recorder.count(MessageType::MsgHeartbeatResp) == 1
        })
        .await;
        // Invalid peer URLs do not change the response.
        let client = TestClient::from_member(7, &member).with_header("x-peerurls", "nonsense");
        assert_eq!(
            client.get("/raft/stream/message/7").await,
            expected(404, "error sender not found\n")
        );
    });
}

#[test]
fn stream_response_reports_removal() {
    run(async {
        let (member, removed) = (Member::start(1).await, Member::start(2).await);
        member.recorder.removed_ids.lock().insert(2);
        removed.add_peer(&member);
        wait_until("a stream response reports the removal", || {
            removed.recorder.verdict(member.id) == Some(StreamVerdict::Removed)
        })
        .await;
        removed.transport.send(vec![removed.message(MessageType::MsgVote, member.id)]);
        wait_until("the post fails", || removed.recorder.unreachable(member.id) > 0).await;
    });
}

/// The third member's URL leads to the second member, as after a typo.
#[test]
fn wrong_recipient_rejects_streams_and_messages() {
    run(async {
        let members = cluster(2).await;
        let third = MemberId(3);
        members[0].transport.add_peer(third, &[members[1].url()]).unwrap();
        let notes = &members[0].recorder;
        wait_until("the second member rejects the stream", || {
            notes.verdict(third) == Some(StreamVerdict::Stranger)
        })
        .await;
        let sent = members[0].message(MessageType::MsgHeartbeat, third);
        members[0].transport.send(vec![sent]);
        wait_until("the post fails", || notes.unreachable(third) > 0).await;
        assert!(members[1].recorder.has_line("rejected Raft message to mismatch member"));
        assert_eq!(members[1].recorder.count(MessageType::MsgHeartbeat), 0);
        assert_eq!(notes.verdict(members[1].id), Some(StreamVerdict::Welcome));
        assert!(members[0].has_streams_to(&members[1]), "the streams to the second member stay open");
    });
}

/// A 403 does not prove a removal: members that returned it did so for any message that was not addressed to them.
#[test]
fn status_403_does_not_report_removal() {
    run(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let _ = socket.read(&mut [0; 4096]).await;
                    let response = b"HTTP/1.1 403 Forbidden\r\nX-Server-Version: 3.7.1\r\nContent-Length: 0\r\n\r\n";
                    let _ = socket.write_all(response).await;
                });
            }
        });
        let member = Member::start(1).await;
        member.transport.add_peer(MemberId(2), &[url]).unwrap();
        member.transport.send(vec![member.message(MessageType::MsgHeartbeat, MemberId(2))]);
        wait_until("the post fails", || member.recorder.unreachable(MemberId(2)) > 0).await;
        assert_eq!(member.recorder.verdict(MemberId(2)), None);
    });
}

#[test]
fn rejects_other_clusters_and_incompatible_versions() {
    run(async {
        let member = Member::start(1).await;
        let listener = || async { TcpListener::bind("127.0.0.1:0").await.unwrap() };
        let foreign = Member::start_with(listener().await, 2, |config| config.cluster = api::ClusterId(7)).await;
        let outdated = Member::start_with(listener().await, 3, |config| config.version = "2.3.8".to_owned()).await;
        for other in [&foreign, &outdated] {
            member.add_peer(other);
            other.add_peer(&member);
        }
        wait_until("both sides have noticed", || {
            let cluster = "request sent was ignored by remote peer due to cluster ID mismatch";
            let version = "request sent was ignored by remote peer due to server version incompatibility";
            foreign.recorder.has_line(cluster)
                && member.recorder.has_line(cluster)
                && outdated.recorder.has_line(version)
        })
        .await;
        assert_eq!((member.transport.active_peers(), foreign.transport.active_peers()), (0, 0));
        assert_eq!(member.recorder.verdict(foreign.id), Some(StreamVerdict::Stranger));
        assert_eq!(foreign.recorder.verdict(member.id), Some(StreamVerdict::Stranger));
    });
}
