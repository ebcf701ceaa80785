//! A store whose pages are not in memory: which reads give up, how many requests they make, and what a compaction frees
//! unread.

use std::cell::Cell;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use api::pb::etcdserverpb as pb;
use api::pb::mvccpb::Event;
use backend::Options;
use mvcc::{CompactJob, Polled, Step, StoreOptions, WatchStream};
use prost::Message;
use world::cold::{give_up, if_cached};
use world::sim::SimDisk;
use world::{Rng, SplitMix};

use super::common::{DB, Member, checksums, options};

const KEYS: usize = 300;
const VALUE_BYTES: usize = 10_000;
const PAGE: usize = 4096;
/// Enough for the branches and the last leaf.
const FEW_FAULTS: usize = 25;

fn open(disk: SimDisk) -> Member {
    disk.dyn_disk().create_dir_all(Path::new("/member/snap"), 0o700).unwrap();
    Member::open_with(
        disk,
        Options {
            checksums: Some(checksums()),
            ..options()
        },
        StoreOptions::default(),
    )
}

fn key(number: usize) -> bytes::Bytes {
    format!("/{}/{number:04}", number % 3).into()
}

fn put(member: &mut Member, number: usize, bytes: usize, lease: i64) {
    member.lessor.leases.entry(lease).or_default();
    let request = pb::PutRequest {
        key: key(number),
        value: vec![7; bytes].into(),
        lease,
        ..Default::default()
    };
    member.writer.put(&request, &mut member.lessor).unwrap();
    member.finish();
}

fn commit_and_evict(member: &mut Member) {
    member.committer.commit().unwrap();
    member.disk.make_cold(Path::new(DB));
}

/// Each key has been written this many times, in a scattered order.
fn cold_member(versions: usize) -> Member {
    let mut member = open(SimDisk::with_page_size(PAGE));
    (0..versions * KEYS).for_each(|n| put(&mut member, n * 7919 % KEYS, VALUE_BYTES, 0));
    commit_and_evict(&mut member);
    member
}

#[track_caller]
fn assert_read_ahead(member: &Member) {
    let reads = member.disk.take_cold_reads(Path::new(DB));
    assert!(reads.faults < FEW_FAULTS && reads.prefetches > 0, "{reads:?}");
}

fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest {
        key: "/".into(),
        range_end: "0".into(),
        ..Default::default()
    }
}

fn delete(key: bytes::Bytes, range_end: &'static str, prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key,
        range_end: range_end.into(),
        prev_kv,
    }
}

#[test]
fn a_cold_get_gives_up_without_reading_and_then_takes_one_request() {
    let (member, mut cold_gets) = (cold_member(1), 0);
    for number in 0..KEYS {
        let get = || {
            member.store.range(&pb::RangeRequest {
                key: key(number),
                ..Default::default()
            })
        };
        let is_cold = if_cached(get).is_none();
        assert_eq!(member.disk.take_cold_reads(Path::new(DB)).pages, 0);
        assert_eq!(get().unwrap().kvs, if_cached(get).unwrap().unwrap().kvs);
        let reads = member.disk.take_cold_reads(Path::new(DB));
        assert!(
            reads.prefetches == usize::from(is_cold) && (number < 5 || reads.faults == 0),
            "{number}: {reads:?}"
        );
        cold_gets += usize::from(is_cold);
    }
    assert!(cold_gets > KEYS / 3 && member.backend.damage().is_none());
}

#[test]
fn a_range_stream_repeats_a_cold_chunk() {
    let member = cold_member(1);
    let mut stream = member.store.range_stream(all_keys());
    let chunks = std::iter::from_fn(|| if_cached(|| stream.next()).unwrap_or_else(|| stream.next()));
    let streamed: Vec<_> = chunks.flat_map(|chunk| chunk.unwrap().kvs).collect();
    assert_read_ahead(&member);
    assert!(streamed == member.store.range(&all_keys()).unwrap().kvs);
}

#[test]
fn a_list_reads_adjacent_leaves_together() {
    let member = cold_member(1);
    member.store.range(&all_keys()).unwrap();
    let reads = member.disk.take_cold_reads(Path::new(DB));
    assert!(reads.faults + reads.prefetches < FEW_FAULTS, "{reads:?}");
}

#[test]
fn a_write_is_warm_only_if_neither_branch_reads_a_cold_pair() {
    let mut member = cold_member(1);
    member.backend.view().keys().unwrap();
    let txn = |prev_kv| {
        let op = |number| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestDeleteRange(delete(key(number), "", prev_kv))),
        };
        pb::TxnRequest {
            failure: (0..100).map(op).collect(),
            ..Default::default()
        }
    };
    assert_eq!([false, true].map(|prev_kv| member.store.is_txn_warm(&txn(prev_kv))), [true, false]);
    let put = |ignore_value| pb::PutRequest {
        key: key(1),
        ignore_value,
        ..Default::default()
    };
    assert_eq!([false, true].map(|ignores| member.store.is_put_warm(&put(ignores))), [true, false]);
    let deletes = pb::TxnRequest {
        success: txn(true).failure,
        ..Default::default()
    };
    member.writer.txn(&deletes, &mut member.lessor).unwrap();
    assert_read_ahead(&member);
}

fn watch(member: &Member, start_revision: i64) -> WatchStream {
    let stream = member.store.watch_hub().open_stream(Arc::new(|| {}));
    let create = pb::WatchCreateRequest {
        key: "/".into(),
        range_end: "0".into(),
        start_revision,
        prev_kv: true,
        ..Default::default()
    };
    stream.handle(pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    });
    stream
}

/// Polls as the server does. Returns the events, and how many polls needed the disk.
fn drain(member: &Member, stream: &WatchStream) -> (Vec<Event>, usize) {
    let (mut responses, mut cold_polls) = (Vec::new(), 0);
    member.store.watch_hub().dispatch();
    let mut poll = || stream.poll(&member.store, &pb::ResponseHeader::default(), &mut responses);
    loop {
        let polled = if_cached(&mut poll);
        cold_polls += usize::from(polled.is_none());
        if polled.unwrap_or_else(&mut poll).unwrap() == Polled::Idle {
            break;
        }
    }
    let events = responses.iter().flat_map(|response| response.events.iter());
    (events.map(|event| Event::decode(event.clone()).unwrap()).collect(), cold_polls)
}

#[test]
fn a_watch_reads_cold_history_and_previous_values_together_and_loses_none() {
    let mut member = cold_member(1);
    let synced = watch(&member, 0);
    (0..200).for_each(|number| put(&mut member, number, VALUE_BYTES, 0));
    member
        .writer
        .delete_range(&delete("/".into(), "0", false), &mut member.lessor)
        .unwrap();
    member.finish();
    let (events, cold_polls) = drain(&member, &synced);
    assert!(events.len() == 200 + KEYS && events.iter().all(|event| event.prev_kv.is_some()));
    assert!((1..20).contains(&cold_polls), "{cold_polls}");
    assert_read_ahead(&member);
    assert_eq!(member.store.watch_hub().metrics().pending_events, 0);

    member.committer.commit().unwrap();
    let mut member = open(member.disk.kill());
    commit_and_evict(&mut member);
    let (history, cold_polls) = drain(&member, &watch(&member, 1));
    assert!(history[KEYS..] == events);
    assert!((1..15).contains(&cold_polls), "{cold_polls}");
    assert_read_ahead(&member);
}

fn begin_compaction(member: &mut Member, revision: i64) -> CompactJob {
    let job = member.writer.compact(revision).unwrap();
    member.finish();
    job
}

/// A stream would advance past a chunk that `if_cached` then discards.
#[test]
fn a_read_that_has_given_up_is_not_repeated_for_a_compaction() {
    let member = cold_member(0);
    let (store, unused) = (member.store.clone(), Cell::new(Some(member)));
    store.range(&all_keys()).unwrap();
    let during_read = |len| {
        let mut member = unused.take().expect("the read runs once");
        give_up();
        put(&mut member, 0, 1, 0);
        drop(begin_compaction(&mut member, 2));
        len
    };
    assert!(if_cached(|| store.open_range(all_keys(), pb::ResponseHeader::default(), during_read)).is_none());
    assert!(unused.take().is_none());
}

#[test]
fn paused_watchers_outlast_a_compaction_within_their_shared_budget() {
    let mut member = cold_member(0);
    for (budget, lasts) in [(32 << 20, true), (8 << 20, false), (32 << 20, true)] {
        member.store.watch_hub().set_overflow_budget(budget);
        let streams = [(); 3].map(|()| watch(&member, 0));
        for _ in 0..60 {
            put(&mut member, 0, 300_000, 0);
            member.store.watch_hub().dispatch();
        }
        let revision = member.store.revision();
        drop(begin_compaction(&mut member, revision));
        assert_eq!(streams.map(|stream| drain(&member, &stream).0.len() == 60), [lasts; 3]);
    }
}

#[test]
fn a_compaction_reads_only_leaves_with_survivors_and_its_commits_read_none() {
    let mut member = cold_member(5);
    for number in 0..200 {
        put(&mut member, KEYS + number, 600, 1 << 60);
        put(&mut member, 0, VALUE_BYTES, 1 << 60);
        (0..3).for_each(|more| put(&mut member, 1000 + 3 * number + more, 1500, 0));
    }
    commit_and_evict(&mut member);
    let (revision, mut pages, mut commit_faults) = (member.store.revision(), 0, 0);
    let (mut job, mut is_done) = (begin_compaction(&mut member, revision), false);
    while !is_done {
        is_done = job.step().unwrap() != Step::More;
        let reads = member.disk.take_cold_reads(Path::new(DB));
        assert!(reads.prefetches <= 18, "{reads:?}");
        pages += reads.pages;
        member.committer.commit().unwrap();
        commit_faults += member.disk.take_cold_reads(Path::new(DB)).faults;
    }
    assert!(
        pages * PAGE < 2 * KEYS * VALUE_BYTES && commit_faults < FEW_FAULTS,
        "{pages}, {commit_faults}"
    );
}

/// A branch's pointer to an obsolete leaf is changed to a live leaf of the same length.
#[test]
fn a_corrupt_branch_frees_no_live_leaf() {
    let mut member = cold_member(5);
    let view = member.backend.view();
    let leaves = view.base().bucket(b"key").unwrap().unwrap().leaves().unwrap();
    let [dead, live] =
        [2 * KEYS, 5 * KEYS - 50].map(|main| leaves.find(&api::Revision::new(main as i64, 0).to_key()).unwrap());
    let file = member.disk.read_file(Path::new(DB)).unwrap();
    let mut children = (dead.parent as usize * PAGE + 24..).step_by(16);
    let child = children.find(|at| file[*at..*at + 8] == dead.page.to_le_bytes()).unwrap();
    for (at, mask) in (child as u64..).zip((dead.page ^ live.page).to_le_bytes()) {
        member.disk.flip_bits(Path::new(DB), at, mask);
    }
    let revision = member.store.revision();
    let mut job = begin_compaction(&mut member, revision);
    let end = std::iter::repeat_with(|| job.step()).find(|step| !matches!(step, Ok(Step::More)));
    assert!(end.unwrap().unwrap_err().is_damage());
}

fn write_randomly(member: &mut Member, rng: &mut SplitMix, leases: &[i64]) {
    let keys = if rng.below(12) == 0 { 200 } else { 8 };
    let number = rng.below(keys) as usize;
    if rng.below(10) == 0 {
        member
            .writer
            .delete_range(&delete(key(number), "", false), &mut member.lessor)
            .unwrap();
        return member.finish();
    }
    // Some leaves fill their last page exactly, and some lengths cross the limit of a varint.
    let (least, spread) = [(0, 3), (120, 16), (0, 3000), (8100, 30), (16_376, 16)][rng.below(5) as usize];
    put(
        member,
        number,
        (least + rng.below(spread)) as usize,
        leases[rng.below(leases.len() as u64) as usize],
    );
}

#[test]
fn cold_compactions_beside_writes_and_defragmentation_keep_every_page_and_size_exact() {
    compact_randomly(|_| {});
}

#[test]
#[ignore = "needs Go"]
fn needs_go_bbolt_accepts_the_files_of_cold_compactions() {
    let dir = tempfile::tempdir().unwrap();
    let (bbolt, file) = (dir.path().join("bbolt"), dir.path().join("db"));
    let run = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let module = concat!(env!("CARGO_MANIFEST_DIR"), "/../../harness/reference");
    run(Command::new("go")
        .args(["-C", module, "build", "-o"])
        .arg(&bbolt)
        .arg("go.etcd.io/bbolt/cmd/bbolt"));
    compact_randomly(|member| {
        std::fs::write(&file, member.disk.read_file(Path::new(DB)).unwrap()).unwrap();
        run(Command::new(&bbolt).arg("check").arg(&file));
    });
}

/// Calls `judge` after each compaction.
fn compact_randomly(judge: impl Fn(&Member)) {
    let summary = |member: &Member| {
        let space = member.store.space(b"/", |name| name.escape_ascii().to_string());
        (member.backend.live_size(), space, member.store.hash_kv(0).unwrap().hash)
    };
    for seed in 0..12 {
        let (mut member, mut rng) = (cold_member(0), SplitMix(seed));
        let leases = &[0, 1 << 60, 5][..=seed as usize % 3];
        for _ in 0..3 {
            (0..700).for_each(|_| write_randomly(&mut member, &mut rng, leases));
            commit_and_evict(&mut member);
            let revision = member.store.revision() - rng.below(50) as i64;
            let (mut job, mut is_done) = (begin_compaction(&mut member, revision), false);
            while !is_done {
                is_done = job.step().unwrap() != Step::More;
                match rng.below(4) {
                    0 => write_randomly(&mut member, &mut rng, leases),
                    1 => _ = member.committer.reclaim(64).unwrap(),
                    2 => commit_and_evict(&mut member),
                    _ => {}
                }
            }
            member.committer.commit().unwrap();
            member.backend.view().verify().unwrap();
            judge(&member);
            // A start counts the used pages and the sizes from the file itself.
            let before = summary(&member);
            member = open(member.disk.kill());
            assert_eq!(before, summary(&member), "seed {seed}");
        }
    }
}

/// The commits that a compaction waits for before its last deletes, if every second value is obsolete.
fn awaited_commits(value_bytes: usize) -> usize {
    let mut member = cold_member(0);
    (0..200).for_each(|number| put(&mut member, number, value_bytes, 0));
    (0..100).for_each(|number| put(&mut member, 2 * number, 1, 0));
    commit_and_evict(&mut member);
    let revision = member.store.revision();
    let (mut job, mut commits) = (begin_compaction(&mut member, revision), 0);
    while job.step().unwrap() == Step::More {
        if job.needs_commit() {
            member.committer.commit().unwrap();
            commits += 1;
        }
    }
    assert_eq!(job.deleted(), 100);
    commits - 1
}

#[test]
fn the_pages_of_a_compaction_are_free_once_its_end_is_committed() {
    let mut member = cold_member(0);
    (0..200).for_each(|_| put(&mut member, 0, 10_000, 0));
    member.committer.commit().unwrap();
    let revision = member.store.revision();
    let mut job = begin_compaction(&mut member, revision);
    while job.step().unwrap() == Step::More {
        if job.needs_commit() {
            member.committer.commit().unwrap();
        }
    }
    member.committer.commit().unwrap();
    assert!(member.backend.size_in_use() < member.backend.size() / 10);
}

#[test]
fn a_compaction_waits_only_for_commits_that_copy_survivors() {
    assert_eq!(awaited_commits(100_000), 0, "each has its own leaf");
    assert_eq!(awaited_commits(18_000), 3, "two share a leaf");
}

#[test]
fn a_compaction_puts_lone_values_into_shared_leaves_without_cold_reads_in_its_commits() {
    let mut member = cold_member(0);
    (0..KEYS).for_each(|number| put(&mut member, number, VALUE_BYTES, 0));
    (0..KEYS / 2).for_each(|number| put(&mut member, 2 * number, 1, 0));
    commit_and_evict(&mut member);
    let revision = member.store.revision();
    let (mut job, mut is_done, mut commit_faults) = (begin_compaction(&mut member, revision), false, 0);
    while !is_done {
        is_done = job.step().unwrap() != Step::More;
        member.disk.take_cold_reads(Path::new(DB));
        member.committer.commit().unwrap();
        commit_faults += member.disk.take_cold_reads(Path::new(DB)).faults;
    }
    let pages = member.backend.live_size() as usize / PAGE;
    assert!(pages < KEYS / 4 * 5 + 20 && commit_faults < 5, "{pages}, {commit_faults}");
}

#[test]
fn a_resuming_watch_reads_nothing_before_its_first_event() {
    let mut member = cold_member(5);
    put(&mut member, KEYS, 1, 0);
    member.store.watch_hub().dispatch();
    let stream = member.store.watch_hub().open_stream(Arc::new(|| {}));
    let create = pb::WatchCreateRequest {
        key: key(KEYS),
        start_revision: 2,
        ..Default::default()
    };
    stream.handle(pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    });
    let (events, cold_polls) = drain(&member, &stream);
    assert_eq!((events.len(), cold_polls), (1, 0));
}

#[test]
fn steady_updates_leave_few_pages_unused() {
    let (mut member, mut rng) = (cold_member(0), SplitMix(1));
    let mut write = |member: &mut Member, number: Option<usize>| {
        let (number, bytes) = (number.unwrap_or(rng.below(1000) as usize), 100 << rng.below(10));
        put(member, number, bytes, 0);
        if rng.below(10) == 0 {
            member.committer.commit().unwrap();
        }
    };
    (0..1000).for_each(|number| write(&mut member, Some(number)));
    let mut most_live = 0;
    for _ in 0..30 {
        let revision = member.store.revision();
        (0..200).for_each(|_| write(&mut member, None));
        most_live = most_live.max(member.backend.live_size());
        let mut job = begin_compaction(&mut member, revision);
        while job.step().unwrap() == Step::More {
            member.committer.commit().unwrap();
        }
    }
    let percent = 100 * member.backend.size() / most_live;
    assert!(percent <= 110, "{percent}");
}
