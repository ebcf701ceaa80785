//! Backups of format 1, as commit 95facb95 wrote them: they must stay readable.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use api::pb::raftpb::Entry;
use backup::{History, Item, Mark, Moment, Point, Segment, Store, Target, Upload, with_identity};
use etcdutl::{Changes, Format, Restore, Until, hashkv, restore, restore_backup};
use flate2::read::GzDecoder;
use serde_json::Value;

use crate::fixtures::{data, disk, restore_request};

struct Fixture {
    dir: tempfile::TempDir,
    url: String,
    expected: Value,
}

impl Fixture {
    fn unpack(kind: &str) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let packed = File::open(data(&format!("fixtures/backup-format-1/{kind}.tar.gz"))).unwrap();
        tar::Archive::new(GzDecoder::new(packed)).unpack(dir.path()).unwrap();
        let path = |name| dir.path().join(name).display().to_string();
        let url = with_identity(&format!("file://{}", path("target")), &path("key.txt"));
        let expected = serde_json::from_reader(File::open(path("expected.json")).unwrap()).unwrap();
        Fixture { dir, url, expected }
    }

    fn restore_request(&self, name: &str, until: Until) -> Restore {
        Restore {
            until,
            ..restore_request(Path::new(&self.url), &self.dir.path().join(name))
        }
    }

    fn assert_holds(&self, file: &str, point: &str) {
        let found = hashkv(&disk(), &self.dir.path().join(file), 0).unwrap();
        let expected = ["hash", "revision"].map(|name| self.expected[point][name].as_i64().unwrap());
        assert_eq!([i64::from(found.hash), found.revision], expected, "{file}");
    }
}

#[test]
fn format_1_lists_verifies_restores_and_exports() {
    for kind in ["plain", "encrypted"] {
        let fixture = Fixture::unpack(kind);
        assert!(etcdutl::verify_backup(&fixture.url).unwrap()[0].to_string().contains("is intact"));
        let listed: Value = serde_json::from_str(&etcdutl::list_backups(&fixture.url, Format::Json).unwrap()).unwrap();
        let time = |text: &Value| Until::Time(Moment::read_millis(text.as_str().unwrap()).unwrap());
        for (name, until, point) in [
            ("newest", Until::Newest, "end"),
            ("listed", time(&listed[0]["to"]), "end"),
            ("revision", Until::Revision(12), "middle"),
            ("time", time(&fixture.expected["middle"]["time"]), "middle"),
        ] {
            restore(&disk(), &fixture.restore_request(name, until), etcdutl::log_nowhere).unwrap();
            fixture.assert_holds(&format!("{name}/member/snap/db"), point);
        }

        let file = fixture.dir.path().join("exported.db");
        etcdutl::export_backup(&disk(), &fixture.url, Until::Revision(12), &file, etcdutl::log_nowhere).unwrap();
        assert!(
            etcdutl::export_backup(&disk(), &fixture.url, Until::Newest, &file, etcdutl::log_nowhere).is_err(),
            "an existing file must not be overwritten"
        );
        restore(
            &disk(),
            &restore_request(&file, &fixture.dir.path().join("file")),
            etcdutl::log_nowhere,
        )
        .unwrap();
        fixture.assert_holds("file/member/snap/db", "middle");
    }
}

#[test]
fn points_outside_the_backup_are_refused() {
    let fixture = Fixture::unpack("plain");
    let middle = Moment::read_millis(fixture.expected["middle"]["time"].as_str().unwrap()).unwrap();
    let outside = [
        Until::Time(middle + 86_400_000),
        Until::Time(middle - 86_400_000),
        Until::Revision(15),
        Until::Index(99),
    ];
    for until in outside {
        let failure = restore(&disk(), &fixture.restore_request("new", until), etcdutl::log_nowhere).unwrap_err();
        assert!(failure.text.contains("is not in the backup"), "{failure:?}");
        assert!(!fixture.dir.path().join("new").exists());
    }
}

#[test]
fn the_cluster_id_depends_on_the_restore_point() {
    let fixture = Fixture::unpack("plain");
    let identity = |name: &str, revision| {
        restore(
            &disk(),
            &fixture.restore_request(name, Until::Revision(revision)),
            etcdutl::log_nowhere,
        )
        .unwrap();
        etcdutl::data_dir_identity(&fixture.dir.path().join(name)).unwrap()
    };
    assert_eq!(identity("a", 5), identity("b", 5));
    assert_ne!(identity("c", 5), identity("d", 6));
}

#[test]
fn history_shows_each_change_of_a_key() {
    let fixture = Fixture::unpack("encrypted");
    let found = |key: &str, is_prefix| {
        let (key, since) = (key.as_bytes(), None);
        let text = etcdutl::backup_changes(
            &fixture.url,
            &Changes {
                key,
                is_prefix,
                since,
                first_revision: 0,
            },
            Format::Json,
            etcdutl::log_nowhere,
        );
        serde_json::from_str::<Vec<Value>>(&text.unwrap()).unwrap()
    };
    let rows = found("app/1", false);
    let summary: Vec<_> = rows
        .iter()
        .map(|row| (row["revision"].as_i64().unwrap(), row["operation"].as_str().unwrap()))
        .collect();
    assert_eq!(summary, [(3, "PUT"), (13, "DELETE")]);
    assert!(rows[1]["time"].as_str() > fixture.expected["middle"]["time"].as_str());
    assert_eq!(found("app/", true).len(), 20);
    assert_eq!(found("start", false)[0]["time"], Value::Null, "only the first snapshot holds it");
}

#[test]
fn segments_of_two_clusters_neither_verify_nor_restore() {
    let fixture = Fixture::unpack("plain");
    let history = fixture.dir.path().join("target/cdf818194e3a8c32-20261225T183825Z");
    // Only format 2 has running hashes. Each segment starts from hash 0, so none continues another.
    let append_after = |index: u64| {
        let entry = Entry {
            term: Some(9),
            index: Some(index + 1),
            ..Entry::default()
        };
        let segment = Segment {
            marks: Vec::new(),
            entries: vec![entry],
        };
        let (file, _, bytes) = segment.encode(Point { index, hash: 0 }, 0);
        std::fs::write(history.join(file), bytes).unwrap();
    };
    append_after(17);
    assert!(etcdutl::verify_backup(&fixture.url).unwrap()[0].to_string().contains("is intact"));
    append_after(18);
    let failure = etcdutl::verify_backup(&fixture.url).unwrap_err();
    assert!(failure.text.contains("two clusters wrote to it, from index 18"), "{failure:?}");
    let failure = restore(&disk(), &fixture.restore_request("new", Until::Newest), etcdutl::log_nowhere).unwrap_err();
    assert!(failure.text.contains("another cluster wrote it"), "{failure:?}");
}

#[test]
fn a_truncated_encrypted_snapshot_is_passed_over_for_the_previous_one() {
    let fixture = Fixture::unpack("encrypted");
    let history = History::list_all(&Target::open(&fixture.url).unwrap()).unwrap().remove(0);
    let newest = format!("target/{}/{}", history.name, history.snapshots[1].file);
    let file = File::options().write(true).open(fixture.dir.path().join(newest)).unwrap();
    // Within the payload, and within the header.
    for len in [10_000, 50] {
        file.set_len(len).unwrap();
        restore(
            &disk(),
            &fixture.restore_request(&len.to_string(), Until::Newest),
            etcdutl::log_nowhere,
        )
        .unwrap();
        fixture.assert_holds(&format!("{len}/member/snap/db"), "end");
    }
}

/// A target in which a member replaces one segment with a merged one, just before that segment is read.
struct MergingStore {
    target: Target,
    replaced: String,
    merged: (String, Vec<u8>),
}

impl Store for MergingStore {
    fn folders(&self) -> io::Result<Vec<String>> {
        self.target.store().folders()
    }

    fn list(&self, folder: &str, after: &str) -> io::Result<Vec<Item>> {
        self.target.store().list(folder, after)
    }

    fn read(&self, path: &str) -> io::Result<Box<dyn Read + Send>> {
        if path == self.replaced {
            self.target.put(&self.merged.0, &self.merged.1)?;
            self.target.remove(path)?;
        }
        self.target.store().read(path)
    }

    fn write(&self, path: &str, _: u64) -> io::Result<Box<dyn Upload>> {
        panic!("a restore writes {path}")
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        panic!("a restore removes {path}")
    }
}

#[test]
fn a_restore_finds_a_segment_that_was_merged_after_its_listing() {
    let fixture = Fixture::unpack("plain");
    let target = Target::open(&fixture.url).unwrap();
    let history = History::list_all(&target).unwrap().remove(0);
    let tip = history.tip();
    let segment_until = |last: u64| {
        let entry = |index| Entry {
            term: Some(9),
            index: Some(index),
            ..Entry::default()
        };
        let segment = Segment {
            marks: vec![Mark::of_format_1(1_800_000_000_000, last)],
            entries: (tip + 1..=last).map(entry).collect(),
        };
        let (file, _, bytes) = segment.encode(Point { index: tip, hash: 0 }, 0);
        (format!("{}/{file}", history.name), bytes)
    };
    let ((replaced, bytes), merged) = (segment_until(tip + 1), segment_until(tip + 2));
    target.put(&replaced, &bytes).unwrap();
    let target = Target::on(Arc::new(MergingStore { target, replaced, merged }), &fixture.url);
    let request = fixture.restore_request("new", Until::Newest);
    let (_, reached) = restore_backup(&disk(), &request, &target, None, etcdutl::log_nowhere).unwrap();
    assert_eq!(reached.index, tip + 1);
}
