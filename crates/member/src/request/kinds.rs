//! The table of all request kinds in a Raft entry. Each row holds everything that is specific to one kind, and the
//! types and their methods are generated from it.

use std::sync::LazyLock;

use api::Error;
use api::canonical::Layout;
use api::pb::etcdserverpb as pb;
use api::pb::membershippb::{ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest};
use api::wire::decode;
use bytes::Bytes;
use prost::{DecodeError, Message};

use super::short::{always, never, short_txn};
use crate::auth::Permit;
use crate::lessor::Lessor;
use crate::quota::{free, lease_cost, put_cost, txn_cost};

macro_rules! kinds {
    (
        $($field:literal $kind:ident($message:ty) $metric:literal $reach:ident $cost:ident $short:ident $may:expr;)*
        auth:
        $($auth_field:literal $auth:ident($auth_message:ty) $auth_metric:literal $auth_may:expr;)*
    ) => {
        /// The kind of request in an entry. Its value is the field number in `InternalRaftRequest`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u32)]
        pub enum Body {
            $($kind = $field,)*
            $($auth = $auth_field,)*
        }

        /// A request as the applier dispatches it.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Request {
            /// An entry without a request, which only advances the consistent index.
            Nothing,
            $($kind($message),)*
            Auth(AuthRequest),
        }

        /// A request on users, roles or authentication.
        #[derive(Clone, Debug, PartialEq)]
        pub enum AuthRequest {
            $($auth($auth_message),)*
        }

        impl Body {
            /// All kinds, in the order in which etcd looks for them in an entry.
            pub const ALL: &[Body] = &[$(Body::$kind,)* $(Body::$auth,)*];

            /// The kind with this field number, if this version knows it.
            pub fn of_field(field: u32) -> Option<Body> {
                match field {
                    $($field => Some(Body::$kind),)*
                    $($auth_field => Some(Body::$auth),)*
                    _ => None,
                }
            }

            /// Its index in [`Body::ALL`].
            pub fn place(self) -> usize {
                enum Place {
                    $($kind,)*
                    $($auth,)*
                }
                match self {
                    $(Body::$kind => Place::$kind as usize,)*
                    $(Body::$auth => Place::$auth as usize,)*
                }
            }

            /// The bytes that enter the Raft log for a request: `raw` itself if that is its canonical encoding.
            pub(crate) fn canonical(self, raw: Bytes) -> Result<Bytes, DecodeError> {
                static LAYOUTS: LazyLock<Vec<Layout>> =
                    LazyLock::new(|| vec![$(Layout::of::<$message>(),)* $(Layout::of::<$auth_message>(),)*]);
                if LAYOUTS[self.place()].is_canonical(&raw) {
                    return Ok(raw);
                }
                Ok(Bytes::from(match self {
                    $(Body::$kind => decode::<$message>(raw)?.encode_to_vec(),)*
                    $(Body::$auth => decode::<$auth_message>(raw)?.encode_to_vec(),)*
                }))
            }

            #[cfg(test)]
            pub fn message(self) -> String {
                use prost::Name;
                match self {
                    $(Body::$kind => <$message>::full_name(),)*
                    $(Body::$auth => <$auth_message>::full_name(),)*
                }
            }

            /// The `op` label in etcd's apply metrics.
            pub fn metric(self) -> &'static str {
                match self {
                    $(Body::$kind => $metric,)*
                    $(Body::$auth => $auth_metric,)*
                }
            }
        }

        impl Request {
            /// Decodes a request of this kind from the value of its field.
            ///
            /// # Errors
            /// The value is malformed.
            pub fn read(body: Body, value: Bytes) -> Result<Request, DecodeError> {
                Ok(match body {
                    $(Body::$kind => Request::$kind(decode(value)?),)*
                    $(Body::$auth => Request::Auth(AuthRequest::$auth(decode(value)?)),)*
                })
            }

            pub fn body(&self) -> Option<Body> {
                match self {
                    Request::Nothing => None,
                    $(Request::$kind(_) => Some(Body::$kind),)*
                    $(Request::Auth(AuthRequest::$auth(_)) => Some(Body::$auth),)*
                }
            }

            /// Whether a `CORRUPT` alarm blocks it.
            pub fn is_data(&self) -> bool {
                match self {
                    $(Request::$kind(_) => Reach::$reach == Reach::Data,)*
                    Request::Auth(_) | Request::Nothing => false,
                }
            }

            /// Its cost against the backend quota. A `NOSPACE` alarm blocks every request with a nonzero cost.
            pub fn cost(&self) -> u64 {
                match self {
                    $(Request::$kind(request) => $cost(request),)*
                    Request::Auth(_) | Request::Nothing => 0,
                }
            }

            /// Whether it touches only a few keys, and so is cheap to apply.
            pub fn is_short(&self) -> bool {
                match self {
                    $(Request::$kind(request) => $short(request),)*
                    Request::Auth(_) | Request::Nothing => false,
                }
            }

            /// Checks the caller's permissions at apply.
            pub(crate) fn permitted(&self, permit: &Permit<'_>, leases: &Lessor) -> Result<(), Error> {
                match self {
                    Request::Nothing => Ok(()),
                    $(Request::$kind(request) => $may(permit, request, leases),)*
                    $(Request::Auth(AuthRequest::$auth(request)) => $auth_may(permit, request, leases),)*
                }
            }
        }
    };
}

/// Whether a request affects keys and leases, or the cluster's own state.
#[derive(PartialEq)]
enum Reach {
    Data,
    Cluster,
}

// `Permit::anybody` marks requests that are authorized before they are proposed, or that only members propose.
kinds! {
    // field, kind and message; metric; what it affects; cost; whether it is short; permission
    1300 ClusterVersionSet(ClusterVersionSetRequest)           "ClusterVersionSet"    Cluster free       never     Permit::anybody;
    1301 ClusterMemberAttrSet(ClusterMemberAttrSetRequest)     "ClusterMemberAttrSet" Cluster free       never     Permit::anybody;
    1302 DowngradeInfoSet(DowngradeInfoSetRequest)             "DowngradeInfoSet"     Cluster free       never     Permit::anybody;
    9900 DowngradeVersionTest(pb::DowngradeVersionTestRequest) "DowngradeVersionTest" Cluster free       never     Permit::anybody;
       3 Range(pb::RangeRequest)                               "Range"                Data    free       never     Permit::range;
       4 Put(pb::PutRequest)                                   "Put"                  Data    put_cost   always    Permit::put;
       5 DeleteRange(pb::DeleteRangeRequest)                   "DeleteRange"          Data    free       never     Permit::delete;
       6 Txn(pb::TxnRequest)                                   "Txn"                  Data    txn_cost   short_txn Permit::txn;
       7 Compaction(pb::CompactionRequest)                     "Compaction"           Data    free       never     Permit::anybody;
       8 LeaseGrant(pb::LeaseGrantRequest)                     "LeaseGrant"           Data    lease_cost never     Permit::anybody;
       9 LeaseRevoke(pb::LeaseRevokeRequest)                   "LeaseRevoke"          Data    free       never     Permit::revoke;
      11 LeaseCheckpoint(pb::LeaseCheckpointRequest)           "LeaseCheckpoint"      Cluster free       never     Permit::anybody;
      10 Alarm(pb::AlarmRequest)                               "Alarm"                Cluster free       never     Permit::anybody;
    auth:
    // field, kind and message; metric; permission
    1012 Authenticate(pb::InternalAuthenticateRequest)                 "Authenticate"             Permit::anybody;
    1000 AuthEnable(pb::AuthEnableRequest)                             "AuthEnable"               Permit::root;
    1011 AuthDisable(pb::AuthDisableRequest)                           "AuthDisable"              Permit::root;
    1013 AuthStatus(pb::AuthStatusRequest)                             "unknown"                  Permit::anybody;
    1100 AuthUserAdd(pb::AuthUserAddRequest)                           "AuthUserAdd"              Permit::root;
    1101 AuthUserDelete(pb::AuthUserDeleteRequest)                     "AuthUserDelete"           Permit::root;
    1103 AuthUserChangePassword(pb::AuthUserChangePasswordRequest)     "AuthUserChangePassword"   Permit::root;
    1104 AuthUserGrantRole(pb::AuthUserGrantRoleRequest)               "AuthUserGrantRole"        Permit::root;
    1102 AuthUserGet(pb::AuthUserGetRequest)                           "AuthUserGet"              Permit::user;
    1105 AuthUserRevokeRole(pb::AuthUserRevokeRoleRequest)             "AuthUserRevokeRole"       Permit::root;
    1200 AuthRoleAdd(pb::AuthRoleAddRequest)                           "AuthRoleAdd"              Permit::root;
    1203 AuthRoleGrantPermission(pb::AuthRoleGrantPermissionRequest)   "AuthRoleGrantPermission"  Permit::root;
    1202 AuthRoleGet(pb::AuthRoleGetRequest)                           "AuthRoleGet"              Permit::role;
    1204 AuthRoleRevokePermission(pb::AuthRoleRevokePermissionRequest) "AuthRoleRevokePermission" Permit::root;
    1201 AuthRoleDelete(pb::AuthRoleDeleteRequest)                     "AuthRoleDelete"           Permit::root;
    1106 AuthUserList(pb::AuthUserListRequest)                         "AuthUserList"             Permit::root;
    1107 AuthRoleList(pb::AuthRoleListRequest)                         "AuthRoleList"             Permit::root;
}
