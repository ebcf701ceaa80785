//! Files of different births never mix, a force is spent by its first use, and a crash never leaves half of one.

use std::time::Duration;

use api::Birth;
use api::pb::{etcdserverpb as pb, raftpb};
use lifecycle::{Config, Force, Note, OpenError, Opened, REVISION_BUMP};
use member::Body;
use prost::Message;
use world::Disk;
use world::sim::{Fault, SimDisk};

use super::node::Node;

/// The revision of a survivor with all of its entries applied. The last two are not known to be committed.
const REVISION: i64 = 6;

fn config(voters: usize, birth: u64, force: Force) -> Config {
    let mut config = Config::single("m0", "/data".into(), "http://m0:2380", "http://m0:2379");
    config.initial_cluster = (0..voters).map(|n| (format!("m{n}"), format!("http://m{n}:2380"))).collect();
    config.wal_options.segment_bytes = 16 << 10;
    (config.birth, config.agreed_birth, config.force) = (Birth(birth), Some(Birth(birth)), force);
    config
}

fn open(disk: &SimDisk, config: &Config) -> Result<Opened, OpenError> {
    lifecycle::open(&disk.dyn_disk(), config, Duration::ZERO, 1)
}

fn put(key: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.as_bytes().to_vec().into(),
        ..Default::default()
    }
}

/// A follower that has lost its leader.
fn survivor(voters: usize) -> SimDisk {
    let disk = SimDisk::new();
    let mut opened = open(&disk, &config(voters, 1, Force::No)).unwrap();
    let entry = |index: u64| {
        let request = pb::InternalRaftRequest {
            header: Some(pb::RequestHeader {
                id: index,
                ..Default::default()
            }),
            put: Some(put(&format!("k{index}"))),
            ..Default::default()
        };
        raftpb::Entry {
            term: Some(2),
            index: Some(index),
            data: Some(request.encode_to_vec().into()),
            ..Default::default()
        }
    };
    let entries: Vec<_> = (1..REVISION as u64).map(|n| entry(voters as u64 + n)).collect();
    let hard_state = raftpb::HardState {
        term: Some(2),
        vote: Some(0),
        commit: Some(voters as u64 + 3),
    };
    let batch = wal::WalBatch {
        entries: &entries,
        hard_state: Some(&hard_state),
    };
    opened.wal.append(&batch).and_then(|()| opened.wal.sync()).unwrap();
    disk
}

#[track_caller]
fn assert_forced(opened: &Opened, bump: u64) {
    assert_eq!(opened.cluster.members().len(), 1);
    assert_eq!(opened.store.revision(), REVISION + bump as i64);
    assert!(opened.start.entries.is_empty(), "no earlier entry can be sent");
    assert!(opened.birth.is_some_and(|birth| birth != Birth(1)));
}

#[test]
fn a_force_that_is_cut_off_anywhere_happens_whole_and_once_or_not_at_all() {
    let (mut whole, mut not_at_all) = (0, 0);
    for (call, fault) in (1..).flat_map(|call| [(call, Fault::PowerCut), (call, Fault::Kill)]) {
        let disk = survivor(3);
        disk.fault_at(disk.calls() + call, fault);
        let is_complete = open(&disk, &config(3, 2, Force::Twice)).is_ok() && !disk.is_off();
        if is_complete {
            break;
        }
        let disk = if fault == Fault::Kill { disk.kill() } else { disk.crash(call) };
        let retried = disk.crash(0);
        assert_forced(&open(&retried, &config(3, 3, Force::Twice)).unwrap(), REVISION_BUMP);
        assert_forced(&open(&retried, &config(3, 4, Force::No)).unwrap(), REVISION_BUMP);

        let has_predecessor = disk.exists("/data/member/predecessor".as_ref()).unwrap();
        let opened = open(&disk, &config(3, 3, Force::No)).unwrap();
        if opened.members_at_commit == 1 {
            assert_forced(&opened, REVISION_BUMP);
            whole += 1;
        } else {
            assert_eq!((opened.members_at_commit, opened.birth), (3, Some(Birth(1))), "call {call}");
            assert!(!has_predecessor, "call {call}");
            not_at_all += 1;
        }
    }
    assert!(whole > 20 && not_at_all > 20, "{whole} and {not_at_all}");
}

#[test]
fn etcd_cannot_start_on_a_raised_revision_that_the_wal_does_not_record() {
    let (disk, config) = (survivor(3), config(3, 2, Force::Twice));
    let mut barred = 0;
    for call in 1.. {
        let disk = disk.crash(0);
        disk.fault_at(disk.calls() + call, Fault::Kill);
        let is_complete = open(&disk, &config).is_ok() && !disk.is_off();
        let disk = disk.kill().dyn_disk();
        let is_barred = disk.exists("/data/proxy".as_ref()).unwrap();
        if is_complete {
            assert!(!is_barred && barred > 0);
            return;
        }
        let is_raised = backend::revision_of(&disk, &config.db_path()) > Some(REVISION);
        if is_raised
            && wal::valid_snapshots(&disk, &config.wal_dir())
                .unwrap()
                .iter()
                .all(|it| it.index() == 0)
        {
            assert!(is_barred, "call {call}");
            barred += 1;
        }
    }
}

#[test]
fn one_of_two_voters_keeps_its_revision() {
    assert_forced(&open(&survivor(2), &config(2, 2, Force::Twice)).unwrap(), 0);
}

/// One of two voters, whose last entry removes a member, and is not known to be committed.
fn survivor_with_removal(is_own: bool) -> SimDisk {
    let disk = survivor(2);
    let mut opened = open(&disk, &config(2, 1, Force::No)).unwrap();
    let last = opened.start.entries.last().unwrap().index();
    let additions = opened.start.entries[..2]
        .iter()
        .map(|it| raftpb::ConfChange::decode(it.data()).unwrap());
    let removal = raftpb::ConfChange {
        r#type: Some(raftpb::ConfChangeType::ConfChangeRemoveNode.into()),
        node_id: additions.map(|it| it.node_id()).find(|id| (*id == opened.member_id.0) == is_own),
        ..Default::default()
    };
    let entry = raftpb::Entry {
        r#type: Some(raftpb::EntryType::EntryConfChange.into()),
        term: Some(2),
        index: Some(last + 1),
        data: Some(removal.encode_to_vec().into()),
    };
    let batch = wal::WalBatch {
        entries: &[entry],
        hard_state: None,
    };
    opened.wal.append(&batch).and_then(|()| opened.wal.sync()).unwrap();
    disk
}

#[test]
fn a_force_commits_a_removal_that_has_found_no_quorum() {
    let disk = survivor_with_removal(false);
    assert!(matches!(open(&disk, &config(2, 2, Force::Once)), Err(OpenError::Undecided(_))));
    assert_forced(&open(&disk, &config(2, 2, Force::Twice)).unwrap(), 0);
}

#[test]
fn one_of_two_voters_raises_the_revision_if_it_may_have_been_removed() {
    assert_forced(
        &open(&survivor_with_removal(true), &config(2, 2, Force::Twice)).unwrap(),
        REVISION_BUMP,
    );
}

#[test]
fn the_feature_gate_omits_the_bump() {
    let mut config = config(3, 2, Force::Twice);
    config.force_bumps_revision = false;
    assert_forced(&open(&survivor(3), &config).unwrap(), 0);
}

#[test]
fn a_force_asks_before_it_writes() {
    let disk = survivor(3);
    assert!(matches!(open(&disk, &config(3, 2, Force::Once)), Err(OpenError::Undecided(_))));
    let opened = open(&disk, &config(3, 2, Force::No)).unwrap();
    assert_eq!((opened.members_at_commit, opened.birth), (3, Some(Birth(1))));
}

#[test]
fn a_flag_is_spent_until_a_start_without_it() {
    let disk = survivor(3);
    let remaining = |force| config(3, 2, force).remaining_force(&disk.dyn_disk()).unwrap();
    let is_spent = |force| open(&disk, &config(3, 2, force)).unwrap().notes.contains(&Note::ForceSpent);
    assert!(!is_spent(Force::Twice));
    assert!(is_spent(Force::Twice) && is_spent(Force::Once));
    assert!(!is_spent(Force::No));
    assert_eq!(remaining(Force::Once), Force::Once);
    // There is no member to remove now, but there may be at the next start.
    assert!(!is_spent(Force::Once));
    assert_eq!([Force::Once, Force::Twice].map(remaining), [Force::Completed, Force::Twice]);

    // 0.4.0 leaves only the lineage.
    disk.remove_file("/data/member/force".as_ref()).unwrap();
    assert_eq!(remaining(Force::Once), Force::Completed);

    // It also does so after a rollback, when an older marker exists.
    assert!(!is_spent(Force::No));
    let path = "/data/member/predecessor".as_ref();
    let mut lineage = lifecycle::Lineage::decode(&disk.read_file(path).unwrap()).unwrap();
    lineage.predecessors.push(lineage.predecessors[0].clone());
    disk.remove_file(path).unwrap();
    disk.install_file(path, &lineage.encode()).unwrap();
    assert_eq!(remaining(Force::Once), Force::Completed);
}

#[test]
fn no_later_use_makes_the_doubled_flag_override_again() {
    let (disk, doubled) = (survivor(3), config(3, 2, Force::Twice));
    drop(open(&disk, &doubled).unwrap());
    let mut storage = lifecycle::Storage::new(&disk.dyn_disk(), &doubled);
    storage.run(lifecycle::Task::Spend(lifecycle::Spent::Force), Duration::ZERO);
    assert_eq!(doubled.remaining_force(&disk.dyn_disk()).unwrap(), Force::Spent);
    // As the refusal advises.
    disk.remove_file("/data/member/force".as_ref()).unwrap();
    assert_eq!(doubled.remaining_force(&disk.dyn_disk()).unwrap(), Force::Twice);
}

/// The only member of a cluster with this birth, after a write.
fn founded(birth: u64) -> SimDisk {
    let disk = SimDisk::new();
    let mut node = Node::start(&disk.dyn_disk(), &config(1, birth, Force::No), 1).unwrap();
    node.request(Body::Put, &put("key")).unwrap();
    node.stop().unwrap();
    disk
}

#[test]
fn a_force_replaces_a_committed_label() {
    let disk = survivor(3);
    open(&disk, &config(3, 1, Force::No)).unwrap().committer.commit().unwrap();
    let labelled = open(&disk, &config(3, 1, Force::No)).unwrap().backend.origin();
    assert_eq!(labelled.map(|origin| origin.birth), Some(Birth(1)));
    assert_eq!(open(&disk, &config(3, 2, Force::Twice)).unwrap().birth, Some(Birth(2)));
}

#[test]
fn a_database_of_another_birth_is_refused_although_the_ids_are_equal() {
    let (disk, config) = (founded(1), config(1, 3, Force::No));
    let other = founded(2).read_file(&config.db_path()).unwrap();
    disk.remove_file(&config.db_path()).unwrap();
    disk.install_file(&config.db_path(), &other).unwrap();
    for force in [Force::No, Force::Twice] {
        let Err(OpenError::Refused(text)) = open(&disk, &Config { force, ..config.clone() }) else {
            panic!("it is not refused")
        };
        assert!(text.contains("belong to different clusters"), "{text}");
    }
    let assessed = lifecycle::Assessment::read(&disk.dyn_disk(), &config);
    assert!(matches!(assessed, Err(OpenError::Refused(_))));
    assert_eq!(disk.read_file(&config.db_path()).unwrap(), other);
}

#[test]
fn a_label_is_void_once_another_program_has_committed() {
    let (disk, config) = (founded(1), config(1, 2, Force::No));
    assert_eq!(open(&disk, &config).unwrap().birth, Some(Birth(1)));
    let db = bolt::Db::open(&disk.dyn_disk(), &config.db_path(), bolt::Options::default()).unwrap();
    db.set_tag(bolt::Tag::default());
    db.begin_write().commit().unwrap();
    drop(db);
    for _ in 0..2 {
        let mut node = Node::start(&disk.dyn_disk(), &config, 2).unwrap();
        assert_eq!(node.parts.birth, None);
        node.request(Body::Put, &put("key")).unwrap();
        node.stop().unwrap();
    }
}
