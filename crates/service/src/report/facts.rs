//! The lines that every member logs when the membership, the cluster version, alarms or permissions change.

use api::MemberId;
use api::pb::etcdserverpb::{AlarmMember, AlarmType, InternalRaftRequest};
use compat::sizes;
use member::apply::Fact;
use member::cluster::{Member, Version};
use prost::Message;
use telemetry::log::{self, Field, error_field, field};

use crate::node::Node;

/// Logs a change that the applier reports.
pub fn tell(node: &Node, fact: &Fact) {
    match fact {
        Fact::Added(member) => about(
            node,
            "added member",
            vec![
                field("added-peer-id", member.id().to_string()),
                field("added-peer-peer-urls", &member.peer_urls[..]),
                field("added-peer-is-learner", member.is_learner),
            ],
        ),
        Fact::Promoted(id) => about(node, "promote member", vec![field("promoted-member-id", id.to_string())]),
        Fact::Removed(member) => about(
            node,
            "removed member",
            vec![
                field("removed-remote-peer-id", member.id().to_string()),
                field("removed-remote-peer-urls", &member.peer_urls[..]),
                field("removed-remote-peer-is-learner", member.is_learner),
            ],
        ),
        Fact::Updated(member) => about(
            node,
            "updated member",
            vec![
                field("updated-remote-peer-id", member.id().to_string()),
                field("updated-remote-peer-urls", &member.peer_urls[..]),
                field("updated-remote-peer-is-learner", member.is_learner),
            ],
        ),
        Fact::Refused(error) => log::error(
            "Validation on configuration change failed",
            &[field("shouldApplyV3", true), error_field(error)],
        ),
        Fact::Version(None, version) => {
            about(node, "set initial cluster version", vec![field("cluster-version", minor(*version))])
        }
        Fact::Version(Some(before), version) => about(
            node,
            "updated cluster version",
            vec![field("from", minor(*before)), field("to", minor(*version))],
        ),
        Fact::Full => log::warn(
            "message exceeded backend quota; raising alarm",
            &[
                field("quota-size-bytes", node.quota().bytes()),
                field("quota-size", sizes::text(node.quota().bytes())),
                error_field(&"etcdserver: no space"),
            ],
        ),
        Fact::Raised(alarm) => log::warn("alarm raised", &alarm_fields(alarm)),
        Fact::Lowered(alarm) => log::info("alarm disarmed", &alarm_fields(alarm)),
    }
}

/// Logs an applied Auth entry, if it changes users, roles or the auth switch.
pub fn tell_rights(entry: &[u8]) {
    let Ok(request) = InternalRaftRequest::decode(entry) else { return };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match request {
        InternalRaftRequest { auth_enable: Some(_), .. } => log::info("enabled authentication", &[]),
        InternalRaftRequest { auth_disable: Some(_), .. } => log::info("disabled authentication", &[]),
        InternalRaftRequest {
            auth_user_add: Some(it), ..
        } => log::info("added a user", &[field("user-name", it.name)]),
        InternalRaftRequest {
            auth_user_delete: Some(it),
            ..
        } => log::info("deleted a user", &[field("user-name", it.name)]),
        InternalRaftRequest {
            auth_user_change_password: Some(it),
            ..
        } => log::info("changed a password of a user", &[field("user-name", it.name)]),
        InternalRaftRequest {
            auth_user_grant_role: Some(it),
            ..
        } => {
            let fields = [field("user-name", it.user), field("added-role-name", it.role)];
            log::info("granted a role to a user", &fields);
        }
        InternalRaftRequest {
            auth_user_revoke_role: Some(it),
            ..
        } => {
            let fields = [field("user-name", it.name), field("revoked-role-name", it.role)];
            log::info("revoked a role from a user", &fields);
        }
        InternalRaftRequest {
            auth_role_add: Some(it), ..
        } => log::info("created a role", &[field("role-name", it.name)]),
        InternalRaftRequest {
            auth_role_delete: Some(it),
            ..
        } => log::info("deleted a role", &[field("role-name", it.role)]),
        InternalRaftRequest {
            auth_role_grant_permission: Some(it),
            ..
        } => {
            let granted = it.perm.unwrap_or_default();
            let fields = [
                // etcd uses this field name, although the value is a role's name.
                field("user-name", it.name),
                field("permission-name", granted.perm_type().as_str_name()),
                field("key", text(&granted.key)),
                field("range-end", text(&granted.range_end)),
            ];
            log::info("granted/updated a permission to a user", &fields);
        }
        InternalRaftRequest {
            auth_role_revoke_permission: Some(it),
            ..
        } => {
            let fields = [
                field("role-name", it.role),
                field("key", text(&it.key)),
                field("range-end", text(&it.range_end)),
            ];
            log::info("revoked a permission on range", &fields);
        }
        // The other Auth requests change no user or role.
        _ => {}
    }
}

/// Logs the members that were loaded from the database or from a leader's snapshot.
pub fn tell_known(node: &Node, members: &[Member]) {
    for member in members {
        about(
            node,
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
pub fn tell_published(node: &Node) {
    let own = node.cluster().member(node.member_id()).unwrap_or_default();
    let attributes = format!("{{Name:{} ClientURLs:[{}]}}", own.name, own.client_urls.join(" "));
    log::info(
        "published local member to cluster through raft",
        &[
            field("local-member-id", node.member_id().to_string()),
            field("local-member-attributes", attributes),
            field("cluster-id", node.cluster_id().to_string()),
            field("publish-timeout", node.limits().request_timeout),
        ],
    );
}

fn about(node: &Node, message: &str, fields: Vec<Field<'_>>) {
    let mut all = vec![
        field("cluster-id", node.cluster_id().to_string()),
        field("local-member-id", node.member_id().to_string()),
    ];
    all.extend(fields);
    log::info(message, &all);
}

/// Formats a cluster version as etcd logs it.
pub fn minor(version: Version) -> String {
    format!("{}.{}", version.major, version.minor)
}

fn alarm_fields(alarm: &AlarmMember) -> [Field<'static>; 2] {
    let kind =
        AlarmType::try_from(alarm.alarm).map_or_else(|_| alarm.alarm.to_string(), |kind| kind.as_str_name().to_owned());
    [field("alarm", kind), field("member-id", MemberId(alarm.member_id).to_string())]
}
