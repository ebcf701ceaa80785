//! Output of users, roles and permissions.

use api::pb::authpb::{Permission, permission};
use api::pb::etcdserverpb::{AuthRoleGetResponse, AuthRoleListResponse, ResponseHeader};
use compat::strconv::quote;

use super::{Fields, Printable, impl_printable};

impl_printable! {
    AuthStatusResponse AuthStatusResponse: false;
    AuthUserAddResponse AuthUserAddResponse: true;
    AuthUserGetResponse AuthUserGetResponse: false;
    AuthUserListResponse AuthUserListResponse: false;
    AuthUserDeleteResponse AuthUserDeleteResponse: true;
    AuthUserChangePasswordResponse AuthUserChangePasswordResponse: true;
    AuthUserGrantRoleResponse AuthUserGrantRoleResponse: true;
    AuthUserRevokeRoleResponse AuthUserRevokeRoleResponse: true;
    AuthRoleAddResponse AuthRoleAddResponse: true;
    AuthRoleDeleteResponse AuthRoleDeleteResponse: true;
    AuthRoleGrantPermissionResponse AuthRoleGrantPermissionResponse: true;
    AuthRoleRevokePermissionResponse AuthRoleRevokePermissionResponse: true;
}

impl Printable for AuthRoleGetResponse {
    const NAME: &'static str = "AuthRoleGetResponse";

    fn header(&self) -> Option<&ResponseHeader> {
        self.header.as_ref()
    }

    fn fields(&self, out: &mut Fields) -> bool {
        for Permission { perm_type, key, range_end } in &self.perm {
            let kind = permission::Type::try_from(*perm_type).map_or("UNKNOWN", |kind| kind.as_str_name());
            // Two spaces, as in etcd's etcdctl.
            out.plain("PermType", format!(" {kind}"));
            out.quoted("Key", key);
            out.quoted("RangeEnd", range_end);
        }
        true
    }
}

impl Printable for AuthRoleListResponse {
    const NAME: &'static str = "AuthRoleListResponse";

    fn header(&self) -> Option<&ResponseHeader> {
        self.header.as_ref()
    }

    fn fields(&self, out: &mut Fields) -> bool {
        out.text += "\"Roles\" :";
        self.roles.iter().for_each(|role| out.text += &format!(" {}", quote(role)));
        out.text.push('\n');
        true
    }
}
