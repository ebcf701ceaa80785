//! The table of all request kinds in a Raft entry. The types and their methods are generated from it.
//! `auth/permit.rs` has the permission of each kind.

use std::sync::LazyLock;

pub use api::Body;
use api::Layout;
use api::pb::etcdserverpb as pb;
use api::pb::membershippb::{ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest};
use api::wire::decode;
use bytes::Bytes;
use prost::{DecodeError, Message};

use super::short::{always, never, short_txn};
use crate::quota::{free, lease_cost, put_cost, txn_cost};

macro_rules! kinds {
    (
        $($kind:ident($message:ty) $reach:ident $cost:ident $short:ident;)*
        @auth
        $($auth:ident($auth_message:ty);)*
    ) => {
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

        /// The bytes that enter the Raft log for a request: `raw` itself if that is its canonical encoding.
        pub(crate) fn canonical(body: Body, raw: Bytes) -> Result<Bytes, DecodeError> {
            static LAYOUTS: LazyLock<Vec<Layout>> =
                LazyLock::new(|| vec![$(Layout::of::<$message>(),)* $(Layout::of::<$auth_message>(),)*]);
            if LAYOUTS[body.index()].is_canonical(&raw) {
                return Ok(raw);
            }
            Ok(Bytes::from(match body {
                $(Body::$kind => decode::<$message>(raw)?.encode_to_vec(),)*
                $(Body::$auth => decode::<$auth_message>(raw)?.encode_to_vec(),)*
            }))
        }

        #[cfg(test)]
        pub(crate) fn message_name(body: Body) -> String {
            use prost::Name;
            match body {
                $(Body::$kind => <$message>::full_name(),)*
                $(Body::$auth => <$auth_message>::full_name(),)*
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
        }
    };
}

/// Whether a request affects keys and leases, or the cluster's own state.
#[derive(PartialEq)]
enum Reach {
    Data,
    Cluster,
}

kinds! {
    // kind and message; what it affects; cost; whether it is short
    ClusterVersionSet(ClusterVersionSetRequest)           Cluster free       never;
    ClusterMemberAttrSet(ClusterMemberAttrSetRequest)     Cluster free       never;
    DowngradeInfoSet(DowngradeInfoSetRequest)             Cluster free       never;
    DowngradeVersionTest(pb::DowngradeVersionTestRequest) Cluster free       never;
    Range(pb::RangeRequest)                               Data    free       never;
    Put(pb::PutRequest)                                   Data    put_cost   always;
    DeleteRange(pb::DeleteRangeRequest)                   Data    free       never;
    Txn(pb::TxnRequest)                                   Data    txn_cost   short_txn;
    Compaction(pb::CompactionRequest)                     Data    free       never;
    LeaseGrant(pb::LeaseGrantRequest)                     Data    lease_cost never;
    LeaseRevoke(pb::LeaseRevokeRequest)                   Data    free       never;
    LeaseCheckpoint(pb::LeaseCheckpointRequest)           Cluster free       never;
    Alarm(pb::AlarmRequest)                               Cluster free       never;
    @auth
    // kind and message
    Authenticate(pb::InternalAuthenticateRequest);
    AuthEnable(pb::AuthEnableRequest);
    AuthDisable(pb::AuthDisableRequest);
    AuthStatus(pb::AuthStatusRequest);
    AuthUserAdd(pb::AuthUserAddRequest);
    AuthUserDelete(pb::AuthUserDeleteRequest);
    AuthUserChangePassword(pb::AuthUserChangePasswordRequest);
    AuthUserGrantRole(pb::AuthUserGrantRoleRequest);
    AuthUserGet(pb::AuthUserGetRequest);
    AuthUserRevokeRole(pb::AuthUserRevokeRoleRequest);
    AuthRoleAdd(pb::AuthRoleAddRequest);
    AuthRoleGrantPermission(pb::AuthRoleGrantPermissionRequest);
    AuthRoleGet(pb::AuthRoleGetRequest);
    AuthRoleRevokePermission(pb::AuthRoleRevokePermissionRequest);
    AuthRoleDelete(pb::AuthRoleDeleteRequest);
    AuthUserList(pb::AuthUserListRequest);
    AuthRoleList(pb::AuthRoleListRequest);
}
