//! Continuous backup of real members: point-in-time recovery, restoring a lost cluster, retention and repair.

use std::fs;
use std::path::{Path, PathBuf};

use ::backup::object::Relation;
use ::backup::{History, Target};
use api::pb::etcdserverpb as pb;
use api::pb::quorate::{BackupSnapshotRequest, BackupStatusRequest, BackupStatusResponse};
use etcdutl::recover::{self, Recover, recover_with};
use etcdutl::restore::{Restore, Until, restore};
use etcdutl::{backup, hashkv::hashkv, log, print::Format};
use mvcc::HashKv;

use crate::cluster::{Cluster, PUT};
use crate::harness::{Member, Plan, call, connect};
use crate::wait::{logged, so, until};

const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";
const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";

/// Three members that back up to one directory.
struct Story {
    cluster: Cluster,
    folder: PathBuf,
    /// The backup target.
    place: PathBuf,
    url: String,
}

impl Story {
    fn begin(folder: &Path) -> Story {
        let place = folder.join("backups");
        let url = format!("file://{}", place.display());
        Story {
            cluster: Cluster::start_with(folder, None, &[("backup-to", &url)]),
            folder: folder.to_owned(),
            place,
            url,
        }
    }

    /// Waits until everything that `member` has applied so far is restorable from the target.
    async fn written(&self, member: usize) {
        let wanted = self.cluster.status(member).await.raft_applied_index;
        let target = Target::open(&self.url).unwrap();
        let is_written = async || {
            let reach = History::list_all(&target).unwrap().pop().and_then(|history| history.restorable());
            so(reach.is_some_and(|reach| reach >= wanted), "the backup is behind")
        };
        until(is_written, || (0..3).map(|place| self.cluster.log(place)).collect()).await;
    }

    /// Restores a single-member cluster into the directory `name`, and returns the hash of its keys.
    fn restore(&self, name: &str, until: Until) -> Result<HashKv, String> {
        restored(&self.url, &self.folder.join(name), until)
    }

    fn leases(&self, name: &str) -> Vec<i64> {
        let options = backend::Options {
            read_only: true,
            ..backend::Options::default()
        };
        let path = self.folder.join(name).join("member/snap/db");
        let (backend, _committer) = backend::Backend::open(&disk(), &path, options).unwrap();
        let leases = backend::schema::read_leases(&backend.view()).unwrap();
        leases.iter().map(|lease| lease.id).collect()
    }

    async fn hash(&self, member: usize) -> HashKv {
        let hash: pb::HashKvResponse = self.cluster.ask(member, HASH_KV, &pb::HashKvRequest::default()).await;
        HashKv {
            hash: hash.hash,
            revision: hash.hash_revision,
            compact_revision: hash.compact_revision,
        }
    }
}

fn disk() -> world::DynDisk {
    std::sync::Arc::new(world::os::OsDisk::without_sync())
}

fn order(url: &str, data_dir: &Path, until: Until) -> Restore {
    Restore {
        snapshot: url.into(),
        until,
        name: "default".to_owned(),
        data_dir: Some(data_dir.to_owned()),
        wal_dir: None,
        initial_cluster: "default=http://127.0.0.1:1".to_owned(),
        initial_cluster_token: "restored".to_owned(),
        initial_advertise_peer_urls: "http://127.0.0.1:1".to_owned(),
        skip_hash_check: false,
        bump_revision: 0,
        mark_compacted: false,
    }
}

fn restored(url: &str, data_dir: &Path, until: Until) -> Result<HashKv, String> {
    restore(&disk(), &order(url, data_dir, until), log::nowhere).map_err(|failure| failure.text)?;
    Ok(hashkv(&disk(), &data_dir.join("member/snap/db"), 0).unwrap())
}

#[tokio::test]
async fn moments_come_back_whatever_dies() {
    let folder = tempfile::tempdir().unwrap();
    let mut story = Story::begin(folder.path());
    for number in 0..30 {
        story.cluster.put(number % 3, &format!("app/{number}"), "kept").await;
    }
    story.written(0).await;

    // An accidental delete, followed by more writes. Restoring the revision before it also restores later changes that
    // created no revision, such as this lease.
    let before = story.hash(0).await;
    let lease = pb::LeaseGrantRequest { id: 77, ttl: 1000 };
    let _: pb::LeaseGrantResponse = story.cluster.ask(0, "/etcdserverpb.Lease/LeaseGrant", &lease).await;
    let delete = pb::DeleteRangeRequest {
        key: "app/".into(),
        range_end: "app0".into(),
        ..Default::default()
    };
    let deleted: pb::DeleteRangeResponse = story.cluster.ask(0, DELETE, &delete).await;
    assert_eq!((deleted.deleted, deleted.header.unwrap().revision), (30, before.revision + 1));
    story.cluster.put(1, "later", "1").await;
    story.written(1).await;
    assert_eq!(story.restore("mistake", Until::Revision(before.revision)), Ok(before));
    assert_eq!(story.leases("mistake"), [77]);

    // Another member takes over when the uploader is killed. The leader is last in the order of uploaders, so each
    // follower is killed in turn.
    for round in 0..2 {
        let leader = story.cluster.leader().await;
        let follower = (leader + 1 + round) % 3;
        story.cluster.kill(follower);
        story.cluster.put(leader, &format!("without m{follower}"), "2").await;
        story.written(leader).await;
        story.cluster.restart(follower);
        story.cluster.agree().await;
    }

    // An outage of the target blocks no write and leaves no gap in the backup.
    let aside = folder.path().join("aside");
    fs::rename(&story.place, &aside).unwrap();
    fs::write(&story.place, "no folder").unwrap();
    for number in 0..30 {
        story.cluster.put(number % 3, "while it was gone", &number.to_string()).await;
    }
    // Each member detects the outage when its turn to upload comes. None may report a recovery during it.
    let all_know = async || {
        let knows = |place| story.cluster.log(place).contains("failed to write the backup");
        so((0..3).all(knows), "a member has not looked yet")
    };
    until(all_know, || (0..3).map(|place| story.cluster.log(place)).collect()).await;
    assert!((0..3).all(|place| !story.cluster.log(place).contains("answers again")));
    fs::remove_file(&story.place).unwrap();
    fs::rename(&aside, &story.place).unwrap();
    story.written(2).await;

    // All members and their disks are lost.
    let last = story.hash(2).await;
    for place in 0..3 {
        story.cluster.kill(place);
        fs::remove_dir_all(&story.cluster.plans[place].data).unwrap();
    }
    assert_eq!(story.restore("lost", Until::Newest), Ok(last));
    assert_eq!(
        backup::list(&story.url, Format::Simple).unwrap().lines().count(),
        1,
        "one chain without a gap"
    );
    damaged(&story, &last);
}

/// Corrupts each backup file in turn. `verify` must name the file, and a restore must name it or give the right data.
fn damaged(story: &Story, whole: &HashKv) {
    backup::verify(&story.url).unwrap();
    let chain = fs::read_dir(&story.place).unwrap().next().unwrap().unwrap().path();
    let mut pieces: Vec<PathBuf> = fs::read_dir(&chain).unwrap().map(|piece| piece.unwrap().path()).collect();
    pieces.retain(|piece| {
        !piece.to_string_lossy().contains("/meta-") && !piece.to_string_lossy().ends_with(".unfinished")
    });
    pieces.sort();
    let mut refused = 0;
    for (at, piece) in pieces.iter().enumerate() {
        let content = fs::read(piece).unwrap();
        let mut changed = content.clone();
        changed[content.len() / 2] ^= 1;
        for (kind, damage) in [&content[..content.len() / 2], &changed[..], &[]].into_iter().enumerate() {
            fs::write(piece, damage).unwrap();
            let found = backup::verify(&story.url).unwrap_err().text;
            let name = piece.file_name().unwrap().to_str().unwrap();
            assert!(found.contains(name), "{found}");
            match story.restore(&format!("damaged {at} {kind}"), Until::Newest) {
                // Files from before the snapshot are not needed for this restore point.
                Ok(restored) => assert_eq!(restored, *whole, "{name} is damaged"),
                Err(text) => {
                    assert!(text.contains(name), "{text}");
                    refused += 1;
                }
            }
        }
        fs::write(piece, content).unwrap();
    }
    assert!(refused >= 6, "the snapshot and a piece behind it at least");
    for snapshot in pieces
        .iter()
        .filter(|piece| piece.extension().is_some_and(|extension| extension == "db"))
    {
        fs::remove_file(snapshot).unwrap();
    }
    let found = backup::verify(&story.url).unwrap_err().text;
    assert!(found.contains("has no snapshot"), "{found}");
}

/// One member that backs up to a directory.
struct Single {
    folder: tempfile::TempDir,
    url: String,
    plan: Plan,
}

impl Single {
    fn new(flags: &[&str]) -> Single {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("file://{}/target", folder.path().display());
        let plan = Plan::new(folder.path()).with(&[&[&*format!("--backup-to={url}")], flags].concat());
        Single { folder, url, plan }
    }

    fn histories(&self) -> Vec<History> {
        History::list_all(&Target::open(&self.url).unwrap()).unwrap()
    }

    fn restored_revision(&self, url: &str) -> Result<i64, String> {
        let data_dir = tempfile::tempdir_in(self.folder.path()).unwrap();
        restored(url, data_dir.path(), Until::Newest).map(|hash| hash.revision)
    }
}

async fn put(member: &Member, value: Vec<u8>) -> i64 {
    let request = pb::PutRequest {
        key: "key".into(),
        value: value.into(),
        ..Default::default()
    };
    let response: pb::PutResponse = call(&connect(&member.endpoint).await.unwrap(), PUT, &request).await.unwrap();
    response.header.unwrap().revision
}

async fn status(member: &Member) -> BackupStatusResponse {
    let client = connect(&member.endpoint).await.unwrap();
    call(&client, "/quorate.v1.Backup/Status", &BackupStatusRequest {}).await.unwrap()
}

/// Writes a key, and waits until the member reports that revision as restorable.
async fn back_up(member: &Member) -> i64 {
    let revision = put(member, b"value".to_vec()).await;
    until(
        async || so(status(member).await.restorable_revision >= revision, "behind"),
        || member.log_text(),
    )
    .await;
    revision
}

#[tokio::test]
async fn a_restored_cluster_names_its_parent_and_expires_it() {
    let mut single = Single::new(&["--backup-interval=1s", "--backup-keep=1s"]);
    let member = single.plan.start();
    let revision = back_up(&member).await;
    assert!(member.terminate().success());
    let parent = single.histories()[0].name;

    single.plan.data = single.folder.path().join("again");
    let bumped = |data_dir: &Path| Restore {
        bump_revision: 1000,
        mark_compacted: true,
        ..order(&single.url, data_dir, Until::Newest)
    };
    assert_eq!(
        restore(&disk(), &bumped(&single.plan.data), log::nowhere).unwrap().revision,
        revision + 1000
    );
    let member = single.plan.start();
    let parent_is_gone = async || {
        back_up(&member).await;
        so(single.histories().iter().all(|history| history.name != parent), "the parent stays")
    };
    until(parent_is_gone, || member.log_text()).await;
    let last = put(&member, Vec::new()).await;
    assert!(member.terminate().success());
    let link = single.histories()[0].parent().map(|link| (link.parent, link.relation));
    assert_eq!(link, Some((parent, Relation::Restored)));
    assert_eq!(single.restored_revision(&single.url), Ok(last), "a clean shutdown flushes");
}

#[tokio::test]
async fn a_second_restore_replaces_the_first() {
    let mut single = Single::new(&[]);
    let mut last = 0;
    for attempt in 1..=3 {
        let member = single.plan.start();
        last = back_up(&member).await;
        assert!(member.terminate().success());
        single.plan.data = single.folder.path().join(format!("attempt {attempt}"));
        let what = Restore {
            bump_revision: 1000 * attempt,
            mark_compacted: true,
            ..order(
                &format!("{}/{}", single.url, single.histories()[0].name),
                &single.plan.data,
                Until::Newest,
            )
        };
        restore(&disk(), &what, log::nowhere).unwrap();
    }
    assert_eq!(single.restored_revision(&single.url), Ok(last));
    let histories = single.histories();
    assert!(histories[2].link_to(histories[1].name).unwrap().is_to_sibling());
}

#[tokio::test]
async fn recover_gives_up_no_backed_up_write_unasked_and_retention_keeps_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut story = Story::begin(folder.path());
    story.cluster.put(0, "early", "1").await;
    story.written(0).await;
    let state = story.cluster.plans[0].data.join("member/backup.json");
    until(async || so(state.exists(), "no backup state"), || story.cluster.log(0)).await;
    story.cluster.kill(0);
    story.cluster.put(1, "late", "2").await;
    story.written(1).await;
    (1..3).for_each(|place| story.cluster.kill(place));
    let what = Recover {
        data_dir: story.cluster.plans[0].data.clone(),
        compare: Vec::new(),
        output_dir: Some(folder.path().join("recovered")),
        bump_revision: 1000,
    };
    let recover = |backup: Option<&str>, ignores_backup, is_dry_run| {
        let options = recover::Options {
            backup: backup.map(str::to_owned),
            ignores_backup,
            is_dry_run,
            ..Default::default()
        };
        recover_with(&disk(), &what, &options, log::nowhere).unwrap_or_else(|failure| failure.text)
    };
    assert!(recover(None, false, false).starts_with("the backup holds writes"));
    assert!(recover(Some("file:///missing"), false, true).contains("Warning: the backup could not be read"));
    assert!(recover(None, true, false).contains("until you delete it"));

    let histories = || History::list_all(&Target::open(&story.url).unwrap()).unwrap();
    let old = histories();
    let flags = [&*format!("--backup-to={}", story.url), "--backup-interval=1s", "--backup-keep=1s"];
    let mut plan = Plan::new(folder.path()).with(&flags);
    plan.data = what.output_dir.clone().unwrap();
    let member = plan.start();
    // Twice, because the first deletion may come before the link is as old as the retention.
    for _ in 0..2 {
        back_up(&member).await;
        let oldest = || histories().pop().and_then(|history| Some(history.snapshots.first()?.index));
        let before = oldest();
        let has_expired = async || so(back_up(&member).await > 0 && oldest() > before, "nothing expires");
        until(has_expired, || member.log_text()).await;
    }
    assert_eq!(histories()[..old.len()], old);
    assert!(
        story
            .restore("default", Until::Newest)
            .unwrap_err()
            .contains("more than one history")
    );
    member.terminate();
    fs::rename(&plan.data, folder.path().join("moved")).unwrap();
    let again = recover_with(&disk(), &what, &Default::default(), log::nowhere).unwrap_err();
    assert!(format!("{again:?}").contains(&histories()[old.len()].name.to_string()), "{again:?}");
}

#[tokio::test]
async fn a_member_on_an_empty_disk_begins_an_unrelated_history() {
    let single = Single::new(&["--backup-interval=1s", "--backup-keep=1s"]);
    let member = single.plan.start();
    put(&member, Vec::new()).await;
    let revision = back_up(&member).await;
    member.kill();
    let real = single.histories().remove(0);
    fs::remove_dir_all(&single.plan.data).unwrap();

    let member = single.plan.start();
    let has_expired_its_own = async || {
        back_up(&member).await;
        so(single.histories()[1].snapshots[0].revision > 3, "retention has not acted")
    };
    until(has_expired_its_own, || member.log_text()).await;
    assert_eq!(single.histories()[0], real);
    assert!(
        single
            .restored_revision(&single.url)
            .is_err_and(|text| text.contains("unrelated histories"))
    );
    assert_eq!(single.restored_revision(&format!("{}/{}", single.url, real.name)), Ok(revision));
}

#[tokio::test]
async fn a_lost_segment_is_repaired_and_a_missing_target_is_reported() {
    let single = Single::new(&["--backup-keep=7d"]);
    let member = single.plan.start();
    for _ in 0..4 {
        back_up(&member).await;
    }
    assert!(member.terminate().success());
    let (target, history) = (single.folder.path().join("target"), single.histories().remove(0));
    fs::remove_file(
        target
            .join(history.name.to_string())
            .join(&history.segments[history.segments.len() - 2].file),
    )
    .unwrap();
    assert!(
        single
            .restored_revision(&single.url)
            .is_err_and(|text| text.contains("are missing"))
    );
    let member = single.plan.start();
    let revision = back_up(&member).await;
    assert!(member.terminate().success());
    backup::verify(&single.url).unwrap();
    assert_eq!(single.restored_revision(&single.url), Ok(revision));

    fs::rename(&target, single.folder.path().join("unmounted")).unwrap();
    let member = single.plan.start();
    logged(&member, "no longer exists", 1).await;
    assert!(status(&member).await.behind_seconds > 0 && !target.exists());
    let client = connect(&member.endpoint).await.unwrap();
    let now = call::<BackupStatusResponse>(&client, "/quorate.v1.Backup/Snapshot", &BackupSnapshotRequest {}).await;
    assert!(now.is_err());
}

#[tokio::test]
async fn an_upgraded_member_continues_a_backup_of_format_1() {
    let mut single = Single::new(&[]);
    let packed = include_bytes!("../data/fixtures/backup-format-1/plain.tar.gz");
    tar::Archive::new(flate2::read::GzDecoder::new(&packed[..]))
        .unpack(single.folder.path())
        .unwrap();
    single.plan.data = single.folder.path().join("data");
    let member = single.plan.start();
    let revision = back_up(&member).await;
    member.kill();
    let histories = single.histories();
    assert_eq!(histories.iter().map(|history| history.format).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(histories[1].parent().map(|link| link.relation), Some(Relation::Continues));
    assert_eq!(single.restored_revision(&single.url), Ok(revision));
    let earlier = restored(&single.url, &single.folder.path().join("earlier"), Until::Revision(5));
    assert_eq!(earlier.map(|hash| hash.revision), Ok(5));
}

#[tokio::test]
async fn a_restored_nospace_alarm_ends() {
    let mut single = Single::new(&[]);
    let member = single.plan.start();
    let client = connect(&member.endpoint).await.unwrap();
    let own: pb::StatusResponse = call(&client, "/etcdserverpb.Maintenance/Status", &pb::StatusRequest {})
        .await
        .unwrap();
    let raise = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: own.header.unwrap().member_id,
        alarm: pb::AlarmType::Nospace.into(),
    };
    back_up(&member).await;
    let _: pb::AlarmResponse = call(&client, ALARM, &raise).await.unwrap();
    assert!(member.terminate().success());
    single.plan.data = single.folder.path().join("again");
    restored(&single.url, &single.plan.data, Until::Newest).unwrap();
    let member = single.plan.start();
    let client = connect(&member.endpoint).await.unwrap();
    let alarms = async || {
        call::<pb::AlarmResponse>(&client, ALARM, &pb::AlarmRequest::default())
            .await
            .unwrap()
            .alarms
    };
    until(async || so(alarms().await.is_empty(), "the alarm stays"), || member.log_text()).await;
}
