//! Applies cluster requests: membership changes, member attributes, the cluster version and downgrades. Also migrates
//! the storage version.

use api::pb::membershippb::{ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest};
use api::{Error, MemberId, Status};
use backend::Batch;
use backend::schema::{self, StorageVersion};

use super::{Applier, ApplyError, ApplyEvent, ApplyOutcome, Response};
use crate::cluster::{ChangeError, Downgrade, Member, MemberChange, Version, store};
use crate::entry::Committed;

impl Applier {
    /// An invalid change only advances the consistent index, and its proposer gets the error.
    pub(super) fn change_membership(
        &mut self,
        requested: &MemberChange,
        max_learners: usize,
        outcome: &mut ApplyOutcome,
    ) -> Result<Response, Status> {
        let cluster = self.parts.cluster.clone();
        let batch = self.parts.writer.batch();
        let mut before = None;
        let members = cluster.update(|state| {
            requested.check(state, max_learners)?;
            before = state.members.get(&requested.member_id()).cloned();
            match requested.apply(state) {
                Some(member) => store::put_member(batch, member),
                None => store::remove_member(batch, MemberId(requested.member_id())),
            }
            store::put_conf_state(batch, state);
            Ok(state.members.values().cloned().collect())
        });
        let members: Vec<Member> = members.map_err(|error: ChangeError| {
            outcome.facts.push(ApplyEvent::Refused(error));
            Status::from(Error::from(error))
        })?;
        outcome.facts.extend(event_for(requested, before, &members));
        outcome.conf_changes.push(requested.to_raft());
        outcome.removed_self |= matches!(requested, MemberChange::Remove(id) if *id == cluster.local_id().0);
        Ok(Response::Members(members))
    }

    pub(super) fn set_attributes(
        &mut self,
        entry: &Committed,
        id: u64,
        set: ClusterMemberAttrSetRequest,
    ) -> Result<Response, ApplyError> {
        let attributes = set.member_attributes.unwrap_or_default();
        let batch = self.parts.writer.batch();
        let known = self.parts.cluster.update(|state| match state.members.get_mut(&set.member_id) {
            Some(member) => {
                member.name = attributes.name;
                member.client_urls = attributes.client_urls;
                store::put_member(batch, member);
                true
            }
            // The member may have been removed before its attributes were applied.
            None => state.removed.contains(&set.member_id),
        });
        if !known {
            return Err(ApplyError::Entry {
                index: entry.index.0,
                problem: format!("attributes for {:x}, which was never a member", set.member_id),
            });
        }
        if set.member_id == self.parts.cluster.local_id().0 {
            self.parts.cluster.note_attributes_set_by(id);
        }
        Ok(Response::Done)
    }

    pub(super) fn set_cluster_version(
        &mut self,
        entry: &Committed,
        set: &ClusterVersionSetRequest,
        outcome: &mut ApplyOutcome,
    ) -> Result<Response, ApplyError> {
        let fail = |problem| ApplyError::Entry {
            index: entry.index.0,
            problem,
        };
        let version: Version = set.ver.parse().map_err(|e| fail(format!("cluster version: {e}")))?;
        if version.without_patch() > Version::server_minor() {
            let own = api::SERVER_VERSION;
            return Err(fail(format!(
                "the cluster is at version {version}: this server ({own}) is too old for it"
            )));
        }
        store::put_version(self.parts.writer.batch(), version);
        let before = self.parts.cluster.update(|state| state.version.replace(version));
        outcome.facts.push(ApplyEvent::Version(before, version));
        // After a downgrade, the WAL must hold no entry of the higher version after its newest snapshot.
        self.snapshot_forced |= before.is_some_and(|before| version < before);
        self.next_version_check = std::time::Duration::ZERO;
        Ok(Response::Done)
    }

    pub(super) fn set_downgrade(&mut self, set: &DowngradeInfoSetRequest) -> Response {
        let downgrade = Downgrade {
            enabled: set.enabled,
            target_version: if set.enabled { set.ver.clone() } else { String::new() },
        };
        store::put_downgrade(self.parts.writer.batch(), &downgrade);
        self.parts.cluster.update(|state| state.downgrade = downgrade);
        Response::Done
    }

    /// Migrates the database to the storage version that matches the cluster version
    /// (`docs/internals/data-directory.md#versions`). Each member does so locally, without a Raft entry.
    pub(super) fn follow_cluster_version(&mut self) -> Result<(), ApplyError> {
        let Some(cluster) = self.parts.cluster.version() else {
            return Ok(());
        };
        let target = StorageVersion {
            major: cluster.major,
            minor: cluster.minor,
        };
        // The cluster version is 3.0 until the leader has learned the versions of all members.
        if target < StorageVersion::V3_5 {
            return Ok(());
        }
        let fail = |error: backend::BackendError| ApplyError::Entry {
            index: self.last.0.0,
            problem: format!("storage version: {error}"),
        };
        let current = schema::detect(&self.parts.backend.view()).map_err(fail)?;
        if current.is_some_and(|current| target < current) {
            // The lower version must find no entry of the higher one after the WAL's newest snapshot.
            let since = *self.downgrade_seen_at.get_or_insert(self.parts.consistent_index);
            let needed = since.max(self.last_v3_6_entry);
            if needed.0 > self.parts.progress.snapshots.recorded() {
                self.snapshot_forced |= needed > self.snapshot_at;
                self.next_version_check = std::time::Duration::ZERO;
                return Ok(());
            }
        }
        self.downgrade_seen_at = None;
        let mut batch = Batch::new();
        match schema::set_storage_version(&mut batch, current, target) {
            Ok(true) => self.parts.backend.append(batch),
            Ok(false) => {}
            // The database's version cannot be detected until it has applied entries of this version. etcd also waits.
            Err(_) => return Ok(()),
        }
        self.parts
            .cluster
            .update(|state| state.storage_version = Some(Version::new(target.major, target.minor, 0)));
        Ok(())
    }
}

/// The event that reports a membership change. `before` is the member as it was before the change.
fn event_for(change: &MemberChange, before: Option<Member>, members: &[Member]) -> Option<ApplyEvent> {
    let current = || members.iter().find(|member| member.id == change.member_id()).cloned();
    match change {
        MemberChange::Add(_) => current().map(ApplyEvent::Added),
        MemberChange::Promote(id) => Some(ApplyEvent::Promoted(MemberId(*id))),
        MemberChange::Remove(_) => before.map(ApplyEvent::Removed),
        MemberChange::Update(_) => current().map(ApplyEvent::Updated),
    }
}
