//! Routine operator tasks, which run during any faults: enabling authentication, recovering from NOSPACE, rolling
//! upgrades, starting and cancelling a downgrade, and setting prefix quotas.
//!
//! Each task reads its progress from the member with the highest applied index, and repeats its request until it has
//! taken effect.

use std::sync::LazyLock;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::alarm_request::AlarmAction;
use member::cluster::Version;
use member::propose::Body;
use prost::Message;

use super::life::Life;
use super::requests::{self, Request};
use super::run::Cluster;
use super::trace::NONE;

/// The version of upgraded members. Cached, because it is parsed from a string and needed for every event.
static NEWEST: LazyLock<Version> = LazyLock::new(Version::server_minor);

/// The call ID of a request for whose reply no client waits.
pub(super) const NOBODY: u64 = 0;

/// The progress of the run's downgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Downgrade {
    #[default]
    Wanted,
    Begun,
    Cancelled,
}

impl Cluster {
    pub(super) fn keep_house(&mut self) {
        if self.options.auth_from.is_some_and(|from| self.now > from) {
            self.switch_authentication_on();
        }
        if self.options.upgrade_from.is_some() {
            self.upgrade();
        } else if self.options.downgrade_from.is_some_and(|from| self.now > from) {
            self.downgrade();
        }
        if self.options.quota > 0 {
            self.make_room();
        }
        if self.options.prefix_quotas && self.calm_since.is_none() && self.chance.one_in(3) {
            self.set_prefix_quotas();
        }
    }

    /// Leaves the registers unlimited, because writes to them show that a member has recovered.
    fn set_prefix_quotas(&mut self) {
        let mut settings = quotas::Settings::default();
        for prefix in ["u/", "u/1", "lease/", "lease/1"] {
            let limits = quotas::Limits {
                bytes: Some(self.chance.between(8, 80)),
                keys: Some(self.chance.between(1, 8)),
                warn: self.chance.one_in(6),
            };
            if !self.chance.one_in(4) {
                settings.0.insert(prefix.into(), limits);
            }
        }
        let put = pb::PutRequest {
            key: quotas::KEY.into(),
            value: settings.encode().into(),
            ..Default::default()
        };
        self.propose(vec![(Body::Put, put.encode_to_vec())]);
    }

    /// Proposes the requests through one random member.
    fn propose(&mut self, requests: Vec<(Body, Vec<u8>)>) {
        let through = self.chance.below(self.hosts.len() as u64) as usize;
        for (body, raw) in requests {
            self.at(through, None, |life, out| life.request(NOBODY, Request::Propose { body, raw }, out));
        }
    }

    fn switch_authentication_on(&mut self) {
        let Some(auth) = self.newest().map(|life| life.parts.auth.clone()) else {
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
        self.trace
            .mark(self.now, NONE, "authentication is to be switched on", [auth.revision(), 0, 0, 0]);
        self.propose(vec![
            (Body::AuthUserAdd, user.encode_to_vec()),
            (Body::AuthRoleAdd, pb::AuthRoleAddRequest { name: root() }.encode_to_vec()),
            (Body::AuthUserGrantRole, grant.encode_to_vec()),
            (Body::AuthEnable, pb::AuthEnableRequest {}.encode_to_vec()),
        ]);
        self.reach("authentication was switched on");
    }

    /// The lowest version of all members, or `None` if one of them is down.
    pub(super) fn lowest_version(&self) -> Option<Version> {
        let now = *NEWEST;
        let mut members = self.hosts.iter().filter(|host| host.is_member);
        let is_old = members.try_fold(false, |is_old, host| host.life.as_ref().map(|_| is_old || host.is_old))?;
        Some(if is_old { Version::new(now.major, now.minor - 1, 0) } else { now })
    }

    /// Upgrades one member at a time, while all are healthy. The cluster version rises after the last one.
    fn upgrade(&mut self) {
        if self.options.upgrade_from.is_none_or(|from| self.now < from) || !self.is_complete() {
            return;
        }
        if let Some(host) = self.hosts.iter().position(|host| host.is_member && host.is_old) {
            self.trace.mark(self.now, host, "is upgraded", [0; 4]);
            self.hosts[host].is_old = false;
            self.leave(host);
        } else if self.newest().and_then(|life| life.parts.cluster.version()) == Some(Version::server_minor()) {
            self.reach("the cluster's version was raised");
            self.options.upgrade_from = None;
        }
    }

    /// Enables a downgrade, and cancels it before any member is replaced.
    fn downgrade(&mut self) {
        let cluster = self.newest().map(|life| life.parts.cluster.clone());
        let Some((cluster, version)) = cluster.and_then(|cluster| cluster.version().map(|version| (cluster, version)))
        else {
            return;
        };
        let wanted = match (self.downgrade, cluster.downgrade().enabled) {
            (Downgrade::Wanted, true) => {
                self.downgrade = Downgrade::Begun;
                return;
            }
            // The cluster version has not reached the members' version yet.
            (Downgrade::Wanted, false) if version < Version::server_minor() => return,
            (Downgrade::Wanted, false) => Some(Version::new(version.major, version.minor - 1, 0)),
            (Downgrade::Begun, true) => None,
            (Downgrade::Begun, false) => {
                self.reach("a downgrade was cancelled");
                self.downgrade = Downgrade::Cancelled;
                return;
            }
            (Downgrade::Cancelled, _) => return,
        };
        self.trace.mark(
            self.now,
            NONE,
            "a downgrade is to begin or to end: begins {}",
            [u64::from(wanted.is_some()), 0, 0, 0],
        );
        self.propose(vec![(Body::DowngradeInfoSet, member::duties::set_downgrade(wanted))]);
    }

    /// Recovers from a NOSPACE alarm: compacts, defragments, and disarms the alarm once the databases have shrunk.
    fn make_room(&mut self) {
        // Use a member's revision: clients may have seen higher ones before a disk rollback.
        let state = |life: &Life| (life.parts.alarms.list(pb::AlarmType::Nospace), life.parts.store.revision());
        let Some((alarms, newest)) = self.newest().map(state) else { return };
        if alarms.is_empty() {
            if std::mem::take(&mut self.was_full) {
                self.reach("a full database had room again, and its alarm went");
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
        let mut lives = self.hosts.iter().filter_map(|host| host.life.as_ref());
        if lives.any(|life| life.parts.backend.size() * 10 > quota * 8) {
            return;
        }
        let off = |alarm: &pb::AlarmMember| pb::AlarmRequest {
            action: AlarmAction::Deactivate as i32,
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        self.trace
            .mark(self.now, NONE, "alarms are to go: {}", [alarms.len() as u64, 0, 0, 0]);
        self.propose(alarms.iter().map(|alarm| (Body::Alarm, off(alarm).encode_to_vec())).collect());
    }
}
