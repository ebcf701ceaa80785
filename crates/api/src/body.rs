//! The kinds of request that a Raft entry can carry. `member` defines how each is decoded, checked and applied.

macro_rules! bodies {
    ($($field:literal $kind:ident $metric:literal;)*) => {
        /// The kind of request in an entry. Its value is the field number in `InternalRaftRequest`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u32)]
        pub enum Body {
            $($kind = $field,)*
        }

        impl Body {
            /// All kinds, in the order in which etcd looks for them in an entry.
            pub const ALL: &[Body] = &[$(Body::$kind,)*];

            /// The kind with this field number, if this version knows it.
            pub fn of_field(field: u32) -> Option<Body> {
                match field {
                    $($field => Some(Body::$kind),)*
                    _ => None,
                }
            }

            /// Its index in [`Body::ALL`].
            pub fn index(self) -> usize {
                enum Index {
                    $($kind,)*
                }
                match self {
                    $(Body::$kind => Index::$kind as usize,)*
                }
            }

            /// The `op` label in etcd's apply metrics.
            pub fn metric(self) -> &'static str {
                match self {
                    $(Body::$kind => $metric,)*
                }
            }
        }
    };
}

bodies! {
    1300 ClusterVersionSet        "ClusterVersionSet";
    1301 ClusterMemberAttrSet     "ClusterMemberAttrSet";
    1302 DowngradeInfoSet         "DowngradeInfoSet";
    9900 DowngradeVersionTest     "DowngradeVersionTest";
       3 Range                    "Range";
       4 Put                      "Put";
       5 DeleteRange              "DeleteRange";
       6 Txn                      "Txn";
       7 Compaction               "Compaction";
       8 LeaseGrant               "LeaseGrant";
       9 LeaseRevoke              "LeaseRevoke";
      11 LeaseCheckpoint          "LeaseCheckpoint";
      10 Alarm                    "Alarm";
    1012 Authenticate             "Authenticate";
    1000 AuthEnable               "AuthEnable";
    1011 AuthDisable              "AuthDisable";
    1013 AuthStatus               "unknown";
    1100 AuthUserAdd              "AuthUserAdd";
    1101 AuthUserDelete           "AuthUserDelete";
    1103 AuthUserChangePassword   "AuthUserChangePassword";
    1104 AuthUserGrantRole        "AuthUserGrantRole";
    1102 AuthUserGet              "AuthUserGet";
    1105 AuthUserRevokeRole       "AuthUserRevokeRole";
    1200 AuthRoleAdd              "AuthRoleAdd";
    1203 AuthRoleGrantPermission  "AuthRoleGrantPermission";
    1202 AuthRoleGet              "AuthRoleGet";
    1204 AuthRoleRevokePermission "AuthRoleRevokePermission";
    1201 AuthRoleDelete           "AuthRoleDelete";
    1106 AuthUserList             "AuthUserList";
    1107 AuthRoleList             "AuthRoleList";
}
