//! Notes, path checks, and the replacement of silent streams.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api::pb::raftpb::MessageType;
use bytes::Bytes;
use peer::StreamKind;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::support::{Member, append, cluster, run, wait_for_streams, wait_until};

const NOTE: Bytes = Bytes::from_static(b"note");

/// A TCP proxy that holds back the responses on its first `held` connections.
struct Nat {
    address: SocketAddr,
    accepted: Arc<AtomicU64>,
    held: watch::Sender<u64>,
}

impl Nat {
    async fn start(target: SocketAddr) -> Nat {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let nat = Nat {
            address: listener.local_addr().unwrap(),
            accepted: Arc::default(),
            held: watch::Sender::new(0),
        };
        let (accepted, held) = (nat.accepted.clone(), nat.held.clone());
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                tokio::spawn(forward(near, target, accepted.fetch_add(1, Ordering::SeqCst), held.subscribe()));
            }
        });
        nat
    }
}

async fn forward(near: TcpStream, target: SocketAddr, number: u64, mut held: watch::Receiver<u64>) -> io::Result<()> {
    let ((mut requests, mut to_near), (mut responses, mut to_far)) =
        (near.into_split(), TcpStream::connect(target).await?.into_split());
    tokio::spawn(async move { tokio::io::copy(&mut requests, &mut to_far).await });
    let mut buffer = [0; 4096];
    loop {
        let length = responses.read(&mut buffer).await?;
        if held.wait_for(|held| number >= *held).await.is_err() || length == 0 {
            return Ok(());
        }
        to_near.write_all(&buffer[..length]).await?;
    }
}

fn notes(member: &Member) -> usize {
    member.recorder.notes.lock().iter().filter(|(_, note)| *note == NOTE).count()
}

#[test]
fn notes_reach_the_host_and_not_raft() {
    run(async {
        let members = cluster(2).await;
        let (from, to) = (&members[0], &members[1]);
        from.transport.broadcast_note(&NOTE);
        from.transport.send(vec![append(from.id, to.id, 1, NOTE)]);
        assert!(from.transport.send_note(to.id, NOTE));
        from.transport.broadcast_note(&NOTE);
        from.transport.send(vec![append(from.id, to.id, 2, NOTE)]);
        wait_until("all have arrived", || notes(to) == 5 && to.recorder.messages.lock().len() == 2).await;
        let messages = to.recorder.messages.lock();
        assert_eq!(
            [(messages[0].index(), messages[0].term()), (messages[1].index(), messages[1].term())],
            [(1, 2), (2, 2)]
        );
        assert!(!from.transport.send_note(api::MemberId(77), NOTE));
    });
}

#[test]
fn notes_reach_a_peer_that_cannot_connect() {
    run(async {
        let (open, blocked) = (Member::start(1).await, Member::start(2).await);
        let nowhere = TcpListener::bind("127.0.0.1:0").await.unwrap();
        blocked
            .transport
            .add_peer(open.id, &[format!("http://{}", nowhere.local_addr().unwrap())])
            .unwrap();
        open.add_peer(&blocked);
        wait_until("the note is queued", || open.transport.send_note(blocked.id, NOTE)).await;
        wait_until("it has arrived", || notes(&blocked) == 1).await;
        assert!(!open.transport.is_attached(blocked.id, StreamKind::Message));
        assert_eq!(blocked.recorder.received.load(Ordering::SeqCst), 0, "a note is no Raft traffic");
    });
}

#[test]
fn a_path_check_is_reported() {
    run(async {
        let members = cluster(2).await;
        members[0].transport.check_paths();
        wait_until("it has passed", || *members[0].recorder.checked.lock() == [(members[1].id, true)]).await;
    });
}

#[test]
fn a_silent_stream_is_replaced_without_losing_its_messages() {
    run(async {
        let members = [Member::start(1).await, Member::start(2).await];
        let [from, to] = &members;
        let nat = Nat::start(from.address).await;
        from.add_peer(to);
        to.transport.add_peer(from.id, &[format!("http://{}", nat.address)]).unwrap();
        wait_for_streams(&members).await;
        from.transport.broadcast_note(&NOTE);
        wait_until("the streams have carried a note", || notes(to) == 2).await;
        nat.held.send_replace(nat.accepted.load(Ordering::SeqCst));
        from.transport.send(vec![from.message(MessageType::MsgProp, to.id)]);
        wait_until("a new stream works", || {
            from.transport.send(vec![from.message(MessageType::MsgHeartbeat, to.id)]);
            to.recorder.count(MessageType::MsgHeartbeat) > 0
        })
        .await;
        nat.held.send_replace(0);
        wait_until("the old stream has delivered", || to.recorder.proposals.lock().len() == 1).await;
        assert!(to.recorder.gone.lock().is_empty());
    });
}
