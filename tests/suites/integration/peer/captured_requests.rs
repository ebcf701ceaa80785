//! HTTP exchanges against those captured from etcd: our responses to its requests, and our own requests.

use std::collections::BTreeMap;

use api::MemberId;
use api::pb::raftpb::MessageType;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::captures::{Capture, hex, parse_head, split_head};
use super::support::{Member, message, run, wait_until};

/// Reads a start line and headers. Also returns any bytes that were read after them.
async fn read_head(stream: &mut TcpStream) -> (String, Vec<u8>) {
    let mut bytes = Vec::new();
    loop {
        if let Some((head, rest)) = split_head(&bytes) {
            return (head, rest.to_vec());
        }
        let mut buffer = [0; 1024];
        let read = stream.read(&mut buffer).await.expect("a readable connection");
        assert!(read > 0, "EOF in the headers: {}", String::from_utf8_lossy(&bytes));
        bytes.extend_from_slice(&buffer[..read]);
    }
}

/// Parses a start line and headers, without those that depend on the time, the address or the HTTP library.
fn comparable(head: &str) -> (String, BTreeMap<String, String>) {
    let (first, mut headers) = parse_head(head);
    for name in ["date", "host", "user-agent", "accept-encoding"] {
        headers.remove(name);
    }
    (first, headers)
}

/// Starts a member with the ID of a captured connection's target.
async fn start_as_target(capture: &Capture, line: &Value) -> Member {
    let target = line["target"].as_str().expect("a target");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let id = capture.id_of(target);
    Member::start_with(listener, id, |config| config.cluster = api::ClusterId(0xd328a1d63d11b972)).await
}

async fn replay(capture: &Capture, line: &Value, prepare: impl FnOnce(&Member, MemberId)) -> Member {
    let member = start_as_target(capture, line).await;
    let conn = &capture.conns[&line["conn"].as_i64().expect("a connection")];
    let from = line["headers"]["X-Server-From"].as_str().expect("a sender");
    prepare(&member, MemberId(hex(from)));
    let mut stream = TcpStream::connect(member.address).await.expect("a connection");
    stream.write_all(&conn.up).await.expect("a writable connection");
    let (head, _) = read_head(&mut stream).await;
    let (recorded, _) = split_head(&conn.down).expect("a response");
    assert_eq!(comparable(&head), comparable(&recorded), "{line}");
    member
}

fn request(capture: &Capture, matches: impl Fn(&Value) -> bool) -> &Value {
    let line = capture.of_kind("request").find(|line| matches(line));
    line.unwrap_or_else(|| panic!("{}: no such request", capture.name))
}

/// The first request that got a response with this status.
fn request_with_status(capture: &Capture, status: u64) -> &Value {
    let response = capture
        .of_kind("response")
        .find(|line| line["status"] == status)
        .expect("a response with this status");
    request(capture, |line| line["conn"] == response["conn"])
}

fn starts_with(line: &Value, path: &str) -> bool {
    line["path"].as_str().is_some_and(|text| text.starts_with(path))
}

#[test]
fn stream_responses_match_captures() {
    run(async {
        let capture = Capture::load("startup-3.7.1");
        for path in ["/raft/stream/msgapp/", "/raft/stream/message/"] {
            let line = request(&capture, |line| starts_with(line, path));
            replay(&capture, line, |member, from| {
                member
                    .transport
                    .add_peer(from, &["http://127.0.0.1:9".to_owned()])
                    .expect("a valid URL");
            })
            .await;
        }
        let capture = Capture::load("lag-3.7.1");
        replay(&capture, request_with_status(&capture, 404), |_, _| {}).await;
        let capture = Capture::load("member-3.7.1");
        replay(&capture, request_with_status(&capture, 410), |member, from| {
            member.recorder.removed_ids.lock().insert(from.0);
        })
        .await;
    });
}

#[test]
fn accepts_captured_pipeline_post() {
    run(async {
        let capture = Capture::load("member-3.7.1");
        let line = request(&capture, |line| line["path"] == "/raft");
        let member = replay(&capture, line, |_, _| {}).await;
        wait_until("the message is delivered", || !member.recorder.messages.lock().is_empty()).await;
        let first = member.recorder.messages.lock()[0].clone();
        let raft = &line["raft"];
        assert_eq!(first.r#type().as_str_name(), raft["type"].as_str().unwrap_or_default());
        assert_eq!(first.from(), hex(raft["from"].as_str().unwrap_or_default()));
        assert_eq!(Some(first.term()), raft["term"].as_u64());
    });
}

#[test]
fn accepts_captured_snapshot() {
    run(async {
        let capture = Capture::load("lag-3.7.1");
        let line = request(&capture, |line| line["path"] == "/raft/snapshot");
        let member = replay(&capture, line, |_, _| {}).await;
        let images = member.recorder.images.lock();
        let (message, image) = &images[0];
        assert_eq!(Some(image.len() as u64), line["db_image_len"].as_u64());
        let snapshot = message.snapshot.as_ref().expect("a snapshot");
        let metadata = snapshot.metadata.as_ref().expect("metadata");
        let recorded = &line["raft"]["snapshot"];
        assert_eq!(Some(metadata.index()), recorded["index"].as_u64());
        assert_eq!(snapshot.data.as_ref().map(|data| data.len() as u64), recorded["data_len"].as_u64());
        let voters = metadata
            .conf_state
            .as_ref()
            .map(|state| state.voters.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>());
        let recorded: Vec<_> = recorded["conf_state"]["voters"]
            .as_array()
            .expect("voters")
            .iter()
            .filter_map(Value::as_str)
            .collect();
        assert_eq!(voters.unwrap_or_default(), recorded);
    });
}

/// Starts a member with the ID of a captured connection's dialer. Its peer is the returned listener.
async fn start_as_dialer(capture: &Capture, line: &Value) -> (Member, TcpListener, MemberId) {
    let name = line["dialler"].as_str().expect("a dialler");
    let peer = MemberId(capture.id_of(line["target"].as_str().expect("a target")));
    let urls = line["headers"]["X-Peerurls"].as_str().expect("URLs");
    let own = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let member = Member::start_with(own, capture.id_of(name), |config| {
        config.urls = vec![urls.to_owned()];
        config.cluster = api::ClusterId(0xd328a1d63d11b972);
    })
    .await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    member.transport.add_peer(peer, &[url]).expect("a valid URL");
    (member, listener, peer)
}

/// Waits for a request to `path`, and returns its start line and headers, and its connection.
async fn accept_request(listener: &TcpListener, path: &str) -> (String, TcpStream) {
    loop {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let (head, _) = read_head(&mut stream).await;
        if head.lines().next().is_some_and(|first| first.contains(&format!(" {path}"))) {
            return (head, stream);
        }
    }
}

#[test]
fn stream_requests_match_captures() {
    run(async {
        let capture = Capture::load("startup-3.7.1");
        for path in ["/raft/stream/msgapp/", "/raft/stream/message/"] {
            let line = request(&capture, |line| starts_with(line, path));
            let conn = &capture.conns[&line["conn"].as_i64().expect("a connection")];
            let (recorded, _) = split_head(&conn.up).expect("a request");
            let (_member, listener, _) = start_as_dialer(&capture, line).await;
            let (head, _) = accept_request(&listener, path).await;
            let (line, mut headers) = comparable(&head);
            assert_eq!(
                headers.remove("x-quorate-election-timeout").as_deref(),
                Some("400"),
                "our only addition"
            );
            assert_eq!((line, headers), comparable(&recorded));
        }
    });
}

#[test]
fn post_headers_match_captures() {
    run(async {
        let capture = Capture::load("lag-3.7.1");
        let line = request(&capture, |line| line["path"] == "/raft/snapshot");
        let conn = &capture.conns[&line["conn"].as_i64().expect("a connection")];
        let (recorded, _) = split_head(&conn.up).expect("a request");
        let (member, listener, peer) = start_as_dialer(&capture, line).await;
        let (writer, image) = peer::image(3);
        member
            .transport
            .send_snapshot(message(MessageType::MsgSnap, member.id, peer), image);
        let (head, _) = accept_request(&listener, "/raft/snapshot").await;
        assert_eq!(comparable(&head), comparable(&recorded));
        drop(writer);

        let capture = Capture::load("member-3.7.1");
        let line = request(&capture, |line| line["path"] == "/raft");
        let conn = &capture.conns[&line["conn"].as_i64().expect("a connection")];
        let (recorded, _) = split_head(&conn.up).expect("a request");
        let (member, listener, peer) = start_as_dialer(&capture, line).await;
        member.transport.send(vec![message(MessageType::MsgHeartbeat, member.id, peer)]);
        let (head, _) = accept_request(&listener, "/raft ").await;
        let [(first, mut ours), (other_first, mut recorded)] = [comparable(&head), comparable(&recorded)];
        // The lengths differ, because etcd 3.7 omits zero fields and this encoder writes them.
        assert!(ours.remove("content-length") > recorded.remove("content-length"));
        assert_eq!((first, ours), (other_first, recorded));
    });
}
