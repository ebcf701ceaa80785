//! Users and roles, and the requests that change them. Each change is written to its entry's batch. A request that
//! fails changes nothing.

use std::collections::BTreeMap;

use api::pb::authpb::permission::Type;
use api::pb::authpb::{Permission, Role, User, UserAddOptions};
use api::pb::etcdserverpb as pb;
use api::{Code, Error, Status};
use backend::{Batch, Bucket, schema};
use bytes::Bytes;

use super::password;
use super::ranges::Ranges;

/// The user that cannot be deleted while authentication is enabled, and the role that has all permissions.
pub const ROOT: &str = "root";

/// bbolt's maximum key size.
const MAX_NAME_BYTES: usize = 32_768;

/// A user, with the merged permissions of its roles.
#[derive(Clone, Debug)]
pub(super) struct Account {
    pub stored: User,
    pub is_root: bool,
    pub reads: Ranges,
    pub writes: Ranges,
}

/// The auth store as of the last applied entry.
#[derive(Debug, Default)]
pub(super) struct State {
    pub enabled: bool,
    pub revision: u64,
    pub users: BTreeMap<Bytes, Account>,
    pub roles: BTreeMap<Bytes, Role>,
    /// For each user, a revision since which the password is unchanged. The database does not record it, so after a
    /// restart it is the revision that was loaded.
    pub password_since: BTreeMap<Bytes, u64>,
}

/// Checks the length of a user or role name, which becomes a database key. etcd crashes when it applies a longer one,
/// so it must not enter the Raft log either.
///
/// # Errors
/// The name is too long.
pub fn check_name(name: &str) -> Result<(), Status> {
    match name.len() {
        0..=MAX_NAME_BYTES => Ok(()),
        len => {
            let text = format!("etcdserver: a name of {len} bytes is too long, the maximum is {MAX_NAME_BYTES}");
            Err(Status::new(Code::InvalidArgument, text))
        }
    }
}

fn no_password_user() -> Status {
    Status::new(Code::Unknown, api::NO_PASSWORD_USER)
}

/// Whether a permission's range is valid: a single key, a non-empty range, or all keys from one on.
fn is_valid_range(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (matches!(range_end, [] | [0]) || key < range_end)
}

impl State {
    /// `previous` is the state that a leader's snapshot replaces.
    pub(crate) fn of(stored: schema::StoredAuth, previous: &State) -> State {
        // Hashes are salted, so setting the same password again changes them too.
        let since = |user: &User| {
            let is_same = |before: &Account| !user.password.is_empty() && before.stored.password == user.password;
            let known = previous.users.get(&user.name).is_some_and(is_same);
            let since = previous.password_since.get(&user.name).filter(|_| known);
            (user.name.clone(), since.copied().unwrap_or(stored.revision))
        };
        let mut state = State {
            password_since: stored.users.iter().map(since).collect(),
            enabled: stored.enabled,
            revision: stored.revision,
            users: BTreeMap::new(),
            roles: stored.roles.into_iter().map(|role| (role.name.clone(), role)).collect(),
        };
        for user in stored.users {
            state.insert(user);
        }
        state
    }

    /// Adds or replaces a user in memory, and merges the permissions of its roles.
    fn insert(&mut self, user: User) {
        let roles = || user.roles.iter().filter_map(|role| self.roles.get(role.as_bytes()));
        let union = |wanted: Type| {
            let permissions = roles().flat_map(|role| &role.key_permission);
            let matching = permissions
                .filter(|granted| granted.perm_type == wanted as i32 || granted.perm_type == Type::Readwrite as i32);
            Ranges::union(matching.map(|granted| (granted.key.as_ref(), granted.range_end.as_ref())))
        };
        let account = Account {
            is_root: user.roles.iter().any(|role| role == ROOT),
            reads: union(Type::Read),
            writes: union(Type::Write),
            stored: user,
        };
        self.users.insert(account.stored.name.clone(), account);
    }

    fn put_user(&mut self, user: User, batch: &mut Batch) {
        schema::put_user(batch, &user);
        self.insert(user);
    }

    /// Stores a role, and recomputes the permissions of its users.
    fn put_role(&mut self, role: Role, batch: &mut Batch) {
        schema::put_role(batch, &role);
        let name = role.name.clone();
        self.roles.insert(name.clone(), role);
        for user in self.users_with_role(&name) {
            self.insert(user);
        }
    }

    fn users_with_role(&self, role: &[u8]) -> Vec<User> {
        let users = self.users.values().map(|account| &account.stored);
        users
            .filter(|user| user.roles.iter().any(|other| other.as_bytes() == role))
            .cloned()
            .collect()
    }

    fn put_user_with_new_password(&mut self, user: User, batch: &mut Batch) {
        let name = user.name.clone();
        self.put_user(user, batch);
        self.bump_revision(batch);
        self.password_since.insert(name, self.revision);
    }

    fn bump_revision(&mut self, batch: &mut Batch) {
        self.revision += 1;
        schema::put_auth_revision(batch, self.revision);
    }

    pub(crate) fn user(&self, name: &str) -> Result<&User, Error> {
        self.users
            .get(name.as_bytes())
            .map(|account| &account.stored)
            .ok_or(Error::UserNotFound)
    }

    pub(crate) fn role(&self, name: &str) -> Result<&Role, Error> {
        self.roles.get(name.as_bytes()).ok_or(Error::RoleNotFound)
    }

    pub(crate) fn enable(&mut self, batch: &mut Batch) -> Result<(), Status> {
        if self.enabled {
            return Ok(());
        }
        let root = self.users.get(ROOT.as_bytes()).ok_or(Error::RootUserNotExist)?;
        if !root.is_root {
            return Err(Error::RootRoleNotExist.into());
        }
        self.enabled = true;
        schema::put_auth_enabled(batch, true);
        Ok(())
    }

    pub(crate) fn disable(&mut self, batch: &mut Batch) {
        if std::mem::replace(&mut self.enabled, false) {
            schema::put_auth_enabled(batch, false);
            self.bump_revision(batch);
        }
    }

    pub(crate) fn add_user(
        &mut self,
        request: pb::AuthUserAddRequest,
        index: u64,
        batch: &mut Batch,
    ) -> Result<(), Status> {
        if request.name.is_empty() {
            return Err(Error::UserEmpty.into());
        }
        check_name(&request.name)?;
        if self.user(&request.name).is_ok() {
            return Err(Error::UserAlreadyExist.into());
        }
        let options = request.options.unwrap_or_default();
        let user = User {
            name: request.name.into(),
            password: password_hash(&options, &request.password, &request.hashed_password, index)?,
            roles: Vec::new(),
            options: Some(options),
        };
        self.put_user_with_new_password(user, batch);
        Ok(())
    }

    pub(crate) fn delete_user(&mut self, name: &str, batch: &mut Batch) -> Result<(), Status> {
        if self.enabled && name == ROOT {
            return Err(Error::InvalidAuthMgmt.into());
        }
        let removed = self.users.remove(name.as_bytes()).ok_or(Error::UserNotFound)?;
        self.password_since.remove(name.as_bytes());
        batch.delete(Bucket::AuthUsers, removed.stored.name);
        self.bump_revision(batch);
        Ok(())
    }

    pub(crate) fn change_password(
        &mut self,
        request: &pb::AuthUserChangePasswordRequest,
        index: u64,
        batch: &mut Batch,
    ) -> Result<(), Status> {
        let mut user = self.user(&request.name)?.clone();
        let options = user.options.unwrap_or_default();
        user.password = password_hash(&options, &request.password, &request.hashed_password, index)?;
        self.put_user_with_new_password(user, batch);
        Ok(())
    }

    pub(crate) fn grant_role(&mut self, name: &str, role: &str, batch: &mut Batch) -> Result<(), Status> {
        let mut user = self.user(name)?.clone();
        // The root role can be granted even if it was never added.
        if role != ROOT {
            self.role(role)?;
        }
        let Err(position) = user.roles.binary_search_by(|other| other.as_str().cmp(role)) else {
            return Ok(());
        };
        user.roles.insert(position, role.to_owned());
        self.put_user(user, batch);
        self.bump_revision(batch);
        Ok(())
    }

    pub(crate) fn revoke_role(&mut self, name: &str, role: &str, batch: &mut Batch) -> Result<(), Status> {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(Error::InvalidAuthMgmt.into());
        }
        let mut user = self.user(name)?.clone();
        let before = user.roles.len();
        user.roles.retain(|other| other != role);
        if user.roles.len() == before {
            return Err(Error::RoleNotGranted.into());
        }
        self.put_user(user, batch);
        self.bump_revision(batch);
        Ok(())
    }

    pub(crate) fn add_role(&mut self, name: String, batch: &mut Batch) -> Result<(), Status> {
        if name.is_empty() {
            return Err(Error::RoleEmpty.into());
        }
        check_name(&name)?;
        if self.role(&name).is_ok() {
            return Err(Error::RoleAlreadyExist.into());
        }
        let role = Role {
            name: name.into(),
            key_permission: Vec::new(),
        };
        self.put_role(role, batch);
        self.bump_revision(batch);
        Ok(())
    }

    pub(crate) fn delete_role(&mut self, name: &str, batch: &mut Batch) -> Result<(), Status> {
        if self.enabled && name == ROOT {
            return Err(Error::InvalidAuthMgmt.into());
        }
        let removed = self.roles.remove(name.as_bytes()).ok_or(Error::RoleNotFound)?;
        for mut user in self.users_with_role(&removed.name) {
            user.roles.retain(|role| role != name);
            self.put_user(user, batch);
        }
        batch.delete(Bucket::AuthRoles, removed.name);
        self.bump_revision(batch);
        Ok(())
    }

    pub(crate) fn grant_permission(
        &mut self,
        role: &str,
        permission: Option<Permission>,
        batch: &mut Batch,
    ) -> Result<(), Status> {
        let granted = permission.ok_or(Error::PermissionNotGiven)?;
        if !is_valid_range(&granted.key, &granted.range_end) {
            return Err(Error::InvalidAuthMgmt.into());
        }
        let mut role = self.role(role)?.clone();
        let permissions = &mut role.key_permission;
        // etcd compares only the first permission with this key. Its order among equal keys is part of the stored
        // bytes, which must be identical on all members, hence Go's sort.
        let first = permissions.partition_point(|other| other.key < granted.key);
        match permissions.get_mut(first) {
            Some(same) if same.key == granted.key && same.range_end == granted.range_end => {
                same.perm_type = granted.perm_type
            }
            _ => {
                permissions.push(granted);
                mvcc::go_sort(permissions, |one, other| one.key < other.key);
            }
        }
        self.put_role(role, batch);
        self.bump_revision(batch);
        Ok(())
    }

    pub(crate) fn revoke_permission(
        &mut self,
        request: &pb::AuthRoleRevokePermissionRequest,
        batch: &mut Batch,
    ) -> Result<(), Status> {
        let mut role = self.role(&request.role)?.clone();
        let before = role.key_permission.len();
        role.key_permission
            .retain(|granted| granted.key != request.key || granted.range_end != request.range_end);
        if role.key_permission.len() == before {
            return Err(Error::PermissionNotGranted.into());
        }
        self.put_role(role, batch);
        self.bump_revision(batch);
        Ok(())
    }
}

/// The password hash to store for a request; empty for a user without a password.
fn password_hash(options: &UserAddOptions, plain: &str, hashed: &str, index: u64) -> Result<Bytes, Status> {
    if options.no_password {
        return Ok(Bytes::new());
    }
    password::from_request(plain, hashed, index).ok_or_else(no_password_user)
}
