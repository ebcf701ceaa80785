//! The guards of stored data that the simulator cannot see, because they concern the real disk or the real binaries.

mod corrupt_copies;
mod io_errors;
mod member_syncs;
mod strace;
mod tool_syncs;

use std::path::Path;

use api::pb::etcdserverpb as pb;
use serde_json::{Value, json};

use testkit::cluster::{Cluster, PUT};
use testkit::member::{Member, MemberSpec};
use testkit::requests::{call, connect, http_post};
use testkit::wait::{ensure, until};

const FIRST_SEGMENT: &str = "member/wal/0000000000000000-0000000000000000.wal";
const DATABASE: &str = "member/snap/db";

/// A directory whose path has no symbolic link, so that it equals the path that strace prints for a descriptor.
fn tempdir() -> tempfile::TempDir {
    tempfile::tempdir_in(std::env::temp_dir().canonicalize().unwrap()).unwrap()
}

/// Returns the raw response, which is empty if the member has exited.
fn post(member: &Member, route: &str, request: &Value) -> String {
    http_post(&member.endpoint, &format!("/v3/{route}"), &request.to_string()).unwrap_or_default()
}

/// Puts a value of about `bytes` times `x`, and returns whether the member acknowledged it.
fn put(member: &Member, bytes: usize) -> bool {
    post(member, "kv/put", &json!({"key": "aw==", "value": "eHh4".repeat(bytes / 3)})).contains("200 OK")
}

/// Uses gRPC, because an unoptimized gateway takes most of a second to decode each megabyte.
async fn put_large(member: &Member, bytes: usize, lease: i64) -> Result<pb::PutResponse, http2::Status> {
    let request = pb::PutRequest {
        key: "k".into(),
        value: vec![b'x'; bytes].into(),
        lease,
        ..pb::PutRequest::default()
    };
    call(&connect(&member.endpoint).await.unwrap(), PUT, &request).await
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

/// Waits until a commit has written all earlier puts to the database file. It works once for each member.
async fn wait_for_commit(spec: &MemberSpec, member: &Member) {
    post(member, "kv/put", &json!({"key": "dGhlIGxhc3Qga2V5"}));
    let is_written = async || {
        let bytes = std::fs::read(spec.data.join(DATABASE)).unwrap();
        // Unlike `find`, this search is fast in an unoptimized build.
        ensure(String::from_utf8_lossy(&bytes).contains("the last key"), "no commit")
    };
    until(is_written, || member.log_text()).await;
}

fn with_backup(dir: &Path, target: &str) -> MemberSpec {
    MemberSpec::new(dir).with(&[&format!("--backup-to={}", testkit::member::backup_target(&dir.join(target)))])
}

async fn wait_for_backup(spec: &MemberSpec, member: &Member) {
    let is_recorded = async || {
        let state = std::fs::read_to_string(spec.data.join("member/backup.json")).unwrap_or_default();
        ensure(state.contains("\"history\""), "the member has recorded no history")
    };
    until(is_recorded, || member.log_text()).await;
    until(
        async || back_up_now(member).await.map_err(|status| status.message),
        || member.log_text(),
    )
    .await;
}

async fn back_up_now(member: &Member) -> Result<api::pb::quorate::BackupStatusResponse, http2::Status> {
    let client = connect(&member.endpoint).await.unwrap();
    call(&client, "/quorate.v1.Backup/Snapshot", &api::pb::quorate::BackupSnapshotRequest {}).await
}

/// A cluster whose member 2 is stopped, and so far behind that it needs a snapshot.
async fn with_lagging_member(dir: &Path) -> Cluster {
    let mut cluster = Cluster::start_with(dir, None, &[("snapshot-count", "10"), ("snapshot-catchup-entries", "5")]);
    cluster.put(2, "key", "old").await;
    cluster.members[2].take().unwrap().terminate();
    for _ in 0..150 {
        cluster.put(0, "key", "new").await;
    }
    cluster
}
