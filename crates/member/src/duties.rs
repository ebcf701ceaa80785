//! The proposals that a member makes on its own: its attributes, the cluster version, revocations of expired leases,
//! and lease checkpoints.
//!
//! The driver steps this about every 500 ms, and right after each `Effect::BecameLeader`, because a new leader must
//! start the lease timers. The driver submits the proposals, and no caller waits for their results.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::LeaseId;
use api::pb::etcdserverpb::{LeaseCheckpointRequest, LeaseRevokeRequest, RequestHeader};
use api::pb::membershippb::{
    Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest,
};
use prost::Message;

use crate::auth::{Auth, AuthInfo};
use crate::cluster::{Cluster, Downgrade, Version};
use crate::entry::{EntryKind, Proposal, ProposalId};
use crate::lessor::Lessor;
use crate::limits::{
    LEASE_CHECKPOINT_BATCH, LEASE_SCAN_INTERVAL, LEASE_SCAN_LIMIT, REVOKED_KEYS_PER_BATCH, VERSION_INTERVAL,
};
use crate::progress::Progress;
use crate::propose::{Body, RequestIds, wrap_request};

#[derive(Clone, Debug)]
pub struct DutiesConfig {
    /// The member's `--name`.
    pub name: String,
    /// The member's advertised client URLs.
    pub client_urls: Vec<String>,
    /// How long to wait for the attributes to be applied before they are proposed again: the request timeout.
    pub retry: Duration,
    /// The election timeout, by which a new leader extends every lease.
    pub election: Duration,
    /// The current time. The attributes are due then.
    pub started: Duration,
}

/// The state machine for a member's own proposals.
#[derive(Debug)]
pub struct Duties {
    config: DutiesConfig,
    cluster: Cluster,
    lessor: Lessor,
    auth: Auth,
    ids: Arc<RequestIds>,
    progress: Arc<Progress>,
    /// The IDs of the requests that carry this process's attributes. The member is ready once one of them is applied.
    published_by: Vec<u64>,
    publish_at: Duration,
    version_at: Duration,
    version_monitor: VersionMonitor,
    scan_at: Duration,
    /// Expired leases whose revocation is not proposed yet, each after the number of its keys.
    expired: BTreeSet<(usize, i64)>,
    /// The last lease of the revocations in flight.
    revoking: Option<LeaseId>,
    /// The term of the previous step.
    term: api::Term,
}

impl Duties {
    pub fn new(
        config: DutiesConfig,
        cluster: Cluster,
        lessor: Lessor,
        auth: Auth,
        ids: Arc<RequestIds>,
        progress: Arc<Progress>,
    ) -> Duties {
        Duties {
            publish_at: config.started,
            version_at: config.started,
            version_monitor: VersionMonitor::default(),
            scan_at: config.started,
            expired: BTreeSet::new(),
            revoking: None,
            term: progress.term(),
            config,
            cluster,
            lessor,
            auth,
            ids,
            progress,
            published_by: Vec::new(),
        }
    }

    /// Starts or stops the lease timers. Returns whether this member leads and has applied an entry of its term: before
    /// that it can renew no lease, so none may expire.
    pub(crate) fn follow_leadership(&mut self, now: Duration) -> bool {
        let term = self.progress.term();
        let leads = self.progress.leader() == self.cluster.local_id().0 && self.progress.applied_term() == term;
        // While the applier was stalled, another member may have led and renewed leases.
        let is_new_term = std::mem::replace(&mut self.term, term) != term;
        if leads != self.lessor.is_primary() || leads && is_new_term {
            if leads {
                self.lessor.promote(now, self.config.election);
                self.version_at = now;
            } else {
                self.lessor.demote();
            }
        }
        leads
    }

    /// Adds what is due to `proposals`.
    pub fn step(&mut self, now: Duration, proposals: &mut Vec<Proposal>) {
        let leads = self.follow_leadership(now);
        if now >= self.publish_at && !self.is_published() && !self.cluster.is_removed(self.cluster.local_id()) {
            world::fail::point("beforePublishing");
            self.publish_at = now + self.config.retry;
            let id = self.publish(proposals);
            self.published_by.push(id);
        }
        if !leads {
            self.expired.clear();
            return;
        }
        let first = proposals.len();
        if now >= self.version_at {
            self.version_at = now + VERSION_INTERVAL;
            self.update_cluster_version(proposals);
        }
        if now >= self.scan_at {
            self.scan_at = now + LEASE_SCAN_INTERVAL;
            self.scan_leases(now, proposals);
        } else if self.can_revoke_more(now) {
            self.revoke_batch(now, proposals);
        }
        proposals[first..].iter_mut().for_each(|proposal| proposal.of_leader = true);
    }

    /// Whether expired leases wait only for the next [`Duties::step`]. Ask after each applied batch.
    pub(crate) fn can_revoke_more(&self, now: Duration) -> bool {
        !self.expired.is_empty() && self.revoking.is_none_or(|lease| self.lessor.expired_keys(lease, now).is_none())
    }

    /// Call it after a snapshot install. The snapshot may cover the entry with this member's attributes, which is then
    /// never applied here, so they are proposed again at once. If this member already leads, the next step starts the
    /// timers of the restored leases.
    pub(crate) fn restored(&mut self, now: Duration) {
        self.publish_at = now;
        self.lessor.demote();
    }

    /// Whether this member's attributes are applied. Only then is it ready to serve clients.
    pub fn is_published(&self) -> bool {
        self.published_by.contains(&self.cluster.attributes_set_by())
    }

    fn publish(&self, proposals: &mut Vec<Proposal>) -> u64 {
        let request = ClusterMemberAttrSetRequest {
            member_id: self.cluster.local_id().0,
            member_attributes: Some(Attributes {
                name: self.config.name.clone(),
                client_urls: self.config.client_urls.clone(),
            }),
        };
        self.propose(Body::ClusterMemberAttrSet, &request.encode_to_vec(), proposals)
    }

    /// Sets the cluster version of a single-member cluster. With more members, the driver queries their versions and
    /// proposes what [`VersionMonitor`] decides.
    fn update_cluster_version(&mut self, proposals: &mut Vec<Proposal>) {
        let decided = self
            .version_monitor
            .poll(Some(self.cluster.offered_version().without_patch()), &self.cluster);
        if let Some(version) = decided.filter(|_| self.cluster.read(|state| state.members.len() <= 1)) {
            self.propose(Body::ClusterVersionSet, &set_version(version), proposals);
        }
    }

    /// A new leader starts every TTL again, so one TTL later all of Kubernetes' Events expire at once. Writes queue after
    /// their revocations, so a batch has only a few thousand deletes, and the next one follows when those are applied.
    /// The smallest leases go first, because another client may be waiting for a lock that one of them holds.
    fn revoke_batch(&mut self, now: Duration, proposals: &mut Vec<Proposal>) {
        let mut keys = 0;
        while keys < REVOKED_KEYS_PER_BATCH
            && let Some((_, id)) = self.expired.pop_first()
        {
            // While it waited, the lease may have been revoked and granted again, or restarted by an election.
            let Some(count) = self.lessor.begin_revocation(LeaseId(id), now) else {
                continue;
            };
            (keys, self.revoking) = (keys + count, Some(LeaseId(id)));
            // As root, because the revocation deletes the lease's keys.
            let (root, request) = (self.auth.internal_auth_info(), LeaseRevokeRequest { id });
            self.propose_as(root, Body::LeaseRevoke, &request.encode_to_vec(), proposals);
        }
    }

    fn scan_leases(&mut self, now: Duration, proposals: &mut Vec<Proposal>) {
        for lease in self.lessor.expired(now, LEASE_SCAN_LIMIT) {
            self.expired
                .extend(self.lessor.expired_keys(lease, now).map(|keys| (keys, lease.0)));
        }
        // Also while a batch is in flight, which may have been lost.
        self.revoke_batch(now, proposals);
        let checkpoints = self.lessor.due_checkpoints(now, LEASE_CHECKPOINT_BATCH);
        if !checkpoints.is_empty() {
            let request = LeaseCheckpointRequest { checkpoints };
            self.propose(Body::LeaseCheckpoint, &request.encode_to_vec(), proposals);
        }
    }

    fn propose(&self, body: Body, request: &[u8], proposals: &mut Vec<Proposal>) -> u64 {
        self.propose_as(AuthInfo::default(), body, request, proposals)
    }

    fn propose_as(&self, caller: AuthInfo, body: Body, request: &[u8], proposals: &mut Vec<Proposal>) -> u64 {
        let id = self.ids.next();
        let header = RequestHeader {
            id,
            username: caller.username,
            auth_revision: caller.revision,
        };
        proposals.push(Proposal {
            id: ProposalId(id),
            kind: EntryKind::Normal,
            data: wrap_request(&header, body, request),
            of_leader: false,
        });
        id
    }
}

/// The cluster version until the versions of all members are known.
const MIN_CLUSTER_VERSION: Version = Version::new(3, 0, 0);

/// The encoded request that sets the cluster version.
pub fn set_version(version: Version) -> Vec<u8> {
    ClusterVersionSetRequest { ver: version.to_string() }.encode_to_vec()
}

/// The encoded request that enables a downgrade to `target`, or cancels it for `None`.
pub fn set_downgrade(target: Option<Version>) -> Vec<u8> {
    let request = DowngradeInfoSetRequest {
        enabled: target.is_some(),
        ver: target.map(|target| target.to_string()).unwrap_or_default(),
    };
    request.encode_to_vec()
}

/// Decides the cluster version from periodic polls of the members' versions.
#[derive(Debug, Default)]
pub struct VersionMonitor {
    /// The downgrade state at the previous poll.
    downgrade: Downgrade,
}

impl VersionMonitor {
    /// Returns the new cluster version, if it should change. A downgrade takes effect only at the second poll that sees
    /// it, so a prompt cancellation changes nothing, whatever the timing of the polls.
    pub fn poll(&mut self, lowest: Option<Version>, cluster: &Cluster) -> Option<Version> {
        let (version, downgrade) = cluster.read(|state| (state.version, state.downgrade.clone()));
        let is_new = downgrade.enabled && downgrade != self.downgrade;
        let decided = decide_cluster_version(lowest, version, &downgrade);
        self.downgrade = downgrade;
        decided.filter(|_| !is_new)
    }
}

/// The new cluster version, if it should change. It rises to `lowest`, the lowest member version with patch 0, which is
/// `None` while a member is unreachable. In a downgrade it drops by one minor version, if all members can follow.
fn decide_cluster_version(lowest: Option<Version>, cluster: Option<Version>, downgrade: &Downgrade) -> Option<Version> {
    let Some(cluster) = cluster else {
        return Some(lowest.unwrap_or(MIN_CLUSTER_VERSION));
    };
    let lowest = lowest?;
    if !downgrade.enabled {
        return (lowest > cluster).then_some(lowest);
    }
    let target = downgrade.target_version.parse::<Version>().ok()?.without_patch();
    let one_above = Version::new(target.major, target.minor.saturating_add(1), 0);
    (cluster.same_minor(one_above) && lowest.same_minor(one_above)).then_some(target)
}

/// Whether a downgrade is complete: every member runs the target version.
pub fn is_downgraded(members: &[Version], downgrade: &Downgrade) -> bool {
    let target = downgrade.target_version.parse::<Version>();
    downgrade.enabled && target.is_ok_and(|target| members.iter().all(|version| version.same_minor(target)))
}

#[cfg(test)]
mod tests {
    use api::{ClusterId, MemberId};
    use backend::Batch;
    use backend::schema::StoredAuth;

    use super::*;
    use crate::lessor::{LeaseWriter, LessorConfig};
    use crate::request::{self, Request};

    fn duties() -> (Duties, Lessor, Arc<Progress>) {
        let config = DutiesConfig {
            name: "one".to_owned(),
            client_urls: Vec::new(),
            retry: Duration::from_secs(7),
            election: Duration::from_secs(1),
            started: Duration::ZERO,
        };
        let member = MemberId(1);
        let lessor = Lessor::new(LessorConfig {
            min_ttl_seconds: 1,
            checkpoints: false,
            revoke_retry: Duration::from_secs(3),
        });
        let progress = Arc::new(Progress::default());
        let duties = Duties::new(
            config,
            Cluster::new(ClusterId(1), member, crate::cluster::State::default()),
            lessor.clone(),
            Auth::new(StoredAuth::default(), Duration::from_secs(300)),
            Arc::new(RequestIds::new(member, 0)),
            progress.clone(),
        );
        (duties, lessor, progress)
    }

    #[test]
    fn a_limit_holds_the_cluster_version_but_does_not_lower_it() {
        let minor = |minor| Some(Version::new(3, minor, 0));
        for (limit, current, decided) in [
            (None, minor(5), minor(7)),
            (minor(5), None, minor(5)),
            (minor(5), minor(5), None),
            (minor(6), minor(5), minor(6)),
            (minor(5), minor(6), None),
            (minor(5), minor(7), None),
        ] {
            let cluster = duties().0.cluster;
            cluster.update(|state| state.version = current);
            limit.into_iter().for_each(|limit| cluster.limit_version(limit));
            let offered = Some(cluster.offered_version().without_patch());
            assert_eq!(VersionMonitor::default().poll(offered, &cluster), decided, "{limit:?} {current:?}");
            assert!(offered >= current);
        }
    }

    /// A leader with 20 leases that expire at 6 s. Eight of them make a batch.
    fn with_large_leases() -> (Duties, LeaseWriter) {
        use mvcc::LeaseSink;
        let (mut duties, lessor, progress) = duties();
        let mut writer = LeaseWriter::new(lessor);
        for id in (1..=20).map(LeaseId) {
            writer.grant(id, 5, Duration::ZERO, &mut Batch::new()).unwrap();
            (0..REVOKED_KEYS_PER_BATCH / 8).for_each(|key| writer.attach(id, &format!("{}/{key}", id.0).into()));
        }
        progress.set_leader(1);
        duties.step(Duration::ZERO, &mut Vec::new());
        (duties, writer)
    }

    fn revocations(duties: &mut Duties, now: Duration) -> Vec<i64> {
        let mut proposals = Vec::new();
        duties.step(now, &mut proposals);
        let revoked = |proposal: Proposal| match request::decode_request(proposal.data).unwrap().request {
            Request::LeaseRevoke(request) => Some(request.id),
            _ => None,
        };
        proposals.into_iter().filter_map(revoked).collect()
    }

    #[test]
    fn leases_with_many_keys_expire_in_batches_that_follow_each_other_at_once() {
        let ((mut duties, mut writer), now) = (with_large_leases(), Duration::from_secs(10));
        for ids in [1..=8, 9..=16, 17..=20] {
            assert_eq!(revocations(&mut duties, now), Vec::from_iter(ids.clone()));
            for id in ids {
                assert!(!duties.can_revoke_more(now) && revocations(&mut duties, now).is_empty());
                writer.revoke(LeaseId(id), &mut Batch::new()).unwrap();
            }
            assert_eq!(duties.can_revoke_more(now), !writer.lessor().is_empty());
        }
    }

    #[test]
    fn a_small_lease_overtakes_those_that_wait_and_a_lease_that_was_granted_again_stays() {
        let ((mut duties, mut writer), now) = (with_large_leases(), Duration::from_secs(10));
        revocations(&mut duties, now);
        writer.grant(LeaseId(99), 1, now, &mut Batch::new()).unwrap();
        writer.revoke(LeaseId(9), &mut Batch::new()).unwrap();
        writer.grant(LeaseId(9), 60, now, &mut Batch::new()).unwrap();
        assert_eq!(
            revocations(&mut duties, now + Duration::from_secs(1)),
            [99, 10, 11, 12, 13, 14, 15, 16, 17]
        );
    }

    /// A client could grant the same ID again between two revocations, and the second would delete its new lease.
    #[test]
    fn a_revocation_that_waited_is_not_repeated_while_it_is_in_flight() {
        let ((mut duties, mut writer), found) = (with_large_leases(), Duration::from_secs(10));
        let retry = found + Duration::from_secs(3);
        for id in revocations(&mut duties, found) {
            writer.revoke(LeaseId(id), &mut Batch::new()).unwrap();
        }
        assert_eq!(revocations(&mut duties, retry - LEASE_SCAN_INTERVAL), Vec::from_iter(9..=16));
        assert_eq!(revocations(&mut duties, retry), Vec::from_iter(17..=20));
        // A proposal can be lost.
        assert_eq!(revocations(&mut duties, retry + (retry - found)), Vec::from_iter(9..=16));
    }

    /// A member can be elected while a snapshot waits to be installed.
    #[test]
    fn leases_from_a_snapshot_expire_under_the_current_leader() {
        let (mut duties, lessor, progress) = duties();
        progress.set_leader(1);
        duties.step(Duration::ZERO, &mut Vec::new());
        let stored = api::pb::leasepb::Lease {
            id: 7,
            ttl: 2,
            remaining_ttl: 0,
        };
        LeaseWriter::new(lessor.clone()).restore(stored);
        duties.restored(Duration::from_secs(1));
        duties.step(Duration::from_secs(1), &mut Vec::new());
        let left = |now| {
            lessor
                .lookup(LeaseId(7), Duration::from_secs(now), false)
                .map(|lease| lease.remaining)
        };
        assert_eq!(left(1), Ok(3), "the TTL plus an election timeout");
        assert_eq!(lessor.expired(Duration::from_secs(5), 10), [LeaseId(7)]);
    }

    #[test]
    fn a_new_leader_counts_lease_time_only_from_its_first_applied_entry() {
        let (mut duties, lessor, progress) = duties();
        let stored = api::pb::leasepb::Lease {
            id: 7,
            ttl: 5,
            remaining_ttl: 0,
        };
        LeaseWriter::new(lessor.clone()).restore(stored);
        progress.set_term(api::Term(2));
        progress.set_leader(1);
        duties.step(Duration::ZERO, &mut Vec::new());
        progress.set_applied(api::RaftIndex(9), api::Term(2), 1, api::RaftIndex(9));
        duties.step(Duration::from_secs(60), &mut Vec::new());
        let left = lessor.lookup(LeaseId(7), Duration::from_secs(60), false);
        assert_eq!(left.map(|lease| lease.remaining), Ok(6));
    }

    #[test]
    fn attributes_are_proposed_again_after_a_snapshot() {
        let (mut duties, ..) = duties();
        let proposed_at = |duties: &mut Duties, millis| {
            let mut proposals = Vec::new();
            duties.step(Duration::from_millis(millis), &mut proposals);
            proposals.len()
        };
        assert_eq!(proposed_at(&mut duties, 0), 1);
        assert_eq!(proposed_at(&mut duties, 500), 0, "the first may still be in flight");
        duties.restored(Duration::from_millis(500));
        assert_eq!(proposed_at(&mut duties, 500), 1);
        assert_eq!(proposed_at(&mut duties, 1000), 0);
    }

    #[test]
    fn the_cluster_version_follows_upgrades_and_downgrades() {
        let v = |minor| Version::new(3, minor, 0);
        let none = Downgrade::default();
        let to = |minor| Downgrade {
            enabled: true,
            target_version: v(minor).to_string(),
        };
        assert_eq!(decide_cluster_version(Some(v(7)), None, &none), Some(v(7)));
        assert_eq!(decide_cluster_version(Some(v(7)), Some(v(7)), &none), None);
        assert_eq!(decide_cluster_version(Some(v(7)), Some(v(5)), &none), Some(v(7)));
        assert_eq!(decide_cluster_version(Some(v(6)), Some(v(7)), &none), None);
        assert_eq!(decide_cluster_version(Some(v(7)), Some(v(7)), &to(6)), Some(v(6)));
        assert_eq!(
            decide_cluster_version(Some(v(7)), Some(v(6)), &to(6)),
            None,
            "waits for the binaries"
        );
        assert_eq!(decide_cluster_version(Some(v(6)), Some(v(6)), &to(6)), None);
        assert_eq!(decide_cluster_version(Some(v(7)), Some(v(7)), &to(5)), None);
        assert_eq!(decide_cluster_version(None, None, &none), Some(Version::new(3, 0, 0)));
        assert_eq!(decide_cluster_version(None, Some(v(0)), &none), None, "a member did not respond");
        assert_eq!(
            decide_cluster_version(Some(v(5)), Some(v(0)), &none),
            Some(v(5)),
            "one member runs 3.5"
        );
        assert!(is_downgraded(&[v(6), Version::new(3, 6, 4)], &to(6)));
        assert!(!is_downgraded(&[v(6), v(7)], &to(6)), "one member is not downgraded yet");
        assert!(!is_downgraded(&[v(6)], &none));
    }

    #[test]
    fn a_downgrade_that_is_cancelled_at_once_changes_nothing() {
        let v = |minor| Version::new(3, minor, 0);
        let state = crate::cluster::State {
            version: Some(v(7)),
            ..Default::default()
        };
        let cluster = Cluster::new(ClusterId(1), MemberId(1), state);
        let set = |enabled| {
            let target_version = if enabled { "3.6.0" } else { "" }.to_owned();
            cluster.update(|state| state.downgrade = Downgrade { enabled, target_version });
        };
        let mut monitor = VersionMonitor::default();
        for _ in 0..3 {
            set(true);
            assert_eq!(monitor.poll(Some(v(7)), &cluster), None, "it may still be cancelled");
            set(false);
            assert_eq!(monitor.poll(Some(v(7)), &cluster), None);
        }
        set(true);
        assert_eq!(monitor.poll(Some(v(7)), &cluster), None);
        assert_eq!(monitor.poll(Some(v(7)), &cluster), Some(v(6)));
    }
}
