//! Continuous backup of real members: point-in-time recovery, restoring a lost cluster, retention and repair.

mod drills;
mod forks;
mod protections;
mod undo;

use std::fs;
use std::path::{Path, PathBuf};

use ::backup::{History, Relation, Target};
use api::pb::etcdserverpb as pb;
use api::pb::quorate::{BackupSnapshotRequest, BackupStatusRequest, BackupStatusResponse};
use etcdutl::{Format, Recover, Restore, Until, hashkv, recover, restore};
use mvcc::HashKv;

use testkit::cluster::{Cluster, PUT};
use testkit::member::{Member, MemberSpec, backup_target};
use testkit::requests::{call, connect};
use testkit::wait::{ensure, until, wait_for_log};

const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";
const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";

/// Three members that back up to one directory.
struct BackupCluster {
    cluster: Cluster,
    dir: PathBuf,
    /// The backup target.
    backup_dir: PathBuf,
    url: String,
}

impl BackupCluster {
    fn start(dir: &Path) -> BackupCluster {
        let backup_dir = dir.join("backups");
        let url = backup_target(&backup_dir);
        BackupCluster {
            cluster: Cluster::start_with(dir, None, &[("backup-to", &url)]),
            dir: dir.to_owned(),
            backup_dir,
            url,
        }
    }

    /// Waits until everything that `member` has applied so far is restorable from the target.
    async fn wait_for_backup(&self, member: usize) {
        let wanted = self.cluster.status(member).await.raft_applied_index;
        let target = Target::open(&self.url).unwrap();
        let is_written = async || {
            let restorable = History::list_all(&target).unwrap().pop().and_then(|history| history.restorable());
            ensure(restorable.is_some_and(|restorable| restorable >= wanted), "the backup is behind")
        };
        until(is_written, || (0..3).map(|index| self.cluster.log(index)).collect()).await;
    }

    /// Restores a single-member cluster into the directory `name`, and returns the hash of its keys.
    fn restore(&self, name: &str, until: Until) -> Result<HashKv, String> {
        restore_and_hash(&self.url, &self.dir.join(name), until)
    }

    fn leases(&self, name: &str) -> Vec<i64> {
        let options = backend::Options {
            read_only: true,
            ..backend::Options::default()
        };
        let path = self.dir.join(name).join("member/snap/db");
        let (backend, _committer) = backend::Backend::open(&disk(), &path, options).unwrap();
        let leases = backend::schema::read_leases(&backend.view()).unwrap();
        leases.iter().map(|lease| lease.id).collect()
    }

    async fn hash(&self, member: usize) -> HashKv {
        let hash: pb::HashKvResponse = self.cluster.call(member, HASH_KV, &pb::HashKvRequest::default()).await;
        HashKv {
            hash: hash.hash,
            revision: hash.hash_revision,
            compact_revision: hash.compact_revision,
        }
    }
}

fn disk() -> world::DynDisk {
    std::sync::Arc::new(world::OsDisk::without_sync())
}

fn restore_options(url: &str, data_dir: &Path, until: Until) -> Restore {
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

fn restore_and_hash(url: &str, data_dir: &Path, until: Until) -> Result<HashKv, String> {
    restore(&disk(), &restore_options(url, data_dir, until), etcdutl::log_nowhere).map_err(|failure| failure.text)?;
    Ok(hashkv(&disk(), &data_dir.join("member/snap/db"), 0).unwrap())
}

#[tokio::test]
#[ignore = "long"]
async fn restores_succeed_after_deletes_crashes_and_target_outages() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = BackupCluster::start(dir.path());
    for number in 0..30 {
        fixture.cluster.put(number % 3, &format!("app/{number}"), "kept").await;
    }
    fixture.wait_for_backup(0).await;

    // An accidental delete, followed by more writes. Restoring the revision before it also restores later changes that
    // created no revision, such as this lease.
    let before = fixture.hash(0).await;
    let lease = pb::LeaseGrantRequest { id: 77, ttl: 1000 };
    let _: pb::LeaseGrantResponse = fixture.cluster.call(0, "/etcdserverpb.Lease/LeaseGrant", &lease).await;
    let delete = pb::DeleteRangeRequest {
        key: "app/".into(),
        range_end: "app0".into(),
        ..Default::default()
    };
    let deleted: pb::DeleteRangeResponse = fixture.cluster.call(0, DELETE, &delete).await;
    assert_eq!((deleted.deleted, deleted.header.unwrap().revision), (30, before.revision + 1));
    fixture.cluster.put(1, "later", "1").await;
    fixture.wait_for_backup(1).await;
    assert_eq!(fixture.restore("mistake", Until::Revision(before.revision)), Ok(before));
    assert_eq!(fixture.leases("mistake"), [77]);

    // Another member takes over when the uploader is killed. The leader is last in the order of uploaders, so each
    // follower is killed in turn.
    for round in 0..2 {
        let leader = fixture.cluster.leader().await;
        let follower = (leader + 1 + round) % 3;
        fixture.cluster.kill(follower);
        fixture.cluster.put(leader, &format!("without m{follower}"), "2").await;
        fixture.wait_for_backup(leader).await;
        fixture.cluster.restart(follower);
        fixture.cluster.wait_for_convergence().await;
    }

    // An outage of the target blocks no write and leaves no gap in the backup.
    let aside = dir.path().join("aside");
    fs::rename(&fixture.backup_dir, &aside).unwrap();
    fs::write(&fixture.backup_dir, "no folder").unwrap();
    for number in 0..30 {
        fixture.cluster.put(number % 3, "while it was gone", &number.to_string()).await;
    }
    // Each member detects the outage when its turn to upload comes. None may report a recovery during it.
    let all_detected = async || {
        let has_detected = |index| fixture.cluster.log(index).contains("failed to write the backup");
        ensure((0..3).all(has_detected), "a member has not detected the outage yet")
    };
    until(all_detected, || (0..3).map(|index| fixture.cluster.log(index)).collect()).await;
    assert!((0..3).all(|index| !fixture.cluster.log(index).contains("answers again")));
    fs::remove_file(&fixture.backup_dir).unwrap();
    fs::rename(&aside, &fixture.backup_dir).unwrap();
    fixture.wait_for_backup(2).await;

    // All members and their disks are lost.
    let last = fixture.hash(2).await;
    for index in 0..3 {
        fixture.cluster.kill(index);
        fs::remove_dir_all(&fixture.cluster.specs[index].data).unwrap();
    }
    assert_eq!(fixture.restore("lost", Until::Newest), Ok(last));
    assert_eq!(
        etcdutl::list_backups(&fixture.url, Format::Simple).unwrap().lines().count(),
        1,
        "one chain without a gap"
    );
    check_corruption_is_detected(&fixture, &last);
}

/// Corrupts each backup file in turn. `verify` must name the file, and a restore must name it or give the right data.
fn check_corruption_is_detected(fixture: &BackupCluster, intact: &HashKv) {
    etcdutl::verify_backup(&fixture.url).unwrap();
    let chain = fs::read_dir(&fixture.backup_dir).unwrap().next().unwrap().unwrap().path();
    let mut files: Vec<PathBuf> = fs::read_dir(&chain).unwrap().map(|file| file.unwrap().path()).collect();
    files.retain(|file| !file.to_string_lossy().contains("/meta-") && !file.to_string_lossy().ends_with(".unfinished"));
    files.sort();
    let mut refused = 0;
    for (at, file) in files.iter().enumerate() {
        let content = fs::read(file).unwrap();
        let mut changed = content.clone();
        changed[content.len() / 2] ^= 1;
        for (kind, corrupt_content) in [&content[..content.len() / 2], &changed[..], &[]].into_iter().enumerate() {
            fs::write(file, corrupt_content).unwrap();
            let found = etcdutl::verify_backup(&fixture.url).unwrap_err().text;
            let name = file.file_name().unwrap().to_str().unwrap();
            assert!(found.contains(name), "{found}");
            match fixture.restore(&format!("damaged {at} {kind}"), Until::Newest) {
                // Files from before the snapshot are not needed for this restore point.
                Ok(restored) => assert_eq!(restored, *intact, "{name} is corrupt"),
                Err(text) => {
                    assert!(text.contains(name), "{text}");
                    refused += 1;
                }
            }
        }
        fs::write(file, content).unwrap();
    }
    assert!(refused >= 6, "at least the snapshot and one segment after it are needed");
    for snapshot in files
        .iter()
        .filter(|file| file.extension().is_some_and(|extension| extension == "db"))
    {
        fs::remove_file(snapshot).unwrap();
    }
    let found = etcdutl::verify_backup(&fixture.url).unwrap_err().text;
    assert!(found.contains("has no snapshot"), "{found}");
}

/// One member that backs up to a directory.
struct BackupMember {
    dir: tempfile::TempDir,
    url: String,
    spec: MemberSpec,
}

impl BackupMember {
    fn new(flags: &[&str]) -> BackupMember {
        let dir = tempfile::tempdir().unwrap();
        let url = backup_target(&dir.path().join("target"));
        let spec = MemberSpec::new(dir.path()).with(&[&[&*format!("--backup-to={url}")], flags].concat());
        BackupMember { dir, url, spec }
    }

    fn histories(&self) -> Vec<History> {
        History::list_all(&Target::open(&self.url).unwrap()).unwrap()
    }

    /// Gives the member a new data directory from its backup.
    fn restore_to(&mut self, until: Until, bump_revision: u64) {
        self.spec.data = self.dir.path().join("restored");
        let options = Restore {
            bump_revision,
            mark_compacted: bump_revision > 0,
            ..restore_options(&self.url, &self.spec.data, until)
        };
        restore(&disk(), &options, etcdutl::log_nowhere).unwrap();
    }

    fn restored_revision(&self, url: &str) -> Result<i64, String> {
        let data_dir = tempfile::tempdir_in(self.dir.path()).unwrap();
        restore_and_hash(url, data_dir.path(), Until::Newest).map(|hash| hash.revision)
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

/// Both outputs of a command.
fn tool(name: &str, arguments: &[&str]) -> String {
    let program = testkit::member::etcd_binary().with_file_name(name);
    let output = std::process::Command::new(program).args(arguments).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

async fn status(member: &Member) -> BackupStatusResponse {
    let client = connect(&member.endpoint).await.unwrap();
    call(&client, "/quorate.v1.Backup/Status", &BackupStatusRequest {}).await.unwrap()
}

async fn take_snapshot(member: &Member) {
    let client = connect(&member.endpoint).await.unwrap();
    let taken = call::<BackupStatusResponse>(&client, "/quorate.v1.Backup/Snapshot", &BackupSnapshotRequest {});
    taken.await.unwrap();
}

/// Writes a key, and waits until the member reports that revision as restorable.
async fn back_up(member: &Member) -> i64 {
    let revision = put(member, b"value".to_vec()).await;
    until(
        async || ensure(status(member).await.restorable_revision >= revision, "behind"),
        || member.log_text(),
    )
    .await;
    revision
}

#[tokio::test]
#[ignore = "long"]
async fn a_restored_cluster_names_its_parent_and_keeps_it_until_it_is_retired() {
    let mut fixture = BackupMember::new(&["--backup-interval=1s", "--backup-keep=1s"]);
    let member = fixture.spec.start();
    let revision = back_up(&member).await;
    assert!(member.terminate().success());
    let parent = fixture.histories()[0].name;

    fixture.spec.data = fixture.dir.path().join("again");
    let bumped = |data_dir: &Path| Restore {
        bump_revision: 1000,
        mark_compacted: true,
        ..restore_options(&fixture.url, data_dir, Until::Newest)
    };
    assert_eq!(
        restore(&disk(), &bumped(&fixture.spec.data), etcdutl::log_nowhere)
            .unwrap()
            .revision,
        revision + 1000
    );
    let member = fixture.spec.start();
    let advised = async || {
        back_up(&member).await;
        let report = tool("etcdctl", &["--endpoints", &member.endpoint, "doctor"]);
        let command = report.split('`').find_map(|part| part.strip_prefix("etcdutl backup retire"));
        command.map(|url| url.trim().to_owned()).ok_or(report.clone())
    };
    let url = until(advised, || member.log_text()).await;
    let histories = fixture.histories();
    assert_eq!(histories[0].name, parent);
    assert!(tool("etcdutl", &["backup", "retire", &fixture.url]).contains("must end with a history's name"));
    assert!(tool("etcdutl", &["backup", "retire", &url]).contains("Deleted the history"));
    let own = format!("{}/{}", fixture.url, histories[1].name);
    assert!(tool("etcdutl", &["backup", "retire", &own]).contains("is the only history"));
    let last = put(&member, Vec::new()).await;
    assert!(member.terminate().success());
    let link = fixture.histories()[0].parent().map(|link| (link.parent, link.relation));
    assert_eq!(link, Some((parent, Relation::Restored)));
    assert_eq!(fixture.restored_revision(&fixture.url), Ok(last), "a clean shutdown flushes");
}

#[tokio::test]
#[ignore = "long"]
async fn a_second_restore_replaces_the_first() {
    let mut fixture = BackupMember::new(&[]);
    let mut last = 0;
    for attempt in 1..=3 {
        let member = fixture.spec.start();
        last = back_up(&member).await;
        assert!(member.terminate().success());
        fixture.spec.data = fixture.dir.path().join(format!("attempt {attempt}"));
        let options = Restore {
            bump_revision: 1000 * attempt,
            mark_compacted: true,
            ..restore_options(
                &format!("{}/{}", fixture.url, fixture.histories()[0].name),
                &fixture.spec.data,
                Until::Newest,
            )
        };
        restore(&disk(), &options, etcdutl::log_nowhere).unwrap();
    }
    assert_eq!(fixture.restored_revision(&fixture.url), Ok(last));
    let histories = fixture.histories();
    assert!(histories[2].link_to(histories[1].name).unwrap().is_to_sibling());
}

#[tokio::test]
#[ignore = "long"]
async fn recover_drops_backed_up_writes_only_on_request_and_retention_keeps_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = BackupCluster::start(dir.path());
    fixture.cluster.put(0, "early", "1").await;
    fixture.wait_for_backup(0).await;
    let state = fixture.cluster.specs[0].data.join("member/backup.json");
    until(async || ensure(state.exists(), "no backup state"), || fixture.cluster.log(0)).await;
    fixture.cluster.kill(0);
    fixture.cluster.put(1, "late", "2").await;
    fixture.wait_for_backup(1).await;
    (1..3).for_each(|index| fixture.cluster.kill(index));
    let request = Recover {
        data_dir: fixture.cluster.specs[0].data.clone(),
        compare: Vec::new(),
        output_dir: Some(dir.path().join("recovered")),
        bump_revision: 1000,
    };
    let recover = |backup: Option<&str>, ignores_backup, is_dry_run| {
        let options = etcdutl::RecoverOptions {
            backup: backup.map(str::to_owned),
            ignores_backup,
            is_dry_run,
            ..Default::default()
        };
        recover(&disk(), &request, &options, etcdutl::log_nowhere).unwrap_or_else(|failure| failure.text)
    };
    assert!(recover(None, false, false).starts_with("the backup holds writes"));
    assert!(recover(Some("file:///missing"), false, true).contains("Warning: the backup could not be read"));
    assert!(recover(None, true, false).contains("until you delete it"));

    let histories = || History::list_all(&Target::open(&fixture.url).unwrap()).unwrap();
    let old = histories();
    let flags = [&*format!("--backup-to={}", fixture.url), "--backup-interval=1s", "--backup-keep=1s"];
    let mut spec = MemberSpec::new(dir.path()).with(&flags);
    spec.data = request.output_dir.clone().unwrap();
    let member = spec.start();
    // Twice, because the first deletion may come before the link is as old as the retention.
    for _ in 0..2 {
        back_up(&member).await;
        let oldest = || histories().pop().and_then(|history| Some(history.snapshots.first()?.index));
        let before = oldest();
        let has_expired = async || ensure(back_up(&member).await > 0 && oldest() > before, "nothing expires");
        until(has_expired, || member.log_text()).await;
    }
    assert_eq!(histories()[..old.len()], old);
    let refusal = fixture.restore("default", Until::Newest).unwrap_err();
    assert!(refusal.contains("more than one history"), "{refusal}\n{:#?}", histories());
    member.terminate();
    fs::rename(&spec.data, dir.path().join("moved")).unwrap();
    let again = etcdutl::recover(&disk(), &request, &Default::default(), etcdutl::log_nowhere).unwrap_err();
    assert!(format!("{again:?}").contains(&histories()[old.len()].name.to_string()), "{again:?}");
}

#[tokio::test]
async fn a_member_on_an_empty_disk_begins_an_unrelated_history() {
    let mut fixture = BackupMember::new(&["--backup-interval=1s", "--backup-keep=1s"]);
    let member = fixture.spec.start();
    put(&member, Vec::new()).await;
    let revision = back_up(&member).await;
    member.kill();
    let real = fixture.histories().remove(0);
    fs::remove_dir_all(&fixture.spec.data).unwrap();
    testkit::wait::wait_for_log(&fixture.spec.spawn(), "waiting to join a cluster", 1).await;
    fixture.spec.bootstrap_as_etcd();

    let member = fixture.spec.start();
    let has_expired_its_own = async || {
        back_up(&member).await;
        ensure(fixture.histories()[1].snapshots[0].revision > 3, "retention has not acted")
    };
    until(has_expired_its_own, || member.log_text()).await;
    assert_eq!(fixture.histories()[0], real);
    assert!(
        fixture
            .restored_revision(&fixture.url)
            .is_err_and(|text| text.contains("unrelated histories"))
    );
    assert_eq!(fixture.restored_revision(&format!("{}/{}", fixture.url, real.name)), Ok(revision));
}

#[tokio::test]
async fn a_lost_segment_is_repaired_and_a_missing_target_is_reported() {
    let fixture = BackupMember::new(&["--backup-keep=7d"]);
    let member = fixture.spec.start();
    for _ in 0..4 {
        back_up(&member).await;
    }
    assert!(member.terminate().success());
    let (target, history) = (fixture.dir.path().join("target"), fixture.histories().remove(0));
    fs::remove_file(
        target
            .join(history.name.to_string())
            .join(&history.segments[history.segments.len() - 2].file),
    )
    .unwrap();
    assert!(
        fixture
            .restored_revision(&fixture.url)
            .is_err_and(|text| text.contains("are missing"))
    );
    let member = fixture.spec.start();
    let revision = back_up(&member).await;
    assert!(member.terminate().success());
    etcdutl::verify_backup(&fixture.url).unwrap();
    assert_eq!(fixture.restored_revision(&fixture.url), Ok(revision));

    fs::rename(&target, fixture.dir.path().join("unmounted")).unwrap();
    let member = fixture.spec.start();
    wait_for_log(&member, "does not exist", 1).await;
    assert!(status(&member).await.behind_seconds > 0 && !target.exists());
    let client = connect(&member.endpoint).await.unwrap();
    let now = call::<BackupStatusResponse>(&client, "/quorate.v1.Backup/Snapshot", &BackupSnapshotRequest {}).await;
    assert!(now.is_err());
}

#[tokio::test]
async fn a_backup_that_finds_the_wal_corrupt_continues_before_the_next_scrub() {
    let fixture = BackupMember::new(&[]);
    let member = fixture.spec.start();
    back_up(&member).await;
    let (target, unmounted) = (fixture.dir.path().join("target"), fixture.dir.path().join("unmounted"));
    fs::rename(&target, &unmounted).unwrap();
    // More than the uploader reads ahead.
    for _ in 0..10 {
        put(&member, vec![b'x'; 1 << 20]).await;
    }
    put(&member, b"corrupted later".to_vec()).await;
    crate::repair::damage_wal(&fixture.spec, "corrupted later");
    fs::rename(&unmounted, &target).unwrap();
    wait_for_log(&member, crate::repair::WAL_REPAIRED, 1).await;
    let revision = back_up(&member).await;
    assert!(member.terminate().success());
    assert_eq!(fixture.restored_revision(&fixture.url), Ok(revision));
}

#[tokio::test]
async fn an_upgraded_member_continues_a_backup_of_format_1() {
    let mut fixture = BackupMember::new(&[]);
    let compressed = include_bytes!("../../data/fixtures/backup-format-1/plain.tar.gz");
    tar::Archive::new(flate2::read::GzDecoder::new(&compressed[..]))
        .unpack(fixture.dir.path())
        .unwrap();
    fixture.spec.data = fixture.dir.path().join("data");
    let member = fixture.spec.start();
    let revision = back_up(&member).await;
    member.kill();
    let histories = fixture.histories();
    assert_eq!(histories.iter().map(|history| history.format).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(histories[1].parent().map(|link| link.relation), Some(Relation::Continues));
    assert_eq!(fixture.restored_revision(&fixture.url), Ok(revision));
    let earlier = restore_and_hash(&fixture.url, &fixture.dir.path().join("earlier"), Until::Revision(5));
    assert_eq!(earlier.map(|hash| hash.revision), Ok(5));
}

#[tokio::test]
#[ignore = "long"]
async fn a_restored_nospace_alarm_is_cleared() {
    let mut fixture = BackupMember::new(&[]);
    let member = fixture.spec.start();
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
    fixture.spec.data = fixture.dir.path().join("again");
    restore_and_hash(&fixture.url, &fixture.spec.data, Until::Newest).unwrap();
    let member = fixture.spec.start();
    let client = connect(&member.endpoint).await.unwrap();
    let alarms = async || {
        call::<pb::AlarmResponse>(&client, ALARM, &pb::AlarmRequest::default())
            .await
            .unwrap()
            .alarms
    };
    until(async || ensure(alarms().await.is_empty(), "the alarm stays"), || member.log_text()).await;
}

#[tokio::test]
#[ignore = "needs permission to mount"]
async fn needs_mount_a_target_in_a_containers_own_file_system_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let layers = crate::disk::Mount::new(dir.path().join("layers"), "64m");
    let [lower, upper, work, root] = ["lower", "upper", "work", "root"].map(|name| {
        fs::create_dir(layers.0.join(name)).unwrap();
        layers.0.join(name).display().to_string()
    });
    let options = format!("lowerdir={lower},upperdir={upper},workdir={work}");
    let mount = ["-t", "overlay", "-o", &options, "overlay", &root];
    assert!(std::process::Command::new("mount").args(mount).status().unwrap().success());
    let _overlay = crate::disk::Mount(root.clone().into());
    let member = MemberSpec::new(dir.path())
        .with(&[&format!("--backup-to={}", backup_target(&Path::new(&root).join("backup")))])
        .start();
    let is_reported = async || {
        let value = crate::requests::metric(&member.endpoint, "quorate_backup_ephemeral");
        ensure(value == Some(1), "the metric is not 1")
    };
    until(is_reported, || member.log_text()).await;
}

#[tokio::test]
#[ignore = "needs permission to mount"]
async fn needs_mount_a_share_that_one_host_cannot_write_to_fails_the_status() {
    let dir = tempfile::tempdir().unwrap();
    let BackupCluster {
        mut cluster, backup_dir, ..
    } = BackupCluster::start(dir.path());
    let endpoint = cluster.members[0].as_ref().unwrap().endpoint.clone();
    let status = || {
        let arguments = ["--endpoints", &endpoint, "backup", "status", "--cluster"];
        std::process::Command::new(crate::etcdctl::binary())
            .args(arguments)
            .output()
            .unwrap()
    };
    until(
        async || ensure(status().status.success(), "no backup"),
        || format!("{:?}", status()),
    )
    .await;
    cluster.kill(2);
    let mount = format!(r#"mount --bind -o ro {0} {0} && exec "$0" "$@""#, backup_dir.display());
    cluster.specs[2].shell = Some(format!(r#"exec unshare --mount sh -c '{mount}' "$0" "$@""#));
    cluster.restart(2);
    let is_reported = async || {
        let output = status();
        ensure(
            !output.status.success() && String::from_utf8_lossy(&output.stdout).contains("Read-only"),
            "it passes",
        )
    };
    until(is_reported, || format!("{:?}", status())).await;
}

/// The manual says which release can read which format.
#[test]
fn the_programs_that_write_and_read_backups_name_their_release() {
    for (program, argument) in [("etcd", "--version"), ("etcdutl", "version")] {
        let program = testkit::member::etcd_binary().with_file_name(program);
        let output = std::process::Command::new(program).arg(argument).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(text.contains(concat!("Quorate version: ", env!("CARGO_PKG_VERSION"))), "{text}");
    }
}
