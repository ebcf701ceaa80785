//! Data directories of whole clusters that etcd 3.5.33, 3.6.14 and 3.7.1 wrote: each member's initial state, removed
//! members, and `--force-new-cluster`.

use std::path::PathBuf;
use std::time::Duration;

use api::pb::raftpb;
use api::{MemberId, RaftIndex, Term};
use backend::{Backend, Batch, Bucket, schema};
use lifecycle::{Config, Note, OpenError, Opened};
use member::{Body, Member};
use prost::Message;
use serde_json::Value;

use super::data_dirs::{disk, expectation, is_available, unpack};
use super::json::lines;
use super::node::Node;

/// The etcd versions for which a fixture of this kind is available.
fn versions(kind: &str) -> impl Iterator<Item = &'static str> {
    let all = ["3.5.33", "3.6.14", "3.7.1"].into_iter();
    let found: Vec<_> = all.filter(|version| is_available(&format!("{version}-set-{kind}"))).collect();
    assert!(!found.is_empty(), "no fixture of kind {kind}");
    found.into_iter()
}

fn config(dir: PathBuf, name: &str) -> Config {
    let number: u16 = name[1..].parse().expect("m1 to m4");
    let url = |last: u16| format!("http://127.0.0.1:{}", 14290 + 10 * number + last);
    let mut config = Config::single(name, dir, &url(2), &url(0));
    config.snapshot_count = 60;
    config
}

fn open(config: &Config) -> Result<Opened, OpenError> {
    lifecycle::open(&disk(), config, Duration::ZERO, 1_800_000_000_000)
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is not a number"))
}

fn id(value: &Value) -> u64 {
    u64::from_str_radix(value.as_str().expect("an id"), 16).expect("an id")
}

fn members_of(db: &Value) -> Vec<Member> {
    let stored = db["members"].as_object().expect("members");
    let texts = |value: &Value| -> Vec<String> {
        value
            .as_array()
            .into_iter()
            .flatten()
            .map(|v| v.as_str().expect("text").into())
            .collect()
    };
    let member = |member: &Value| Member {
        id: number(&member["id"]),
        peer_urls: texts(&member["peerURLs"]),
        is_learner: member["isLearner"] == true,
        name: member["name"].as_str().unwrap_or("").into(),
        client_urls: texts(&member["clientURLs"]),
    };
    let mut members: Vec<Member> = stored.values().map(member).collect();
    members.sort_by_key(|member| member.id);
    members
}

/// Checks that a member's initial state matches the recorded description of its files.
fn compare(name: &str, opened: &Opened, recorded: &Value) {
    let (wal, db) = (&recorded["wal"], &recorded["db"]);
    assert_eq!(opened.member_id.0, id(&wal["metadata"]["node_id"]), "{name}");
    assert_eq!(opened.cluster_id.0, id(&wal["metadata"]["cluster_id"]), "{name}");
    let start = &opened.start;
    let expected = raftpb::HardState {
        term: Some(number(&wal["last_hard_state"]["term"])),
        vote: Some(id(&wal["last_hard_state"]["vote"])),
        commit: Some(number(&wal["last_hard_state"]["commit"])),
    };
    assert_eq!(start.hard_state, expected, "{name}");
    let record = wal["snapshot_records_term_index"]
        .as_array()
        .and_then(|all| all.last())
        .expect("a record");
    let (term, index) = (number(&record[0]), number(&record[1]));
    assert_eq!(start.snapshot, (RaftIndex(index), Term(term)), "{name}");
    let last = number(&wal["last_entry_in_file_order"]["index"]);
    let indexes: Vec<u64> = start.entries.iter().map(|entry| entry.index.unwrap_or(0)).collect();
    assert_eq!(indexes, (index + 1..=last).collect::<Vec<_>>(), "{name}");
    let members = members_of(db);
    let ids =
        |learners: bool| -> Vec<u64> { members.iter().filter(|m| m.is_learner == learners).map(|m| m.id).collect() };
    assert_eq!(
        (&start.conf_state.voters, &start.conf_state.learners),
        (&ids(false), &ids(true)),
        "{name}"
    );
    assert_eq!(opened.members_at_commit, members.len(), "{name}");
    assert_eq!(opened.cluster.members(), members, "{name}");
    let removed: Vec<u64> = db["members_removed"].as_array().expect("a list").iter().map(id).collect();
    assert_eq!(
        opened.cluster.removed().iter().map(|id| id.0).collect::<Vec<_>>(),
        removed,
        "{name}"
    );
    assert!(
        opened.initial_peers.is_empty(),
        "{name}: an old member knows the others from its database"
    );
    if let Some(hash) = recorded["etcdutl_hashkv_of_db"]["hash"].as_u64() {
        assert_eq!(u64::from(opened.store.hash_kv(0).expect("a hash").hash), hash, "{name}");
    }
}

fn check(kind: &str) {
    for version in versions(kind) {
        let name = format!("{version}-set-{kind}");
        let dir = tempfile::tempdir().expect("a directory");
        let set = unpack(&name, dir.path());
        let expect = expectation(&name);
        let mut refused = 0;
        for (member, recorded) in expect["at_rest"].as_object().expect("members") {
            let own = &recorded["wal"]["metadata"]["node_id"];
            let name = format!("{name} {member}");
            match open(&config(set.join(member), member)) {
                Ok(opened) => compare(&name, &opened, recorded),
                Err(error) => {
                    assert!(
                        recorded["db"]["members_removed"].as_array().expect("a list").contains(own),
                        "{name}: {error}"
                    );
                    assert!(
                        error.to_string().contains("has been permanently removed from the cluster"),
                        "{name}: {error}"
                    );
                    refused += 1;
                }
            }
        }
        assert_eq!(refused, usize::from(kind == "removed"), "{name}");
    }
}

#[test]
fn members_start_from_etcds_files() {
    check("plain");
}

#[test]
fn members_and_a_learner_start_from_etcds_files() {
    check("learner");
}

#[test]
fn a_removed_member_does_not_start() {
    check("removed");
}

/// The index, term and content of the membership changes that etcd's `--force-new-cluster` wrote after index `after`.
fn forced_by_etcd(version: &str, after: u64) -> Vec<(u64, u64, raftpb::ConfChange)> {
    let records = lines(&format!("wal/{version}-forced.jsonl.gz"));
    let changes = records
        .iter()
        .filter(|record| record["kind"] == "entry" && record["index"].as_u64() > Some(after));
    let changes = changes.filter(|record| record["entry_type"] == "EntryConfChange");
    let read = |record: &Value| {
        let change = &record["conf_change"];
        assert_eq!(change["type"], "ConfChangeRemoveNode");
        let change = raftpb::ConfChange {
            r#type: Some(raftpb::ConfChangeType::ConfChangeRemoveNode as i32),
            node_id: Some(id(&change["node_id"])),
            ..raftpb::ConfChange::default()
        };
        (number(&record["index"]), number(&record["term"]), change)
    };
    changes.map(read).collect()
}

fn wal_entries(config: &Config) -> Vec<raftpb::Entry> {
    let mut entries = Vec::new();
    let mut collect = |found| {
        if let wal::Found::Entry(entry) = found {
            entries.push(entry);
        }
    };
    wal::salvage(&disk(), &config.wal_dir(), &mut collect).expect("the WAL is readable");
    entries
}

#[test]
fn a_forced_cluster_matches_etcds_but_keeps_uncommitted_entries() {
    for version in versions("plain") {
        let name = format!("{version}-set-plain");
        let dir = tempfile::tempdir().expect("a directory");
        let set = unpack(&name, dir.path());
        let expect = expectation(&name);
        let member = expect["info"]["killed_last"].as_str().expect("a name");
        let recorded = &expect["at_rest"][member];
        let commit = number(&recorded["wal"]["last_hard_state"]["commit"]);
        let mut config = config(set.join(member), member);
        config.force = lifecycle::Force::Twice;
        let opened = open(&config).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(
            opened.notes.contains(&Note::ForcedNewCluster {
                kept: 1,
                changed: 2,
                bump: lifecycle::REVISION_BUMP
            }),
            "{name}: {:?}",
            opened.notes
        );
        let read = |entry: &raftpb::Entry| {
            let change = raftpb::ConfChange::decode(entry.data.clone().unwrap_or_default()).expect("a change");
            // etcd drops the one entry that is not known to be committed, so its indexes are one lower.
            (entry.index.unwrap_or(0) - 1, entry.term.unwrap_or(0), change)
        };
        let written: Vec<_> = wal_entries(&config)
            .iter()
            .filter(|entry| entry.index > Some(commit + 1))
            .map(read)
            .collect();
        assert_eq!(written, forced_by_etcd(version, commit), "{name}");
        assert_eq!(opened.start.hard_state.commit, Some(commit + 4), "{name}");
        assert_eq!(opened.members_at_commit, 1, "{name}");

        drop(opened);

        // Forcing again changes nothing. Without the flag, it remains a cluster of one.
        let again = open(&config).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(again.notes.contains(&Note::ForceSpent), "{name}: {:?}", again.notes);
        drop(again);
        let forced = Node::start(&disk(), &config, 1_900_000_000_000).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!((forced.parts.cluster.members().len(), forced.removed_self), (1, false), "{name}");
        forced.stop().expect("stops");
        config.force = lifecycle::Force::No;
        let mut node =
            Node::start(&disk(), &config, 2_000_000_000_000).unwrap_or_else(|error| panic!("{name}: {error}"));
        let put = api::pb::etcdserverpb::PutRequest {
            key: "after".into(),
            ..Default::default()
        };
        node.request(Body::Put, &put).unwrap_or_else(|error| panic!("{name}: {error:?}"));
        let members: Vec<u64> = node.parts.cluster.members().iter().map(|member| member.id).collect();
        assert_eq!(members, [id(&recorded["wal"]["metadata"]["node_id"])], "{name}");
    }
}

#[test]
fn a_learner_becomes_the_voter_of_its_own_forced_cluster() {
    let name = "3.7.1-set-learner";
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(unpack(name, dir.path()).join("m4"), "m4");
    config.force = lifecycle::Force::Twice;
    let opened = open(&config).expect("opens");
    let members = opened.cluster.members();
    assert_eq!(
        members.iter().map(|m| (m.id(), m.is_learner)).collect::<Vec<_>>(),
        [(opened.member_id, false)]
    );
    assert_eq!(opened.cluster.removed().len(), 3);
    // Its promotion comes first: there is no moment without a voter.
    let kind = |entry: &raftpb::Entry| raftpb::ConfChange::decode(entry.data()).expect("a change").r#type;
    let kinds: Vec<Option<i32>> = wal_entries(&config).last_chunk::<4>().expect("entries").iter().map(kind).collect();
    let (add, remove) = (
        raftpb::ConfChangeType::ConfChangeAddNode as i32,
        raftpb::ConfChangeType::ConfChangeRemoveNode as i32,
    );
    assert_eq!(kinds, [Some(add), Some(remove), Some(remove), Some(remove)]);
}

#[test]
fn a_removed_member_cannot_force_a_cluster() {
    let name = "3.7.1-set-removed";
    let dir = tempfile::tempdir().expect("a directory");
    let member = expectation(name)["info"]["removed"].as_str().expect("a name").to_owned();
    let mut config = config(unpack(name, dir.path()).join(&member), &member);
    config.force = lifecycle::Force::Twice;
    let Err(error) = open(&config) else { panic!("started") };
    assert!(error.to_string().contains("permanently removed"), "{error}");
}

/// Corrupts the membership in a database of etcd 3.5, as that release's bugs did, and starts on it.
fn start_on_changed(change: impl Fn(&mut Batch, Member)) -> Result<Vec<Note>, OpenError> {
    let dir = tempfile::tempdir().expect("a directory");
    let config = config(unpack("3.5.33-set-plain", dir.path()).join("m1"), "m1");
    let members = open(&config).expect("opens").cluster.members();
    let (backend, mut committer) =
        Backend::open(&disk(), &config.db_path(), backend::Options::default()).expect("opens");
    let mut batch = Batch::new();
    change(&mut batch, members[0].clone());
    backend.append(batch);
    committer.commit().expect("commits");
    drop((backend, committer));
    let opened = open(&config)?;
    assert!(opened.start.conf_state.learners.is_empty() && opened.start.conf_state.voters.len() == 3);
    assert_eq!(opened.cluster.members(), members);
    Ok(opened.notes)
}

#[test]
fn a_3_5_database_that_contradicts_its_v2_store_is_repaired_or_refused() {
    let put = |batch: &mut Batch, member: &Member| {
        batch.put(Bucket::Members, schema::member_key(member.id()), member.to_json())
    };
    let promoted = start_on_changed(|batch, mut member| {
        member.is_learner = true;
        put(batch, &member);
    });
    assert_eq!(promoted.expect("repaired"), [Note::PromotedVoter(MemberId(0x62b63c6d19d2cc5f))]);
    let zombie = start_on_changed(|batch, mut member| {
        member.id = 7;
        put(batch, &member);
    });
    let Err(OpenError::Refused(text)) = zombie else {
        panic!("{zombie:?}")
    };
    assert!(
        text.contains("the database has the members 7, 62b63c6d19d2cc5f") && text.contains("3.5.26"),
        "{text}"
    );
    let lost = start_on_changed(|batch, member| batch.delete(Bucket::Members, schema::member_key(member.id())));
    assert!(matches!(lost, Err(OpenError::Refused(text)) if text.contains("v2 store")));
}
