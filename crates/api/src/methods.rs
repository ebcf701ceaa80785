//! The table of all gRPC methods, those of etcd 3.7.4 and our own, for routing and metrics. A test compares it with
//! etcd's.

use crate::Body;

/// Selects the handler of a gRPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Range,
    RangeStream,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    MemberList,
    MemberAdd,
    MemberPromote,
    MemberRemove,
    MemberUpdate,
    MoveLeader,
    Downgrade,
    Status,
    Alarm,
    Defragment,
    Hash,
    HashKv,
    Snapshot,
    Authenticate,
    UserAdd,
    UserChangePassword,
    /// Any other auth method. Each is proposed to Raft as this kind of request.
    Auth(Body),
    HealthCheck,
    HealthList,
    HealthWatch,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
    Lock,
    Unlock,
    BackupStatus,
    BackupSnapshot,
    Report,
    Traffic,
    Space,
    Quotas,
    Metrics,
}

/// The streaming type of a gRPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Unary,
    ServerStream,
    BidiStream,
}

impl Shape {
    /// As go-grpc-middleware names it.
    pub fn label(self) -> &'static str {
        match self {
            Shape::Unary => "unary",
            Shape::ServerStream => "server_stream",
            Shape::BidiStream => "bidi_stream",
        }
    }

    pub fn streaming(self) -> bool {
        self != Shape::Unary
    }
}

/// One row of [`METHODS`].
#[derive(Clone, Copy, Debug)]
pub struct MethodEntry {
    pub service: &'static str,
    pub name: &'static str,
    pub method: Method,
    pub shape: Shape,
}

impl MethodEntry {
    /// Whether its metrics are exported as zero before its first call. etcd omits the services that it registers late.
    pub fn counted_from_start(&self) -> bool {
        self.service != ELECTION && self.service != LOCK && !self.is_own()
    }

    /// Whether it is a Quorate extension, which etcd lacks.
    pub(crate) fn is_own(&self) -> bool {
        self.service.starts_with("quorate.")
    }
}

const fn unary(service: &'static str, name: &'static str, method: Method) -> MethodEntry {
    MethodEntry {
        service,
        name,
        method,
        shape: Shape::Unary,
    }
}

const fn server(service: &'static str, name: &'static str, method: Method) -> MethodEntry {
    MethodEntry {
        service,
        name,
        method,
        shape: Shape::ServerStream,
    }
}

const fn bidi(service: &'static str, name: &'static str, method: Method) -> MethodEntry {
    MethodEntry {
        service,
        name,
        method,
        shape: Shape::BidiStream,
    }
}

const KV: &str = "etcdserverpb.KV";
const WATCH: &str = "etcdserverpb.Watch";
const LEASE: &str = "etcdserverpb.Lease";
const CLUSTER: &str = "etcdserverpb.Cluster";
const MAINTENANCE: &str = "etcdserverpb.Maintenance";
const AUTH: &str = "etcdserverpb.Auth";
const HEALTH: &str = "grpc.health.v1.Health";
const ELECTION: &str = "v3electionpb.Election";
const LOCK: &str = "v3lockpb.Lock";
const BACKUP: &str = "quorate.v1.Backup";
const DIAGNOSTICS: &str = "quorate.v1.Diagnostics";

/// All methods. A method's index here is its number.
pub const METHODS: &[MethodEntry] = &[
    // The most frequent methods come first, because the lookup is a linear search.
    unary(KV, "Range", Method::Range),
    unary(KV, "Put", Method::Put),
    unary(KV, "Txn", Method::Txn),
    unary(KV, "DeleteRange", Method::DeleteRange),
    unary(KV, "Compact", Method::Compact),
    server(KV, "RangeStream", Method::RangeStream),
    bidi(WATCH, "Watch", Method::Watch),
    unary(LEASE, "LeaseGrant", Method::LeaseGrant),
    bidi(LEASE, "LeaseKeepAlive", Method::LeaseKeepAlive),
    unary(LEASE, "LeaseRevoke", Method::LeaseRevoke),
    unary(LEASE, "LeaseTimeToLive", Method::LeaseTimeToLive),
    unary(LEASE, "LeaseLeases", Method::LeaseLeases),
    unary(CLUSTER, "MemberList", Method::MemberList),
    unary(CLUSTER, "MemberAdd", Method::MemberAdd),
    unary(CLUSTER, "MemberPromote", Method::MemberPromote),
    unary(CLUSTER, "MemberRemove", Method::MemberRemove),
    unary(CLUSTER, "MemberUpdate", Method::MemberUpdate),
    unary(MAINTENANCE, "Status", Method::Status),
    unary(MAINTENANCE, "Alarm", Method::Alarm),
    unary(MAINTENANCE, "Defragment", Method::Defragment),
    unary(MAINTENANCE, "Hash", Method::Hash),
    unary(MAINTENANCE, "HashKV", Method::HashKv),
    server(MAINTENANCE, "Snapshot", Method::Snapshot),
    unary(MAINTENANCE, "Downgrade", Method::Downgrade),
    unary(MAINTENANCE, "MoveLeader", Method::MoveLeader),
    unary(HEALTH, "Check", Method::HealthCheck),
    unary(HEALTH, "List", Method::HealthList),
    server(HEALTH, "Watch", Method::HealthWatch),
    unary(AUTH, "AuthDisable", Method::Auth(Body::AuthDisable)),
    unary(AUTH, "AuthEnable", Method::Auth(Body::AuthEnable)),
    unary(AUTH, "AuthStatus", Method::Auth(Body::AuthStatus)),
    unary(AUTH, "Authenticate", Method::Authenticate),
    unary(AUTH, "RoleAdd", Method::Auth(Body::AuthRoleAdd)),
    unary(AUTH, "RoleDelete", Method::Auth(Body::AuthRoleDelete)),
    unary(AUTH, "RoleGet", Method::Auth(Body::AuthRoleGet)),
    unary(AUTH, "RoleGrantPermission", Method::Auth(Body::AuthRoleGrantPermission)),
    unary(AUTH, "RoleList", Method::Auth(Body::AuthRoleList)),
    unary(AUTH, "RoleRevokePermission", Method::Auth(Body::AuthRoleRevokePermission)),
    unary(AUTH, "UserAdd", Method::UserAdd),
    unary(AUTH, "UserChangePassword", Method::UserChangePassword),
    unary(AUTH, "UserDelete", Method::Auth(Body::AuthUserDelete)),
    unary(AUTH, "UserGet", Method::Auth(Body::AuthUserGet)),
    unary(AUTH, "UserGrantRole", Method::Auth(Body::AuthUserGrantRole)),
    unary(AUTH, "UserList", Method::Auth(Body::AuthUserList)),
    unary(AUTH, "UserRevokeRole", Method::Auth(Body::AuthUserRevokeRole)),
    unary(ELECTION, "Campaign", Method::Campaign),
    unary(ELECTION, "Leader", Method::Leader),
    server(ELECTION, "Observe", Method::Observe),
    unary(ELECTION, "Proclaim", Method::Proclaim),
    unary(ELECTION, "Resign", Method::Resign),
    unary(LOCK, "Lock", Method::Lock),
    unary(LOCK, "Unlock", Method::Unlock),
    unary(BACKUP, "Status", Method::BackupStatus),
    unary(BACKUP, "Snapshot", Method::BackupSnapshot),
    unary(DIAGNOSTICS, "Report", Method::Report),
    unary(DIAGNOSTICS, "Traffic", Method::Traffic),
    unary(DIAGNOSTICS, "Space", Method::Space),
    unary(DIAGNOSTICS, "Quotas", Method::Quotas),
    unary(DIAGNOSTICS, "Metrics", Method::Metrics),
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_table_matches_etcds_services() {
        let table = include_str!("../../../tests/data/contract/grpc-services.tsv");
        let mut lines = table.lines();
        let header: Vec<&str> = lines.next().expect("a header row").split('\t').collect();
        let column = |name: &str| header.iter().position(|cell| *cell == name).expect("a column");
        let (path, shape, zero_initialized) = (
            column("grpc_path"),
            column("streaming"),
            column("zero_initialised_in_grpc_server_metrics"),
        );
        let expected: BTreeSet<(String, String, bool)> = lines
            .map(|line| {
                let cells: Vec<&str> = line.split('\t').collect();
                (cells[path].to_owned(), cells[shape].to_owned(), cells[zero_initialized] == "yes")
            })
            .collect();
        let ours: BTreeSet<(String, String, bool)> = METHODS
            .iter()
            .map(|m| {
                let path = format!("/{}/{}", m.service, m.name);
                (path, m.shape.label().to_owned(), m.counted_from_start())
            })
            .collect();
        assert_eq!(ours.len(), METHODS.len(), "a method is listed twice");
        assert_eq!(
            expected,
            ours.into_iter().filter(|(path, ..)| !path.starts_with("/quorate.")).collect()
        );
    }
}
