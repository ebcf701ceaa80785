//! Transports connected over loopback, with broken connections and slow, stopped or restarted peers.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use api::MemberId;
use api::pb::raftpb::{Message, MessageType};
use bytes::Bytes;
use parking_lot::Mutex;
use peer::StreamKind;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

use super::support::{CLUSTER, Member, append, cluster, run, wait_for_streams, wait_until};

fn indices(messages: &[Message], kind: MessageType) -> Vec<u64> {
    messages
        .iter()
        .filter(|message| message.r#type() == kind)
        .map(Message::index)
        .collect()
}

#[test]
fn streams_deliver_messages_in_order() {
    run(async {
        let members = cluster(3).await;
        let leader = &members[0];
        let rounds = 20;
        for round in 0..rounds {
            let mut batch = Vec::new();
            for follower in &members[1..] {
                for number in 0..100 {
                    let data = Bytes::from(vec![number as u8; 100]);
                    batch.push(append(leader.id, follower.id, round * 100 + number, data));
                    batch.push(Message {
                        index: Some(round * 100 + number),
                        ..leader.message(MessageType::MsgHeartbeat, follower.id)
                    });
                }
            }
            leader.transport.send(batch);
            let arrived = |kind| {
                members[1..]
                    .iter()
                    .all(|follower| follower.recorder.count(kind) as u64 == (round + 1) * 100)
            };
            wait_until("a round has arrived", || {
                arrived(MessageType::MsgApp) && arrived(MessageType::MsgHeartbeat)
            })
            .await;
        }
        for follower in &members[1..] {
            let messages = follower.recorder.messages.lock();
            let all: Vec<u64> = (0..rounds * 100).collect();
            assert_eq!(indices(&messages, MessageType::MsgApp), all);
            assert_eq!(indices(&messages, MessageType::MsgHeartbeat), all);
            let last = messages.iter().rfind(|message| message.r#type() == MessageType::MsgApp).unwrap();
            assert_eq!((last.from(), last.to(), last.term(), last.log_term()), (1, follower.id.0, 2, 2));
            assert_eq!(last.entries[0].data.as_deref(), Some(&[99; 100][..]));
            assert_eq!(leader.recorder.unreachable(follower.id), 0);
        }
        assert_eq!(leader.transport.active_peers(), 2);
        assert!(leader.transport.active_since(members[1].id).is_some());
        wait_until("probes are answered", || {
            members
                .iter()
                .all(|member| member.recorder.probes.load(std::sync::atomic::Ordering::SeqCst) > 0)
        })
        .await;
    });
}

#[test]
fn routes_proposals_and_skips_removed_or_unknown_members() {
    run(async {
        let members = cluster(2).await;
        let (leader, follower) = (&members[0], &members[1]);
        let response = Message {
            index: Some(3),
            ..follower.message(MessageType::MsgAppResp, leader.id)
        };
        follower
            .transport
            .send(vec![follower.message(MessageType::MsgProp, leader.id), response]);
        wait_until("both messages have arrived", || {
            !leader.recorder.proposals.lock().is_empty() && leader.recorder.count(MessageType::MsgAppResp) > 0
        })
        .await;
        assert_eq!(indices(&leader.recorder.messages.lock(), MessageType::MsgAppResp), [3]);
        // Messages to a removed or unknown member are dropped.
        leader.recorder.removed_ids.lock().insert(follower.id.0);
        leader.transport.send(vec![leader.message(MessageType::MsgHeartbeat, follower.id)]);
        leader.recorder.removed_ids.lock().clear();
        leader.transport.send(vec![
            leader.message(MessageType::MsgHeartbeat, MemberId(77)),
            leader.message(MessageType::MsgTimeoutNow, follower.id),
        ]);
        wait_until("the later message has arrived", || {
            follower.recorder.count(MessageType::MsgTimeoutNow) == 1
        })
        .await;
        assert_eq!(follower.recorder.count(MessageType::MsgHeartbeat), 0);
    });
}

#[test]
fn falls_back_to_pipeline_without_streams() {
    run(async {
        let (one, two) = (Member::start(1).await, Member::start(2).await);
        // `two` does not know `one`, so it opens no streams, but it accepts POSTs.
        one.add_peer(&two);
        let sent = 40;
        one.transport
            .send((0..sent).map(|index| append(one.id, two.id, index, Bytes::new())).collect());
        wait_until("all are posted", || two.recorder.count(MessageType::MsgApp) as u64 == sent).await;
        assert!(!one.transport.is_attached(two.id, StreamKind::Message));
    });
}

#[test]
fn reconnects_to_restarted_peer() {
    run(async {
        let mut members = cluster(2).await;
        let gone = members.pop().unwrap();
        let id = gone.id;
        let address = gone.shut_down().await;
        let survivor = &members[0];
        wait_until("the peer is inactive", || survivor.transport.active_since(id).is_none()).await;
        // The incoming stream can fail first, and the outgoing one would then take the message.
        wait_until("its stream has ended", || !survivor.transport.is_attached(id, StreamKind::Message)).await;
        // A POST to a closed port fails at once, and is reported to Raft.
        survivor.transport.send(vec![survivor.message(MessageType::MsgHeartbeat, id)]);
        wait_until("the peer is reported unreachable", || survivor.recorder.unreachable(id) > 0).await;
        // Raft does not retransmit proposals, so the transport returns them.
        survivor.transport.send(vec![survivor.message(MessageType::MsgProp, id)]);
        wait_until("the proposal is returned", || survivor.recorder.unsent.lock().len() == 1).await;
        let restarted = Member::start_with(TcpListener::bind(address).await.unwrap(), id.0, |_| {}).await;
        restarted.add_peer(survivor);
        members.push(restarted);
        wait_for_streams(&members).await;
        members[0].transport.send(vec![members[0].message(MessageType::MsgHeartbeat, id)]);
        wait_until("the heartbeat arrives", || {
            members[1].recorder.count(MessageType::MsgHeartbeat) == 1
        })
        .await;
        wait_until("it is active", || members[0].transport.active_since(id).is_some()).await;
    });
}

/// A TCP proxy that can drop its connections.
struct Proxy {
    address: SocketAddr,
    connections: Arc<Mutex<Vec<AbortHandle>>>,
    accepting: tokio::task::JoinHandle<()>,
}

impl Proxy {
    async fn start(target: SocketAddr) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let connections: Arc<Mutex<Vec<AbortHandle>>> = Arc::default();
        let tasks = connections.clone();
        let accepting = tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let task = tokio::spawn(async move {
                    let mut far = TcpStream::connect(target).await?;
                    copy_bidirectional(&mut near, &mut far).await?;
                    io::Result::Ok(())
                });
                tasks.lock().push(task.abort_handle());
            }
        });
        Proxy {
            address,
            connections,
            accepting,
        }
    }

    fn drop_connections(&self) -> usize {
        let tasks = std::mem::take(&mut *self.connections.lock());
        tasks.iter().for_each(AbortHandle::abort);
        tasks.len()
    }
}

#[test]
fn peer_is_reported_gone_when_redial_is_refused() {
    run(async {
        for is_proxied in [false, true] {
            let (local, remote) = (Member::start(1).await, Member::start(2).await);
            let proxy = Proxy::start(remote.address).await;
            let address = if is_proxied { proxy.address } else { remote.address };
            remote.add_peer(&local);
            local.transport.add_peer(remote.id, &[format!("http://{address}")]).unwrap();
            let streams = || {
                let lines = local.recorder.lines.lock();
                lines
                    .iter()
                    .filter(|line| line.contains("established") && line.contains("reader"))
                    .count()
            };
            wait_until("both streams are open", || streams() == 2).await;
            let reopened = proxy.drop_connections().min(2);
            wait_until("they are open again", || streams() == 2 + reopened).await;
            assert!(local.recorder.gone.lock().is_empty());
            // Like a killed process, it responds to nothing from now on.
            remote.kill().await;
            wait_until("it is reported", || local.recorder.gone.lock().len() == 2).await;
        }
    });
}

#[test]
fn a_peer_behind_a_stopped_proxy_is_not_gone_while_its_own_streams_are_open() {
    run(async {
        let members = [Member::start(1).await, Member::start(2).await];
        let [local, remote] = &members;
        let mut proxy = Proxy::start(remote.address).await;
        remote.add_peer(local);
        local.transport.add_peer(remote.id, &[format!("http://{}", proxy.address)]).unwrap();
        wait_for_streams(&members).await;
        proxy.accepting.abort();
        (&mut proxy.accepting).await.unwrap_err();
        proxy.drop_connections();
        wait_until("the streams are lost", || local.transport.active_since(remote.id).is_none()).await;
        // No event marks a report that is not made. This time covers several refused dials.
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert!(local.recorder.gone.lock().is_empty());
        let [local, remote] = members;
        remote.kill().await;
        wait_until("it is reported", || !local.recorder.gone.lock().is_empty()).await;
    });
}

#[test]
fn dropped_connections_are_reopened() {
    run(async {
        let members = [Member::start(1).await, Member::start(2).await];
        let proxies = [Proxy::start(members[0].address).await, Proxy::start(members[1].address).await];
        let url = |proxy: &Proxy| [format!("http://{}", proxy.address)];
        members[0].transport.add_peer(members[1].id, &url(&proxies[1])).unwrap();
        members[1].transport.add_peer(members[0].id, &url(&proxies[0])).unwrap();
        wait_for_streams(&members).await;
        for round in 1..=5 {
            let dropped: usize = proxies.iter().map(Proxy::drop_connections).sum();
            assert!(dropped >= 4, "{dropped}");
            let (from, to) = (&members[0], &members[1]);
            // Messages may be lost around a disconnect, which Raft tolerates, so resend until one arrives.
            let marker = Message {
                index: Some(round),
                ..from.message(MessageType::MsgHeartbeat, to.id)
            };
            wait_until("a message comes through", || {
                from.transport.send(vec![marker.clone()]);
                indices(&to.recorder.messages.lock(), MessageType::MsgHeartbeat).contains(&round)
            })
            .await;
            wait_for_streams(&members).await;
        }
        assert!(members[0].recorder.has_line("lost TCP streaming connection with remote peer"));
    });
}

#[test]
fn fails_over_to_next_url() {
    run(async {
        let members = [Member::start(1).await, Member::start(2).await];
        let closed_address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let urls = |member: &Member| [format!("http://{closed_address}"), member.url()];
        members[0].transport.add_peer(members[1].id, &urls(&members[1])).unwrap();
        members[1].transport.add_peer(members[0].id, &urls(&members[0])).unwrap();
        wait_for_streams(&members).await;
        // New URLs affect only new connections.
        members[0].transport.update_peer(members[1].id, &[members[1].url()]).unwrap();
        assert!(members[0].transport.update_peer(members[1].id, &["nonsense".to_owned()]).is_err());
        assert!(members[0].has_streams_to(&members[1]));
    });
}

fn stream_request(kind: &str, from: MemberId, to: &Member) -> String {
    format!(
        "GET /raft/stream/{kind}/{from} HTTP/1.1\r\nHost: peer\r\nX-Server-From: {from}\r\nX-Server-Version: 3.7.1\r\n\
         X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {CLUSTER}\r\nX-Raft-To: {}\r\n\r\n",
        to.id
    )
}

#[test]
fn stalled_peer_does_not_delay_others() {
    run(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let leader = Member::start_with(listener, 1, |config| config.timing.silence = Duration::from_secs(2)).await;
        let follower = Member::start(2).await;
        leader.add_peer(&follower);
        follower.add_peer(&leader);
        let slow = MemberId(3);
        let closed_address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        leader.transport.add_peer(slow, &[format!("http://{closed_address}")]).unwrap();
        let mut reader = TcpStream::connect(leader.address).await.unwrap();
        reader.write_all(stream_request("msgapp", slow, &leader).as_bytes()).await.unwrap();
        wait_until("all are attached", || {
            leader.has_streams_to(&follower) && leader.transport.is_attached(slow, StreamKind::MsgApp)
        })
        .await;
        let mut sent = 0;
        let data = Bytes::from(vec![1; 64 * 1024]);
        wait_until("the slow peer's queue is full", || {
            let to_slow = (0..64).map(|_| append(leader.id, slow, sent, data.clone()));
            leader
                .transport
                .send(to_slow.chain([append(leader.id, follower.id, sent, Bytes::new())]).collect());
            sent += 1;
            leader
                .recorder
                .has_line("dropped internal Raft message since sending buffer is full")
        })
        .await;
        assert!(leader.recorder.unreachable(slow) > 0);
        wait_until("the follower has all messages", || {
            follower.recorder.count(MessageType::MsgApp) as u64 == sent
        })
        .await;
        assert_eq!(leader.recorder.unreachable(follower.id), 0);
        // The blocked write times out, which closes the connection.
        wait_until("the slow peer is detached", || {
            !leader.transport.is_attached(slow, StreamKind::MsgApp)
        })
        .await;
        drop(reader);
    });
}

#[test]
fn new_stream_connection_replaces_old_one() {
    run(async {
        let member = Member::start(1).await;
        let peer = MemberId(3);
        member.transport.add_peer(peer, &["http://127.0.0.1:9".to_owned()]).unwrap();
        let mut connections = Vec::new();
        for _ in 0..2 {
            let mut connection = TcpStream::connect(member.address).await.unwrap();
            connection
                .write_all(stream_request("message", peer, &member).as_bytes())
                .await
                .unwrap();
            let mut status = [0; 12];
            connection.read_exact(&mut status).await.unwrap();
            assert_eq!(&status, b"HTTP/1.1 200");
            connections.push(connection);
        }
        // The first response ends cleanly, with a final chunk.
        let mut rest = String::new();
        let mut first = connections.remove(0);
        let mut byte = [0; 1];
        while !rest.ends_with("\r\n0\r\n\r\n") {
            assert_eq!(first.read(&mut byte).await.unwrap(), 1, "{rest:?}");
            rest.push(char::from(byte[0]));
        }
        assert!(member.transport.is_attached(peer, StreamKind::Message));
        // Removing the peer ends the second.
        member.transport.remove_peer(peer);
        assert!(!member.transport.is_attached(peer, StreamKind::Message));
        let mut second = connections.remove(0);
        let mut rest = Vec::new();
        while !rest.ends_with(b"\r\n0\r\n\r\n") {
            assert_eq!(second.read(&mut byte).await.unwrap(), 1);
            rest.push(byte[0]);
        }
    });
}

#[test]
fn idle_stream_times_out_and_is_redialed() {
    run(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent = listener.local_addr().unwrap();
        let accepted: Arc<Mutex<Vec<TcpStream>>> = Arc::default();
        let held = accepted.clone();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let head = b"HTTP/1.1 200 OK\r\nX-Server-Version: 3.7.1\r\nTransfer-Encoding: chunked\r\n\r\n";
                if stream.write_all(head).await.is_ok() {
                    held.lock().push(stream);
                }
            }
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let member = Member::start_with(listener, 1, |config| config.timing.silence = Duration::from_millis(200)).await;
        member.transport.add_peer(MemberId(2), &[format!("http://{silent}")]).unwrap();
        // On a slow machine, a dial may time out before the stream is established. The reader then dials again.
        wait_until("a stream times out", || {
            member.recorder.has_line("lost TCP streaming connection with remote peer")
        })
        .await;
        wait_until("it is dialled again", || accepted.lock().len() > 4).await;
        assert!(member.recorder.has_line("peer became active"));
    });
}

#[test]
fn malformed_stream_does_not_affect_other_peers() {
    run(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let faulty_address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let mut number = 0_u8;
            while let Ok((mut stream, _)) = listener.accept().await {
                number = number.wrapping_add(41);
                let head = b"HTTP/1.1 200 OK\r\nX-Server-Version: 3.7.1\r\nTransfer-Encoding: chunked\r\n\r\n40\r\n";
                let garbage: Vec<u8> = (0..64_u8).map(|offset| offset.wrapping_mul(number) ^ number).collect();
                // The reader may have gone by the second write.
                let _ = stream.write_all(head).await;
                let _ = stream.write_all(&garbage).await;
                let _ = stream.write_all(b"\r\nnonsense\r\n").await;
            }
        });
        let members = cluster(2).await;
        members[0]
            .transport
            .add_peer(MemberId(9), &[format!("http://{faulty_address}")])
            .unwrap();
        let lost = || {
            members[0]
                .recorder
                .lines
                .lock()
                .iter()
                .filter(|line| line.contains("lost TCP") && line.contains("remote-peer-id=9"))
                .count()
        };
        wait_until("it has been lost many times", || lost() > 20).await;
        members[0]
            .transport
            .send(vec![members[0].message(MessageType::MsgHeartbeat, members[1].id)]);
        wait_until("the healthy peer gets the heartbeat", || {
            members[1].recorder.count(MessageType::MsgHeartbeat) == 1
        })
        .await;
    });
}

#[test]
fn idle_timeout_closes_connections_but_not_streams() {
    run(async {
        let idle_timeout = Duration::from_secs(2);
        let mut members = Vec::new();
        for id in 1..=2 {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            members.push(Member::start_with(listener, id, |config| config.timing.silence = idle_timeout).await);
        }
        members[0].add_peer(&members[1]);
        members[1].add_peer(&members[0]);
        wait_for_streams(&members).await;
        // Each idle connection lasts one timeout, so the streams must survive two.
        for _ in 0..2 {
            let mut idle = TcpStream::connect(members[0].address).await.unwrap();
            let mut rest = Vec::new();
            idle.read_to_end(&mut rest).await.unwrap();
        }
        for member in &members {
            assert!(!member.recorder.has_line("lost TCP"), "{:?}", member.recorder.lines.lock());
        }
        assert!(members[0].has_streams_to(&members[1]));
    });
}

#[test]
fn works_over_unix_sockets() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut members = Vec::new();
        for id in 1..=2 {
            members.push(Member::start(id).await);
        }
        for (member, other) in [(0, 1), (1, 0)] {
            let path = dir.path().join(format!("m{member}"));
            let listener = tokio::net::UnixListener::bind(&path).unwrap();
            let transport = members[member].transport.clone();
            let stop = members[member].stop.subscribe();
            tokio::spawn(async move {
                while let Ok((socket, _)) = listener.accept().await {
                    let (transport, stop) = (transport.clone(), stop.clone());
                    let endpoints = Arc::new(super::support::EchoEndpoints);
                    tokio::spawn(async move { transport.serve(socket, "@".to_owned(), endpoints, stop).await });
                }
            });
            let url = format!("unix://{}", path.display());
            let (to, from) = (&members[other], &members[member]);
            to.transport.add_peer(from.id, &[url]).unwrap();
        }
        wait_for_streams(&members).await;
        members[0]
            .transport
            .send(vec![members[0].message(MessageType::MsgHeartbeat, members[1].id)]);
        wait_until("it arrives", || members[1].recorder.count(MessageType::MsgHeartbeat) == 1).await;
    });
}

#[test]
fn stopped_transport_has_no_peers() {
    run(async {
        let members = cluster(2).await;
        members[0].transport.stop();
        members[0].add_peer(&members[1]);
        assert_eq!(members[0].transport.peers(), []);
        wait_until("its peer's stream request is rejected", || {
            members[1].recorder.has_line("failed to find local node 2")
        })
        .await;
        assert_eq!(members[1].recorder.verdict(members[0].id), Some(peer::StreamVerdict::Stranger));
        assert_eq!(members[1].transport.peers(), [members[0].id]);
        members[1].transport.remove_all();
        assert_eq!(members[1].transport.peers(), []);
        members[1].add_peer(&members[0]);
        assert_eq!(members[1].transport.peers(), [members[0].id]);
    });
}

#[test]
fn the_first_request_of_a_connection_is_no_sample_of_the_round_trip() {
    run(async {
        let (member, listener) = (Member::start(1).await, TcpListener::bind("127.0.0.1:0").await.unwrap());
        member
            .transport
            .add_peer(MemberId(2), &[format!("http://{}", listener.local_addr().unwrap())])
            .unwrap();
        let mut request = [0; 4096];
        let mut prober = loop {
            let mut connection = listener.accept().await.unwrap().0;
            let len = connection.read(&mut request).await.unwrap_or(0);
            if request[..len].starts_with(b"GET /raft/probing") {
                break connection;
            }
        };
        prober.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        // The next request, or the end after a timeout, shows that the prober is done with the first.
        let _ = prober.read(&mut request).await;
        assert_eq!(member.recorder.probes.load(std::sync::atomic::Ordering::SeqCst), 0);
    });
}
