//! A real member whose database is not in the page cache, and the pace of its compactions.

use std::fs;
use std::path::Path;

use api::pb::etcdserverpb as pb;
use futures_util::StreamExt as _;
use http2::{Client, MessageReceiver, MessageSender};
use prost::Message;
use testkit::cluster::{PUT, RANGE};
use testkit::member::{Member, MemberSpec};
use testkit::requests::{call, connect};
use testkit::wait::{ensure, until, wait_for_log};
use world::{Disk, OpenMode};

const COMPACT: &str = "/etcdserverpb.KV/Compact";
const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
const FINISHED: &str = "finished scheduled compaction";
const KEYS: usize = 400;
const VALUE_BYTES: usize = 10_000;

async fn put(client: &Client, number: usize) -> pb::PutResponse {
    let request = pb::PutRequest {
        key: format!("{number:04}").into(),
        value: vec![number as u8; VALUE_BYTES].into(),
        prev_kv: true,
        ..Default::default()
    };
    call(client, PUT, &request).await.unwrap()
}

/// The bytes that the threads whose names begin with one of these have read from the disk.
fn read_by(member: &Member, names: &[&str]) -> usize {
    sum_over_threads(member, names, "io", "read_bytes:")
}

fn sum_over_threads(member: &Member, names: &[&str], file: &str, counter: &str) -> usize {
    let threads = fs::read_dir(format!("/proc/{}/task", member.pid())).unwrap();
    let read = |thread: fs::DirEntry| {
        let name = fs::read_to_string(thread.path().join("comm")).ok()?;
        names.iter().find(|prefix| name.starts_with(**prefix))?;
        let counts = fs::read_to_string(thread.path().join(file)).ok()?;
        counts
            .lines()
            .find_map(|line| line.strip_prefix(counter))?
            .trim()
            .parse::<usize>()
            .ok()
    };
    threads.flatten().filter_map(read).sum()
}

/// Writes all keys through `client`, and removes the database of this member from the page cache.
async fn fill_and_evict(client: &Client, data: &Path) {
    for number in 0..KEYS {
        put(client, number).await;
    }
    // This call commits the database, and reads none of its values.
    let request = pb::CompactionRequest {
        revision: 1,
        physical: true,
    };
    let _: pb::CompactionResponse = call(client, COMPACT, &request).await.unwrap();
    evict(data);
}

fn evict(data: &Path) {
    let database = world::OsDisk::default().open(&data.join("member/snap/db"), OpenMode::Read);
    database.unwrap().evict();
}

#[tokio::test]
async fn event_loops_leave_cold_values_to_other_threads() {
    // The temporary directory may have no disk to evict to.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    // Each commit maps a few pages, and mapped pages cannot be evicted.
    let spec = MemberSpec::new(dir.path()).with(&["--backend-batch-interval=1h"]);
    let member = spec.start();
    let client = connect(&member.endpoint).await.unwrap();
    fill_and_evict(&client, &spec.data).await;

    let groups: [&[&str]; 3] = [&["net-", "peers", "raft", "log"], &["disk"], &["apply"]];
    let before = groups.map(|names| read_by(&member, names));
    for number in 0..KEYS {
        let found = if number < KEYS / 2 {
            let request = pb::RangeRequest {
                key: format!("{number:04}").into(),
                ..Default::default()
            };
            call::<pb::RangeResponse>(&client, RANGE, &request).await.unwrap().kvs.pop()
        } else {
            put(&client, number).await.prev_kv
        };
        assert!(found.unwrap().value == vec![number as u8; VALUE_BYTES]);
    }
    let [event_loops, pool, applier] = [0, 1, 2].map(|group| read_by(&member, groups[group]) - before[group]);
    // The file system's own metadata can be cold too.
    let quarter = KEYS * VALUE_BYTES / 4;
    assert!(
        event_loops < quarter && pool > quarter && applier > quarter,
        "{event_loops}, {pool}, {applier}"
    );
}

#[tokio::test]
#[ignore = "long"]
async fn a_large_database_is_read_into_memory_after_a_reboot() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let spec = MemberSpec::new(dir.path());
    let member = spec.start();
    let client = connect(&member.endpoint).await.unwrap();
    let large = |number: usize| pb::PutRequest {
        key: format!("{number:04}").into(),
        value: vec![1; 1 << 20].into(),
        ..Default::default()
    };
    for number in 0..65 {
        let _: pb::PutResponse = call(&client, PUT, &large(number)).await.unwrap();
    }
    member.terminate();
    evict(&spec.data);

    let member = spec.start();
    wait_for_log(&member, "read the database into the page cache", 1).await;
    let client = connect(&member.endpoint).await.unwrap();
    for number in (0..65).rev() {
        let request = pb::RangeRequest {
            key: large(number).key,
            ..Default::default()
        };
        let _: pb::RangeResponse = call(&client, RANGE, &request).await.unwrap();
    }
    assert!(read_by(&member, &["scrub"]) > 60 << 20 && read_by(&member, &["disk"]) < 1 << 20);
}

fn delete_all(prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: "0".into(),
        range_end: "1".into(),
        prev_kv,
    }
}

/// Opens a stream with this many watchers of the keys that begin with `prefix`, and of their previous values.
async fn watch(
    client: &Client,
    prefix: &str,
    start_revision: i64,
    watchers: usize,
) -> (MessageSender, MessageReceiver) {
    let (requests, responses) = client.stream(client::path::WATCH, &http2::Metadata::new(), None).unwrap();
    let create = pb::WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: format!("{prefix}~").into(),
        start_revision,
        prev_kv: true,
        ..Default::default()
    };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let request = pb::WatchRequest { request_union };
    for _ in 0..watchers {
        requests.send(http2::Encoded::message(&request)).await.unwrap();
    }
    (requests, responses)
}

async fn put_small_values(client: &Client, keys: impl Iterator<Item = usize>) {
    let put = async |number: usize| {
        let request = pb::PutRequest {
            key: format!("{number:04}").into(),
            value: vec![0; 100].into(),
            ..Default::default()
        };
        call::<pb::PutResponse>(client, PUT, &request).await.unwrap();
    };
    futures_util::stream::iter(keys).for_each_concurrent(100, put).await;
}

async fn receive_events(responses: &mut MessageReceiver, mut count: usize) {
    while count > 0 {
        count -= pb::WatchResponse::decode(responses.message().await.unwrap().unwrap())
            .unwrap()
            .events
            .len();
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_burst_of_lagging_streams_on_one_connection_ends_none() {
    /// More than one client may queue in a pool.
    const STREAMS: usize = 6000;
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.unwrap();
    put_small_values(&client, 0..STREAMS).await;
    let resume = async |number| receive_events(&mut watch(&client, &format!("{number:04}"), 1, 1).await.1, 1).await;
    futures_util::future::join_all((0..STREAMS).map(resume)).await;
}

#[tokio::test]
async fn a_lagging_watch_of_cached_values_needs_no_thread_that_waits_for_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).with(&["--backend-batch-interval=1h"]).start();
    let client = connect(&member.endpoint).await.unwrap();
    put_small_values(&client, std::iter::repeat_n(0, 2000)).await;
    let wakeups = || sum_over_threads(&member, &["disk-watch"], "status", "voluntary_ctxt_switches:");
    let before = wakeups();
    let (_requests, mut responses) = watch(&client, "0", 1, 20).await;
    receive_events(&mut responses, 20 * 2000).await;
    assert_eq!(wakeups(), before);
}

#[tokio::test]
async fn the_previous_values_of_a_large_deletion_leave_the_event_loop_even_if_they_are_cached() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).with(&["--backend-batch-interval=1h"]).start();
    let client = connect(&member.endpoint).await.unwrap();
    put_small_values(&client, 0..KEYS).await;
    let (_requests, mut responses) = watch(&client, "0", 0, 1).await;
    responses.message().await.unwrap().unwrap();
    let wakeups = || sum_over_threads(&member, &["read-"], "status", "voluntary_ctxt_switches:");
    let before = wakeups();
    let _: pb::DeleteRangeResponse = call(&client, DELETE, &delete_all(false)).await.unwrap();
    receive_events(&mut responses, KEYS).await;
    // The thread sleeps again only after it has handed over its result.
    until(async || ensure(wakeups() > before, "no thread has run"), || member.log_text()).await;
}

#[tokio::test]
async fn a_lagging_watch_does_not_share_the_threads_of_cold_lists() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let spec = MemberSpec::new(dir.path()).with(&["--backend-batch-interval=1h"]);
    let member = spec.start();
    let client = connect(&member.endpoint).await.unwrap();
    // The newest events stay in memory.
    for number in 1000..3000 {
        put(&client, number).await;
    }
    fill_and_evict(&client, &spec.data).await;
    let (_requests, mut responses) = watch(&client, "1", 2, 1).await;
    receive_events(&mut responses, 1000).await;
    assert_eq!(read_by(&member, &["disk-long"]), 0);
    assert!(read_by(&member, &["disk-watch"]) > 0);
}

#[tokio::test]
async fn the_previous_values_of_a_large_deletion_occupy_no_thread_of_gets_or_lists() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let spec = MemberSpec::new(dir.path()).with(&["--backend-batch-interval=1h"]);
    let member = spec.start();
    let client = connect(&member.endpoint).await.unwrap();
    fill_and_evict(&client, &spec.data).await;
    let (_requests, mut responses) = watch(&client, "0", 0, 1).await;
    responses.message().await.unwrap().unwrap();

    let _: pb::DeleteRangeResponse = call(&client, DELETE, &delete_all(false)).await.unwrap();
    let events = pb::WatchResponse::decode(responses.message().await.unwrap().unwrap())
        .unwrap()
        .events;
    assert_eq!(events.iter().filter(|event| event.prev_kv.is_some()).count(), KEYS);
    let (all, own) = (read_by(&member, &["disk"]), read_by(&member, &["disk-watch"]));
    assert!(own > KEYS * VALUE_BYTES / 4 && own == all, "{own} of {all}");
}

#[tokio::test]
async fn only_the_member_that_responds_reads_the_values_of_a_response() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let cluster = testkit::cluster::Cluster::start_with(dir.path(), None, &[("backend-batch-interval", "1h")]);
    cluster.put(1, "ready", "").await;
    fill_and_evict(&cluster.client(1).await.unwrap(), &cluster.specs[1].data).await;
    let read = || read_by(cluster.members[1].as_ref().unwrap(), &["apply"]);
    let before = read();
    let response: pb::DeleteRangeResponse = cluster.call(0, DELETE, &delete_all(true)).await;
    assert_eq!(response.prev_kvs.len(), KEYS);
    assert_eq!(cluster.get(1, "0000", false).await, None);
    assert!(read() - before < KEYS * VALUE_BYTES / 4);
}

#[tokio::test]
async fn an_explicit_sleep_interval_follows_each_full_batch() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--compaction-sleep-interval=1h", "--compaction-batch-limit=10"];
    let member = MemberSpec::new(dir.path()).with(&flags).start();
    let client = connect(&member.endpoint).await.unwrap();
    for number in 0..KEYS {
        let revision = put(&client, 0).await.header.unwrap().revision;
        if [5, 30].contains(&number) {
            let request = pb::CompactionRequest { revision, physical: false };
            let _: pb::CompactionResponse = call(&client, COMPACT, &request).await.unwrap();
            wait_for_log(&member, FINISHED, 1).await;
        }
    }
    assert_eq!(member.log_text().matches(FINISHED).count(), 1);
}

#[tokio::test]
#[ignore = "long"]
async fn the_peer_thread_never_waits_for_a_database_that_begins_to_lag() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = testkit::cluster::Cluster::start_with(dir.path(), None, &[("backend-batch-limit", "1")]);
    let leader = cluster.leader().await;
    let client = crate::client_failover::client_of(&[cluster.members[leader].as_ref().unwrap()]);
    let write = async |_| {
        for _ in 0..100 {
            crate::client_failover::put(&client, "key", "value").await;
        }
    };
    futures_util::future::join_all((0..8).map(write)).await;
    assert!(cluster.members.iter_mut().flatten().all(|member| member.is_running()));
}
