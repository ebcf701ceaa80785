//! The caller that an entry names.

/// The authenticated identity of a caller, as in etcd's `AuthInfo`. The default is an unauthenticated caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthInfo {
    pub username: String,
    /// The auth revision at which the caller was authenticated; 0 if it was not.
    pub revision: u64,
}
