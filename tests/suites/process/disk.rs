//! Slow, failing and full disks.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;
use bytes::Bytes;
use http2::{Client, Code};

use testkit::member::MemberSpec;
use testkit::ports::free_port;
use testkit::requests::{call, connect, gofail};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";

fn put(key: &str, value: Vec<u8>) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::from(value),
        ..Default::default()
    }
}

async fn get(client: &Client, key: &str) -> Option<Bytes> {
    let request = pb::RangeRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        ..Default::default()
    };
    let response: pb::RangeResponse = call(client, RANGE, &request).await.expect("a read");
    response.kvs.into_iter().next().map(|kv| kv.value)
}

/// Returns a spec whose failpoints are set over HTTP, and the address of that endpoint.
pub(crate) fn with_failpoints(dir: &Path) -> (MemberSpec, String) {
    let mut spec = MemberSpec::new(dir);
    let address = format!("127.0.0.1:{}", free_port());
    spec.environment = vec![("GOFAIL_HTTP".into(), address.clone())];
    (spec, address)
}

/// Reads do not wait for a slow WAL sync, and do not see its write before it is durable.
#[tokio::test]
async fn a_slow_sync_delays_writes_and_no_reads() {
    const SLOW: Duration = Duration::from_millis(1500);
    let dir = tempfile::tempdir().expect("a directory");
    let (spec, failpoints) = with_failpoints(dir.path());
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    call::<pb::PutResponse>(&client, PUT, &put("k", b"before".to_vec()))
        .await
        .expect("a put");
    gofail(&failpoints, "PUT", "/walBeforeSync", "sleep(1500)");
    let started = Instant::now();
    let writer = {
        let client = client.clone();
        tokio::spawn(async move { call::<pb::PutResponse>(&client, PUT, &put("k", b"after".to_vec())).await })
    };
    let (mut reads, mut early) = (0, 0);
    while !writer.is_finished() {
        let seen = get(&client, "k").await;
        reads += 1;
        if started.elapsed() < SLOW {
            assert_eq!(seen.as_deref(), Some(&b"before"[..]), "visible before it was durable");
            early += 1;
        }
    }
    writer.await.expect("the writer does not panic").expect("late, and acknowledged");
    assert!(started.elapsed() >= SLOW, "acknowledged before it was durable");
    assert!(early > 10, "{early} of {reads} reads completed during the sync");
    gofail(&failpoints, "DELETE", "/walBeforeSync", "");
    assert_eq!(get(&client, "k").await.as_deref(), Some(&b"after"[..]));
    assert!(member.log_text().contains("\"slow fdatasync\""), "{}", member.log_text());
    assert!(member.terminate().success());
}

/// A stalled database commit blocks writers before memory fills, and rejects writes once many are waiting. No
/// acknowledged write is lost.
#[tokio::test]
async fn a_slow_commit_applies_backpressure() {
    const PUTS_PER_ROUND: usize = 500;
    const MAX_PUTS: usize = 40_000;
    let dir = tempfile::tempdir().expect("a directory");
    let (spec, failpoints) = with_failpoints(dir.path());
    // The request timeout derives from the election timeout. This one is so long that no request times out.
    let member = spec.with(&["--backend-batch-limit=100", "--election-timeout=50000"]).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let mut puts = tokio::task::JoinSet::new();
    let (mut sent, mut acknowledged, mut refused) = (0, 0, Vec::new());
    let started = Instant::now();
    while refused.is_empty() {
        assert!(sent < MAX_PUTS, "{sent} puts and none was refused");
        // The queue fills only during one stall, so that must be longer if this host sends slowly.
        let stall = Duration::from_millis(1500).max(started.elapsed());
        gofail(&failpoints, "PUT", "/beforeCommit", &format!("sleep({})", stall.as_millis()));
        for n in sent..sent + PUTS_PER_ROUND {
            let client = client.clone();
            puts.spawn(
                async move { call::<pb::PutResponse>(&client, PUT, &put(&format!("k{n}"), b"v".to_vec())).await },
            );
        }
        sent += PUTS_PER_ROUND;
        // Reads must not wait for the commit.
        get(&client, "k0").await;
        while let Some(response) = puts.try_join_next() {
            match response.expect("the task does not panic") {
                Ok(_) => acknowledged += 1,
                Err(status) => refused.push(status),
            }
        }
    }
    gofail(&failpoints, "DELETE", "/beforeCommit", "");
    while let Some(response) = puts.join_next().await {
        match response.expect("the task does not panic") {
            Ok(_) => acknowledged += 1,
            Err(status) => refused.push(status),
        }
    }
    // etcd sends code 2 (Unknown) here, not 8 (ResourceExhausted); see `errors.tsv`.
    for status in &refused {
        assert_eq!((status.code, &*status.message), (Code(2), "etcdserver: too many requests"));
    }
    let all = pb::RangeRequest {
        key: Bytes::from_static(b"k"),
        range_end: Bytes::from_static(b"l"),
        count_only: true,
        ..Default::default()
    };
    let found: pb::RangeResponse = call(&client, RANGE, &all).await.expect("a read");
    assert_eq!(found.count, acknowledged, "{} of {sent} were refused", refused.len());
    assert!(member.terminate().success());
}

/// Puts up to `max_puts` keys, stopping at the first error. Returns the acknowledged keys.
async fn put_until_error(client: &Client, bytes: usize, max_puts: usize) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for n in 0..max_puts {
        let key = format!("k{n}");
        if call::<pb::PutResponse>(client, PUT, &put(&key, vec![n as u8; bytes]))
            .await
            .is_err()
        {
            break;
        }
        acknowledged.push(key);
    }
    acknowledged
}

async fn assert_acknowledged_keys(client: &Client, acknowledged: &[String], bytes: usize) {
    for (n, key) in acknowledged.iter().enumerate() {
        let value = get(client, key)
            .await
            .unwrap_or_else(|| panic!("{key} was acknowledged and is lost"));
        assert!(
            value.len() == bytes && value.iter().all(|byte| *byte == n as u8),
            "{key} holds something else"
        );
    }
}

/// After a failed sync, the contents of the disk are unknown. The process logs a fatal error and exits, and no
/// acknowledged write is lost.
#[tokio::test]
async fn a_failed_sync_is_fatal() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spec = MemberSpec::new(dir.path());
    // Startup uses some of the 60 successful syncs, so the failure hits one of the puts.
    spec.environment = vec![(
        "GOFAIL_FAILPOINTS".into(),
        r#"walBeforeSync=60*off->return("input/output error")"#.into(),
    )];
    let mut member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let acknowledged = put_until_error(&client, 100, 200).await;
    let status = member.wait_for_exit(Duration::from_secs(30));
    assert_eq!(status.code(), Some(1));
    let log = member.log_text();
    let fatal = log
        .lines()
        .find(|line| line.contains("\"level\":\"fatal\""))
        .expect("a fatal log line");
    assert!(
        fatal.contains("failed to sync the write-ahead log") && fatal.contains("input/output error"),
        "{fatal}"
    );
    assert!((10..60).contains(&acknowledged.len()), "{} acknowledged", acknowledged.len());
    spec.environment.clear();
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    assert_acknowledged_keys(&client, &acknowledged, 100).await;
    assert!(member.terminate().success());
}

/// A panic in any thread aborts the whole process.
#[tokio::test]
async fn a_panic_aborts_the_process() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut spec, failpoints) = with_failpoints(dir.path());
    let mut member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let acknowledged = put_until_error(&client, 100, 20).await;
    gofail(&failpoints, "PUT", "/walBeforeSync", "panic");
    assert!(call::<pb::PutResponse>(&client, PUT, &put("k20", vec![20; 100])).await.is_err());
    let status = member.wait_for_exit(Duration::from_secs(30));
    assert_eq!(status.signal(), Some(6), "{status}");
    assert!(
        member.log_text().contains("failpoint panic: walBeforeSync"),
        "{}",
        member.log_text()
    );
    spec.environment.clear();
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    assert_acknowledged_keys(&client, &acknowledged, 100).await;
    assert!(member.terminate().success());
}

/// A tmpfs of limited size, unmounted on drop.
pub(crate) struct Mount(pub PathBuf);

impl Mount {
    pub(crate) fn new(path: PathBuf, size: &str) -> Mount {
        std::fs::create_dir_all(&path).expect("a directory");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"]).arg(&path);
        assert!(mount.status().expect("mount runs").success(), "this test needs permission to mount");
        Mount(path)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// When the WAL or the database runs out of space, the process exits without acknowledging the write. It restarts with
/// all acknowledged writes once space is freed.
#[tokio::test]
#[ignore = "needs permission to mount"]
async fn needs_mount_a_full_file_system_loses_nothing() {
    const VALUE: usize = 500_000;
    let dir = tempfile::tempdir().expect("a directory");
    let mount = Mount::new(dir.path().join("disk"), "300m");
    let ballast = mount.0.join("ballast");
    std::fs::write(&ballast, vec![1; 190 << 20]).expect("ballast");
    let mut spec = MemberSpec::new(dir.path());
    spec.data = mount.0.join("data");
    // Keeps the log off the full file system, so that the fatal error can be written.
    spec.log = dir.path().join("member.log");
    let mut member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let acknowledged = put_until_error(&client, VALUE, 400).await;
    let status = member.wait_for_exit(Duration::from_secs(30));
    assert_eq!(status.code(), Some(1));
    assert!(acknowledged.len() > 20, "only {} puts before the disk was full", acknowledged.len());
    let log = member.log_text();
    let fatal = log
        .lines()
        .find(|line| line.contains("\"level\":\"fatal\""))
        .expect("a fatal log line");
    assert!(fatal.contains("No space left on device"), "{fatal}");
    // Frees enough space for the next WAL segment or for database growth, whichever is needed first.
    std::fs::remove_file(&ballast).expect("ballast");
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    assert_acknowledged_keys(&client, &acknowledged, VALUE).await;
    call::<pb::PutResponse>(&client, PUT, &put("again", vec![1]))
        .await
        .expect("there is space again");
    let status = member.terminate();
    assert!(
        status.success(),
        "{status}:\n{}",
        std::fs::read_to_string(&spec.log).unwrap_or_default()
    );
}

/// A thin-provisioned disk: ext4 on a sparse image. When the backing store is full, syncs fail although the file system
/// reports free space.
struct ThinDisk(PathBuf);

impl ThinDisk {
    /// Allocates the file system's metadata and journal blocks up front, so that only data writes fail.
    fn new(dir: &Path) -> ThinDisk {
        let disk = ThinDisk(dir.to_owned());
        let made = disk.run(
            "mkdir host disk; mount -t tmpfs -o size=300m none host; truncate -s 250M host/image
             mkfs.ext4 -q -m 0 -b 4096 -J size=4 -E lazy_itable_init=0,lazy_journal_init=0 host/image; mount -o loop \
host/image disk
             dd if=/dev/zero of=disk/zeros bs=1M 2>/dev/null || true; sync -f disk; rm disk/zeros; sync -f disk
             for i in $(seq 700); do : >disk/t$((i % 7)); sync -f disk; done; rm disk/t*; sync -f disk; fstrim disk",
        );
        made.expect("this test needs permission to mount a loop device");
        disk
    }

    fn run(&self, script: &str) -> Result<(), String> {
        let output = Command::new("sh").arg("-ec").arg(script).current_dir(&self.0).output();
        let output = output.map_err(|error| error.to_string())?;
        let text = || String::from_utf8_lossy(&output.stderr).trim().to_owned();
        if output.status.success() { Ok(()) } else { Err(text()) }
    }

    /// Mounts an overlayfs on this disk, like a container's writable layer.
    fn mount_overlay(&self) {
        self.run("mkdir -p lower overlay disk/upper disk/work").expect("directories");
        self.run("mount -t overlay -o lowerdir=lower,upperdir=disk/upper,workdir=disk/work none overlay")
            .expect("overlayfs mounts");
    }

    /// Remounts the disk, which discards the page cache as a power failure would.
    fn remount(&self) {
        self.run("umount overlay || true; umount disk; mount -o loop host/image disk")
            .expect("mounts again");
    }
}

impl Drop for ThinDisk {
    fn drop(&mut self) {
        let _ = self.run("umount -l overlay disk || true; umount -l host");
    }
}

/// Data that a failed sync did not write stays in the page cache, and later syncs succeed without writing it. A
/// restarted member must not acknowledge writes on top of such data, in the WAL or the database, because the next power
/// failure removes it.
#[tokio::test]
#[ignore = "needs a loop device"]
async fn needs_loop_writes_after_a_failed_sync_survive_a_power_failure() {
    // The batch interval decides whether the WAL or the database hits the full disk first.
    for (interval, bytes, mount) in [("20s", 900_000, "disk"), ("1ms", 90_000, "disk"), ("20s", 900_000, "overlay")] {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = ThinDisk::new(dir.path());
        let mut spec = MemberSpec::new(dir.path()).with(&[&format!("--backend-batch-interval={interval}")]);
        spec.data = dir.path().join(mount).join("data");
        if mount == "overlay" {
            disk.mount_overlay();
        }
        spec.log = dir.path().join("member.log");
        let mut member = spec.start();
        let client = connect(&member.endpoint).await.expect("a connection");
        let mut acknowledged = put_until_error(&client, bytes, 3).await;
        disk.run("dd if=/dev/zero of=host/full bs=4k 2>/dev/null || true")
            .expect("fills the host");
        // Rewrites the same keys and continues. These acknowledgements are not checked, because a loop device reports
        // success for a write that its backing file took only in part.
        put_until_error(&client, bytes, 1000).await;
        assert_eq!(member.wait_for_exit(Duration::from_secs(30)).code(), Some(1));
        disk.run("rm host/full").expect("makes room");

        let member = spec.start();
        let client = connect(&member.endpoint).await.expect("a connection");
        assert_acknowledged_keys(&client, &acknowledged, bytes).await;
        for n in acknowledged.len()..acknowledged.len() + 20 {
            let key = format!("k{n}");
            call::<pb::PutResponse>(&client, PUT, &put(&key, vec![n as u8; bytes]))
                .await
                .expect("there is room again");
            acknowledged.push(key);
        }
        member.kill();
        disk.remount();
        if mount == "overlay" {
            disk.mount_overlay();
        }
        let member = spec.start();
        let client = connect(&member.endpoint).await.expect("a connection");
        assert_acknowledged_keys(&client, &acknowledged, bytes).await;
        assert!(member.terminate().success());
    }
}

/// The directory may have been created in advance, with access for the group or others.
#[test]
fn loose_data_directory_permissions_are_logged() {
    for (mode, is_logged) in [(None, false), (Some(0o700), false), (Some(0o755), true), (Some(0o710), true)] {
        let dir = tempfile::tempdir().expect("a directory");
        let spec = MemberSpec::new(dir.path());
        if let Some(mode) = mode {
            std::fs::create_dir(&spec.data).expect("a directory");
            std::fs::set_permissions(&spec.data, Permissions::from_mode(mode)).expect("its permissions");
        }
        let log = spec.start().log_text();
        assert_eq!(log.contains("check file permission"), is_logged, "mode {mode:?}: {log}");
    }
}
