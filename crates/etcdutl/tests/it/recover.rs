//! `recover` after a loss of quorum: which directory it selects, what the result holds, and what it reports.

mod histories;

use std::fs;
use std::path::{Path, PathBuf};

use api::pb::etcdserverpb::{PutRequest, RequestHeader};
use api::pb::raftpb::{Entry, EntryType, HardState};
use api::pb::{membershippb, walpb};
use backend::{Backend, Batch, Bucket, Options, schema};
use bytes::Bytes;
use etcdutl::{Failure, Recover, Restore, recover, restore, status};
use member::{Body, Member, MemberChange, load_cluster};
use prost::Message;
use wal::{Wal, WalBatch};

use crate::fixtures::{disk, restore_request, snapshot};

/// The data directories of a cluster, all restored from the same snapshot.
struct Cluster {
    temp: tempfile::TempDir,
    voters: u64,
}

impl Cluster {
    /// Creates the members `m0`, `m1` and so on, with no writes after the restore.
    fn new(voters: u64, token: &str) -> Cluster {
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("snapshot");
        fs::write(&file, snapshot()).unwrap();
        let url = |member: u64| format!("http://127.0.0.1:{}", 14002 + member);
        let initial_cluster: Vec<String> = (0..voters).map(|member| format!("m{member}={}", url(member))).collect();
        for member in 0..voters {
            let request = Restore {
                name: format!("m{member}"),
                initial_cluster: initial_cluster.join(","),
                initial_cluster_token: token.to_owned(),
                initial_advertise_peer_urls: url(member),
                ..restore_request(&file, &temp.path().join(format!("m{member}")))
            };
            restore(&disk(), &request, etcdutl::log_line).unwrap();
        }
        Cluster { temp, voters }
    }

    fn dir(&self, member: u64) -> PathBuf {
        self.temp.path().join(format!("m{member}"))
    }

    /// Appends committed entries of term 2 to a member's WAL.
    fn append(&self, member: u64, entries: &[(EntryType, Bytes)]) {
        self.append_with_commit(member, entries, entries.len() as u64);
    }

    fn append_with_commit(&self, member: u64, entries: &[(EntryType, Bytes)], committed: u64) {
        let start = walpb::Snapshot {
            index: Some(self.voters),
            term: Some(1),
            conf_state: None,
        };
        let mut opened =
            Wal::open(&disk(), &self.dir(member).join("member/wal"), &start, wal::Options::default()).unwrap();
        let last = opened.wal.last_index();
        let entries: Vec<Entry> = entries
            .iter()
            .zip(last + 1..)
            .map(|((kind, data), index)| Entry {
                term: Some(2),
                index: Some(index),
                r#type: Some(*kind as i32),
                data: Some(data.clone()),
            })
            .collect();
        let state = HardState {
            term: Some(2),
            vote: Some(0),
            commit: Some(last + committed),
        };
        let batch = WalBatch {
            entries: &entries,
            hard_state: Some(&state),
        };
        opened.wal.append(&batch).unwrap();
        opened.wal.sync().unwrap();
        opened.wal.close().unwrap();
    }

    /// Appends `count` puts of new keys.
    fn put(&self, member: u64, count: u64) {
        let put = |number| {
            let request = PutRequest {
                key: Bytes::from(format!("new {number}")),
                value: Bytes::from_static(b"value"),
                ..PutRequest::default()
            };
            let header = RequestHeader {
                id: number + 1,
                ..RequestHeader::default()
            };
            (
                EntryType::EntryNormal,
                member::wrap_request(&header, Body::Put, &request.encode_to_vec()),
            )
        };
        self.append(member, &(0..count).map(put).collect::<Vec<_>>());
    }

    fn database(&self, member: u64) -> PathBuf {
        self.dir(member).join("member/snap/db")
    }

    fn members(&self, member: u64) -> Vec<Member> {
        let (backend, _committer) = Backend::open(&disk(), &self.database(member), Options::default()).unwrap();
        load_cluster(&backend.view()).unwrap().members.into_values().collect()
    }

    fn id_of(&self, member: u64) -> u64 {
        let url = format!("http://127.0.0.1:{}", 14002 + member);
        self.members(member).iter().find(|found| found.peer_urls.contains(&url)).unwrap().id
    }

    /// Changes the record of `member` in the database of `owner`.
    fn change_member(&self, owner: u64, member: u64, change: fn(&mut Member)) {
        let id = self.id_of(member);
        let mut member = self.members(owner).into_iter().find(|member| member.id == id).unwrap();
        change(&mut member);
        self.change_database(owner, |batch| {
            batch.put(Bucket::Members, schema::member_key(member.id()), member.to_json())
        });
    }

    fn change_database(&self, owner: u64, change: impl FnOnce(&mut Batch)) {
        let (backend, mut committer) = Backend::open(&disk(), &self.database(owner), Options::default()).unwrap();
        let mut batch = Batch::new();
        change(&mut batch);
        backend.append(batch);
        committer.commit().unwrap();
    }

    fn wal_segment(&self, member: u64) -> PathBuf {
        let entries = fs::read_dir(self.dir(member).join("member/wal")).unwrap();
        let names = entries.map(|found| found.unwrap().path());
        names.filter(|path| path.extension().is_some_and(|end| end == "wal")).min().unwrap()
    }

    /// Recovers from these members' directories, and asserts that they are unchanged.
    fn recover(&self, survivors: &[u64]) -> Result<String, Failure> {
        self.recover_from(survivors.iter().map(|member| self.dir(*member)).collect())
    }

    fn recover_from(&self, mut dirs: Vec<PathBuf>) -> Result<String, Failure> {
        let before: Vec<Vec<(PathBuf, Vec<u8>)>> = dirs.iter().map(|dir| content(dir)).collect();
        let request = Recover {
            data_dir: dirs[0].clone(),
            compare: dirs[1..].to_vec(),
            output_dir: Some(self.temp.path().join("new")),
            bump_revision: 1000,
        };
        let result = recover(&disk(), &request, &etcdutl::RecoverOptions::default(), etcdutl::log_line);
        for (dir, before) in dirs.drain(..).zip(before) {
            assert!(content(&dir) == before, "{} was changed", dir.display());
        }
        assert_eq!(result.is_ok(), self.temp.path().join("new").exists());
        result
    }

    /// How many keys the new cluster has in addition to those of the snapshot.
    fn recovered_keys(&self) -> usize {
        let new = status(&disk(), &self.temp.path().join("new/member/snap/db")).unwrap();
        // The revision bump adds one pair with an empty key.
        new.total_key - 1 - status(&disk(), &self.temp.path().join("snapshot")).unwrap().total_key
    }
}

fn content(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(content(&path));
        } else {
            found.push((path.clone(), fs::read(&path).unwrap()));
        }
    }
    found.sort();
    found
}

/// Flips a bit in the first occurrence of `text`.
fn corrupt(file: &Path, text: &[u8]) {
    let mut bytes = fs::read(file).unwrap();
    let at = bytes.windows(text.len()).position(|found| found == text).unwrap();
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();
}

#[track_caller]
fn assert_contains(report: &str, texts: &[&str]) {
    for text in texts {
        assert!(report.contains(text), "no {text:?} in:\n{report}");
    }
}

#[track_caller]
fn assert_refused(result: Result<String, Failure>, texts: &[&str]) {
    let failure = result.unwrap_err();
    assert_contains(&failure.to_stderr(true), texts);
}

#[test]
fn one_survivor_of_three_recovers_and_warns_of_loss() {
    let cluster = Cluster::new(3, "a");
    cluster.put(1, 7);
    let report = cluster.recover(&[1]).unwrap();
    let lost = [
        "m1 (",
        "intact, up to Raft index 10 (term 2)",
        "most up to date: it reaches Raft index 10",
        "Possible data loss",
        "that reached only m0, m2.",
    ];
    assert_contains(&report, &lost);
    let next = [
        "etcdctl member add m0 --learner --peer-urls=http://127.0.0.1:14002",
        "etcdctl member add m2 --learner",
    ];
    assert_contains(&report, &next);
    assert_eq!(cluster.recovered_keys(), 7);
}

#[test]
fn intact_quorum_is_refused() {
    let cluster = Cluster::new(3, "a");
    cluster.put(0, 2);
    let expected = [
        "nothing is lost: 2 of 3 voters are intact",
        "Start the members",
        "etcdctl member replace m1 --peer-urls=http://127.0.0.1:14003",
    ];
    assert_refused(cluster.recover(&[0, 2]), &expected);
    let expected = ["nothing is lost: 1 of 1 voters are intact", "Start the members"];
    assert_refused(Cluster::new(1, "a").recover(&[0]), &expected);
}

#[test]
fn a_member_that_has_run_is_no_witness_with_a_new_wal() {
    for is_applied in [true, false] {
        let cluster = Cluster::new(3, "a");
        cluster.put(0, 2);
        if is_applied {
            cluster.change_member(0, 2, |member| member.client_urls = vec!["http://127.0.0.1:1".into()]);
        } else {
            let request = membershippb::ClusterMemberAttrSetRequest {
                member_id: cluster.id_of(2),
                member_attributes: Some(membershippb::Attributes {
                    name: "m2".into(),
                    client_urls: vec!["http://127.0.0.1:1".into()],
                }),
            };
            let entry =
                member::wrap_request(&RequestHeader::default(), Body::ClusterMemberAttrSet, &request.encode_to_vec());
            cluster.append(0, &[(EntryType::EntryNormal, entry)]);
        }
        let expected = ["restarted on an empty or restored disk", "that reached only m1, m2."];
        assert_contains(&cluster.recover(&[0, 2]).unwrap(), &expected);
    }
}

#[test]
fn most_up_to_date_survivor_is_used() {
    let cluster = Cluster::new(5, "a");
    cluster.put(0, 3);
    cluster.put(1, 6);
    let report = cluster.recover(&[0, 1]).unwrap();
    assert_contains(
        &report,
        &[
            "m1 is the most up to date: it reaches Raft index 11",
            "that reached only m2, m3, m4.",
            "new one-member cluster: m0",
        ],
    );
    assert_eq!(cluster.recovered_keys(), 6);
}

#[test]
fn two_survivors_of_four_lose_no_write() {
    let cluster = Cluster::new(4, "a");
    cluster.put(3, 5);
    assert_contains(&cluster.recover(&[0, 3]).unwrap(), &["No acknowledged write is lost"]);
    assert_eq!(cluster.recovered_keys(), 5);
}

#[test]
fn torn_write_drops_only_the_last_entry() {
    let cluster = Cluster::new(3, "a");
    cluster.put(0, 4);
    let segment = cluster.wal_segment(0);
    let bytes = fs::read(&segment).unwrap();
    let last = bytes.windows(5).position(|found| found == b"new 3").unwrap();
    // A torn write, as after a power loss.
    fs::write(&segment, &bytes[..last]).unwrap();
    assert_contains(&cluster.recover(&[0]).unwrap(), &["most up to date: it reaches Raft index 6"]);
    assert_eq!(cluster.recovered_keys(), 3);
}

#[test]
fn a_corrupt_wal_is_replayed_up_to_the_damage() {
    let cluster = Cluster::new(3, "a");
    cluster.put(0, 4);
    corrupt(&cluster.wal_segment(0), b"new 1");
    let report = cluster.recover(&[0]).unwrap();
    assert_contains(
        &report,
        &[
            "WAL       damaged",
            "most up to date: it reaches Raft index 4",
            "Possible data loss",
            "up to index 7 were committed",
        ],
    );
    assert_eq!(cluster.recovered_keys(), 1);
}

#[test]
fn the_only_member_is_recovered_with_foreign_bytes_after_its_last_record() {
    let cluster = Cluster::new(1, "a");
    cluster.put(0, 4);
    let segment = cluster.wal_segment(0);
    let mut bytes = fs::read(&segment).unwrap();
    let end = bytes[..4096].iter().rposition(|byte| *byte != 0).unwrap() + 1;
    bytes.truncate(end.next_multiple_of(8));
    bytes.extend(b"stale block of another file ".repeat(40));
    bytes.resize(8192, 0);
    fs::write(&segment, bytes).unwrap();
    cluster.recover(&[0]).unwrap();
    assert_eq!(cluster.recovered_keys(), 4);
}

/// A file backup of a running member can read the WAL before the database.
#[test]
fn the_only_member_is_recovered_from_a_database_that_is_ahead_of_its_wal() {
    let cluster = Cluster::new(1, "a");
    cluster.put(0, 2);
    cluster.change_database(0, |batch| batch.set_consistent_index(api::RaftIndex(100), api::Term(2)));
    assert_contains(&cluster.recover(&[0]).unwrap(), &["it reaches Raft index 100"]);
}

#[test]
fn two_corrupt_wals_fill_each_others_holes() {
    let cluster = Cluster::new(3, "a");
    for (member, key) in [(0, b"new 1"), (1, b"new 4")] {
        cluster.put(member, 7);
        corrupt(&cluster.wal_segment(member), key);
    }
    assert_contains(&cluster.recover(&[0, 1]).unwrap(), &["No acknowledged write is lost"]);
    assert_eq!(cluster.recovered_keys(), 7);
}

#[test]
fn a_rolled_back_quorum_does_not_outweigh_a_longer_wal() {
    let cluster = Cluster::new(3, "a");
    cluster.put(0, 4);
    fs::remove_file(cluster.database(0)).unwrap();
    assert_contains(&cluster.recover(&[0, 1, 2]).unwrap(), &["Possible data loss"]);
    assert_eq!(cluster.recovered_keys(), 4);
}

#[test]
fn wal_is_replayed_onto_another_members_database() {
    let cluster = Cluster::new(5, "a");
    cluster.put(0, 4);
    fs::write(cluster.database(0), b"nothing").unwrap();
    let report = cluster.recover(&[0, 1]).unwrap();
    assert_contains(
        &report,
        &[
            "database  not usable",
            "is replayed onto the database in",
            "new one-member cluster: m0",
        ],
    );
    assert_eq!(cluster.recovered_keys(), 4);
    let without_database = Cluster::new(3, "a");
    // The restored keys are in no entry, so the WAL must not be replayed onto an empty database.
    without_database.put(0, 1);
    fs::remove_file(without_database.database(0)).unwrap();
    assert_refused(
        without_database.recover(&[0]),
        &["no intact database was found", "etcdutl snapshot restore"],
    );
}

#[test]
fn directory_of_another_cluster_is_ignored() {
    let (cluster, other) = (Cluster::new(3, "a"), Cluster::new(3, "b"));
    other.put(1, 9);
    cluster.put(0, 1);
    let with_quorum = cluster.recover_from(vec![cluster.dir(0), cluster.dir(2), other.dir(1)]);
    assert_refused(with_quorum, &["would keep nothing more", "name only its directories"]);
    let report = cluster.recover_from(vec![cluster.dir(0), other.dir(1)]).unwrap();
    assert_contains(
        &report,
        &[
            "belongs to another cluster, ignored",
            "Warning: another cluster's directory is ignored",
            "most up to date: it reaches Raft index 4",
        ],
    );
    assert_eq!(cluster.recovered_keys(), 1);
}

#[test]
fn duplicate_directory_counts_as_one_member() {
    let cluster = Cluster::new(3, "a");
    cluster.put(0, 1);
    assert_contains(&cluster.recover(&[0, 0]).unwrap(), &["that reached only m1, m2."]);
}

#[test]
fn recovers_from_a_learner() {
    let cluster = Cluster::new(3, "a");
    cluster.put(2, 2);
    cluster.change_member(2, 2, |member| member.is_learner = true);
    assert_contains(
        &cluster.recover(&[2]).unwrap(),
        &["a learner", "that reached only m0, m1.", "new one-member cluster: m2"],
    );
    assert_eq!(cluster.recovered_keys(), 2);
}

#[test]
fn recovers_from_a_removed_member() {
    let cluster = Cluster::new(3, "a");
    cluster.put(2, 2);
    let remove = MemberChange::Remove(cluster.id_of(2)).to_entry(99, None);
    cluster.append(2, &[(EntryType::EntryConfChange, remove)]);
    assert_contains(
        &cluster.recover(&[2]).unwrap(),
        &["which was removed from the cluster", "that reached only m0, m1."],
    );
    assert_eq!(cluster.recovered_keys(), 2);
}

#[test]
fn recovers_as_a_member_that_is_being_replaced() {
    let url = "http://127.0.0.1:14002";
    for is_listed in [false, true] {
        let cluster = Cluster::new(3, "a");
        cluster.put(1, 2);
        if is_listed {
            cluster.change_member(1, 0, |member| member.name.clear());
        } else {
            let remove = MemberChange::Remove(cluster.id_of(0)).to_entry(99, None);
            cluster.append(1, &[(EntryType::EntryConfChange, remove)]);
        }
        let options = etcdutl::RecoverOptions {
            name: Some("m0".to_owned()),
            peer_urls: vec![url.to_owned()],
            ..Default::default()
        };
        let report = recover_with_options(&cluster, &cluster.dir(1), &[], &options).unwrap();
        assert_eq!((report.contains("member add m1"), cluster.recovered_keys()), (is_listed, 2));
        fs::rename(cluster.temp.path().join("new"), cluster.dir(3)).unwrap();
        let members = Vec::from_iter(cluster.members(3).into_iter().map(|it| (it.name, it.peer_urls)));
        assert_eq!(members, [("m0".to_owned(), options.peer_urls)]);
    }
}

#[test]
fn running_member_is_refused() {
    let cluster = Cluster::new(3, "a");
    let locked = Backend::open(&disk(), &cluster.database(0), Options::default()).unwrap();
    assert_refused(cluster.recover(&[0]), &["is in use by"]);
    // Its database must not count as damaged, so that another member's is used.
    assert_refused(cluster.recover(&[1, 0]), &["is in use by"]);
    drop(locked);
}

fn recover_with_options(
    cluster: &Cluster,
    data_dir: &Path,
    compare: &[PathBuf],
    options: &etcdutl::RecoverOptions,
) -> Result<String, Failure> {
    let request = Recover {
        data_dir: data_dir.to_owned(),
        compare: compare.to_vec(),
        output_dir: Some(cluster.temp.path().join("new")),
        bump_revision: 1000,
    };
    recover(&disk(), &request, options, etcdutl::log_nowhere)
}

#[test]
fn a_mistyped_directory_is_refused_and_a_dry_run_writes_nothing() {
    let cluster = Cluster::new(3, "a");
    let dry_run = etcdutl::RecoverOptions {
        is_dry_run: true,
        ..Default::default()
    };
    assert_refused(
        recover_with_options(&cluster, &cluster.dir(0), &[cluster.dir(9)], &dry_run),
        &["not a data directory"],
    );
    assert_refused(
        recover_with_options(&cluster, &cluster.dir(9), &[cluster.dir(0)], &dry_run),
        &["does not exist"],
    );
    assert_contains(
        &recover_with_options(&cluster, &cluster.dir(0), &[], &dry_run).unwrap(),
        &["Dry run", "mv "],
    );
    assert!(!cluster.temp.path().join("new").exists());
}

#[test]
fn the_printed_commands_run_with_a_separate_wal_and_odd_names() {
    let cluster = Cluster::new(3, "a");
    cluster.put(0, 4);
    let (data, wal) = (cluster.temp.path().join("it's data"), cluster.temp.path().join("the $wal"));
    fs::rename(cluster.dir(0).join("member/wal"), &wal).unwrap();
    fs::rename(cluster.dir(0), &data).unwrap();
    let mut options = etcdutl::RecoverOptions {
        is_dry_run: true,
        ..Default::default()
    };
    assert_contains(
        &recover_with_options(&cluster, &data, &[], &options).unwrap(),
        &["has no WAL", "only a database is used", "no WAL identifies the member", "--name"],
    );

    options.wal_dir = Some(data.clone());
    assert_contains(
        &recover_with_options(&cluster, &data, &[], &options).unwrap(),
        &["holds no WAL file", "has no WAL"],
    );
    options.wal_dir = Some(wal.clone());
    assert_refused(
        recover_with_options(&cluster, &cluster.dir(1), &[], &options),
        &["another member's WAL"],
    );

    (options.wal_dir, options.is_dry_run) = (Some(wal.clone()), false);
    let report = recover_with_options(&cluster, &data, &[], &options).unwrap();
    assert_eq!(cluster.recovered_keys(), 4);
    let steps = report
        .split("Next, ")
        .nth(1)
        .unwrap()
        .lines()
        .skip(1)
        .take_while(|line| line.starts_with("  "));
    let script = steps.collect::<Vec<_>>().join("\n");
    assert!(
        std::process::Command::new("sh").args(["-ec", &script]).status().unwrap().success(),
        "{script}"
    );
    let before = content(cluster.temp.path());
    std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
    assert!(content(cluster.temp.path()) == before, "a second run has changed files");
    assert_refused(
        recover_with_options(&cluster, &data, &[], &options),
        &["nothing is lost: 1 of 1 voters"],
    );
    assert!(wal.join("lost").exists() && data.join("member.lost/snap/db").exists());
}
