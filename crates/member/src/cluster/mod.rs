//! The applied membership: members, removed IDs, the cluster version and the downgrade state.
//!
//! Only the applier changes it. Any thread may read it.

mod conf;
pub(crate) mod guards;
pub(crate) mod id;
mod member;
pub(crate) mod store;
mod version;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use api::pb::raftpb;
use api::{ClusterId, MemberId};
use parking_lot::RwLock;

pub use conf::{ChangeError, MemberChange};
pub use member::Member;
pub use store::{LoadError, load_cluster};
pub use version::Version;

/// The state of a requested downgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Downgrade {
    pub enabled: bool,
    /// Empty unless `enabled`.
    pub target_version: String,
}

/// The membership as of one applied entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub members: BTreeMap<u64, Member>,
    pub removed: BTreeSet<u64>,
    pub version: Option<Version>,
    pub downgrade: Downgrade,
    /// The value of `meta/storageVersion`; `None` if the database has none.
    pub storage_version: Option<Version>,
}

impl State {
    /// The voters and learners, in the form that Raft and snapshots use.
    pub fn conf_state(&self) -> raftpb::ConfState {
        let ids = |learners: bool| self.members.values().filter(|m| m.is_learner == learners).map(|m| m.id).collect();
        raftpb::ConfState {
            voters: ids(false),
            learners: ids(true),
            auto_leave: Some(false),
            ..raftpb::ConfState::default()
        }
    }
}

/// A shared handle to the membership.
#[derive(Clone, Debug)]
pub struct Cluster {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    cluster_id: ClusterId,
    local_id: MemberId,
    state: RwLock<State>,
    /// The request ID of the newest applied entry that set this member's own attributes.
    attributes_set_by: AtomicU64,
    max_version: std::sync::OnceLock<Version>,
    has_shadow_flag: AtomicBool,
}

impl Cluster {
    pub fn new(cluster_id: ClusterId, local_id: MemberId, state: State) -> Cluster {
        Cluster {
            inner: Arc::new(Inner {
                cluster_id,
                local_id,
                state: RwLock::new(state),
                attributes_set_by: AtomicU64::new(0),
                max_version: std::sync::OnceLock::new(),
                has_shadow_flag: AtomicBool::new(false),
            }),
        }
    }

    /// Applies `--max-cluster-version`. Call it before the member runs.
    pub fn limit_version(&self, max: Version) {
        self.inner.max_version.get_or_init(|| max);
    }

    /// Applies `--shadow`. Call it before the member runs.
    pub fn run_as_shadow(&self) {
        self.inner.has_shadow_flag.store(true, Ordering::Relaxed);
    }

    /// Whether the invariants of [`crate::shadow`] apply. A promotion ends them, because the quorum then needs a member
    /// that works fully. Until a new member has applied its own addition, it is not listed at all.
    pub fn is_shadow(&self) -> bool {
        self.inner.has_shadow_flag.load(Ordering::Relaxed)
            && self.member(self.local_id()).is_none_or(|member| member.is_learner)
    }

    /// The version with which this member takes part in choosing the cluster version.
    ///
    /// Under a limit it passes for a member of that version, which every leader respects, also etcd. It never offers less
    /// than the cluster has, because a downgrade would then neither begin nor wait for this member.
    pub fn offered_version(&self) -> Version {
        let own = api::SERVER_VERSION.parse().unwrap_or(Version::server_minor());
        let limit = self
            .inner
            .max_version
            .get()
            .map(|max| self.version().map_or(*max, |now| now.max(*max)));
        limit.filter(|limit| *limit < own.without_patch()).unwrap_or(own)
    }

    pub fn cluster_id(&self) -> ClusterId {
        self.inner.cluster_id
    }

    pub fn local_id(&self) -> MemberId {
        self.inner.local_id
    }

    /// All members, sorted by ID.
    pub fn members(&self) -> Vec<Member> {
        self.inner.state.read().members.values().cloned().collect()
    }

    pub fn member(&self, id: MemberId) -> Option<Member> {
        self.inner.state.read().members.get(&id.0).cloned()
    }

    /// The IDs of removed members, sorted. They are never reused.
    pub fn removed(&self) -> Vec<MemberId> {
        self.inner.state.read().removed.iter().copied().map(MemberId).collect()
    }

    pub fn is_removed(&self, id: MemberId) -> bool {
        self.inner.state.read().removed.contains(&id.0)
    }

    /// Whether this member is a learner.
    pub fn is_local_learner(&self) -> bool {
        let state = self.inner.state.read();
        state.members.get(&self.inner.local_id.0).is_some_and(|member| member.is_learner)
    }

    /// The cluster version; `None` until a leader has set it.
    pub fn version(&self) -> Option<Version> {
        self.inner.state.read().version
    }

    /// The version of this member's database; `None` while it has none (3.5 and older).
    pub fn storage_version(&self) -> Option<Version> {
        self.inner.state.read().storage_version
    }

    pub fn downgrade(&self) -> Downgrade {
        self.inner.state.read().downgrade.clone()
    }

    /// A consistent copy of the whole state.
    pub fn state(&self) -> State {
        self.inner.state.read().clone()
    }

    pub fn read<R>(&self, with: impl FnOnce(&State) -> R) -> R {
        with(&self.inner.state.read())
    }

    pub fn update<R>(&self, with: impl FnOnce(&mut State) -> R) -> R {
        with(&mut self.inner.state.write())
    }

    pub(crate) fn attributes_set_by(&self) -> u64 {
        self.inner.attributes_set_by.load(Ordering::Acquire)
    }

    pub(crate) fn note_attributes_set_by(&self, request: u64) {
        self.inner.attributes_set_by.store(request, Ordering::Release);
    }
}
