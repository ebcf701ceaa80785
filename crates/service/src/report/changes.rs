//! The lines that every member logs when the membership, the cluster version, alarms or permissions change.

use api::MemberId;
use api::pb::etcdserverpb::{AlarmMember, AlarmType, InternalRaftRequest};
use compat::sizes;
use member::{ApplyEvent, Member, Version};
use prost::Message;
use telemetry::log::{self, Field, error_field, field};

use crate::node::Local;

/// Logs a change that the applier reports.
pub(crate) fn log_applied(local: &Local, fact: &ApplyEvent) {
    match fact {
        ApplyEvent::Added(member) => log_with_ids(
            local,
            "added member",
            vec![
                field("added-peer-id", member.id().to_string()),
                field("added-peer-peer-urls", &member.peer_urls[..]),
                field("added-peer-is-learner", member.is_learner),
            ],
        ),
        ApplyEvent::Promoted(id) => {
            log_with_ids(local, "promote member", vec![field("promoted-member-id", id.to_string())])
        }
        ApplyEvent::Removed(member) => log_with_ids(
            local,
            "removed member",
            vec![
                field("removed-remote-peer-id", member.id().to_string()),
                field("removed-remote-peer-urls", &member.peer_urls[..]),
                field("removed-remote-peer-is-learner", member.is_learner),
            ],
        ),
        ApplyEvent::Updated(member) => log_with_ids(
            local,
            "updated member",
            vec![
                field("updated-remote-peer-id", member.id().to_string()),
                field("updated-remote-peer-urls", &member.peer_urls[..]),
                field("updated-remote-peer-is-learner", member.is_learner),
            ],
        ),
        ApplyEvent::Refused(error) => log::error(
            "Validation on configuration change failed",
            &[field("shouldApplyV3", true), error_field(error)],
        ),
        ApplyEvent::Version(None, version) => log_with_ids(
            local,
            "set initial cluster version",
            vec![field("cluster-version", major_minor(*version))],
        ),
        ApplyEvent::Version(Some(before), version) => log_with_ids(
            local,
            "updated cluster version",
            vec![field("from", major_minor(*before)), field("to", major_minor(*version))],
        ),
        ApplyEvent::Full => log::warn(
            "message exceeded backend quota; raising alarm",
            &[
                field("quota-size-bytes", local.quota.bytes()),
                field("quota-size", sizes::text(local.quota.bytes())),
                error_field(&"etcdserver: no space"),
            ],
        ),
        ApplyEvent::Raised(alarm) => log::warn("alarm raised", &alarm_fields(alarm)),
        ApplyEvent::Lowered(alarm) => log::info("alarm disarmed", &alarm_fields(alarm)),
    }
}

/// Logs an applied Auth entry, if it changes users, roles or the auth switch.
pub(crate) fn log_auth_change(entry: &[u8]) {
    let Ok(request) = InternalRaftRequest::decode(entry) else { return };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match request {
        InternalRaftRequest { auth_enable: Some(_), .. } => log::info("enabled authentication", &[]),
        InternalRaftRequest { auth_disable: Some(_), .. } => log::info("disabled authentication", &[]),
        InternalRaftRequest {
            auth_user_add: Some(change),
            ..
        } => log::info("added a user", &[field("user-name", change.name)]),
        InternalRaftRequest {
            auth_user_delete: Some(change),
            ..
        } => log::info("deleted a user", &[field("user-name", change.name)]),
        InternalRaftRequest {
            auth_user_change_password: Some(change),
            ..
        } => log::info("changed a password of a user", &[field("user-name", change.name)]),
        InternalRaftRequest {
            auth_user_grant_role: Some(change),
            ..
        } => {
            let fields = [field("user-name", change.user), field("added-role-name", change.role)];
            log::info("granted a role to a user", &fields);
        }
        InternalRaftRequest {
            auth_user_revoke_role: Some(change),
            ..
        } => {
            let fields = [field("user-name", change.name), field("revoked-role-name", change.role)];
            log::info("revoked a role from a user", &fields);
        }
        InternalRaftRequest {
            auth_role_add: Some(change),
            ..
        } => log::info("created a role", &[field("role-name", change.name)]),
        InternalRaftRequest {
            auth_role_delete: Some(change),
            ..
        } => log::info("deleted a role", &[field("role-name", change.role)]),
        InternalRaftRequest {
            auth_role_grant_permission: Some(change),
            ..
        } => {
            let granted = change.perm.unwrap_or_default();
            let fields = [
                // etcd uses this field name, although the value is a role's name.
                field("user-name", change.name),
                field("permission-name", granted.perm_type().as_str_name()),
                field("key", text(&granted.key)),
                field("range-end", text(&granted.range_end)),
            ];
            log::info("granted/updated a permission to a user", &fields);
        }
        InternalRaftRequest {
            auth_role_revoke_permission: Some(change),
            ..
        } => {
            let fields = [
                field("role-name", change.role),
                field("key", text(&change.key)),
                field("range-end", text(&change.range_end)),
            ];
            log::info("revoked a permission on range", &fields);
        }
        // The other Auth requests change no user or role.
        _ => {}
    }
}

/// Logs the members that were loaded from the database or from a leader's snapshot.
pub(crate) fn log_recovered_members(local: &Local, members: &[Member]) {
    for member in members {
        log_with_ids(
            local,
            "recovered/added member from store",
            vec![
                field("recovered-remote-peer-id", member.id().to_string()),
                field("recovered-remote-peer-urls", &member.peer_urls[..]),
                field("recovered-remote-peer-is-learner", member.is_learner),
            ],
        );
    }
}

/// Logs that this member's name and client URLs are applied, after which it serves clients.
pub(crate) fn log_published(local: &Local) {
    let member = local.cluster.member(local.member_id).unwrap_or_default();
    let attributes = format!("{{Name:{} ClientURLs:[{}]}}", member.name, member.client_urls.join(" "));
    log::info(
        "published local member to cluster through raft",
        &[
            field("local-member-id", local.member_id.to_string()),
            field("local-member-attributes", attributes),
            field("cluster-id", local.cluster_id.to_string()),
            field("publish-timeout", local.limits.request_timeout),
        ],
    );
}

fn log_with_ids(local: &Local, message: &str, fields: Vec<Field<'_>>) {
    let mut all = vec![
        field("cluster-id", local.cluster_id.to_string()),
        field("local-member-id", local.member_id.to_string()),
    ];
    all.extend(fields);
    log::info(message, &all);
}

/// Formats a cluster version as etcd logs it.
pub(crate) fn major_minor(version: Version) -> String {
    format!("{}.{}", version.major, version.minor)
}

fn alarm_fields(alarm: &AlarmMember) -> [Field<'static>; 2] {
    let kind =
        AlarmType::try_from(alarm.alarm).map_or_else(|_| alarm.alarm.to_string(), |kind| kind.as_str_name().to_owned());
    [field("alarm", kind), field("member-id", MemberId(alarm.member_id).to_string())]
}
