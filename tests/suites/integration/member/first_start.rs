//! A member's first startup: bootstrapping a new cluster, or joining a running one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use api::pb::{raftpb, walpb};
use api::{ClusterId, MemberId};
use lifecycle::{Config, Evidence, ExistingCluster, Note, OpenError, Opened, Quarantine};
use member::{Member, MemberChange};
use world::sim::{Fault, SimDisk};

use super::data_dirs::{self, unpack};

/// The settings of a member of the clusters in the golden files.
fn config(name: &str) -> Config {
    let url = |number: u16, last: u16| format!("http://127.0.0.1:{}", 14290 + 10 * number + last);
    let number: u16 = name[1..].parse().expect("m1 to m4");
    let mut config = Config::single(name, PathBuf::from("/data"), &url(number, 2), &url(number, 0));
    config.initial_cluster = (1..=3).map(|n| (format!("m{n}"), url(n, 2))).collect();
    config.initial_cluster_token = "fx-peer".into();
    config.wal_options.segment_bytes = 16 << 10;
    config
}

/// The settings of a fourth member that was added to that cluster.
fn joiner() -> (Config, ExistingCluster) {
    let mut config = config("m4");
    config.initial_cluster.push(("m4".into(), config.peer_urls[0].clone()));
    config.join_existing = true;
    let bootstrapped = open(&SimDisk::new(), &self::config("m1")).expect("bootstraps");
    let mut members = bootstrapped.initial_peers;
    for member in &mut members {
        member.client_urls = vec!["http://127.0.0.1:1".into()];
    }
    members.push(Member {
        id: 0x19aba25cdba0ab17,
        peer_urls: config.peer_urls.clone(),
        ..Member::default()
    });
    let existing = ExistingCluster {
        cluster_id: bootstrapped.cluster_id,
        birth: None,
        members,
        is_restored: false,
    };
    config.existing = Some(existing.clone());
    (config, existing)
}

fn open(disk: &SimDisk, config: &Config) -> Result<Opened, OpenError> {
    lifecycle::open(&disk.dyn_disk(), config, Duration::ZERO, 1)
}

fn refusal(config: &Config) -> String {
    match open(&SimDisk::new(), config) {
        Err(OpenError::Refused(text)) => text,
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("started"),
    }
}

/// The first entries of a WAL that etcd bootstrapped.
fn etcds_initial_entries() -> Vec<raftpb::Entry> {
    let dir = tempfile::tempdir().expect("a directory");
    let wal = unpack("3.7.1-set-plain", dir.path()).join("m1/member/wal");
    let read = wal::read(&data_dirs::disk(), &wal, &walpb::Snapshot::default()).expect("reads");
    read.entries.into_iter().take(3).collect()
}

#[test]
fn initial_members_write_the_same_entries_as_etcd() {
    let expected = etcds_initial_entries();
    for (name, id) in [("m1", 0x62b63c6d19d2cc5f), ("m2", 0xa21f09aab1e50907), ("m3", 0x9ebbb35fb5d0f512)] {
        let disk = SimDisk::new();
        let opened = open(&disk, &config(name)).expect("bootstraps");
        assert_eq!(opened.member_id, MemberId(id), "{name}");
        assert_eq!(opened.cluster_id, ClusterId(0xa0b6fc727d4ba0d6), "{name}");
        assert_eq!(opened.start.entries, expected, "{name}");
        let hard_state = raftpb::HardState {
            term: Some(1),
            vote: Some(0),
            commit: Some(3),
        };
        assert_eq!(opened.start.hard_state, hard_state, "{name}");
        assert!(opened.start.conf_state.voters.is_empty(), "{name}: the entries add the voters");
        assert_eq!((opened.members_at_commit, opened.initial_peers.len()), (3, 3), "{name}");
        assert!(opened.cluster.members().is_empty(), "{name}");
        assert_eq!(opened.notes, [Note::Created], "{name}");
        drop(opened);
        let again = open(&disk, &config(name)).expect("opens");
        assert_eq!(again.start.entries, expected, "{name}");
        assert!(again.initial_peers.is_empty(), "{name}: no longer a new member");
    }
}

/// After a power loss at any disk call, the next startup bootstraps the same state.
#[test]
fn bootstrap_survives_power_loss() {
    let (joiner, _) = joiner();
    // The initial entries of a large cluster fill several sectors, and can survive without their hard state.
    let mut large = config("m2");
    large
        .initial_cluster
        .extend((4..=9).map(|n| (format!("m{n}"), format!("http://host{n}:2380"))));
    for config in [config("m2"), large, joiner] {
        let intact = SimDisk::new();
        let expected = open(&intact, &config).expect("bootstraps").start;
        for (at, seed) in (1..=intact.calls()).flat_map(|at| (0..16).map(move |seed| (at, seed))) {
            let disk = SimDisk::new();
            disk.fault_at(at, Fault::PowerCut);
            let failure = open(&disk, &config).map(|opened| opened.backend.take_checksum_failure());
            assert!(!matches!(failure, Ok(None)), "call {at}");
            let opened = open(&disk.crash(at + seed), &config).unwrap_or_else(|error| panic!("call {at}: {error}"));
            assert_eq!(opened.start.entries, expected.entries, "call {at}");
            assert_eq!(opened.start.hard_state, expected.hard_state, "call {at}");
            assert_eq!(opened.start.member, expected.member, "call {at}");
        }
    }
}

#[test]
fn a_started_member_is_not_bootstrapped_again() {
    let mut config = config("m1");
    let running = |urls: &[&str]| ExistingCluster {
        birth: None,
        is_restored: false,
        cluster_id: ClusterId(0xa0b6fc727d4ba0d6),
        members: vec![Member {
            id: 0x62b63c6d19d2cc5f,
            client_urls: urls.iter().map(|url| (*url).to_owned()).collect(),
            ..Member::default()
        }],
    };
    config.existing = Some(running(&["http://127.0.0.1:14300"]));
    let refused = refusal(&config);
    assert!(
        refused.starts_with("member 62b63c6d19d2cc5f has already been bootstrapped"),
        "{refused}"
    );
    assert!(refused.contains("etcdctl member replace 62b63c6d19d2cc5f"), "{refused}");
    // The others may have started before this member's first startup.
    config.existing = Some(running(&[]));
    assert!(open(&SimDisk::new(), &config).is_ok());
}

/// Forces a new cluster on a WAL whose entries 4 to 7 are unapplied, and returns those and the whole WAL too.
/// Entry 6 removes the member.
fn force_with_own_removal(commit: u64) -> (Result<Opened, OpenError>, [raftpb::Entry; 4], Vec<raftpb::Entry>) {
    let disk = SimDisk::new();
    let mut config = config("m1");
    let mut bootstrapped = open(&disk, &config).expect("bootstraps");
    let entry = |index: u64, change: Option<MemberChange>| raftpb::Entry {
        r#type: Some(i32::from(change.is_some())),
        term: Some(2),
        index: Some(index),
        data: change.map(|change| change.to_entry(7, None)),
    };
    let removal = MemberChange::Remove(bootstrapped.member_id.0);
    let entries = [entry(4, None), entry(5, None), entry(6, Some(removal)), entry(7, None)];
    let hard_state = raftpb::HardState {
        term: Some(2),
        vote: Some(bootstrapped.member_id.0),
        commit: Some(commit),
    };
    let batch = wal::WalBatch {
        entries: &entries,
        hard_state: Some(&hard_state),
    };
    bootstrapped.wal.append(&batch).expect("writes");
    bootstrapped.wal.sync().expect("syncs");
    drop(bootstrapped);
    config.force = lifecycle::Force::Twice;
    let (forced, mut written) = (open(&disk, &config), Vec::new());
    let mut collect = |found| {
        if let wal::Found::Entry(entry) = found {
            written.truncate(entry.index() as usize - 1);
            written.push(entry);
        }
    };
    wal::salvage(&disk.dyn_disk(), &config.wal_dir(), &mut collect).expect("the WAL is readable");
    (forced, entries, written)
}

#[test]
fn a_forced_cluster_does_not_undo_a_committed_removal() {
    let (forced, ..) = force_with_own_removal(6);
    assert!(matches!(forced, Err(OpenError::Removed(_))));
}

/// A leader's WAL records the commit index late. The entries before its removal may have been acknowledged, but not
/// those after it.
#[test]
fn a_forced_cluster_keeps_the_entries_before_an_uncommitted_removal() {
    let (forced, entries, written) = force_with_own_removal(4);
    let forced = forced.expect("forces a new cluster");
    assert_eq!(forced.start.snapshot.0.0, 8, "the new birth follows the removals");
    let kept = &written[3..];
    assert_eq!(kept[..2], entries[..2]);
    let changes = kept[2..].iter().map(|entry| (entry.index(), entry.r#type));
    assert_eq!(changes.collect::<Vec<_>>(), [(6, Some(1)), (7, Some(1))], "the others' removals");
}

#[test]
fn a_joining_member_starts_with_an_empty_wal() {
    let (config, existing) = joiner();
    let disk = SimDisk::new();
    for first in [true, false] {
        let opened = open(&disk, &config).expect("joins");
        assert_eq!(opened.member_id, MemberId(0x19aba25cdba0ab17));
        assert_eq!(opened.cluster_id, existing.cluster_id);
        assert!(opened.start.entries.is_empty() && opened.start.conf_state.voters.is_empty());
        assert_eq!(opened.start.hard_state, raftpb::HardState::default());
        assert_eq!(opened.members_at_commit, 0);
        assert_eq!(opened.initial_peers.len(), if first { 4 } else { 0 });
    }
    let mut as_new_cluster = config;
    (as_new_cluster.join_existing, as_new_cluster.existing) = (false, None);
    let start = open(&disk, &as_new_cluster).expect("continues its join").start;
    assert!(start.entries.is_empty() && start.conf_state.voters.is_empty());
    // With this marker, the WAL is that of an initial member whose flags have changed.
    let marker = as_new_cluster.member_dir().join("unconfirmed");
    disk.dyn_disk().open(&marker, world::OpenMode::CreateIfMissing(0o600)).unwrap();
    match open(&disk, &as_new_cluster) {
        Err(OpenError::Refused(text) | OpenError::Lost(_, text)) => {
            assert!(text.contains("is empty and was created for member 19aba25cdba0ab17"), "{text}")
        }
        _ => panic!("a joining member's WAL bootstrapped a new cluster"),
    }
}

#[test]
fn a_replaced_member_joins_with_its_original_flags() {
    let (mut config, (_, mut existing)) = (config("m1"), joiner());
    existing.members.retain(|member| member.name != "m1");
    let mut added = existing.members.pop().expect("the unstarted member");
    config.existing = Some(existing.clone());
    assert!(refusal(&config).contains("the removed ID 62b63c6d19d2cc5f"));

    added.peer_urls = config.peer_urls.clone();
    existing.members.push(added);
    config.existing = Some(existing);
    let disk = SimDisk::new();
    // The second startup queries no peer, and its WAL is still empty.
    for _ in 0..2 {
        let opened = open(&disk, &config).expect("joins");
        assert_eq!((opened.member_id, opened.start.entries.len()), (MemberId(0x19aba25cdba0ab17), 0));
        config.existing = None;
    }
}

#[test]
fn an_invalid_join_fails_with_etcds_messages() {
    let (config, existing) = joiner();
    let with = |change: &dyn Fn(&mut Config, &mut ExistingCluster)| {
        let (mut config, mut existing) = (config.clone(), existing.clone());
        change(&mut config, &mut existing);
        config.existing = Some(existing);
        refusal(&config)
    };
    let fewer = with(&|_, existing| existing.members.truncate(1));
    let expected = "error validating peerURLs {ClusterID:a0b6fc727d4ba0d6 Members:[&{ID:62b63c6d19d2cc5f \
                    RaftAttributes:{PeerURLs:[http://127.0.0.1:14302] IsLearner:false} Attributes:{Name:m1 \
                    ClientURLs:[http://127.0.0.1:1]}}] RemovedMemberIDs:[]}: member count is unequal";
    assert!(fewer.starts_with(expected) && fewer.contains("etcdctl member list"), "{fewer}");
    let other_url = with(&|_, existing| existing.members[0].peer_urls = vec!["http://127.0.0.1:9".into()]);
    let expected = "PeerURLs: no match found for existing member (62b63c6d19d2cc5f, [http://127.0.0.1:9]), last \
                    resolver error (resolved urls: \"http://127.0.0.1:9\" != \"http://127.0.0.1:14332\")";
    assert!(other_url.contains(expected), "{other_url}");
    let more_urls = with(&|_, existing| existing.members[0].peer_urls.push("http://127.0.0.1:9".into()));
    assert!(
        more_urls.contains(
            "(len([\"http://127.0.0.1:14302\" \"http://127.0.0.1:9\"]) != len([\"http://127.0.0.1:14332\"]))"
        ),
        "{more_urls}"
    );
    let learners = with(&|_, existing| existing.members.iter_mut().for_each(|member| member.is_learner = true));
    assert_eq!(learners, "membership: too many learner members in cluster");
    let lost = with(&|_, existing| existing.members[3].name = "m4".into());
    assert!(
        lost.contains("has been started before") && lost.contains("etcdctl member replace 19aba25cdba0ab17"),
        "{lost}"
    );
    let mut unreachable = config.clone();
    unreachable.existing = None;
    assert_eq!(
        refusal(&unreachable),
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    );
    let mut nameless = config;
    nameless.name = "m5".into();
    assert_eq!(
        refusal(&nameless),
        "couldn't find local name \"m5\" in the initial cluster configuration"
    );
}

#[test]
fn an_initial_member_joins_only_if_it_cannot_have_run() {
    let joins = |change: fn(&mut Config, &mut Vec<Member>)| {
        let (mut config, (_, mut existing)) = (config("m1"), joiner());
        existing.members[0].client_urls.clear();
        change(&mut config, &mut existing.members);
        config.join(existing);
        open(&SimDisk::new(), &config).is_ok()
    };
    assert!(joins(|_, _| {}));
    assert!(joins(|config, members| {
        config.initial_cluster_token.clear();
        members.truncate(3);
    }));
    assert!(!joins(|config, members| members[0].client_urls.clone_from(&config.client_urls)));
    assert!(!joins(|config, _| config.client_urls.clear()));
    assert!(!joins(|_, members| members[0].id = 7), "a promoted shadow");
}

#[test]
fn has_log_is_true_after_the_first_startup() {
    let disk = SimDisk::new();
    let config = config("m1");
    assert!(!lifecycle::has_log(&disk.dyn_disk(), &config).expect("checks"));
    drop(open(&disk, &config).expect("bootstraps"));
    assert!(lifecycle::has_log(&disk.dyn_disk(), &config).expect("checks"));
    assert!(disk.dyn_disk().exists(Path::new("/data/member/snap/db")).expect("checks"));
}

/// Otherwise `--auto-join` would not ask the peers again, and the member would derive an ID from its flags.
#[test]
fn a_first_start_that_ends_before_the_wal_leaves_the_member_empty() {
    let (disk, mut config) = (SimDisk::new(), config("m2"));
    config.join_existing = true;
    assert!(open(&disk, &config).is_err());
    assert!(!disk.dyn_disk().exists(&config.db_path()).unwrap(), "a refusal creates no file");
    backend::Backend::open(&disk.dyn_disk(), &config.db_path(), backend::Options::default()).unwrap();
    assert!(lifecycle::is_empty(&disk.dyn_disk(), &config).unwrap());
}

#[test]
fn a_new_member_does_not_inherit_the_quarantine_of_deleted_files() {
    let (disk, config) = (SimDisk::new(), config("m1"));
    let files = config.repair_files(&disk.dyn_disk());
    disk.dyn_disk().create_dir_all(&config.member_dir(), 0o700).unwrap();
    files
        .record(&Quarantine::new(Evidence::Hash, "it differs"), Duration::ZERO)
        .unwrap();
    let opened = open(&disk, &config).unwrap();
    assert_eq!(lifecycle::quarantine_of(&opened, &files).unwrap(), None);
}
