//! Which calls are recorded. Denied and administrative calls always are.

use api::Method;
use api::pb::etcdserverpb::AlarmRequest;
use api::pb::etcdserverpb::alarm_request::AlarmAction;
use bytes::Bytes;
use member::{Body, Request};
use mvcc::{KeyRange, Until};
use prost::Message as _;

/// Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Admin,
    Writes,
    All,
}

impl Level {
    pub fn parse(name: &str) -> Option<Level> {
        match name {
            "admin" => Some(Level::Admin),
            "writes" => Some(Level::Writes),
            "all" => Some(Level::All),
            _ => None,
        }
    }

    /// The lowest level that records a call; `None` if only a denial is recorded. Any transaction counts as a write.
    pub fn of(method: Method, message: &Bytes) -> Option<Level> {
        use Method::*;
        let is_alarm_list =
            || AlarmRequest::decode(message.clone()).is_ok_and(|alarm| alarm.action == AlarmAction::Get as i32);
        Some(match method {
            Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke => Level::Writes,
            Alarm if is_alarm_list() => Level::All,
            Auth(
                Body::AuthStatus | Body::AuthUserGet | Body::AuthUserList | Body::AuthRoleGet | Body::AuthRoleList,
            ) => Level::All,
            Auth(_) | Authenticate | UserAdd | UserChangePassword => Level::Admin,
            MemberAdd | MemberPromote | MemberRemove | MemberUpdate | MoveLeader | Downgrade => Level::Admin,
            Compact | Alarm | Defragment | Snapshot | BackupSnapshot => Level::Admin,
            Range | RangeStream | Watch | LeaseTimeToLive | LeaseLeases | MemberList | Status | Hash | HashKv => {
                Level::All
            }
            BackupStatus | Report | Traffic | Space | Quotas | Metrics => Level::All,
            LeaseKeepAlive | HealthCheck | HealthList | HealthWatch => return None,
            // The reads and writes that these make for the caller are recorded instead.
            Campaign | Proclaim | Leader | Observe | Resign | Lock | Unlock => return None,
        })
    }
}

#[derive(Clone, Debug)]
pub struct Policy {
    pub level: Level,
    pub excluded_identities: Vec<String>,
    /// Empty selects every key.
    pub prefixes: Vec<String>,
    pub excluded_prefixes: Vec<String>,
}

impl Policy {
    /// A caller's identity is its user, or else the common name of its certificate.
    pub fn selects_identity(&self, user: &str, certificate: &str) -> bool {
        let identity = if user.is_empty() { certificate } else { user };
        !self.excluded_identities.iter().any(|excluded| excluded == identity)
    }

    /// Whether a request names a selected key, in any branch or comparison, or names no key at all.
    pub fn selects_keys(&self, request: &Request) -> bool {
        if self.prefixes.is_empty() && self.excluded_prefixes.is_empty() {
            return true;
        }
        let mut selected = None;
        let mut visit = |(key, range_end): (&[u8], &[u8])| {
            selected = Some(selected == Some(true) || self.selects_range(KeyRange::of(key, range_end)));
        };
        request.each_operation(&mut |operation| visit(operation.range()));
        if let Request::Txn(txn) = request {
            crate::subject::each_comparison(txn, &mut visit);
        }
        selected.unwrap_or(true)
    }

    /// Whether the revocation or expiry of a lease with these keys is recorded. Without keys, an expiry changes nothing
    /// that a filter on keys could select.
    pub(crate) fn selects_revoked(&self, keys: &[Bytes], is_expiry: bool) -> bool {
        let is_unfiltered = self.prefixes.is_empty() && self.excluded_prefixes.is_empty();
        let is_quota_change = keys.iter().any(|key| key == api::quotas::KEY);
        let is_selected = match keys {
            [] => !is_expiry || is_unfiltered,
            _ => keys.iter().any(|key| self.selects_range(KeyRange::of(key, &[]))),
        };
        is_quota_change || is_selected && self.level >= Level::Writes
    }

    fn selects_range(&self, range: KeyRange<'_>) -> bool {
        let overlaps = |prefix: &String| range.from.starts_with(prefix.as_bytes()) || range.contains(prefix.as_bytes());
        (self.prefixes.is_empty() || self.prefixes.iter().any(overlaps))
            && !self.excluded_prefixes.iter().any(|prefix| is_within(range, prefix.as_bytes()))
    }
}

fn is_within(range: KeyRange<'_>, prefix: &[u8]) -> bool {
    // UTF-8 has no byte 0xff, so the prefix's own range ends at its last byte plus one.
    let is_prefix_end = |end: &[u8]| match (end.split_last(), prefix.split_last()) {
        (Some((end_last, end_rest)), Some((last, rest))) => end_rest == rest && *end_last == last + 1,
        _ => false,
    };
    range.from.starts_with(prefix)
        && match range.until {
            Until::Single => true,
            Until::Before(end) => end.starts_with(prefix) || is_prefix_end(end),
            Until::Unbounded => false,
        }
}
