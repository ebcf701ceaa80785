//! What a call is about: the only fields of requests that reach the audit log.

use std::collections::HashSet;

use api::pb::authpb::permission;
use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::request_op::Request as Op;
use api::pb::etcdserverpb::response_op::Response as OpResponse;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::{Method, MethodEntry};
use bytes::Bytes;
use member::{AuthRequest, Body, Operation, Request, Response};
use prost::Message;

use crate::json::Fields;

/// Further operations go on another line, because log shippers drop lines of more than 32 KiB by default.
const OPERATIONS_BYTES: usize = 8 << 10;

/// Holds no part of the request's buffer, which may be large.
#[derive(Clone, Default)]
pub(crate) struct Subject {
    pub key: Vec<u8>,
    pub range_end: Vec<u8>,
    pub details: Fields,
    /// The elements of `ops` and of `compares`, per line.
    pub operations: Vec<Fields>,
    pub comparisons: Vec<Fields>,
}

pub(crate) fn op(entry: &'static MethodEntry) -> &'static str {
    match entry.method {
        Method::BackupStatus => "BackupStatus",
        Method::BackupSnapshot => "BackupSnapshot",
        _ => entry.name,
    }
}

/// Whether [`Subject::of_applied`] describes this method's entries.
pub(crate) fn is_in_entry(method: Method) -> bool {
    use Method::*;
    matches!(method, Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke)
}

/// The request of a call on keys or leases, with a watch as a range. `None` for other calls, and if it is malformed.
pub fn key_request(method: Method, message: &Bytes) -> Option<Request> {
    let body = match method {
        Method::Range | Method::RangeStream => Body::Range,
        Method::Put => Body::Put,
        Method::DeleteRange => Body::DeleteRange,
        Method::Txn => api::check_depth(message).ok().map(|()| Body::Txn)?,
        Method::LeaseGrant => Body::LeaseGrant,
        Method::LeaseRevoke => Body::LeaseRevoke,
        Method::Watch => {
            let RequestUnion::CreateRequest(create) = read::<pb::WatchRequest>(message).request_union? else {
                return None;
            };
            return Some(Request::Range(pb::RangeRequest {
                key: create.key,
                range_end: create.range_end,
                ..pb::RangeRequest::default()
            }));
        }
        _ => return None,
    };
    Request::read(body, message.clone()).ok()
}

/// The user name of a login. After a failure it is truncated at a colon, because with `--password`, etcdctl sends all
/// of `--user NAME:PASSWORD` as the name.
pub(crate) fn login_name(message: &Bytes, has_failed: bool) -> String {
    let name = read::<pb::AuthenticateRequest>(message).name;
    match name.split_once(':') {
        Some((name, _)) if has_failed => format!("{name}:..."),
        _ => name,
    }
}

/// A malformed request has failed, and its record has the error.
fn read<M: Message + prost::Name + Default>(message: &Bytes) -> M {
    api::wire::decode(message.clone()).unwrap_or_default()
}

impl Subject {
    /// Describes a call without an applied entry. A transaction lists all of its branches, unless it is known which one
    /// ran.
    pub(crate) fn of_call(method: Method, message: &Bytes, succeeded: Option<bool>) -> Subject {
        let mut subject = Subject::default();
        match (key_request(method, message), succeeded) {
            (Some(Request::Txn(txn)), Some(succeeded)) => {
                let response = pb::TxnResponse {
                    succeeded,
                    ..pb::TxnResponse::default()
                };
                subject.describe_branch(&txn, &response);
            }
            (Some(request), _) => subject = Subject::of_applied(&request, None, &[]),
            (None, _) => match method {
                Method::Auth(body) => subject.describe_auth(body, message),
                Method::UserAdd => subject.describe_auth(Body::AuthUserAdd, message),
                Method::UserChangePassword => subject.describe_auth(Body::AuthUserChangePassword, message),
                _ => subject.describe_other(method, message),
            },
        }
        subject
    }

    pub(crate) fn of_applied(request: &Request, response: Option<&Response>, revoked_keys: &[Bytes]) -> Subject {
        let mut subject = Subject::default();
        match (request, response) {
            (Request::Range(range), _) => {
                subject.set_range((&range.key, &range.range_end));
                describe_read_revision(&mut subject.details, range);
            }
            (Request::Put(put), _) => {
                subject.set_range((&put.key, &[]));
                describe_lease(&mut subject.details, put.lease);
            }
            (Request::DeleteRange(delete), _) => {
                subject.set_range((&delete.key, &delete.range_end));
                if let Some(Response::DeleteRange(response)) = response {
                    subject.details.number("deleted", response.deleted);
                }
            }
            (Request::Txn(txn), Some(Response::Txn(response))) => subject.describe_branch(txn, response),
            (Request::Txn(txn), _) => {
                let mut operations = Vec::new();
                request.each_operation(&mut |operation| operations.push((operation, None)));
                subject.describe_operations(txn, &operations);
            }
            (Request::LeaseGrant(grant), _) => {
                _ = describe_lease(&mut subject.details, grant.id).number("ttl", grant.ttl)
            }
            (Request::LeaseRevoke(revoke), _) => subject.describe_revocation(revoke.id, revoked_keys),
            _ => {}
        }
        subject
    }

    fn set_range(&mut self, (key, range_end): (&[u8], &[u8])) {
        (self.key, self.range_end) = (key.to_vec(), range_end.to_vec());
    }

    fn describe_revocation(&mut self, lease: i64, keys: &[Bytes]) {
        self.key = keys.first().map(|key| key.to_vec()).unwrap_or_default();
        describe_lease(&mut self.details, lease).number("deleted", keys.len());
        self.operations.push(Fields::default());
        for key in keys {
            open_element(&mut self.operations, "DeleteRange", (key, &[])).close("},");
        }
    }

    fn describe_branch(&mut self, txn: &pb::TxnRequest, response: &pb::TxnResponse) {
        self.details.text("branch", if response.succeeded { "success" } else { "failure" });
        let mut operations = Vec::new();
        collect_branch(txn, response, &mut operations);
        self.describe_operations(txn, &operations);
    }

    /// The record's own key is that of the first write, else of the first read, else of the first comparison.
    fn describe_operations(&mut self, txn: &pb::TxnRequest, operations: &[(Operation<'_>, Option<i64>)]) {
        let write = operations.iter().find(|(operation, _)| !matches!(operation, Operation::Range(_)));
        let compared = txn.compare.first().map(|compare| (&compare.key[..], &compare.range_end[..]));
        let first = write.or(operations.first()).map(|(operation, _)| operation.range());
        self.set_range(first.or(compared).unwrap_or_default());
        self.operations.push(Fields::default());
        for (operation, deleted) in operations {
            let (op, lease) = match operation {
                Operation::Range(_) => ("Range", 0),
                Operation::Put(put) => ("Put", put.lease),
                Operation::Delete(_) => ("DeleteRange", 0),
            };
            let fields = describe_lease(open_element(&mut self.operations, op, operation.range()), lease);
            if let Operation::Range(range) = operation {
                describe_read_revision(fields, range);
            }
            if let Some(deleted) = deleted {
                fields.number("deleted", deleted);
            }
            fields.close("},");
        }
        // A comparison reveals something of its key, too.
        let mut named: HashSet<_> = operations.iter().map(|(operation, _)| operation.range()).collect();
        each_comparison(txn, &mut |range| {
            if named.insert(range) {
                open_element(&mut self.comparisons, "Compare", range).close("},");
            }
        });
    }

    fn describe_other(&mut self, method: Method, message: &Bytes) {
        let fields = &mut self.details;
        match method {
            Method::Compact => fields.number("compact_revision", read::<pb::CompactionRequest>(message).revision),
            Method::LeaseKeepAlive => describe_lease(fields, read::<pb::LeaseKeepAliveRequest>(message).id),
            Method::LeaseTimeToLive => describe_lease(fields, read::<pb::LeaseTimeToLiveRequest>(message).id),
            Method::MemberAdd => {
                let add: pb::MemberAddRequest = read(message);
                describe_urls(fields, &add.peer_ur_ls).number("learner", add.is_learner)
            }
            Method::MemberUpdate => {
                let update: pb::MemberUpdateRequest = read(message);
                describe_urls(fields.id("target_member", update.id), &update.peer_ur_ls)
            }
            Method::MemberRemove => fields.id("target_member", read::<pb::MemberRemoveRequest>(message).id),
            Method::MemberPromote => fields.id("target_member", read::<pb::MemberPromoteRequest>(message).id),
            Method::MoveLeader => fields.id("target_member", read::<pb::MoveLeaderRequest>(message).target_id),
            Method::Alarm => {
                let alarm: pb::AlarmRequest = read(message);
                fields
                    .text("action", alarm.action().as_str_name())
                    .text("alarm", alarm.alarm().as_str_name());
                fields.id("target_member", alarm.member_id)
            }
            Method::Downgrade => {
                let downgrade: pb::DowngradeRequest = read(message);
                fields
                    .text("action", downgrade.action().as_str_name())
                    .text("version", &downgrade.version)
            }
            _ => fields,
        };
    }

    fn describe_auth(&mut self, body: Body, message: &Bytes) {
        use AuthRequest::*;
        let Ok(Request::Auth(request)) = Request::read(body, message.clone()) else {
            return;
        };
        let (user, role) = match request {
            AuthUserAdd(add) => (Some(add.name), None),
            AuthUserDelete(delete) => (Some(delete.name), None),
            AuthUserChangePassword(change) => (Some(change.name), None),
            AuthUserGet(get) => (Some(get.name), None),
            AuthUserGrantRole(grant) => (Some(grant.user), Some(grant.role)),
            AuthUserRevokeRole(revoke) => (Some(revoke.name), Some(revoke.role)),
            AuthRoleAdd(add) => (None, Some(add.name)),
            AuthRoleDelete(delete) => (None, Some(delete.role)),
            AuthRoleGet(get) => (None, Some(get.role)),
            AuthRoleGrantPermission(grant) => {
                let permission = grant.perm.unwrap_or_default();
                self.set_range((&permission.key, &permission.range_end));
                let kind = permission::Type::try_from(permission.perm_type);
                self.details.text("permission", kind.map_or("UNKNOWN", |kind| kind.as_str_name()));
                (None, Some(grant.name))
            }
            AuthRoleRevokePermission(revoke) => {
                self.set_range((&revoke.key, &revoke.range_end));
                (None, Some(revoke.role))
            }
            Authenticate(_) | AuthEnable(_) | AuthDisable(_) | AuthStatus(_) | AuthUserList(_) | AuthRoleList(_) => {
                return;
            }
        };
        for (name, value) in [("target_user", user), ("role", role)] {
            value.map(|value| self.details.text(name, value));
        }
    }
}

/// The operations that ran, each delete with its number of keys.
fn collect_branch<'r>(
    txn: &'r pb::TxnRequest,
    response: &pb::TxnResponse,
    into: &mut Vec<(Operation<'r>, Option<i64>)>,
) {
    let branch = if response.succeeded { &txn.success } else { &txn.failure };
    let mut responses = response.responses.iter().map(|response| response.response.as_ref());
    for op in branch.iter().filter_map(|op| op.request.as_ref()) {
        match (op, responses.next().flatten()) {
            (Op::RequestTxn(nested), Some(OpResponse::ResponseTxn(response))) => {
                nested.enter(|nested| response.enter(|response| collect_branch(nested, response, into)));
            }
            (Op::RequestDeleteRange(delete), Some(OpResponse::ResponseDeleteRange(response))) => {
                into.push((Operation::Delete(delete), Some(response.deleted)));
            }
            _ => into.extend(Operation::of(op).map(|operation| (operation, None))),
        }
    }
}

fn open_element<'l>(lines: &'l mut Vec<Fields>, op: &str, (key, range_end): (&[u8], &[u8])) -> &'l mut Fields {
    if lines.last().is_none_or(|line| line.0.len() >= OPERATIONS_BYTES) {
        lines.push(Fields::default());
    }
    let line = lines.last_mut().expect("there is a line");
    line.raw("{").text("op", op).text("key", key).text("range_end", range_end)
}

/// The key and range end of each comparison, in all branches.
pub(crate) fn each_comparison<'r>(txn: &'r pb::TxnRequest, visit: &mut impl FnMut((&'r [u8], &'r [u8]))) {
    txn.compare.iter().for_each(|compare| visit((&compare.key, &compare.range_end)));
    for op in txn.success.iter().chain(&txn.failure) {
        if let Some(Op::RequestTxn(nested)) = &op.request {
            nested.enter(|nested| each_comparison(nested, visit));
        }
    }
}

fn describe_read_revision(fields: &mut Fields, range: &pb::RangeRequest) {
    if range.revision > 0 {
        fields.number("read_revision", range.revision);
    }
}

/// Removes URL credentials from an error's text, which can quote a URL.
pub(crate) fn without_credentials(text: &str) -> String {
    match (text.find("://"), text.rfind('@')) {
        (Some(scheme), Some(at)) if scheme < at => format!("{}{}", &text[..scheme + 3], &text[at + 1..]),
        _ => text.to_owned(),
    }
}

fn describe_lease(fields: &mut Fields, lease: i64) -> &mut Fields {
    if lease == 0 {
        fields
    } else {
        fields.plain("lease", format_args!("{lease:016x}"))
    }
}

/// Adds the peer URLs, without credentials.
fn describe_urls<'f>(fields: &'f mut Fields, urls: &[String]) -> &'f mut Fields {
    let redact = |url: &String| match url.rsplit_once('@') {
        Some((before, host)) => format!("{}{host}", before.find("://").map_or("", |end| &before[..end + 3])),
        None => url.clone(),
    };
    fields.text("peer_urls", urls.iter().map(redact).collect::<Vec<_>>().join(","))
}
