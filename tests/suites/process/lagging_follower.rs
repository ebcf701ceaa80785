//! Requests to a follower that has not yet applied a change that the leader has acknowledged.

use std::path::Path;

use api::pb::etcdserverpb as pb;
use api::pb::quorate::{BackupSnapshotRequest, BackupStatusRequest, BackupStatusResponse};
use pb::downgrade_request::DowngradeAction;

use crate::peer_identity::{Caller, add_request, unstarted};
use testkit::cluster::{Cluster, MEMBER_ADD};
use testkit::ports::free_port;
use testkit::requests::gofail;
use testkit::wait::{WAIT_TIMEOUT, ensure, until};

/// Long enough for a few requests. A slower test still passes, but checks less.
pub(crate) const BRIEFLY: &str = "1*sleep(1500)";

/// A cluster of three members, with a follower that can be made to lag.
pub(crate) struct Lagging {
    pub cluster: Cluster,
    pub leader: usize,
    pub follower: usize,
    failpoints: String,
}

impl Lagging {
    pub(crate) async fn start(dir: &Path, flags: &[&str]) -> Lagging {
        let mut cluster = unstarted(dir, 3);
        let addresses = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
        for (spec, address) in cluster.specs.iter_mut().zip(&addresses) {
            spec.environment.push(("GOFAIL_HTTP".into(), address.clone()));
            let flags = flags.iter().chain(&["--strict-reconfig-check=false", "--unsafe-no-fsync"]);
            spec.arguments.as_mut().unwrap().extend(flags.map(|flag| (*flag).to_owned()));
        }
        (0..3).for_each(|index| cluster.restart(index));
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        cluster.put(follower, "key", "old").await;
        Lagging {
            cluster,
            leader,
            follower,
            failpoints: addresses[follower].clone(),
        }
    }

    /// Delays the follower's apply of the next membership change, and so of every entry after it.
    pub(crate) fn delay_next_change(&self, terms: &str) {
        gofail(&self.failpoints, "PUT", "/beforeApplyOneConfChange", terms);
    }

    /// Returns the learner's ID while the follower does not know it yet.
    pub(crate) async fn lag_behind_new_learner(&self, terms: &str) -> u64 {
        self.delay_next_change(terms);
        let added: pb::MemberAddResponse =
            self.cluster.call(self.leader, MEMBER_ADD, &add_request(free_port(), true)).await;
        added.member.unwrap().id
    }
}

#[tokio::test]
async fn a_lagging_follower_cancels_a_downgrade() {
    let dir = tempfile::tempdir().unwrap();
    let lagging = Lagging::start(dir.path(), &[]).await;
    let downgrade = async |index: usize, action: DowngradeAction| {
        let request = pb::DowngradeRequest {
            action: action as i32,
            version: "3.6".into(),
        };
        let _: pb::DowngradeResponse =
            lagging.cluster.call(index, "/etcdserverpb.Maintenance/Downgrade", &request).await;
    };
    // This waits for the cluster's version.
    downgrade(lagging.follower, DowngradeAction::Validate).await;
    lagging.lag_behind_new_learner(BRIEFLY).await;
    downgrade(lagging.leader, DowngradeAction::Enable).await;
    downgrade(lagging.follower, DowngradeAction::Cancel).await;
    let peer = Caller::of(&lagging.cluster, lagging.leader).await;
    assert_eq!(peer.send("GET /downgrade/enabled", b"").await.body, b"false");
}

async fn take_snapshot(lagging: &Lagging) -> BackupStatusResponse {
    lagging
        .cluster
        .call(lagging.follower, "/quorate.v1.Backup/Snapshot", &BackupSnapshotRequest {})
        .await
}

async fn start_with_backup(dir: &Path) -> Lagging {
    let flag = format!("--backup-to={}", testkit::member::backup_target(&dir.join("backup")));
    Lagging::start(dir, &[flag.as_str()]).await
}

#[tokio::test]
#[ignore = "long"]
async fn a_lagging_followers_backup_snapshot_has_every_acknowledged_write() {
    let dir = tempfile::tempdir().unwrap();
    let lagging = start_with_backup(dir.path()).await;
    // The first snapshot also waits until the follower has found the history.
    take_snapshot(&lagging).await;
    lagging.lag_behind_new_learner(BRIEFLY).await;
    lagging.cluster.put(lagging.leader, "key", "new").await;
    let acknowledged = lagging.cluster.status(lagging.leader).await.header.unwrap().revision;
    assert_eq!(take_snapshot(&lagging).await.snapshot_revision, acknowledged);
}

#[tokio::test]
#[ignore = "long"]
async fn a_lagging_follower_does_not_report_its_backup_as_current() {
    let dir = tempfile::tempdir().unwrap();
    let lagging = start_with_backup(dir.path()).await;
    let history = take_snapshot(&lagging).await.history;
    lagging.lag_behind_new_learner("sleep(600000)").await;
    let is_behind = async || {
        let status: BackupStatusResponse = lagging
            .cluster
            .call(lagging.follower, "/quorate.v1.Backup/Status", &BackupStatusRequest {})
            .await;
        // A member that took itself for current would disown the history, which has later entries.
        assert_eq!(status.history, history);
        ensure(status.behind_seconds > 3, "the backup counts as current")
    };
    tokio::time::timeout(WAIT_TIMEOUT / 3, until(is_behind, String::new))
        .await
        .expect("the backup falls behind");
}
