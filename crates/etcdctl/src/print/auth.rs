//! Output of users, roles and permissions.

use api::pb::authpb::{Permission, permission};
use api::pb::etcdserverpb::{AuthRoleGetResponse, AuthRoleListResponse};
use compat::strconv::quote;

use super::{Fields, impl_printable};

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
    AuthRoleGetResponse AuthRoleGetResponse: true, role_fields;
    AuthRoleListResponse AuthRoleListResponse: true, role_list_fields;
}

fn role_fields(response: &AuthRoleGetResponse, out: &mut Fields) {
    for Permission { perm_type, key, range_end } in &response.perm {
        let kind = permission::Type::try_from(*perm_type).map_or("UNKNOWN", |kind| kind.as_str_name());
        // Two spaces, as in etcd's etcdctl.
        out.plain("PermType", format!(" {kind}"));
        out.quoted("Key", key);
        out.quoted("RangeEnd", range_end);
    }
}

fn role_list_fields(response: &AuthRoleListResponse, out: &mut Fields) {
    out.text += "\"Roles\" :";
    response.roles.iter().for_each(|role| out.text += &format!(" {}", quote(role)));
    out.text.push('\n');
}
