//! `recover` after a loss of quorum: which directory it selects, what the result holds, and what it reports.

use std::fs;
use std::path::{Path, PathBuf};

use api::pb::etcdserverpb::{PutRequest, RequestHeader};
use api::pb::raftpb::{Entry, EntryType, HardState};
use api::pb::walpb;
use backend::{Backend, Batch, Bucket, Options, schema};
use bytes::Bytes;
use etcdutl::recover::{self, Recover, recover, recover_with};
use etcdutl::restore::{Restore, restore};
use etcdutl::status::status;
use etcdutl::{Failure, log};
use member::cluster::{Member, MemberChange, load};
use member::propose::{Body, wrap};
use prost::Message;
use wal::{Wal, WalBatch};

use crate::fixtures::{asked, disk, snapshot};

/// The data directories of a cluster, all restored from the same snapshot.
struct Disaster {
    folder: tempfile::TempDir,
    voters: u64,
}

impl Disaster {
    /// Creates the members `m0`, `m1` and so on, with no writes after the restore.
    fn of(voters: u64, token: &str) -> Disaster {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("snapshot");
        fs::write(&file, snapshot()).unwrap();
        let url = |member: u64| format!("http://127.0.0.1:{}", 14002 + member);
        let all: Vec<String> = (0..voters).map(|member| format!("m{member}={}", url(member))).collect();
        for member in 0..voters {
            let what = Restore {
                name: format!("m{member}"),
                initial_cluster: all.join(","),
                initial_cluster_token: token.to_owned(),
                initial_advertise_peer_urls: url(member),
                ..asked(&file, &folder.path().join(format!("m{member}")))
            };
            restore(&disk(), &what, log::line).unwrap();
        }
        Disaster { folder, voters }
    }

    fn dir(&self, member: u64) -> PathBuf {
        self.folder.path().join(format!("m{member}"))
    }

    /// Appends committed entries of term 2 to a member's WAL.
    fn append(&self, member: u64, entries: &[(EntryType, Bytes)]) {
        let start = walpb::Snapshot {
            index: Some(self.voters),
            term: Some(1),
            conf_state: None,
        };
        let mut opened = Wal::open(&disk(), &self.dir(member).join("member/wal"), &start).unwrap();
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
            commit: Some(last + entries.len() as u64),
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
            (EntryType::EntryNormal, wrap(&header, Body::Put, &request.encode_to_vec()))
        };
        self.append(member, &(0..count).map(put).collect::<Vec<_>>());
    }

    fn database(&self, member: u64) -> PathBuf {
        self.dir(member).join("member/snap/db")
    }

    fn members(&self, member: u64) -> Vec<Member> {
        let (backend, _committer) = Backend::open(&disk(), &self.database(member), Options::default()).unwrap();
        load(&backend.view()).unwrap().members.into_values().collect()
    }

    fn id_of(&self, member: u64) -> u64 {
        let url = format!("http://127.0.0.1:{}", 14002 + member);
        self.members(member).iter().find(|found| found.peer_urls.contains(&url)).unwrap().id
    }

    fn log_file(&self, member: u64) -> PathBuf {
        let logs = fs::read_dir(self.dir(member).join("member/wal")).unwrap();
        let names = logs.map(|found| found.unwrap().path());
        names.filter(|path| path.extension().is_some_and(|end| end == "wal")).min().unwrap()
    }

    /// Recovers from these members' directories, and asserts that they are unchanged.
    fn recover(&self, left: &[u64]) -> Result<String, Failure> {
        self.recover_from(left.iter().map(|member| self.dir(*member)).collect())
    }

    fn recover_from(&self, mut dirs: Vec<PathBuf>) -> Result<String, Failure> {
        let before: Vec<Vec<(PathBuf, Vec<u8>)>> = dirs.iter().map(|dir| content(dir)).collect();
        let what = Recover {
            data_dir: dirs[0].clone(),
            compare: dirs[1..].to_vec(),
            output_dir: Some(self.folder.path().join("new")),
            bump_revision: 1000,
        };
        let result = recover(&disk(), &what, log::line);
        for (dir, before) in dirs.drain(..).zip(before) {
            assert!(content(&dir) == before, "{} was changed", dir.display());
        }
        assert_eq!(result.is_ok(), self.folder.path().join("new").exists());
        result
    }

    /// How many keys the new cluster has in addition to those of the snapshot.
    fn kept(&self) -> usize {
        let new = status(&disk(), &self.folder.path().join("new/member/snap/db")).unwrap();
        // The revision bump adds one pair with an empty key.
        new.total_key - 1 - status(&disk(), &self.folder.path().join("snapshot")).unwrap().total_key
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
fn damage(file: &Path, text: &[u8]) {
    let mut bytes = fs::read(file).unwrap();
    let at = bytes.windows(text.len()).position(|found| found == text).unwrap();
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();
}

#[track_caller]
fn says(said: &str, texts: &[&str]) {
    for text in texts {
        assert!(said.contains(text), "no {text:?} in:\n{said}");
    }
}

#[track_caller]
fn refused(result: Result<String, Failure>, texts: &[&str]) {
    let failure = result.unwrap_err();
    says(&failure.to_stderr(true), texts);
}

#[test]
fn two_of_three_are_lost() {
    let all = Disaster::of(3, "a");
    all.put(1, 7);
    let said = all.recover(&[1]).unwrap();
    let lost = [
        "m1 (",
        "intact, up to Raft index 10 (term 2)",
        "most up to date: it reaches Raft index 10",
        "Possible data loss",
        "that reached only m0, m2.",
    ];
    says(&said, &lost);
    let next = [
        "etcdctl member add m0 --learner --peer-urls=http://127.0.0.1:14002",
        "etcdctl member add m2 --learner",
    ];
    says(&said, &next);
    assert_eq!(all.kept(), 7);
}

#[test]
fn two_of_three_are_whole() {
    let all = Disaster::of(3, "a");
    all.put(0, 2);
    let words = [
        "nothing is lost: 2 of 3 voters are intact",
        "Start the members",
        "etcdctl member replace m1 --peer-urls=http://127.0.0.1:14003",
    ];
    refused(all.recover(&[0, 2]), &words);
    let words = ["nothing is lost: 1 of 1 voters are intact", "Start the members"];
    refused(Disaster::of(1, "a").recover(&[0]), &words);
}

#[test]
fn one_is_behind() {
    let all = Disaster::of(5, "a");
    all.put(0, 3);
    all.put(1, 6);
    let said = all.recover(&[0, 1]).unwrap();
    says(
        &said,
        &[
            "m1 is the most up to date: it reaches Raft index 11",
            "that reached only m2, m3, m4.",
            "new one-member cluster: m0",
        ],
    );
    assert_eq!(all.kept(), 6);
}

#[test]
fn half_of_four_have_all() {
    let all = Disaster::of(4, "a");
    all.put(3, 5);
    says(&all.recover(&[0, 3]).unwrap(), &["No acknowledged write is lost"]);
    assert_eq!(all.kept(), 5);
}

#[test]
fn a_log_is_torn() {
    let all = Disaster::of(3, "a");
    all.put(0, 4);
    let log = all.log_file(0);
    let bytes = fs::read(&log).unwrap();
    let last = bytes.windows(5).position(|found| found == b"new 3").unwrap();
    // A torn write, as after a power loss.
    fs::write(&log, &bytes[..last]).unwrap();
    says(&all.recover(&[0]).unwrap(), &["most up to date: it reaches Raft index 6"]);
    assert_eq!(all.kept(), 3);
}

#[test]
fn a_log_is_damaged() {
    let all = Disaster::of(3, "a");
    all.put(0, 4);
    damage(&all.log_file(0), b"new 1");
    let said = all.recover(&[0]).unwrap();
    says(
        &said,
        &[
            "WAL       not usable",
            "The database in",
            "most up to date: it reaches Raft index 3",
            "Possible data loss",
        ],
    );
    assert_eq!(all.kept(), 0);
}

#[test]
fn halves_of_two_members_make_a_whole() {
    let all = Disaster::of(5, "a");
    all.put(0, 4);
    fs::write(all.database(0), b"nothing").unwrap();
    let said = all.recover(&[0, 1]).unwrap();
    says(
        &said,
        &[
            "database  not usable",
            "is replayed onto the database in",
            "new one-member cluster: m0",
        ],
    );
    assert_eq!(all.kept(), 4);
    let none = Disaster::of(3, "a");
    fs::remove_file(none.database(0)).unwrap();
    refused(none.recover(&[0]), &["no intact database was found", "etcdutl snapshot restore"]);
}

#[test]
fn another_cluster_is_left_out() {
    let (all, other) = (Disaster::of(3, "a"), Disaster::of(3, "b"));
    other.put(1, 9);
    all.put(0, 1);
    let said = all.recover_from(vec![all.dir(0), other.dir(1)]).unwrap();
    says(
        &said,
        &["belongs to another cluster, ignored", "most up to date: it reaches Raft index 4"],
    );
    assert_eq!(all.kept(), 1);
}

#[test]
fn a_copy_is_no_second_member() {
    let all = Disaster::of(3, "a");
    all.put(0, 1);
    says(&all.recover(&[0, 0]).unwrap(), &["that reached only m1, m2."]);
}

#[test]
fn a_learner_is_alone() {
    let all = Disaster::of(3, "a");
    all.put(2, 2);
    let id = all.id_of(2);
    let learner = Member {
        is_learner: true,
        ..all.members(2).into_iter().find(|member| member.id == id).unwrap()
    };
    let (backend, mut committer) = Backend::open(&disk(), &all.database(2), Options::default()).unwrap();
    let mut batch = Batch::new();
    batch.put(Bucket::Members, schema::member_key(learner.id()), learner.to_json());
    backend.append(batch);
    committer.commit().unwrap();
    drop((backend, committer));
    says(
        &all.recover(&[2]).unwrap(),
        &["a learner", "that reached only m0, m1.", "new one-member cluster: m2"],
    );
    assert_eq!(all.kept(), 2);
}

#[test]
fn a_removed_member_is_alone() {
    let all = Disaster::of(3, "a");
    all.put(2, 2);
    let remove = MemberChange::Remove(all.id_of(2)).to_entry(99);
    all.append(2, &[(EntryType::EntryConfChange, remove)]);
    says(
        &all.recover(&[2]).unwrap(),
        &["which was removed from the cluster", "that reached only m0, m1."],
    );
    assert_eq!(all.kept(), 2);
}

#[test]
fn a_member_that_runs_is_left_alone() {
    let all = Disaster::of(3, "a");
    let held = Backend::open(&disk(), &all.database(0), Options::default()).unwrap();
    refused(all.recover(&[0]), &["is in use by"]);
    drop(held);
}

#[test]
fn members_that_restarted_empty_are_another_history() {
    let all = Disaster::of(3, "a");
    all.put(0, 7);
    let words = [
        "different histories",
        "a quorum of the other directories lacks",
        "etcdutl recover --data-dir=",
    ];
    refused(all.recover(&[0, 1, 2]), &words);
    all.append(1, &[(EntryType::EntryNormal, Bytes::new())]);
    refused(all.recover(&[0, 1]), &["different entries at Raft index 4"]);
}

fn plan(all: &Disaster, data_dir: &Path, compare: &[PathBuf], options: &recover::Options) -> Result<String, Failure> {
    let what = Recover {
        data_dir: data_dir.to_owned(),
        compare: compare.to_vec(),
        output_dir: Some(all.folder.path().join("new")),
        bump_revision: 1000,
    };
    recover_with(&disk(), &what, options, log::nowhere)
}

#[test]
fn a_mistyped_directory_is_refused_and_a_dry_run_writes_nothing() {
    let all = Disaster::of(3, "a");
    let dry_run = recover::Options {
        is_dry_run: true,
        ..Default::default()
    };
    refused(plan(&all, &all.dir(0), &[all.dir(9)], &dry_run), &["not a data directory"]);
    refused(plan(&all, &all.dir(9), &[all.dir(0)], &dry_run), &["does not exist"]);
    says(&plan(&all, &all.dir(0), &[], &dry_run).unwrap(), &["Dry run", "mv "]);
    assert!(!all.folder.path().join("new").exists());
}

#[test]
fn the_printed_commands_run_with_a_separate_wal_and_odd_names() {
    let all = Disaster::of(3, "a");
    all.put(0, 4);
    let (data, wal) = (all.folder.path().join("it's data"), all.folder.path().join("the $wal"));
    fs::rename(all.dir(0).join("member/wal"), &wal).unwrap();
    fs::rename(all.dir(0), &data).unwrap();
    let mut options = recover::Options {
        is_dry_run: true,
        ..Default::default()
    };
    says(&plan(&all, &data, &[], &options).unwrap(), &["has no WAL", "--name"]);

    options.wal_dir = Some(data.clone());
    says(&plan(&all, &data, &[], &options).unwrap(), &["holds no WAL file", "has no WAL"]);
    options.wal_dir = Some(wal.clone());
    refused(plan(&all, &all.dir(1), &[], &options), &["another member's WAL"]);

    (options.wal_dir, options.is_dry_run) = (Some(wal.clone()), false);
    let said = plan(&all, &data, &[], &options).unwrap();
    assert_eq!(all.kept(), 4);
    let steps = said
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
    refused(plan(&all, &data, &[], &options), &["nothing is lost: 1 of 1 voters"]);
    assert!(wal.join("lost").exists() && data.join("member.lost/snap/db").exists());
}
