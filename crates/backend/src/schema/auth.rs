//! The `auth`, `authUsers` and `authRoles` buckets.

use api::pb::authpb::{Role, User};
use bytes::Bytes;
use prost::Message;

use super::records::collect;
use super::{AUTH_ENABLED, AUTH_REVISION, decode_u64, encode_u64};
use crate::{BackendError, Batch, Bucket, ReadView};

/// The content of the three auth buckets.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StoredAuth {
    pub enabled: bool,
    pub revision: u64,
    /// Sorted by name.
    pub users: Vec<User>,
    /// Sorted by name.
    pub roles: Vec<Role>,
}

/// Reads the auth state. In an empty database, auth is disabled and its revision is 0.
pub fn read_auth(view: &ReadView) -> Result<StoredAuth, BackendError> {
    let revision = match view.get(Bucket::Auth, AUTH_REVISION)? {
        Some(value) => decode_u64(Bucket::Auth, AUTH_REVISION, &value)?,
        None => 0,
    };
    Ok(StoredAuth {
        enabled: view.get(Bucket::Auth, AUTH_ENABLED)?.is_some_and(|flag| flag[..] == [1]),
        revision,
        users: collect(view, Bucket::AuthUsers, |key, value| message(Bucket::AuthUsers, key, value))?,
        roles: collect(view, Bucket::AuthRoles, |key, value| message(Bucket::AuthRoles, key, value))?,
    })
}

fn message<M: Message + Default>(bucket: Bucket, key: &[u8], value: &[u8]) -> Result<M, BackendError> {
    M::decode(value).map_err(|error| BackendError::schema(bucket, key, error.to_string()))
}

/// Writes whether authentication is enabled.
pub fn put_auth_enabled(batch: &mut Batch, enabled: bool) {
    batch.put(Bucket::Auth, AUTH_ENABLED, Bytes::from_static(if enabled { &[1] } else { &[0] }));
}

/// Writes the revision of users and roles.
pub fn put_auth_revision(batch: &mut Batch, revision: u64) {
    batch.put(Bucket::Auth, AUTH_REVISION, encode_u64(revision));
}

/// Writes a user under its name.
pub fn put_user(batch: &mut Batch, user: &User) {
    batch.put(Bucket::AuthUsers, user.name.clone(), user.encode_to_vec());
}

/// Writes a role under its name.
pub fn put_role(batch: &mut Batch, role: &Role) {
    batch.put(Bucket::AuthRoles, role.name.clone(), role.encode_to_vec());
}
