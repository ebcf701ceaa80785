//! The state of a running member that any thread may read. The state machines for requests and maintenance take it as
//! their input.

use std::sync::Arc;
use std::time::Duration;

use api::{ClusterId, MemberId};

use crate::alarms::Alarms;
use crate::auth::Auth;
use crate::bootstrap::Opened;
use crate::cluster::Cluster;
use crate::lessor::Lessor;
use crate::prefix_quota::PrefixQuotas;
use crate::propose::RequestIds;
use crate::quota::Quota;
use crate::stats::Progress;

/// How long the connection to another member has been up; `None` while it is down.
pub type Uptime<'a> = &'a dyn Fn(MemberId) -> Option<Duration>;

/// Shared handles to a member's state.
#[derive(Clone)]
pub struct Handles {
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    pub store: mvcc::Store,
    pub backend: backend::Backend,
    pub lessor: Lessor,
    pub cluster: Cluster,
    pub alarms: Alarms,
    pub auth: Auth,
    pub quota: Quota,
    pub prefix_quotas: PrefixQuotas,
    pub ids: Arc<RequestIds>,
    pub progress: Arc<Progress>,
}

impl Handles {
    pub fn of(opened: &Opened) -> Handles {
        Handles {
            member_id: opened.member_id,
            cluster_id: opened.cluster_id,
            store: opened.store.clone(),
            backend: opened.backend.clone(),
            lessor: opened.lessor.clone(),
            cluster: opened.cluster.clone(),
            alarms: opened.alarms.clone(),
            auth: opened.auth.clone(),
            quota: opened.quota,
            prefix_quotas: opened.applier.prefix_quotas().clone(),
            ids: opened.ids.clone(),
            progress: opened.progress.clone(),
        }
    }

    /// Whether this member believes that it is the leader.
    pub fn leads(&self) -> bool {
        self.progress.leader() == self.member_id.0
    }
}
