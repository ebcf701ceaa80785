//! A database and a WAL that have the same IDs, but may be of different histories.

use super::*;

/// The files of another cluster with the same IDs and the same first ten puts. Its other entries change nothing.
fn with_fewer_revisions(entries: usize) -> Files {
    let disk = SimDisk::new();
    let mut node = Node::start(&disk.dyn_disk(), &config(), 1).unwrap();
    (1..=10).for_each(|number| put(&mut node, number));
    let nothing = pb::DeleteRangeRequest {
        key: "none".into(),
        ..Default::default()
    };
    (11..=entries).for_each(|_| drop(node.request(Body::DeleteRange, &nothing).unwrap()));
    node.commit().unwrap();
    files(&disk, &config().data_dir)
}

#[test]
fn a_database_with_fewer_revisions_at_its_raft_index_is_refused() {
    for entries in [41, 2 * PUTS] {
        let (_, mut state) = older_and_newer();
        state.insert(config().db_path(), with_fewer_revisions(entries)[&config().db_path()].clone());
        assert!(started(&disk_with(&state)).is_err());
        assert_eq!(recovered(&state), Some((Source::Empty, REVISION)));
    }
}

#[test]
fn leftover_checksums_do_not_stop_a_matching_database_and_wal() {
    for entries in [41, 2 * PUTS] {
        let (mut state, checksums) = (with_fewer_revisions(entries), config().member_dir().join("checksums"));
        state.insert(checksums.clone(), older_and_newer().1[&checksums].clone());
        assert_eq!(started(&disk_with(&state)), Ok(11));
    }
}

#[test]
fn a_replay_onto_another_directorys_database_must_reach_the_recorded_revision() {
    let other = Config {
        data_dir: "/other".into(),
        ..config()
    };
    let (_, mut state) = older_and_newer();
    state.remove(&config().db_path());
    state.insert(other.db_path(), with_fewer_revisions(PUTS)[&config().db_path()].clone());
    let disk = disk_with(&state);
    let plan = Plan::select(&[&assess(&disk), &Assessment::read(&disk.dyn_disk(), &other).unwrap()]).unwrap();
    let error = plan
        .build(&disk.dyn_disk(), Path::new("/recovered"), u64::MAX, &mut |_| {})
        .unwrap_err();
    assert!(error.to_string().contains("--bump-revision"), "{error}");
}

#[test]
fn a_database_with_more_revisions_at_its_raft_index_is_refused() {
    let mut state = with_fewer_revisions(48);
    state.insert(config().db_path(), older_and_newer().1[&config().db_path()].clone());
    assert!(started(&disk_with(&state)).unwrap_err().contains("before a restore"));
    assert_eq!(recovered(&state), Some((Source::Empty, 11)));
}

#[test]
fn a_database_that_is_ahead_of_its_wal_must_match_the_checksums() {
    let disk = SimDisk::new();
    let mut node = Node::start(&disk.dyn_disk(), &config(), 1).unwrap();
    (1..=2 * PUTS).rev().for_each(|number| put(&mut node, number));
    node.commit().unwrap();
    let (_, mut state) = older_and_newer();
    state.insert(config().db_path(), disk.read_file(&config().db_path()).unwrap());
    assert_eq!(recovered(&state), Some((Source::Empty, REVISION)));
}
