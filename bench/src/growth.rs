//! What grows with the job: each dimension at sizes a factor of ten apart, so that what grows faster shows.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use bytes::Bytes;
use http2::client::Client;
use http2::{Encoded, MessageReceiver, MessageSender, Metadata};
use prost::Message;

use crate::load::{self, call};
use crate::process::{Cost, Server};
use crate::report::Figures;
use crate::scenario::{COMPACT, DEFRAGMENT, GRANT, PUT, TXN, WATCH, fill, key, put_request, value};
use crate::store;

const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";

/// Events that watchers read who begin in the past.
const PAST: usize = 100_000;
/// How long memory may take to come back.
const PATIENCE: Duration = Duration::from_secs(60);

/// What their names begin with.
pub const PREFIX: &str = "growth/";

/// Names with their smallest size.
const KINDS: [(&str, usize); 12] = [
    ("watch-past", 1000),
    ("watch-past-streams", 10),
    ("watchers-leave", 1000),
    ("watchers-cancel", 1000),
    ("compact", 10_000),
    ("emptied", 10_000),
    ("bulk", 10_000),
    ("defrag-half", 10_000),
    ("lease-of-keys", 1000),
    ("leases", 1000),
    ("keys", 100_000),
    ("megabytes", 100),
];

pub fn names() -> impl Iterator<Item = String> {
    KINDS
        .into_iter()
        .flat_map(|(kind, size)| [1, 10, 100].map(|factor| format!("{PREFIX}{kind}/{}", size * factor)))
}

/// Whether a scenario is one of these, at whatever size.
pub fn is_sized(name: &str) -> bool {
    let parts = name.strip_prefix(PREFIX).and_then(|dimension| dimension.split_once('/'));
    parts.is_some_and(|(kind, size)| KINDS.iter().any(|(known, _)| *known == kind) && size.parse::<usize>().is_ok())
}

pub async fn run(binary: &Path, data: &Path, dimension: &str) -> anyhow::Result<Figures> {
    let (kind, size) = dimension.split_once('/').context("no size")?;
    let size: usize = size.parse()?;
    match kind {
        "keys" => return store::run(binary, data, size, value()).await,
        "megabytes" => return store::run(binary, data, size * 100, Bytes::from(vec![b'x'; 10_000])).await,
        _ => {}
    }
    let mut server = Server::start(binary, data, &[])?;
    let figures = match kind {
        "watch-past" => watch_past(&mut server, 1, size).await,
        "watch-past-streams" => watch_past(&mut server, size, 1).await,
        "watchers-leave" => watchers_end(&server, size, false).await,
        "watchers-cancel" => watchers_end(&server, size, true).await,
        "compact" => compact(&server, size).await,
        "emptied" => emptied(&server, size).await,
        "bulk" => bulk(&mut server, size).await,
        "defrag-half" => defrag_half(&server, data, size).await,
        "lease-of-keys" => lease_of_keys(&server, size).await,
        "leases" => leases(&server, size).await,
        other => anyhow::bail!("no dimension {other}"),
    }?;
    server.stop()?;
    Ok(figures)
}

/// What a job of so many parts took, and the CPU for each.
fn job(begun: Instant, size: usize, before: Cost, after: Cost) -> Figures {
    Figures {
        took: Some(begun.elapsed()),
        cpu: Some((after.cpu - before.cpu).div_f64(size as f64)),
        rss_anon: Some(after.rss_anon),
        peak: Some(after.peak),
        ..Figures::default()
    }
}

async fn send(sender: &MessageSender, request: RequestUnion) -> anyhow::Result<()> {
    let request = pb::WatchRequest {
        request_union: Some(request),
    };
    Ok(sender.send(Encoded::message(&request)).await?)
}

async fn next(answers: &mut MessageReceiver) -> anyhow::Result<pb::WatchResponse> {
    Ok(pb::WatchResponse::decode(
        answers.message().await?.context("the watch stream ended")?,
    )?)
}

/// Opens a stream with a watcher for each of these requests; they are sent while answers are read.
fn watch(
    client: &Client,
    creates: impl Iterator<Item = pb::WatchCreateRequest> + Send + 'static,
) -> anyhow::Result<(Arc<MessageSender>, MessageReceiver)> {
    let (sender, answers) = client.stream(WATCH, &Metadata::new(), None)?;
    let sender = Arc::new(sender);
    let sending = sender.clone();
    tokio::spawn(async move {
        for create in creates {
            if send(&sending, RequestUnion::CreateRequest(create)).await.is_err() {
                break;
            }
        }
    });
    Ok((sender, answers))
}

/// So many events on so many keys, each as often as the others.
async fn write_past(endpoints: &[String], keys: usize) -> anyhow::Result<()> {
    const WRITERS: usize = 50;
    let at_once = keys.min(100);
    let mut tasks = tokio::task::JoinSet::new();
    for (writer, client) in load::connections(endpoints, WRITERS).await?.into_iter().enumerate() {
        tasks.spawn(async move {
            for from in (writer * at_once..PAST).step_by(WRITERS * at_once) {
                let put = |n| pb::RequestOp {
                    request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                        key: key(n % keys),
                        value: Bytes::from_static(b"small"),
                        ..Default::default()
                    })),
                };
                let request = pb::TxnRequest {
                    success: (from..from + at_once).map(put).collect(),
                    ..Default::default()
                };
                let _: pb::TxnResponse = call(&client, TXN, &request).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(task) = tasks.join_next().await {
        task??;
    }
    Ok(())
}

/// Watchers from the first revision on, each on a key of its own, until all have seen the past.
async fn watch_past(server: &mut Server, streams: usize, watchers: usize) -> anyhow::Result<Figures> {
    let keys = streams * watchers;
    write_past(&server.endpoints, keys).await?;
    // The newest events would still be in memory.
    server.kill(0)?;
    server.start_again(0)?;
    server.ready()?;
    let (before, begun) = (server.cost()?, Instant::now());
    let mut tasks = tokio::task::JoinSet::new();
    let connections = load::connections(&server.endpoints, streams).await?;
    for stream in 0..streams {
        let creates = (0..watchers).map(move |n| pb::WatchCreateRequest {
            key: key(stream * watchers + n),
            start_revision: 1,
            ..Default::default()
        });
        let (sender, mut answers) = watch(&connections[stream % connections.len()], creates)?;
        let expected = PAST.div_ceil(keys) * watchers.min(PAST);
        tasks.spawn(async move {
            let mut seen = 0;
            while seen < expected {
                let answer = next(&mut answers).await?;
                ensure!(!answer.canceled, "a watcher was cancelled");
                seen += answer.events.len();
            }
            drop(sender);
            anyhow::Ok(())
        });
    }
    while let Some(task) = tasks.join_next().await {
        task??;
    }
    Ok(job(begun, keys.max(PAST), before, server.cost()?))
}

/// Puts in a closed loop until told to stop; gives the longest one.
struct Beside {
    stop: Arc<AtomicBool>,
    putting: tokio::task::JoinHandle<anyhow::Result<Duration>>,
}

impl Beside {
    async fn start(server: &Server) -> anyhow::Result<Beside> {
        let client = load::connect(server.endpoint()).await?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let putting = tokio::spawn(async move {
            let mut longest = Duration::ZERO;
            while !stopped.load(Ordering::Relaxed) {
                let sent = Instant::now();
                let _: pb::PutResponse = call(&client, PUT, &put_request(Bytes::from_static(b"beside"))).await?;
                longest = longest.max(sent.elapsed());
            }
            Ok(longest)
        });
        Ok(Beside { stop, putting })
    }

    async fn longest(self) -> anyhow::Result<Option<Duration>> {
        self.stop.store(true, Ordering::Relaxed);
        Ok(Some(self.putting.await??))
    }
}

async fn watchers_left(server: &Server) -> anyhow::Result<u64> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut socket = tokio::net::TcpStream::connect(server.endpoint()).await?;
    socket
        .write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .await?;
    let mut page = String::new();
    socket.read_to_string(&mut page).await?;
    let line = page.lines().find(|line| line.starts_with("etcd_debugging_mvcc_watcher_total "));
    let number = line.and_then(|line| line.split(' ').nth(1)).context("no metric of watchers")?;
    Ok(number.parse::<f64>()? as u64)
}

/// Watchers of one key end, one by one or with their connection, while others put.
async fn watchers_end(server: &Server, size: usize, one_by_one: bool) -> anyhow::Result<Figures> {
    let client = load::connect(server.endpoint()).await?;
    let create = pb::WatchCreateRequest {
        key: Bytes::from_static(b"one"),
        ..Default::default()
    };
    let (sender, mut answers) = watch(&client, std::iter::repeat_n(create, size))?;
    for _ in 0..size {
        ensure!(next(&mut answers).await?.created, "a watcher was not created");
    }
    let beside = Beside::start(server).await?;
    let (before, begun) = (server.cost()?, Instant::now());
    if one_by_one {
        let cancelling = sender.clone();
        tokio::spawn(async move {
            for watch_id in 0..size as i64 {
                let cancel = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id });
                if send(&cancelling, cancel).await.is_err() {
                    break;
                }
            }
        });
        for _ in 0..size {
            next(&mut answers).await?;
        }
    }
    drop((sender, answers, client));
    while watchers_left(server).await? > 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(Figures {
        longest: beside.longest().await?,
        ..job(begun, size, before, server.cost()?)
    })
}

async fn compact_all(client: &Client) -> anyhow::Result<()> {
    let last: pb::PutResponse = call(client, PUT, &put_request(Bytes::from_static(b"last"))).await?;
    let revision = last.header.context("an answer without a header")?.revision;
    let _: pb::CompactionResponse = call(client, COMPACT, &pb::CompactionRequest { revision, physical: true }).await?;
    Ok(())
}

/// A physical compaction of so many revisions of few keys.
async fn compact(server: &Server, size: usize) -> anyhow::Result<Figures> {
    let client = load::connect(server.endpoint()).await?;
    for _ in 0..10 {
        fill(&server.endpoints, size / 10, value()).await?;
    }
    let (before, begun) = (server.cost()?, Instant::now());
    compact_all(&client).await?;
    Ok(job(begun, size, before, server.cost()?))
}

/// Memory a minute after the work.
async fn settled(server: &Server) -> anyhow::Result<Cost> {
    tokio::time::sleep(PATIENCE).await;
    server.cost()
}

/// So many keys are written, deleted and compacted: what memory is kept.
async fn emptied(server: &Server, size: usize) -> anyhow::Result<Figures> {
    let client = load::connect(server.endpoint()).await?;
    let (before, begun) = (server.cost()?, Instant::now());
    fill(&server.endpoints, size, value()).await?;
    // A tenth of the namespaces at a time: etcd's request times out over a million keys.
    for range_end in (1..10).map(|tenth| key(tenth * 100)).chain([Bytes::from_static(&[0])]) {
        let part = pb::DeleteRangeRequest {
            key: Bytes::from_static(&[0]),
            range_end,
            ..Default::default()
        };
        let _: pb::DeleteRangeResponse = call(&client, DELETE, &part).await?;
    }
    compact_all(&client).await?;
    let figures = job(begun, size, before, server.cost()?);
    Ok(Figures {
        rss_anon: Some(settled(server).await?.rss_anon),
        ..figures
    })
}

/// So many keys are written in bulk: memory a little later, and, for its peak, that of the member when it has started
/// again.
async fn bulk(server: &mut Server, size: usize) -> anyhow::Result<Figures> {
    let begun = Instant::now();
    fill(&server.endpoints, size, value()).await?;
    let took = begun.elapsed();
    let after = settled(server).await?;
    server.kill(0)?;
    server.start_again(0)?;
    server.ready()?;
    Ok(Figures {
        took: Some(took),
        rss_anon: Some(after.rss_anon),
        rss_restarted: Some(settled(server).await?.rss_anon),
        ..Figures::default()
    })
}

/// Every second of so many keys is deleted and compacted: how large the file is after it was defragmented.
async fn defrag_half(server: &Server, data: &Path, size: usize) -> anyhow::Result<Figures> {
    let client = load::connect(server.endpoint()).await?;
    fill(&server.endpoints, size, value()).await?;
    let delete = |number| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key(number),
            ..Default::default()
        })),
    };
    for from in (0..size).step_by(200) {
        let request = pb::TxnRequest {
            success: (from..size.min(from + 200)).step_by(2).map(delete).collect(),
            ..Default::default()
        };
        let _: pb::TxnResponse = call(&client, TXN, &request).await?;
    }
    compact_all(&client).await?;
    let beside = Beside::start(server).await?;
    let (before, begun) = (server.cost()?, Instant::now());
    let _: pb::DefragmentResponse = call(&client, DEFRAGMENT, &pb::DefragmentRequest {}).await?;
    Ok(Figures {
        longest: beside.longest().await?,
        file: Some(std::fs::metadata(data.join("member/snap/db"))?.len()),
        ..job(begun, size, before, server.cost()?)
    })
}

async fn put_with(client: &Client, number: usize, lease: i64) -> anyhow::Result<()> {
    let put = pb::PutRequest {
        lease,
        ..put_request(key(number))
    };
    let _: pb::PutResponse = call(client, PUT, &put).await?;
    Ok(())
}

/// So many keys of one lease go with it, while others put.
async fn lease_of_keys(server: &Server, size: usize) -> anyhow::Result<Figures> {
    let client = load::connect(server.endpoint()).await?;
    let lease: pb::LeaseGrantResponse = call(&client, GRANT, &pb::LeaseGrantRequest { ttl: 36_000, id: 0 }).await?;
    for number in 0..size {
        put_with(&client, number, lease.id).await?;
    }
    let beside = Beside::start(server).await?;
    let (before, begun) = (server.cost()?, Instant::now());
    let _: pb::LeaseRevokeResponse = call(&client, REVOKE, &pb::LeaseRevokeRequest { id: lease.id }).await?;
    Ok(Figures {
        longest: beside.longest().await?,
        ..job(begun, size, before, server.cost()?)
    })
}

/// So many leases with a key each are granted and run out together, while others put.
async fn leases(server: &Server, size: usize) -> anyhow::Result<Figures> {
    let client = load::connect(server.endpoint()).await?;
    let (before, begun) = (server.cost()?, Instant::now());
    let mut ids = Vec::new();
    for number in 0..size {
        let lease: pb::LeaseGrantResponse = call(&client, GRANT, &pb::LeaseGrantRequest { ttl: 36_000, id: 0 }).await?;
        put_with(&client, number, lease.id).await?;
        ids.push(lease.id);
    }
    let beside = Beside::start(server).await?;
    for id in ids {
        let _: pb::LeaseRevokeResponse = call(&client, REVOKE, &pb::LeaseRevokeRequest { id }).await?;
    }
    Ok(Figures {
        longest: beside.longest().await?,
        ..job(begun, size, before, server.cost()?)
    })
}
