//! The assessment of damaged directories: it agrees with startup, changes nothing, and its plans keep what they claim.

mod histories;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::pb::etcdserverpb as pb;
use backend::{Backend, Batch, Bucket, Options, schema};
use lifecycle::{
    Assessment, Config, Entry, Event, Note, OfflineApplier, Plan, Source, Storage, Task, corruption_to_salvage,
    rollback_warning,
};
use member::Body;
use world::Disk;
use world::sim::{Fault, SimDisk};

use super::node::Node;

const PUTS: usize = 50;
const REVISION: i64 = PUTS as i64 + 1;
const PAGE: usize = 4096;

type Files = BTreeMap<PathBuf, Vec<u8>>;

fn config() -> Config {
    let mut config = Config::single("m0", PathBuf::from("/data"), "http://127.0.0.1:14002", "http://127.0.0.1:14001");
    config.wal_options.segment_bytes = 24 << 10;
    config.snapshot_count = 20;
    // The file grows to the size of its map, which follows the quota.
    config.quota_backend_bytes = 256 << 10;
    config
}

fn files(disk: &SimDisk, dir: &Path) -> Files {
    let read = |entry: world::DirEntry| match dir.join(entry.name) {
        path if entry.is_dir => files(disk, &path),
        path => Files::from([(path.clone(), disk.read_file(&path).unwrap())]),
    };
    disk.list(dir).unwrap().into_iter().flat_map(read).collect()
}

fn disk_with(files: &Files) -> SimDisk {
    let disk = SimDisk::new();
    for (path, bytes) in files {
        disk.install_file(path, bytes).unwrap();
    }
    disk
}

fn key(number: usize) -> String {
    format!("key {number:02}")
}

fn put(node: &mut Node, number: usize) {
    let put = pb::PutRequest {
        key: key(number).into(),
        value: vec![b'v'; 700].into(),
        ..Default::default()
    };
    node.request(Body::Put, &put).unwrap();
}

/// A member's files after 10 puts, and after all. The last six are only in the WAL.
fn older_and_newer() -> (Files, Files) {
    let (disk, mut older) = (SimDisk::new(), Files::new());
    let mut node = Node::start(&disk.dyn_disk(), &config(), 1).unwrap();
    for number in 1..=PUTS {
        put(&mut node, number);
        if [10, 42, 44].contains(&number) {
            node.commit().unwrap();
        }
        if number == 10 {
            older = files(&disk, &config().data_dir);
        }
    }
    (older, files(&disk, &config().data_dir))
}

/// The segment that has this put, and the offset of its key.
fn in_wal(files: &mut Files, number: usize) -> (&mut Vec<u8>, usize) {
    let mut segments = files.iter_mut().filter(|(path, _)| path.starts_with(config().wal_dir()));
    let key = key(number);
    let position = |bytes: &[u8]| bytes.windows(key.len()).position(|found| found == key.as_bytes());
    segments.find_map(|(_, bytes)| position(bytes).map(|at| (bytes, at))).unwrap()
}

/// The offset of the record that contains the offset `at`.
fn record_start(segment: &[u8], at: usize) -> usize {
    let len = |start: usize| u32::from_le_bytes(segment[start..start + 4].try_into().unwrap()) as usize;
    let starts = std::iter::successors(Some(0), |start| Some(start + 8 + len(*start).next_multiple_of(8)));
    starts.take_while(|start| *start <= at).last().unwrap()
}

/// Zeroes the WAL record of this put up to the end of its first sector, as a torn write does.
fn tear(files: &mut Files, number: usize) {
    let (segment, at) = in_wal(files, number);
    let start = record_start(segment, at);
    segment[start..(start + 1).next_multiple_of(512)].fill(0);
}

fn lose_newest_root(files: &mut Files) {
    let bytes = files.get_mut(&config().db_path()).unwrap();
    let field = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap()) as usize;
    let meta = if field(64) > field(PAGE + 64) { 0 } else { PAGE };
    let root = field(meta + 32);
    bytes[root * PAGE..][..PAGE].fill(0);
}

fn assess(disk: &SimDisk) -> Assessment {
    Assessment::read(&disk.dyn_disk(), &config()).unwrap()
}

/// The base of the best plan, and the revision that it builds.
fn recovered(files: &Files) -> Option<(Source, i64)> {
    let (disk, path) = (disk_with(files), Path::new("/recovered"));
    let plan = Plan::select(&[&assess(&disk)])?;
    plan.build(&disk.dyn_disk(), path, u64::MAX, &mut |_| {}).unwrap();
    let built = OfflineApplier::open(&disk.dyn_disk(), path).unwrap();
    assert_eq!(built.applied().0.0, plan.last.index);
    Some((plan.base.source, built.revision()))
}

fn salvage(disk: &SimDisk) -> Result<String, String> {
    match Storage::new(&disk.dyn_disk(), &config()).run(Task::Salvage, Duration::ZERO) {
        Event::Salvaged(result) => result,
        event => panic!("{event:?}"),
    }
}

fn started(disk: &SimDisk) -> Result<i64, String> {
    Node::start(&disk.dyn_disk(), &config(), 2 << 20).map(|node| node.parts.store.revision())
}

/// Each state with one file missing, older, truncated, partly zeroed or corrupt.
fn single_faults(older: &Files, newer: &Files) -> Vec<(String, Files)> {
    let mut states = Vec::new();
    for (path, bytes) in newer {
        let mut variants = vec![("missing".to_owned(), None), ("older".to_owned(), older.get(path).cloned())];
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        for at in (0..used).step_by(1021) {
            let (mut zeroed, mut flipped) = (bytes.clone(), bytes.clone());
            zeroed.chunks_mut(512).nth(at / 512).unwrap().fill(0);
            flipped[at] ^= 4;
            for (name, variant) in [("truncated", bytes[..at].to_vec()), ("zeroed", zeroed), ("flipped", flipped)] {
                variants.push((format!("{name} at {at}"), Some(variant)));
            }
        }
        for (name, variant) in variants {
            let mut state = newer.clone();
            state.remove(path);
            state.extend(variant.map(|bytes| (path.clone(), bytes)));
            states.push((format!("{} {name}", path.display()), state));
        }
    }
    states
}

#[test]
fn the_assessment_agrees_with_startup_and_a_refusal_changes_no_file() {
    let (older, mut newer) = older_and_newer();
    newer.insert(config().snap_dir().join("db.tmp.1"), b"a leftover".to_vec());
    let mut refusals = 0;
    for (name, state) in single_faults(&older, &newer) {
        let disk = disk_with(&state);
        let found = assess(&disk);
        if let Err(error) = started(&disk) {
            refusals += 1;
            assert!(!found.is_intact(), "{name}: {error}");
            assert!(files(&disk, &config().data_dir) == state, "{name} was changed: {error}");
        } else {
            assert_eq!(found.refusal, None, "{name}");
        }
        let (_, revision) = recovered(&state).unwrap_or_else(|| panic!("{name} has no plan"));
        let reach = Plan::select(&[&found]).unwrap().last;
        let is_reported =
            !found.overview.log.has_end || found.overview.has_lost_entries() || reach < found.overview.log.last;
        assert!(revision == REVISION || (name.contains(".wal") && is_reported), "{name}: {revision}");
    }
    assert!(refusals > 50, "{refusals}");
}

#[test]
fn records_after_a_hole_are_replayed_only_if_the_database_covers_it() {
    for (number, revision) in [(41, REVISION), (47, 47)] {
        let (_, mut files) = older_and_newer();
        tear(&mut files, number);
        let error = started(&disk_with(&files)).unwrap_err();
        assert!(error.contains("adjusted commit index is ahead of the last WAL entry"), "{error}");
        assert_eq!(recovered(&files), Some((Source::Stored, revision)));
    }
}

/// The only voter of etcd 3.5 writes entries and their commit together, so that commit proves no earlier sync.
#[test]
fn a_commit_after_a_hole_is_a_torn_write_only_up_to_etcd_3_5() {
    let (_, mut files) = older_and_newer();
    tear(&mut files, 47);
    files.retain(|path, _| !path.ends_with("checksums"));
    let started_after = |version: &str| {
        let disk = disk_with(&files);
        let options = Options {
            initial_map: 0,
            ..Options::default()
        };
        let (backend, mut committer) = Backend::open(&disk.dyn_disk(), &config().db_path(), options).unwrap();
        let mut batch = Batch::new();
        batch.put(Bucket::Cluster, schema::CLUSTER_VERSION, version.to_owned());
        backend.append(batch);
        committer.commit().unwrap();
        drop((backend, committer));
        started(&disk)
    };
    assert_eq!(started_after("3.5.0"), Ok(47));
    let error = started_after("3.6.0").unwrap_err();
    assert!(error.contains("records after a damaged one commit"), "{error}");
}

#[test]
fn a_stale_copy_of_earlier_records_is_not_the_end_of_the_wal() {
    let (_, mut files) = older_and_newer();
    let (segment, at) = in_wal(&mut files, PUTS);
    let stale = 512..record_start(segment, 4000);
    segment.copy_within(stale, (at + 1024).next_multiple_of(512));
    let found = assess(&disk_with(&files)).overview;
    assert_eq!((found.log.has_end, found.has_lost_entries()), (false, false));
    let node = Node::start(&disk_with(&files).dyn_disk(), &config(), 2 << 20).unwrap();
    assert!(node.parts.notes.iter().any(|note| matches!(note, Note::LogRepaired(_))));
}

#[test]
fn a_salvage_survives_a_power_cut_at_every_disk_call_and_keeps_the_original() {
    let (older, mut torn) = older_and_newer();
    let mut outdated = torn.clone();
    outdated.insert(config().db_path(), older[&config().db_path()].clone());
    lose_newest_root(&mut torn);
    assert_eq!(recovered(&torn), Some((Source::Previous, REVISION)));
    for state in [torn, outdated] {
        for call in 1.. {
            let disk = disk_with(&state);
            disk.fault_at(disk.calls() + call, Fault::PowerCut);
            let is_complete = salvage(&disk).is_ok();
            for disk in [disk.crash(call), disk.crash_losing_all()] {
                let revision = started(&disk).or_else(|_| salvage(&disk).and_then(|_| started(&disk)));
                assert_eq!(revision, Ok(REVISION), "call {call}");
                let original = &state[&config().db_path()];
                assert!(
                    files(&disk, &config().data_dir).values().any(|bytes| bytes == original),
                    "call {call}"
                );
            }
            if is_complete {
                break;
            }
        }
    }
}

#[test]
fn startup_salvages_nothing_that_is_in_doubt() {
    let assert_refused = |state: &Files, free, text: &str| {
        let disk = disk_with(state);
        disk.set_free_bytes(free);
        let reason = salvage(&disk).unwrap_err();
        assert!(reason.contains(text), "{reason}");
        assert!(files(&disk, &config().data_dir) == *state);
    };
    let (_, mut state) = older_and_newer();
    assert_refused(&state, None, "on purpose");
    lose_newest_root(&mut state);
    assert_refused(&state, Some(8 << 10), "no room");

    let mut short = state.clone();
    let (segment, at) = in_wal(&mut short, 44);
    segment.truncate(at);
    assert_refused(&short, None, "was committed, but the WAL ends");

    state.remove(&config().db_path());
    assert_refused(&state, None, "no intact commit");
    assert_eq!(recovered(&state), Some((Source::Empty, REVISION)));
}

#[test]
fn an_older_database_is_used_only_if_the_checksums_confirm_it() {
    let (older, mut state) = older_and_newer();
    // A start rebuilds the checksum file, which then has no frame of the older commit.
    state.retain(|path, _| !path.ends_with("checksums"));
    let disk = disk_with(&state);
    started(&disk).unwrap();
    let mut state = files(&disk, &config().data_dir);
    let mut database = older[&config().db_path()].clone();
    let value = database.windows(8).position(|found| found == b"vvvvvvvv").unwrap();
    database[value] = b'w';
    state.insert(config().db_path(), database);
    for has_checksums in [true, false] {
        state.retain(|path, _| has_checksums || !path.ends_with("checksums"));
        assert!(salvage(&disk_with(&state)).is_err());
        assert_eq!(recovered(&state), Some((Source::Empty, REVISION)));
    }
}

#[test]
fn a_database_of_an_earlier_cluster_with_the_same_first_write_is_not_salvaged() {
    let disk = SimDisk::new();
    let mut node = Node::start(&disk.dyn_disk(), &config(), 1).unwrap();
    put(&mut node, 1);
    node.request(Body::LeaseGrant, &pb::LeaseGrantRequest { id: 7, ttl: 60 }).unwrap();
    node.stop().unwrap();
    // The later cluster grants its lease two puts later, so no commit shows that it had more revisions at that index.
    let later = SimDisk::new();
    let mut node = Node::start(&later.dyn_disk(), &config(), 1).unwrap();
    (1..=3).for_each(|number| put(&mut node, number));
    node.request(Body::LeaseGrant, &pb::LeaseGrantRequest { id: 8, ttl: 60 }).unwrap();
    (4..=PUTS).for_each(|number| put(&mut node, number));
    let mut state = files(&later, &config().data_dir);
    state.insert(config().db_path(), disk.read_file(&config().db_path()).unwrap());
    assert!(salvage(&disk_with(&state)).unwrap_err().contains("contradict the checksums"));
}

#[test]
fn the_checksums_reveal_another_history_in_another_directory() {
    let other = Config {
        data_dir: "/other".into(),
        ..config()
    };
    for first_key in [1, 2] {
        let (_, mut state) = older_and_newer();
        state.remove(&config().db_path());
        let disk = disk_with(&state).dyn_disk();
        let mut node = Node::start(&disk, &other, 1).unwrap();
        put(&mut node, first_key);
        node.request(Body::LeaseGrant, &pb::LeaseGrantRequest { id: 7, ttl: 60 }).unwrap();
        node.stop().unwrap();
        let found = [&config(), &other].map(|config| Assessment::read(&disk, config).unwrap());
        let plan = Plan::select(&found.each_ref()).unwrap();
        assert_eq!(plan.is_contradicted_by(&disk, &config()), first_key != 1);
        let error = plan.build(&disk, Path::new("/recovered"), u64::MAX, &mut |_| {}).unwrap_err();
        assert!(error.to_string().contains("another history"), "{error}");
    }
}

#[test]
fn a_newer_snap_file_reveals_a_rollback() {
    let (mut state, newer) = older_and_newer();
    state.extend(
        newer
            .into_iter()
            .filter(|(path, _)| path.extension().is_some_and(|it| it == "snap")),
    );
    let disk = disk_with(&state);
    assert!(!assess(&disk).is_intact());
    let node = Node::open(&disk.dyn_disk(), &config(), 2 << 20).unwrap();
    assert!(rollback_warning(&disk.dyn_disk(), &config(), &node.parts).unwrap().is_some());

    state.remove(&config().db_path());
    assert!(
        started(&disk_with(&state))
            .unwrap_err()
            .contains("the missing database had applied")
    );
}

/// Changes the value of this put in every page that has it.
fn with_corrupt_value(number: usize) -> SimDisk {
    let (_, mut state) = older_and_newer();
    let (bytes, key) = (state.get_mut(&config().db_path()).unwrap(), key(number));
    for at in 0..bytes.len() {
        if bytes[at..].starts_with(key.as_bytes()) {
            bytes[at + 100] ^= 1;
        }
    }
    disk_with(&state)
}

fn corruption(disk: &SimDisk, entry: &Entry) -> Option<String> {
    let opened = lifecycle::open(&disk.dyn_disk(), &config(), Duration::ZERO, 2 << 20).unwrap();
    corruption_to_salvage(entry, &opened, &config().repair_files(&disk.dyn_disk()))
}

#[test]
fn a_corrupt_value_of_the_last_commit_is_salvaged_before_the_only_member_runs() {
    let disk = with_corrupt_value(44);
    assert!(corruption(&disk, &Entry::Stored).is_some());
    salvage(&disk).unwrap();
    assert_eq!(corruption(&disk, &Entry::Stored), None);
    assert_eq!(started(&disk), Ok(REVISION));
}

#[test]
fn a_corrupt_value_of_both_commits_is_not_salvaged_even_after_a_rewrite_of_the_checksums() {
    let disk = with_corrupt_value(20);
    for _ in 0..3 {
        assert!(corruption(&disk, &Entry::Stored).is_some());
        assert!(salvage(&disk).unwrap_err().contains("no intact commit"));
    }
    assert_eq!(corruption(&disk, &Entry::Unsalvaged), None);
}

#[test]
fn the_only_member_does_not_start_empty_beside_its_snap_files() {
    let (_, mut state) = older_and_newer();
    state.retain(|path, _| *path != config().db_path() && !path.starts_with(config().wal_dir()));
    let error = started(&disk_with(&state)).unwrap_err();
    assert!(error.contains("move /data/member/snap aside"), "{error}");
    state.retain(|path, _| !path.starts_with(config().snap_dir()));
    assert_eq!(started(&disk_with(&state)), Ok(1));
}

#[test]
fn a_previous_commit_that_lacks_a_revision_is_doubted_even_after_an_interrupted_commit() {
    for is_rewritten in [false, true] {
        let (_, mut state) = older_and_newer();
        let checksums = config().member_dir().join("checksums");
        let mut intact = state.clone();
        intact.retain(|path, _| !is_rewritten || *path != checksums);
        let disk = disk_with(&intact);
        Node::start(&disk.dyn_disk(), &config(), 2 << 20).unwrap().commit().unwrap();
        state.insert(checksums.clone(), disk.read_file(&checksums).unwrap());
        let has_key = |page: &&mut [u8]| page.windows(6).any(|found| found == key(20).as_bytes());
        for leaf in state.get_mut(&config().db_path()).unwrap().chunks_mut(PAGE).filter(has_key) {
            // The number of its records.
            leaf[10] -= 1;
        }
        assert_eq!(recovered(&state), Some((Source::Empty, REVISION)));
    }
}
