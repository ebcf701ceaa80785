//! Carries out [`member::nospace`] while this member's NOSPACE alarm is raised.

use std::sync::Arc;
use std::time::Duration;

use api::pb::etcdserverpb::{AlarmType, CompactionRequest};
use api::{Error, Status};
use member::nospace::{Recovery, recovery};
use member::propose::Body;

use crate::log::{self, error_field, field};
use crate::node::{Node, encode, store_error};
use crate::threads::Client;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Between two attempts that cannot help: each may scan all data.
const BACKOFF: Duration = Duration::from_secs(10);

pub async fn recover(node: Arc<Node>, auto_defrag: bool) {
    // The revision at which there was too much live data. Only a deletion changes that.
    let mut hopeless_at = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let is_full =
            node.alarms.is_raised(node.member_id, AlarmType::Nospace) && !node.quota.has_room(node.backend.size());
        if is_full
            && hopeless_at != Some(node.store.revision())
            && let Err(error) = step(&node, auto_defrag, &mut hopeless_at).await
        {
            log::warn("failed to compact the full database; retrying", &[error_field(&error.message)]);
        }
    }
}

async fn step(node: &Node, auto_defrag: bool, hopeless_at: &mut Option<i64>) -> Result<(), Status> {
    // Another member may have proposed a compaction already: the size has to show its effect.
    node.read_index().await?;
    let compacted = node.store.compact_revision();
    if compacted > 0 {
        node.compacted(compacted).await?;
    }
    let current = node.store.revision();
    let (store, quota) = (node.store.clone(), node.quota);
    let decided = node.pools.scans.run(Client::Itself, move || recovery(&store, quota)).await?;
    if node.store.compact_revision() != compacted {
        return Ok(());
    }
    let sizes = [
        field("current-db-size-in-use-bytes", node.backend.size_in_use()),
        field("quota-size-bytes", quota.bytes()),
    ];
    match decided.map_err(store_error)? {
        Recovery::Compact(revision) => {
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
        Recovery::NotKubernetes => {}
        Recovery::Defragment if auto_defrag => node.defragment().await?,
        Recovery::Defragment => log::warn("database is full but has free pages; run etcdctl defrag", &sizes),
        Recovery::TooMuchLiveData => {
            *hopeless_at = Some(current);
            log::warn(
                "database is full of live data; delete objects or raise --quota-backend-bytes",
                &sizes,
            );
        }
    }
    tokio::time::sleep(BACKOFF).await;
    Ok(())
}
