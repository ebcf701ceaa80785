//! Fuzzes a snapshot in parts: `peer` takes the requests, and `member` decompresses the parts and verifies the result.
//!
//! The requests are passed in memory. Nothing listens or connects.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::pb::raftpb::{Message, MessageType};
use api::{ClusterId, MemberId};
use backend::{Backend, Bucket};
use bytes::Bytes;
use http::{Request, StatusCode};
use member::{DatabaseFile, Incoming, Outgoing, write_part};
use peer::{
    Body, BoxFuture, Connect, Host, ImageReader, Io, NoLog, NoMetrics, PeerUrl, Refusal, RequestBody, StreamVerdict,
    Timing, Transport,
};
use prost::Message as _;
use wal::ReceivedDatabase;
use world::Disk;
use world::sim::SimDisk;

use super::database::{fix_meta_checksums, mutate_pages};
use super::{Iteration, sample};
use crate::bounds::bounded;
use crate::mutate::FuzzRng;
use crate::protobuf;

const CLUSTER: ClusterId = ClusterId(9);
const RECEIVER: MemberId = MemberId(2);
const SNAP_DIR: &str = "/snap";
const PAGE: usize = 4096;
/// Far less than the sender's, so that a small image has several parts.
const PART_BYTES: usize = 4 * PAGE;

/// Stores an image as `service` does, and keeps the messages that reach Raft.
struct Receiver {
    database: DatabaseFile,
    delivered: Mutex<Vec<Message>>,
}

impl Host for Receiver {
    fn process(&self, message: Message) -> Result<(), Refusal> {
        self.delivered.lock().expect("no panic").push(message);
        Ok(())
    }

    fn propose(&self, message: Message) -> Result<(), Refusal> {
        self.process(message)
    }

    fn is_removed(&self, id: MemberId) -> bool {
        id.0 == 0
    }

    fn report_unreachable(&self, _: MemberId) {}

    fn unsent(&self, _: Message) {}

    fn report_snapshot(&self, _: MemberId, _: bool) {}

    fn received(&self, _: MemberId, _: &PeerUrl, _: StreamVerdict) {}

    fn receive_snapshot<'a>(&'a self, message: &'a Message, mut image: ImageReader) -> BoxFuture<'a, io::Result<u64>> {
        Box::pin(async move {
            let (incoming, database) = (Incoming::of(message), &self.database);
            let size = image.size_if_in_parts().expect("a transfer in parts");
            let mut file = ReceivedDatabase::begin(&database.disk, SNAP_DIR.into(), incoming.index().0, message.term())
                .map_err(io::Error::other)?;
            while let Some(part) = image.chunk().await {
                write_part(&mut file, size, &part?)?;
            }
            file.extend_to(size).map_err(io::Error::other)?;
            incoming.accept(database, file).map_err(io::Error::other)
        })
    }
}

impl Connect for Receiver {
    fn connect<'a>(&'a self, url: &'a PeerUrl) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        panic!("the receiver of a snapshot connects to {url}");
    }
}

/// What a sender posts.
#[derive(Clone, PartialEq)]
struct Transfer {
    message: Vec<u8>,
    size: Vec<u8>,
    posts: Vec<Post>,
}

#[derive(Clone, PartialEq)]
enum Post {
    Part(Vec<u8>),
    /// A part with this added to its token.
    Misdirected(u64),
    /// Another offer, whose token the later parts then have if it is accepted.
    Offer(Vec<u8>),
    Progress,
    /// The sender is silent for longer than any timeout.
    Pause,
}

fn split(image: &[u8]) -> Vec<Post> {
    let encode = |(number, bytes): (usize, &[u8])| {
        let compressed = zstd::bulk::compress(bytes, 1).expect("compression");
        Post::Part([&((number * PART_BYTES) as u64).to_le_bytes()[..], &compressed].concat())
    };
    image.chunks(PART_BYTES).enumerate().map(encode).collect()
}

fn edit_transfer(transfer: &mut Transfer, rng: &mut FuzzRng<'_>) {
    let posts = &mut transfer.posts;
    let (at, other) = (rng.below(posts.len()), rng.below(posts.len()));
    match rng.below(12) {
        0 => protobuf::edit(&mut transfer.message, &[], rng),
        1 => rng.edit_text(&mut transfer.size, &[]),
        _ if posts.is_empty() => {}
        2 => drop(posts.remove(at)),
        3 => posts.insert(at, posts[other].clone()),
        4 => posts.swap(at, other),
        5 => {
            let mut message = transfer.message.clone();
            protobuf::edit(&mut message, &[], rng);
            posts.insert(at, Post::Offer(message));
        }
        6 => {
            let misdirected = Post::Misdirected(rng.near_or_boundary(0));
            let choices = [misdirected, Post::Progress, Post::Pause, Post::Part(Vec::new())];
            posts.insert(at, rng.pick(&choices).clone());
        }
        kind => {
            let Post::Part(part) = &mut posts[at] else { return };
            match part.first_chunk_mut() {
                Some(offset) if kind < 9 => *offset = rng.near_or_boundary(u64::from_le_bytes(*offset)).to_le_bytes(),
                _ => rng.mutate_once(part, &[]),
            }
        }
    }
}

struct Response {
    status: StatusCode,
    body: Bytes,
}

async fn post(transport: &Transport, path: &str, size: &[u8], body: &[u8]) -> Response {
    let mut request = Request::post(path)
        .header("x-server-version", api::SERVER_VERSION)
        .header("x-min-cluster-version", api::MIN_CLUSTER_VERSION)
        .header("x-etcd-cluster-id", CLUSTER.to_string());
    if let Ok(size) = http::HeaderValue::from_bytes(size) {
        request = request.header("x-quorate-snapshot-size", size);
    }
    let timeout = Duration::from_secs(5);
    let request = request.body(RequestBody::new(Body::full(body.to_vec()), timeout));
    let (head, body) = transport.handle(request.expect("a request"), "sender").await.into_parts();
    Response {
        status: head.status,
        body: RequestBody::new(body, timeout).read_all(1 << 20).await.expect("a response"),
    }
}

/// Returns whether the receiver has confirmed the transfer.
async fn send(receiver: Arc<Receiver>, transfer: &Transfer) -> bool {
    let timing = Timing::default();
    let silence = 3 * timing.snapshot_answer;
    let config = peer::Config {
        id: RECEIVER,
        cluster: CLUSTER,
        birth: None,
        life: u64::MAX - 1,
        urls: vec![sample::url("b")],
        version: api::SERVER_VERSION.to_owned(),
        min_cluster_version: api::MIN_CLUSTER_VERSION.to_owned(),
        timing,
    };
    let runtime = tokio::runtime::Handle::current();
    let transport = Transport::new(config, receiver.clone(), receiver, Arc::new(NoMetrics), Arc::new(NoLog), runtime);
    let transport = transport.expect("valid settings");
    let offer = async |message: &[u8]| {
        let response = post(&transport, "/raft/parts", &transfer.size, message).await;
        let token = String::from_utf8_lossy(&response.body).parse::<u64>();
        (response.status == StatusCode::CREATED).then(|| token.expect("a token"))
    };
    let post_part = async |token: u64, part: &[u8]| post(&transport, &format!("/raft/parts/{token}"), &[], part).await;
    let Some(mut token) = offer(&transfer.message).await else {
        return false;
    };
    for next in &transfer.posts {
        match next {
            Post::Part(part) => drop(post_part(token, part).await),
            Post::Misdirected(difference) => {
                let response = post_part(token.wrapping_add(*difference), b"part").await;
                assert!(
                    *difference == 0 || response.status == StatusCode::CONFLICT,
                    "a wrong token is accepted"
                );
            }
            Post::Offer(message) => token = offer(message).await.unwrap_or(token),
            Post::Progress => drop(post(&transport, "/raft/parts/progress", &[], &[]).await),
            Post::Pause => tokio::time::sleep(silence).await,
        }
    }
    let is_confirmed = post_part(token, &[]).await.status == StatusCode::NO_CONTENT;
    tokio::time::sleep(silence).await;
    is_confirmed
}

/// Every key and value of etcd's buckets.
fn content(backend: &Backend) -> Vec<Vec<u8>> {
    let mut content = Vec::new();
    for bucket in Bucket::ALL {
        content.push(bucket.name().to_vec());
        let scanned = backend.view().scan(bucket, &[], &[], &mut |key, value| {
            content.extend([key.to_vec(), value.to_vec()]);
            ControlFlow::Continue(())
        });
        scanned.expect("an accepted database is readable");
    }
    content
}

pub(crate) fn transfers() -> Iteration {
    let sender = sample::member(&SimDisk::new());
    let expected = content(&sender.parts.backend);
    let outgoing = Outgoing::take(&sender.parts.backend).expect("a snapshot");
    let digest = Outgoing::context(outgoing.view().verify().expect("an intact database"));
    let message = Message {
        r#type: Some(MessageType::MsgSnap as i32),
        from: Some(1),
        to: Some(RECEIVER.0),
        term: Some(2),
        snapshot: Some(outgoing.snapshot().clone()),
        context: Some(digest.clone()),
        ..Message::default()
    };
    assert!(outgoing.image_size() <= member::PART_BYTES, "the sample is small");
    let mut image = vec![0; outgoing.image_size() as usize];
    outgoing.view().read_image(0, &mut image).expect("a healthy disk");
    let whole = member::encode_part(0, &image).expect("a part").to_vec();
    let image = zstd::decode_all(&whole[size_of::<u64>()..]).expect("a Zstandard frame");
    Box::new(move |rng| {
        let mut sent = image.clone();
        if rng.one_in(2) {
            mutate_pages(&mut sent, PAGE, rng);
            if rng.one_in(2) {
                fix_meta_checksums(&mut sent, PAGE);
            }
        }
        let unedited = Transfer {
            message: message.encode_to_vec(),
            size: image.len().to_string().into_bytes(),
            posts: if sent == image && rng.one_in(4) {
                vec![Post::Part(whole.clone())]
            } else {
                split(&sent)
            },
        };
        let mut transfer = unedited.clone();
        if sent == image || rng.one_in(4) {
            rng.edit(|rng| edit_transfer(&mut transfer, rng));
        }

        let disk = SimDisk::new();
        disk.create_dir_all(Path::new(SNAP_DIR), 0o700).expect("a directory");
        let options = backend::Options::default();
        let receiver = Arc::new(Receiver {
            database: DatabaseFile {
                disk: disk.dyn_disk(),
                snap_dir: SNAP_DIR.into(),
                options: options.clone(),
            },
            delivered: Mutex::default(),
        });
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        let runtime = runtime.expect("a runtime");
        let is_confirmed = bounded(image.len(), || runtime.block_on(send(receiver.clone(), &transfer)));

        let delivered = receiver.delivered.lock().expect("no panic");
        assert!(
            is_confirmed || sent != image || transfer != unedited,
            "an intact transfer has failed"
        );
        assert!(
            !is_confirmed || !delivered.is_empty(),
            "the transfer is confirmed, but Raft lacks it"
        );
        let files = disk.list(Path::new(SNAP_DIR)).expect("a directory");
        assert!(files.len() <= delivered.len(), "a failed transfer has left a file: {files:?}");
        // Without the digest, as from etcd, only the structure is verified.
        if let Some(message) = delivered.last().filter(|message| message.context() == digest) {
            let path = receiver.database.received(Incoming::of(message).index().0);
            let (backend, _) = Backend::open(&disk.dyn_disk(), &path, options).expect("an accepted database opens");
            assert!(content(&backend) == expected, "a database with other content is accepted");
        }
    })
}
