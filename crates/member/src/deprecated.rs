//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod apply {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `RequestResult`")]
    pub type Answer = crate::apply::RequestResult;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `ApplyEvent`")]
    pub use crate::apply::ApplyEvent as Fact;
}

pub mod auth {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `AuthInfo`")]
    pub type Asker = crate::auth::AuthInfo;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `AuthResponse`")]
    pub use crate::auth::AuthResponse as AuthAnswer;
}

pub mod bootstrap {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `offline`")]
    pub use crate::bootstrap::offline as at_rest;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `apply_conf_changes`")]
    pub fn carry_on(
        state: &mut crate::cluster::State,
        entries: &[api::pb::raftpb::Entry],
        applied: u64,
        max_learners: usize,
    ) -> Result<(), crate::bootstrap::OpenError> {
        crate::bootstrap::apply_conf_changes(state, entries, applied, max_learners)
    }
}

pub mod bootstrap_offline {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `OfflineApplier`")]
    pub type AtRest = crate::bootstrap::offline::OfflineApplier;
}

pub mod bootstrap_restore {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `RestoredCluster`")]
    pub type Beginning = crate::bootstrap::restore::RestoredCluster;
}

pub mod database {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `UnsupportedDatabase`")]
    pub use crate::database::UnsupportedDatabase as Unfit;
}

pub mod duties {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `VersionMonitor`")]
    pub type Agreement = crate::duties::VersionMonitor;
}

pub mod lessor {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "only Quorate's own crates need it")]
    pub mod call {
        pub use crate::lease_call::*;
    }
}

pub mod limits {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `NOSPACE_CLEAR_DELAY`")]
    pub const ALARM_OUTLIVES_ROOM: std::time::Duration = crate::limits::NOSPACE_CLEAR_DELAY;
}

pub mod removal {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `ProbeKind`")]
    pub use crate::removal::ProbeKind as Question;
}

impl crate::admission::gate::WriteGate {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `begin_wait`")]
    pub fn wait(
        &self,
        now: std::time::Duration,
        member: &crate::handles::Handles,
    ) -> crate::admission::gate::PendingWrite {
        self.begin_wait(now, member)
    }
}

impl crate::auth::Auth {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `auth_info`")]
    pub fn asker(&self, username: String) -> crate::auth::AuthInfo {
        self.auth_info(username)
    }
}

impl crate::bootstrap::Config {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `default_wal_dir`")]
    pub fn usual_wal_dir(&self) -> std::path::PathBuf {
        self.default_wal_dir()
    }
}

impl crate::cluster::MemberChange {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `apply`")]
    pub fn carry_out<'s>(&self, state: &'s mut crate::cluster::State) -> Option<&'s crate::cluster::Member> {
        self.apply(state)
    }
}

impl crate::cluster::guards::Guards<'_> {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "use `Replicator::successor`")]
    pub fn successor(&self) -> Option<api::MemberId> {
        let others = self.members.iter().filter(|member| !member.is_learner && member.id() != self.local);
        let connected = others.filter_map(|member| Some(((self.uptime)(member.id())?, member.id())));
        connected.max().map(|(_, id)| id)
    }
}

impl crate::cluster::Version {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `without_patch`")]
    pub fn whole_minor(self) -> crate::cluster::Version {
        self.without_patch()
    }
}

impl crate::duties::VersionMonitor {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `poll`")]
    pub fn look(
        &mut self,
        lowest: Option<crate::cluster::Version>,
        cluster: &crate::cluster::Cluster,
    ) -> Option<crate::cluster::Version> {
        self.poll(lowest, cluster)
    }
}
