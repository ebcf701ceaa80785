//! A real member whose database is not in the page cache, and the pace of its compactions.

use std::fs;

use api::pb::etcdserverpb as pb;
use http2::client::Client;
use testkit::cluster::{PUT, RANGE};
use testkit::member::{Member, MemberSpec};
use testkit::requests::{call, connect};
use testkit::wait::wait_for_log;
use world::{Disk, OpenMode};

const COMPACT: &str = "/etcdserverpb.KV/Compact";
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
    let threads = fs::read_dir(format!("/proc/{}/task", member.pid())).unwrap();
    let read = |thread: fs::DirEntry| {
        let name = fs::read_to_string(thread.path().join("comm")).ok()?;
        names.iter().find(|prefix| name.starts_with(**prefix))?;
        let counts = fs::read_to_string(thread.path().join("io")).ok()?;
        counts
            .lines()
            .find_map(|line| line.strip_prefix("read_bytes: "))?
            .parse::<usize>()
            .ok()
    };
    threads.flatten().filter_map(read).sum()
}

#[tokio::test]
async fn event_loops_leave_cold_values_to_other_threads() {
    // The temporary directory may have no disk to evict to.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    // Each commit maps a few pages, and mapped pages cannot be evicted.
    let spec = MemberSpec::new(dir.path()).with(&["--backend-batch-interval=1h"]);
    let member = spec.start();
    let client = connect(&member.endpoint).await.unwrap();
    for number in 0..KEYS {
        put(&client, number).await;
    }
    // This call commits the database, and reads none of its values.
    let request = pb::CompactionRequest {
        revision: 1,
        physical: true,
    };
    let _: pb::CompactionResponse = call(&client, COMPACT, &request).await.unwrap();
    let database = world::os::OsDisk::default().open(&spec.data.join("member/snap/db"), OpenMode::Read);
    database.unwrap().evict();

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
