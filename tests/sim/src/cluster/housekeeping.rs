//! Routine operator tasks, which run during any faults: enabling authentication, recovering from NOSPACE, rolling
//! upgrades, starting and cancelling a downgrade, and setting prefix quotas.
//!
//! Each task reads its progress from the member with the highest applied index, and repeats its request until it has
//! taken effect.

use std::sync::LazyLock;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::alarm_request::AlarmAction;
use member::{Body, Version};
use prost::Message;

use super::incarnation::Incarnation;
use super::requests::{self, Request};
use super::run::Cluster;
use super::trace::NO_HOST;

/// The version of upgraded members. Cached, because it is parsed from a string and needed for every event.
static CURRENT_VERSION: LazyLock<Version> = LazyLock::new(Version::server_minor);

/// The call ID of a request for whose reply no client waits.
pub(super) const NO_CALLER: u64 = 0;

/// The progress of the run's downgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Downgrade {
    #[default]
    NotStarted,
    Started,
    Cancelled,
}

impl Cluster {
    pub(super) fn run_housekeeping(&mut self) {
        if self.options.auth_from.is_some_and(|from| self.now > from) {
            self.enable_auth();
        }
        if self.options.upgrade_from.is_some() {
            self.upgrade();
        } else if self.options.downgrade_from.is_some_and(|from| self.now > from) {
            self.downgrade();
        }
        if self.options.quota > 0 {
            self.recover_from_nospace();
        }
        if self.options.prefix_quotas && self.faults_ended_at.is_none() && self.rng.one_in(3) {
            self.set_prefix_quotas();
        }
    }

    /// Leaves the registers unlimited, because writes to them show that a member has recovered.
    fn set_prefix_quotas(&mut self) {
        let mut settings = api::quotas::Settings::default();
        for prefix in ["u/", "u/1", "lease/", "lease/1"] {
            let limits = api::quotas::Limits {
                bytes: Some(self.rng.between(8, 80)),
                keys: Some(self.rng.between(1, 8)),
                warn: self.rng.one_in(6),
            };
            if !self.rng.one_in(4) {
                settings.0.insert(prefix.into(), limits);
            }
        }
        let put = pb::PutRequest {
            key: api::quotas::KEY.into(),
            value: settings.encode().into(),
            ..Default::default()
        };
        // The same value again would look like a write that took effect twice.
        if self.quota_settings.insert(put.value.clone()) {
            self.propose(vec![(Body::Put, put.encode_to_vec())]);
        }
    }

    /// Proposes the requests through one random member.
    fn propose(&mut self, requests: Vec<(Body, Vec<u8>)>) {
        let via = self.rng.below(self.hosts.len() as u64) as usize;
        for (body, raw) in requests {
            self.with_member(via, None, |incarnation, out| {
                incarnation.request(NO_CALLER, Request::Propose { body, raw }, out)
            });
        }
    }

    fn enable_auth(&mut self) {
        let Some(auth) = self.most_advanced().map(|incarnation| incarnation.parts.auth.clone()) else {
            return;
        };
        if auth.is_enabled() {
            return;
        }
        let root = || "root".to_owned();
        let user = pb::AuthUserAddRequest {
            name: root(),
            options: Some(api::pb::authpb::UserAddOptions { no_password: true }),
            ..Default::default()
        };
        let grant = pb::AuthUserGrantRoleRequest {
            user: root(),
            role: root(),
        };
        self.trace.mark(
            self.now,
            NO_HOST,
            "enabling authentication is requested",
            [auth.revision(), 0, 0, 0],
        );
        self.propose(vec![
            (Body::AuthUserAdd, user.encode_to_vec()),
            (Body::AuthRoleAdd, pb::AuthRoleAddRequest { name: root() }.encode_to_vec()),
            (Body::AuthUserGrantRole, grant.encode_to_vec()),
            (Body::AuthEnable, pb::AuthEnableRequest {}.encode_to_vec()),
        ]);
        self.reach("authentication was enabled");
    }

    /// The lowest version of all members, or `None` if one of them is down.
    pub(super) fn lowest_version(&self) -> Option<Version> {
        let current = *CURRENT_VERSION;
        let mut members = self.hosts.iter().filter(|host| host.is_member);
        let is_old =
            members.try_fold(false, |is_old, host| host.incarnation.as_ref().map(|_| is_old || host.is_old))?;
        Some(if is_old {
            Version::new(current.major, current.minor - 1, 0)
        } else {
            current
        })
    }

    /// Upgrades one member at a time, while all are healthy. The cluster version rises after the last one.
    fn upgrade(&mut self) {
        if self.options.upgrade_from.is_none_or(|from| self.now < from) || !self.all_members_ready() {
            return;
        }
        if let Some(host) = self.hosts.iter().position(|host| host.is_member && host.is_old) {
            self.trace.mark(self.now, host, "is upgraded", [0; 4]);
            self.hosts[host].is_old = false;
            self.restart_cleanly(host);
        } else if self.most_advanced().and_then(|incarnation| incarnation.parts.cluster.version())
            == Some(Version::server_minor())
        {
            self.reach("the cluster's version was raised");
            self.options.upgrade_from = None;
        }
    }

    /// Enables a downgrade, and cancels it before any member is replaced.
    fn downgrade(&mut self) {
        let cluster = self.most_advanced().map(|incarnation| incarnation.parts.cluster.clone());
        let Some((cluster, version)) = cluster.and_then(|cluster| cluster.version().map(|version| (cluster, version)))
        else {
            return;
        };
        let target = match (self.downgrade, cluster.downgrade().enabled) {
            (Downgrade::NotStarted, true) => {
                self.downgrade = Downgrade::Started;
                return;
            }
            // The cluster version has not reached the members' version yet.
            (Downgrade::NotStarted, false) if version < Version::server_minor() => return,
            (Downgrade::NotStarted, false) => Some(Version::new(version.major, version.minor - 1, 0)),
            (Downgrade::Started, true) => None,
            (Downgrade::Started, false) => {
                self.reach("a downgrade was cancelled");
                self.downgrade = Downgrade::Cancelled;
                return;
            }
            (Downgrade::Cancelled, _) => return,
        };
        self.trace.mark(
            self.now,
            NO_HOST,
            "a downgrade request is sent: enable {}",
            [u64::from(target.is_some()), 0, 0, 0],
        );
        self.propose(vec![(Body::DowngradeInfoSet, member::set_downgrade(target))]);
    }

    /// Recovers from a NOSPACE alarm: compacts, defragments, and disarms the alarm once the databases have shrunk.
    fn recover_from_nospace(&mut self) {
        // Use a member's revision: clients may have seen higher ones before a disk rollback.
        let state = |incarnation: &Incarnation| {
            (
                incarnation.parts.alarms.list(pb::AlarmType::Nospace),
                incarnation.parts.store.revision(),
            )
        };
        let Some((alarms, newest)) = self.most_advanced().map(state) else {
            return;
        };
        if alarms.is_empty() {
            if std::mem::take(&mut self.was_full) {
                self.reach("a NOSPACE alarm was disarmed after space was reclaimed");
            }
            return;
        }
        self.was_full = true;
        self.reach("a database was full");
        let Request::Propose { body, raw } = requests::compact(newest, true) else {
            return;
        };
        self.propose(vec![(body, raw)]);
        for host in 0..self.hosts.len() {
            self.defragment(host);
        }
        let quota = self.options.quota;
        let mut running = self.hosts.iter().filter_map(|host| host.incarnation.as_ref());
        if running.any(|incarnation| incarnation.parts.backend.size() * 10 > quota * 8) {
            return;
        }
        let disarm = |alarm: &pb::AlarmMember| pb::AlarmRequest {
            action: AlarmAction::Deactivate as i32,
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        self.trace.mark(
            self.now,
            NO_HOST,
            "disarming alarms is requested: {}",
            [alarms.len() as u64, 0, 0, 0],
        );
        self.propose(alarms.iter().map(|alarm| (Body::Alarm, disarm(alarm).encode_to_vec())).collect());
    }
}
