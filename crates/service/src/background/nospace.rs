//! Drives [`member::nospace`] while this member's NOSPACE alarm is raised.

use std::sync::Arc;
use std::time::Duration;

use api::pb::etcdserverpb::{AlarmType, CompactionRequest};
use api::{Error, Status};
use member::{Body, NoSpaceRecovery, nospace_recovery};
use telemetry::log::{self, error_field, field};

use crate::node::{Node, encode, store_error};
use crate::queues::Client;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after an attempt that cannot help, because each attempt may scan all data.
const BACKOFF: Duration = Duration::from_secs(10);

pub(crate) async fn recover(node: Arc<Node>, auto_defrag: bool) {
    // The last step, and the revision at which it was decided.
    let mut last = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !node.alarms().is_raised(node.member_id(), AlarmType::Nospace)
            || node.quota().has_room(node.backend().size())
        {
            last = None;
        } else if last != Some((NoSpaceRecovery::TooMuchLiveData, node.store().revision()))
            && let Err(error) = step(&node, auto_defrag, &mut last).await
        {
            log::warn("failed to compact the full database; retrying", &[error_field(&error.message)]);
        }
    }
}

async fn step(node: &Node, auto_defrag: bool, last: &mut Option<(NoSpaceRecovery, i64)>) -> Result<(), Status> {
    // Another member may have proposed a compaction already: the size has to show its effect.
    node.read_index().await?;
    let compacted = node.store().compact_revision();
    if compacted > 0 {
        node.compacted(compacted).await?;
    }
    let current = node.store().revision();
    let is_defragmented = auto_defrag && matches!(last.take(), Some((NoSpaceRecovery::Defragment, _)));
    if is_defragmented {
        node.defragment().await?;
        if node.quota().has_room(node.backend().size()) {
            return Ok(());
        }
    }
    let (store, quota) = (node.store().clone(), *node.quota());
    let decided = node
        .pools()
        .scans
        .run(Client::Itself, move || nospace_recovery(&store, quota, is_defragmented))
        .await?;
    if node.store().compact_revision() != compacted {
        return Ok(());
    }
    let sizes = [
        field("current-db-size-in-use-bytes", node.backend().size_in_use()),
        field("quota-size-bytes", quota.bytes()),
    ];
    let decided = decided.map_err(store_error)?;
    *last = Some((decided, current));
    match decided {
        NoSpaceRecovery::Compact(revision) => {
            let revisions = [field("compact-revision", revision), field("current-revision", current)];
            log::warn(
                "database is full and Kubernetes cannot compact it; compacting the oldest history (disable with \
                 --auto-compact-on-nospace=false)",
                &[revisions, sizes].concat(),
            );
            let request = encode(&CompactionRequest { revision, physical: false });
            return match node.propose(Body::Compaction, &request).await {
                Err(error) if !error.is(Error::Compacted) => Err(error),
                _ => Ok(()),
            };
        }
        NoSpaceRecovery::NotKubernetes => {}
        // The next step begins with the defragmentation.
        NoSpaceRecovery::Defragment if auto_defrag && !is_defragmented => return Ok(()),
        NoSpaceRecovery::Defragment if auto_defrag => {}
        NoSpaceRecovery::Defragment => log::warn("database is full but has free pages; run etcdctl defrag", &sizes),
        NoSpaceRecovery::TooMuchLiveData => {
            log::warn(
                "database is full of live data; delete objects or raise --quota-backend-bytes",
                &sizes,
            );
        }
    }
    tokio::time::sleep(BACKOFF).await;
    Ok(())
}
