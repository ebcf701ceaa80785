//! Snapshot transfer between two transports.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::MemberId;
use api::pb::raftpb::{ConfState, Message, MessageType, Snapshot, SnapshotMetadata};
use bytes::Bytes;
use peer::image;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::support::{Member, cluster, message, run, wait_until};

fn snapshot_message(from: MemberId, to: MemberId) -> Message {
    let metadata = SnapshotMetadata {
        conf_state: Some(ConfState {
            voters: vec![1, 2],
            auto_leave: Some(false),
            ..ConfState::default()
        }),
        index: Some(268),
        term: Some(2),
    };
    Message {
        snapshot: Some(Snapshot {
            data: Some(Bytes::from_static(b"{}")),
            metadata: Some(metadata),
        }),
        ..message(MessageType::MsgSnap, from, to)
    }
}

/// Bytes that differ from chunk to chunk.
fn chunk(number: u32) -> Bytes {
    let pattern = (0..32 * 1024_u32).map(|offset| (offset.wrapping_mul(31) ^ number) as u8);
    pattern.collect::<Vec<u8>>().into()
}

#[test]
fn large_image_arrives_intact() {
    run(async {
        let members = cluster(2).await;
        let (sender, receiver) = (&members[0], &members[1]);
        let chunks = 256;
        let (writer, image) = image(chunks * 32 * 1024);
        sender.transport.send_snapshot(snapshot_message(sender.id, receiver.id), image);
        // The image comes from a thread, as it does from a database file.
        let written = tokio::task::spawn_blocking(move || {
            (0..chunks as u32).try_for_each(|number| writer.blocking_write(chunk(number)))
        });
        written.await.unwrap().unwrap();
        wait_until("the outcome is reported", || !sender.recorder.snapshot_reports.lock().is_empty()).await;
        assert_eq!(*sender.recorder.snapshot_reports.lock(), [(receiver.id, true)]);
        let images = receiver.recorder.images.lock();
        let (message, bytes) = &images[0];
        assert_eq!(message.snapshot, snapshot_message(sender.id, receiver.id).snapshot);
        let expected: Vec<u8> = (0..chunks as u32).flat_map(chunk).collect();
        assert!(*bytes == expected, "{} bytes received", bytes.len());
        assert_eq!(receiver.recorder.count(MessageType::MsgSnap), 1);
    });
}

#[test]
fn image_of_wrong_size_is_not_delivered() {
    run(async {
        let members = cluster(2).await;
        let (sender, receiver) = (&members[0], &members[1]);
        let message = || snapshot_message(sender.id, receiver.id);
        let failures = || sender.recorder.snapshot_reports.lock().iter().filter(|report| !report.1).count();
        // The writer is dropped after half of the announced size.
        let (writer, short) = image(2 * 32 * 1024);
        sender.transport.send_snapshot(message(), short);
        writer.write(chunk(0)).await.unwrap();
        drop(writer);
        wait_until("the short one is reported", || failures() == 1).await;
        let (writer, long) = image(5);
        sender.transport.send_snapshot(message(), long);
        writer.write(chunk(0)).await.unwrap();
        wait_until("the long one is reported", || failures() == 2).await;
        assert!(receiver.recorder.images.lock().is_empty());
        assert_eq!(receiver.recorder.count(MessageType::MsgSnap), 0);
    });
}

#[test]
fn snapshot_over_limit_or_to_unknown_peer_fails_at_once() {
    run(async {
        let members = cluster(2).await;
        let (sender, receiver) = (&members[0], &members[1]);
        let mut writers = Vec::new();
        for _ in 0..16 {
            let (writer, image) = image(1);
            writers.push(writer);
            sender.transport.send_snapshot(snapshot_message(sender.id, receiver.id), image);
        }
        assert!(sender.recorder.snapshot_reports.lock().is_empty());
        sender.transport.send_snapshot(snapshot_message(sender.id, receiver.id), image(1).1);
        assert_eq!(*sender.recorder.snapshot_reports.lock(), [(receiver.id, false)]);
        for writer in writers {
            writer.write(Bytes::from_static(b"x")).await.unwrap();
        }
        wait_until("the sixteen arrive", || {
            sender.recorder.snapshot_reports.lock().iter().filter(|report| report.1).count() == 16
        })
        .await;
        sender.transport.send_snapshot(snapshot_message(sender.id, MemberId(9)), image(1).1);
        assert_eq!(sender.recorder.snapshot_reports.lock().last(), Some(&(MemberId(9), false)));
    });
}

/// Raft waits for both transfers, and the stale one may hang for minutes. Either can be verified, and so begin, first.
#[test]
fn a_transfer_ends_that_of_an_earlier_term() {
    run(async {
        for terms in [[2, 3], [3, 2]] {
            let members = cluster(2).await;
            let (sender, receiver) = (&members[0], &members[1]);
            let [first, second] = terms.map(|term| {
                let (writer, image) = image(1);
                let mut message = snapshot_message(sender.id, receiver.id);
                message.term = Some(term);
                sender.transport.send_snapshot(message, image);
                writer
            });
            assert!(!outcome(sender).await);
            assert_eq!(sender.recorder.unreachable(receiver.id), 0);
            assert!(!sender.recorder.has_line("on sendMsgSnap"), "the peer became inactive");
            let current = if terms[0] > terms[1] { first } else { second };
            current.write(Bytes::from_static(b"x")).await.unwrap();
            drop(current);
            assert!(outcome(sender).await);
        }
    });
}

#[test]
fn removing_peer_aborts_its_snapshot() {
    run(async {
        let members = cluster(2).await;
        let (sender, receiver) = (&members[0], &members[1]);
        let (writer, image) = image(1 << 30);
        sender.transport.send_snapshot(snapshot_message(sender.id, receiver.id), image);
        writer.write(chunk(0)).await.unwrap();
        sender.transport.remove_peer(receiver.id);
        wait_until("the failure is reported", || {
            *sender.recorder.snapshot_reports.lock() == [(receiver.id, false)]
        })
        .await;
        let refused = async {
            loop {
                if let Err(error) = writer.write(chunk(1)).await {
                    return error;
                }
            }
        };
        assert_eq!(refused.await.kind(), io::ErrorKind::BrokenPipe);
    });
}

#[test]
fn snapshot_message_without_image_uses_pipeline() {
    run(async {
        let members: Vec<Member> = cluster(2).await;
        let (sender, receiver) = (&members[0], &members[1]);
        sender.transport.send(vec![snapshot_message(sender.id, receiver.id)]);
        wait_until("it arrives and is reported", || {
            *sender.recorder.snapshot_reports.lock() == [(receiver.id, true)]
        })
        .await;
        assert_eq!(receiver.recorder.count(MessageType::MsgSnap), 1);
    });
}

const PARTS: usize = 64;

/// Sends an image whose parts are `chunk(0)` and so on. `on_read` is called before each is read.
fn send_parts(sender: &Member, to: MemberId, on_read: impl Fn(usize) + Send + Sync + 'static) -> peer::ImageWriter {
    let (writer, image) = image(1);
    let read = move |number| {
        on_read(number);
        Ok(chunk(number as u32))
    };
    sender
        .transport
        .send_snapshot(snapshot_message(sender.id, to), image.with_parts(PARTS, read));
    writer
}

async fn outcome(sender: &Member) -> bool {
    wait_until("the outcome is reported", || !sender.recorder.snapshot_reports.lock().is_empty()).await;
    sender.recorder.snapshot_reports.lock().remove(0).1
}

/// Puts a proxy between the two. `budget` gets the first bytes of each connection. It returns how many more to forward
/// before the connection breaks, or `None` for a 404.
async fn through_proxy(sender: &Member, receiver: &Member, budget: fn(&[u8]) -> Option<u64>) {
    let (listener, target) = (TcpListener::bind("127.0.0.1:0").await.expect("a port"), receiver.address);
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    sender.transport.add_peer(receiver.id, &[url]).expect("a valid URL");
    let forward = move |mut client: TcpStream| async move {
        let mut first = [0; 20];
        client.read_exact(&mut first).await?;
        let Some(budget) = budget(&first) else {
            client.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").await?;
            return tokio::io::copy(&mut client, &mut tokio::io::sink()).await;
        };
        let (mut responses, mut server) = TcpStream::connect(target).await?.into_split();
        let (requests, mut client) = client.into_split();
        let mut requests = AsyncReadExt::chain(&first[..], requests.take(budget));
        tokio::select! {
            copied = tokio::io::copy(&mut requests, &mut server) => copied,
            copied = tokio::io::copy(&mut responses, &mut client) => copied,
        }
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client));
        }
    });
}

#[test]
fn parts_are_read_once_and_arrive_although_no_connection_carries_three() {
    run(async {
        let (sender, receiver) = (Member::start(1).await, Member::start(2).await);
        through_proxy(&sender, &receiver, |_| Some(80 << 10)).await;
        let reads = Arc::new(AtomicUsize::new(0));
        let counted = reads.clone();
        let writer = send_parts(&sender, receiver.id, move |_| _ = counted.fetch_add(1, Ordering::SeqCst));
        assert!(outcome(&sender).await);
        assert!(writer.write(chunk(0)).await.is_err() && sender.recorder.has_line("retrying"));
        assert_eq!(
            (reads.load(Ordering::SeqCst), receiver.recorder.count(MessageType::MsgSnap)),
            (PARTS, 1)
        );
        let images = receiver.recorder.images.lock();
        let received = BTreeSet::from_iter(images[0].1.chunks(32 * 1024).map(Bytes::copy_from_slice));
        assert!(received == (0..PARTS as u32).map(chunk).collect());
    });
}

#[test]
fn a_peer_without_parts_gets_the_whole_image() {
    run(async {
        let (sender, receiver) = (Member::start(1).await, Member::start(2).await);
        through_proxy(&sender, &receiver, |first| {
            (!first.starts_with(b"POST /raft/parts")).then_some(u64::MAX)
        })
        .await;
        let writer = send_parts(&sender, receiver.id, |_| panic!("a part was read"));
        writer.write(Bytes::from_static(b"x")).await.unwrap();
        drop(writer);
        assert!(outcome(&sender).await);
        assert_eq!(receiver.recorder.images.lock()[0].1, b"x");
    });
}

#[test]
fn parts_that_keep_failing_are_followed_by_the_whole_image() {
    run(async {
        let (sender, receiver) = (Member::start(1).await, Member::start(2).await);
        // Only the offer passes.
        through_proxy(&sender, &receiver, |first| {
            (!first.starts_with(b"POST /raft/parts/")).then_some(u64::MAX)
        })
        .await;
        drop(send_parts(&sender, receiver.id, |_| ()));
        assert!(!outcome(&sender).await);
        let writer = send_parts(&sender, receiver.id, |_| panic!("a part was read"));
        writer.write(Bytes::from_static(b"x")).await.unwrap();
        drop(writer);
        assert!(outcome(&sender).await);
        assert_eq!(receiver.recorder.images.lock()[0].1, b"x");
    });
}

#[test]
fn a_part_that_takes_longer_than_any_timeout_arrives_while_it_makes_progress() {
    run(async {
        let start = async |id| {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let shorten = |config: &mut peer::Config| {
                (config.timing.post_answer, config.timing.snapshot_answer) =
                    (Duration::from_secs(2), Duration::from_secs(2));
            };
            Member::start_with(listener, id, shorten).await
        };
        let (sender, receiver) = (start(1).await, start(2).await);
        // The kernel buffers the whole part, and the relay passes it on in over 3 s.
        let (listener, target) = (TcpListener::bind("127.0.0.1:0").await.expect("a port"), receiver.address);
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        sender.transport.add_peer(receiver.id, &[url]).expect("a valid URL");
        let relay = move |client: TcpStream| async move {
            let (mut responses, mut server) = TcpStream::connect(target).await?.into_split();
            let (mut requests, mut client) = client.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut responses, &mut client).await });
            while tokio::io::copy(&mut (&mut requests).take(512), &mut server).await? > 0 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            io::Result::Ok(())
        };
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client));
            }
        });
        let (_writer, image) = image(1);
        let message = snapshot_message(sender.id, receiver.id);
        sender.transport.send_snapshot(message, image.with_parts(1, |_| Ok(chunk(0))));
        assert!(outcome(&sender).await && !sender.recorder.has_line("retrying"));
        assert!(receiver.recorder.images.lock()[0].1 == chunk(0));
    });
}

#[test]
fn a_transfer_that_another_has_replaced_fails_and_is_not_delivered() {
    run(async {
        let members = cluster(3).await;
        let (gate, reached) = (Arc::new(std::sync::Barrier::new(2)), Arc::new(AtomicUsize::new(0)));
        let (waiting, counted) = (gate.clone(), reached.clone());
        send_parts(&members[0], members[2].id, move |number| {
            counted.fetch_add(1, Ordering::SeqCst);
            if number == PARTS - 1 {
                waiting.wait();
            }
        });
        wait_until("the last part is read", || reached.load(Ordering::SeqCst) == PARTS).await;
        send_parts(&members[1], members[2].id, |_| {});
        assert!(outcome(&members[1]).await);
        gate.wait();
        assert!(!outcome(&members[0]).await);
        let senders = Vec::from_iter(members[2].recorder.images.lock().iter().map(|(message, _)| message.from()));
        assert_eq!(
            (senders, members[2].recorder.count(MessageType::MsgSnap)),
            (vec![members[1].id.0], 1)
        );
    });
}

#[test]
fn parts_from_an_earlier_term_are_refused() {
    run(async {
        let members = cluster(3).await;
        for (sender, term, arrives) in [(&members[0], 3, true), (&members[1], 2, false)] {
            let (_writer, image) = image(1);
            let mut message = snapshot_message(sender.id, members[2].id);
            message.term = Some(term);
            sender.transport.send_snapshot(message, image.with_parts(1, |_| Ok(chunk(0))));
            assert_eq!(outcome(sender).await, arrives, "term {term}");
        }
    });
}
