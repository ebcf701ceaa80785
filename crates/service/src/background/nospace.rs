//! Drives [`nospace_recovery`] while this member's NOSPACE alarm is raised.

use std::sync::Arc;
use std::time::Duration;

use api::pb::etcdserverpb::{AlarmType, CompactionRequest};
use api::{Error, Status};
use member::{Body, NoSpaceRecovery, nospace_recovery};
use telemetry::log::{self, error_field, field};

use crate::node::{Commits, Local, Proposer, Reads, encode, store_error};
use crate::queues::Client;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after an attempt that cannot help, because each attempt may scan all data.
const BACKOFF: Duration = Duration::from_secs(10);

/// Compacts and defragments a full database.
#[derive(Clone)]
pub(super) struct SpaceRecovery {
    pub local: Arc<Local>,
    pub reads: Arc<Reads>,
    pub proposer: Arc<Proposer>,
    pub commits: Arc<Commits>,
}

impl SpaceRecovery {
    pub(crate) async fn recover(self, auto_defrag: bool) {
        // The last step, and the revision at which it was decided.
        let mut last = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if !self.local.alarms.is_raised(self.local.member_id, AlarmType::Nospace)
                || self.local.quota.has_room(self.local.backend.size())
            {
                last = None;
            } else if last != Some((NoSpaceRecovery::TooMuchLiveData, self.local.store.revision()))
                && let Err(error) = self.step(auto_defrag, &mut last).await
            {
                log::warn("failed to compact the full database; retrying", &[error_field(&error.message)]);
            }
        }
    }

    async fn step(&self, auto_defrag: bool, last: &mut Option<(NoSpaceRecovery, i64)>) -> Result<(), Status> {
        // Another member may have proposed a compaction already: the size has to show its effect.
        self.reads.read_index().await?;
        let compacted = self.local.store.compact_revision();
        if compacted > 0 {
            self.commits.compacted(compacted).await?;
        }
        let current = self.local.store.revision();
        let is_defragmented = auto_defrag && matches!(last.take(), Some((NoSpaceRecovery::Defragment, _)));
        if is_defragmented {
            self.commits.defragment().await?;
            if self.local.quota.has_room(self.local.backend.size()) {
                return Ok(());
            }
        }
        let (store, quota) = (self.local.store.clone(), self.local.quota);
        let decided = self
            .local
            .pools
            .scans
            .run(Client::Itself, move || nospace_recovery(&store, quota, is_defragmented))
            .await?;
        if self.local.store.compact_revision() != compacted {
            return Ok(());
        }
        let sizes = [
            field("current-db-size-in-use-bytes", self.local.backend.size_in_use()),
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
                return match self.proposer.propose(Body::Compaction, &request).await {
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
}
