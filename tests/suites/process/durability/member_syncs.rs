//! A member's syncs and their order. `strace::stop` asserts the general rules in each scenario.

use std::fs;

use serde_json::json;

use super::strace::{self, Kind};
use super::{
    DATABASE, FIRST_SEGMENT, find, post, put, put_large, tempdir, wait_for_backup, with_backup, with_lagging_member,
};
use testkit::cluster::Cluster;
use testkit::member::MemberSpec;
use testkit::wait::wait_for_log;

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_a_put_is_acknowledged_after_its_sync() {
    let dir = tempdir();
    let mut spec = MemberSpec::new(dir.path());
    strace::record(&mut spec);
    let member = spec.start();
    assert!((0..10).all(|_| put(&member, 9)));
    assert!(post(&member, "maintenance/defragment", &json!({})).contains("200 OK"));
    let trace = strace::stop(&spec, member).await;

    trace.expect(Kind::CreateDir, "member/snap");
    trace.expect(Kind::Rename, FIRST_SEGMENT);
    assert!(trace.all(Kind::Write, DATABASE).iter().filter(|write| write.is_commit()).count() > 1);
    let segment = spec.data.join(FIRST_SEGMENT);
    let mut appends = trace.all(Kind::Write, "xxxxxxxxx");
    appends.retain(|write| write.path == segment);
    assert_eq!(appends.len(), 10);
    for (append, revision) in appends.into_iter().zip(2..) {
        let response = trace.expect(Kind::Send, &format!(r#"\"revision\":\"{revision}\""#));
        trace.assert_synced_between(&segment, append, response);
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_a_full_segment_is_synced_before_the_next_appears() {
    let dir = tempdir();
    let mut spec = MemberSpec::new(dir.path());
    strace::record(&mut spec);
    let member = spec.start();
    // These fail for their unknown lease, so they fill only the WAL.
    for _ in 0..50 {
        let refusal = put_large(&member, 1_350_000, 1).await.unwrap_err();
        assert!(refusal.message.contains("lease not found"), "{refusal:?}");
    }
    let trace = strace::stop(&spec, member).await;
    let last = trace.all(Kind::Write, FIRST_SEGMENT).pop().unwrap();
    trace.assert_synced_between(&last.path, last, trace.expect(Kind::Rename, "wal/0000000000000001-"));
}

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_a_disk_snapshot_is_durable_and_follows_its_commit() {
    let dir = tempdir();
    let mut spec = MemberSpec::new(dir.path()).with(&["--snapshot-count=10", "--backend-batch-interval=1h"]);
    strace::record(&mut spec);
    let member = spec.start();
    assert!((0..12).all(|_| put(&member, 9)));
    wait_for_log(&member, "saved snapshot to disk", 1).await;
    assert!(put(&member, 9));
    let trace = strace::stop(&spec, member).await;

    let file = trace.expect(Kind::Write, ".snap>");
    trace.assert_synced_between(&spec.data.join(DATABASE), trace.expect(Kind::Write, "xxxxxxxxx"), file);
    let last_record = trace.all(Kind::Write, FIRST_SEGMENT).pop().unwrap();
    trace.assert_synced_between(&file.path, file, last_record);
    trace.assert_synced_between(file.path.parent().unwrap(), file, last_record);
}

/// The killed process may have left data in the page cache that is not on the disk.
#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_a_start_after_a_kill_reads_only_durable_data() {
    let dir = tempdir();
    let mut spec = MemberSpec::new(dir.path());
    spec.start().kill();
    strace::record(&mut spec);
    let trace = strace::stop(&spec, spec.start()).await;
    for file in [DATABASE, FIRST_SEGMENT] {
        assert!(trace.expect(Kind::Sync, file).precedes(trace.expect(Kind::Evict, file)), "{file}");
    }
    for directory in ["member>", "member/wal>", "member/snap>"] {
        assert!(
            trace
                .expect(Kind::Sync, directory)
                .precedes(trace.expect(Kind::Write, FIRST_SEGMENT)),
            "{directory}"
        );
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_the_copy_of_a_torn_segment_is_durable() {
    let dir = tempdir();
    let mut spec = MemberSpec::new(dir.path()).with(&["--backend-batch-interval=1h"]);
    let member = spec.start();
    assert!(put(&member, 3000));
    member.kill();
    let segment = spec.data.join(FIRST_SEGMENT);
    let bytes = fs::read(&segment).unwrap();
    fs::write(&segment, &bytes[..find(&bytes, b"xxxxxxxxx").unwrap()]).unwrap();
    strace::record(&mut spec);
    let trace = strace::stop(&spec, spec.start()).await;
    let (copy, append) = (trace.expect(Kind::Write, ".broken>"), trace.expect(Kind::Write, ".wal>"));
    for path in [copy.path.as_path(), segment.parent().unwrap(), segment.as_path()] {
        trace.assert_synced_between(path, copy, append);
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_a_received_snapshot_is_durable() {
    let dir = tempdir();
    let mut cluster = with_lagging_member(dir.path()).await;
    strace::record(&mut cluster.specs[2]);
    let member = cluster.specs[2].start();
    wait_for_log(&member, "applied snapshot", 1).await;
    let trace = strace::stop(&cluster.specs[2], member).await;
    trace.expect(Kind::Write, "snap/tmp");
    trace.expect(Kind::Rename, "snap/tmp");
    trace.expect(Kind::Rename, DATABASE);
}

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_a_repair_is_durable() {
    let dir = tempdir();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(2, "key", "value").await;
    cluster.members[2].take().unwrap().terminate();
    let spec = &mut cluster.specs[2];
    fs::File::options()
        .write(true)
        .open(spec.data.join(DATABASE))
        .unwrap()
        .set_len(9000)
        .unwrap();
    strace::record(spec);
    let trace = strace::stop(spec, spec.start()).await;
    for name in ["quarantine.tmp", "snap/tmp", "damaged/db", "damaged/repaired"] {
        trace.expect(Kind::Rename, name);
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_a_backup_to_a_directory_is_durable() {
    let dir = tempdir();
    let mut spec = with_backup(dir.path(), "share/backups/prod");
    strace::record(&mut spec);
    let member = spec.start();
    wait_for_backup(&spec, &member).await;
    let trace = strace::stop(&spec, member).await;
    trace.expect(Kind::CreateDir, "backups/prod/");
    for temporary in [".unfinished", "backup.tmp"] {
        trace.expect(Kind::Write, temporary);
        trace.expect(Kind::Rename, temporary);
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_the_entries_that_startup_writes_are_synced_at_once() {
    let dir = tempdir();
    let mut spec = MemberSpec::new(dir.path());
    strace::record(&mut spec);
    for is_forced in [false, true] {
        spec.extra = vec![format!("--force-new-cluster={is_forced}")];
        let trace = strace::stop(&spec, spec.start()).await;
        // The WAL's thread, which syncs all later entries, does not run yet.
        let append = trace.expect(Kind::Write, ".wal>");
        let syncs = trace.all(Kind::Sync, ".wal>");
        assert!(
            syncs.iter().any(|sync| append.precedes(sync) && sync.thread == append.thread),
            "{append:?}"
        );
    }
}
