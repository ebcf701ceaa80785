//! Authentication: users, roles, what they permit, and simple tokens, shared with whoever asks.
//!
//! A request is checked as of its own entry; reads, and what never reaches the log, before they are answered. Changed
//! only by the applier, through entries and received snapshots. Never makes a token, never reads a clock: both come
//! from outside.

pub mod password;
mod permit;
mod ranges;
mod state;
#[cfg(test)]
mod tests;
mod tokens;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api::pb::authpb::Permission;
use api::pb::etcdserverpb::TxnRequest;
use api::{Code, Error, LeaseId, RaftIndex, Status};
use backend::{Batch, schema};
use bytes::Bytes;
use parking_lot::RwLock;

use crate::lessor::Lessor;
use crate::request::{AuthRequest, Request};
use state::State;
use tokens::SimpleTokens;

pub(crate) use permit::Permit;
pub use state::{ROOT, check_name};

/// The one text of authentication that etcd's table of errors does not have.
pub(crate) const NO_PASSWORD_USER: &str = "auth: authentication failed, password was given for no password user";

/// Whose request it is. The default is nobody.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Asker {
    pub username: String,
    /// The revision of users and roles at which that was found out; 0 for nobody.
    pub revision: u64,
}

/// What an auth request was answered, beside its header.
#[derive(Clone, Debug, PartialEq)]
pub enum AuthAnswer {
    Done,
    Status {
        enabled: bool,
        revision: u64,
    },
    /// The user may have a token. A simple one is this, and known from now on.
    Authenticated {
        asker: Asker,
        simple_token: String,
    },
    /// Names of users or of roles.
    Names(Vec<String>),
    Permissions(Vec<Permission>),
}

/// A shared handle to all of it.
#[derive(Clone, Debug)]
pub struct Auth {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// What the state says, for those who need no lock to see that authentication is off.
    enabled: AtomicBool,
    revision: AtomicU64,
    /// Counts what may have changed anybody's rights; unlike the revision also that authentication went on.
    changes: AtomicU64,
    state: RwLock<State>,
    tokens: SimpleTokens,
}

impl Auth {
    /// Simple tokens live so long after their last use.
    pub(crate) fn new(stored: schema::StoredAuth, token_time_to_live: Duration) -> Auth {
        let auth = Auth {
            inner: Arc::new(Inner {
                enabled: AtomicBool::new(false),
                revision: AtomicU64::new(0),
                changes: AtomicU64::new(0),
                state: RwLock::default(),
                tokens: SimpleTokens::new(token_time_to_live),
            }),
        };
        auth.replace(stored);
        auth
    }

    /// Puts what another database says in the place of everything but tokens.
    pub(crate) fn replace(&self, stored: schema::StoredAuth) {
        let mut state = self.inner.state.write();
        *state = State::of(stored, &state);
        self.publish(&state);
        self.inner.changes.fetch_add(1, Ordering::Release);
    }

    fn publish(&self, state: &State) {
        self.inner.revision.store(state.revision, Ordering::Release);
        self.inner.enabled.store(state.enabled, Ordering::Release);
    }

    /// Grows whenever rights may have changed: who has checked some need not do so again before.
    pub fn changes(&self) -> u64 {
        self.inner.changes.load(Ordering::Acquire)
    }

    /// Whether requests are checked.
    pub fn is_enabled(&self) -> bool {
        // Who has waited for an entry to be applied sees what it did by that wait.
        self.inner.enabled.load(Ordering::Relaxed)
    }

    /// How often users, roles or permissions have changed.
    pub fn revision(&self) -> u64 {
        self.inner.revision.load(Ordering::Acquire)
    }

    /// Whoever is named by something that does not age: a simple token, a certificate.
    pub fn asker(&self, username: String) -> Asker {
        Asker {
            username,
            revision: self.revision(),
        }
    }

    /// The member itself, as far as it has to name somebody.
    pub(crate) fn itself(&self) -> Asker {
        if self.is_enabled() {
            self.asker(ROOT.to_owned())
        } else {
            Asker::default()
        }
    }

    fn check(&self, asker: &Asker, rule: impl FnOnce(&Permit<'_>) -> Result<(), Error>) -> Result<(), Error> {
        if !self.is_enabled() {
            return Ok(());
        }
        let state = self.inner.state.read();
        rule(&Permit { state: &state, asker })
    }

    /// Whether a request may have its effect, as of its entry.
    ///
    /// # Errors
    /// As `check_read` and `check_root`.
    pub fn check_applied(&self, asker: &Asker, request: &Request, leases: &Lessor) -> Result<(), Error> {
        self.check(asker, |permit| request.permitted(permit, leases))
    }

    /// Whether a JWT was issued since its user's last password change, and the user still exists. Apply cannot check
    /// this, because etcd members would not.
    ///
    /// # Errors
    /// `AuthOldRevision`, on which clients log in again.
    pub fn check_token(&self, asker: &Asker) -> Result<(), Error> {
        let state = self.inner.state.read();
        // A user that this member does not know may be one that it has yet to apply.
        let since = state.password_since.get(asker.username.as_bytes()).unwrap_or(&state.revision);
        if asker.revision < *since {
            return Err(Error::AuthOldRevision);
        }
        Ok(())
    }

    /// Whether a range may be read.
    ///
    /// # Errors
    /// `UserEmpty`, `AuthOldRevision`, `PermissionDenied`.
    pub fn check_read(&self, asker: &Asker, key: &[u8], range_end: &[u8]) -> Result<(), Error> {
        self.check(asker, |permit| permit.read(key, range_end))
    }

    /// Whether a range may be read as of now by a user whose name was found out at some time before.
    ///
    /// # Errors
    /// `UserEmpty`, `PermissionDenied`.
    pub fn check_watch(&self, username: &str, key: &[u8], range_end: &[u8]) -> Result<(), Error> {
        if !self.is_enabled() {
            return Ok(());
        }
        let state = self.inner.state.read();
        let revision = if username.is_empty() { 0 } else { state.revision };
        let asker = &Asker {
            username: username.to_owned(),
            revision,
        };
        Permit { state: &state, asker }.read(key, range_end)
    }

    /// Whether a transaction that only reads may be answered.
    ///
    /// # Errors
    /// As `check_read`.
    pub fn check_txn(&self, asker: &Asker, txn: &TxnRequest, leases: &Lessor) -> Result<(), Error> {
        self.check(asker, |permit| permit.txn(txn, leases))
    }

    /// Whether the asker has root's role.
    ///
    /// # Errors
    /// `UserEmpty`, `UserNotFound`, `PermissionDenied`.
    pub fn check_root(&self, asker: &Asker) -> Result<(), Error> {
        self.check(asker, |permit| permit.administer())
    }

    /// Whether all keys of a lease may be read: who asks for them is told of them.
    ///
    /// # Errors
    /// As `check_read`.
    pub fn check_lease_read(&self, asker: &Asker, leases: &Lessor, id: LeaseId) -> Result<(), Error> {
        self.check(asker, |permit| permit.lease(leases, id, Permit::read))
    }

    /// Whether all keys of a lease may be written: who renews it keeps them.
    ///
    /// # Errors
    /// As `check_read`.
    pub fn check_lease_write(&self, asker: &Asker, leases: &Lessor, id: LeaseId) -> Result<(), Error> {
        self.check(asker, |permit| permit.lease(leases, id, Permit::write))
    }

    /// What a user's password has to match, and the revision that holds for.
    ///
    /// # Errors
    /// When authentication is off, or nobody of this name has a password.
    pub fn password_of(&self, name: &str) -> Result<(Bytes, u64), Status> {
        if !self.is_enabled() {
            return Err(Error::AuthNotEnabled.into());
        }
        let state = self.inner.state.read();
        let user = state.user(name).map_err(|_| Error::AuthFailed)?;
        if user.options.is_some_and(|options| options.no_password) {
            return Err(Status::new(Code::Unknown, NO_PASSWORD_USER));
        }
        Ok((user.password.clone(), state.revision))
    }

    /// Whom a simple token stands for; using it lets it live on.
    pub fn user_of_token(&self, token: &str, now: Duration) -> Option<String> {
        self.inner.tokens.user_of(token, now)
    }

    /// Gives a request its effect.
    pub(crate) fn apply(
        &self,
        request: AuthRequest,
        index: RaftIndex,
        now: Duration,
        batch: &mut Batch,
    ) -> Result<AuthAnswer, Status> {
        let mut state = self.inner.state.write();
        let before = (state.enabled, state.revision);
        let answer = self.execute(&mut state, request, index, now, batch)?;
        self.publish(&state);
        if before != (state.enabled, state.revision) {
            self.inner.changes.fetch_add(1, Ordering::Release);
        }
        Ok(answer)
    }

    fn execute(
        &self,
        state: &mut State,
        request: AuthRequest,
        index: RaftIndex,
        now: Duration,
        batch: &mut Batch,
    ) -> Result<AuthAnswer, Status> {
        let tokens = &self.inner.tokens;
        match request {
            AuthRequest::AuthEnable(_) => state.enable(batch)?,
            AuthRequest::AuthDisable(_) => {
                state.disable(batch);
                tokens.clear();
            }
            AuthRequest::AuthStatus(_) => {
                return Ok(AuthAnswer::Status {
                    enabled: state.enabled,
                    revision: state.revision,
                });
            }
            AuthRequest::Authenticate(wanted) => {
                return self.authenticate(state, wanted.name, &wanted.simple_token, index, now);
            }
            AuthRequest::AuthUserAdd(request) => state.add_user(request, index.0, batch)?,
            AuthRequest::AuthUserDelete(request) => {
                state.delete_user(&request.name, batch)?;
                tokens.forget_user(&request.name);
            }
            AuthRequest::AuthUserChangePassword(request) => {
                state.change_password(&request, index.0, batch)?;
                tokens.forget_user(&request.name);
            }
            AuthRequest::AuthUserGrantRole(request) => state.grant_role(&request.user, &request.role, batch)?,
            AuthRequest::AuthUserRevokeRole(request) => state.revoke_role(&request.name, &request.role, batch)?,
            AuthRequest::AuthRoleAdd(request) => state.add_role(request.name, batch)?,
            AuthRequest::AuthRoleDelete(request) => state.delete_role(&request.role, batch)?,
            AuthRequest::AuthRoleGrantPermission(request) => {
                state.grant_permission(&request.name, request.perm, batch)?
            }
            AuthRequest::AuthRoleRevokePermission(request) => state.revoke_permission(&request, batch)?,
            AuthRequest::AuthUserGet(request) => {
                return Ok(AuthAnswer::Names(state.user(&request.name)?.roles.clone()));
            }
            AuthRequest::AuthUserList(_) => return Ok(names(state.users.keys())),
            AuthRequest::AuthRoleList(_) => return Ok(names(state.roles.keys())),
            AuthRequest::AuthRoleGet(request) => {
                return Ok(AuthAnswer::Permissions(permissions(state, &request.role)?));
            }
        }
        Ok(AuthAnswer::Done)
    }

    /// The password was checked before this was proposed, as of a revision that its proposer compares afterwards.
    fn authenticate(
        &self,
        state: &State,
        name: String,
        letters: &str,
        index: RaftIndex,
        now: Duration,
    ) -> Result<AuthAnswer, Status> {
        if !state.enabled {
            return Err(Error::AuthNotEnabled.into());
        }
        let user = state.user(&name).map_err(|_| Error::AuthFailed)?;
        if user.options.is_some_and(|options| options.no_password) {
            return Err(Error::AuthFailed.into());
        }
        // With the entry before this one: so Go's members have it.
        let simple_token = format!("{letters}.{}", index.0 - 1);
        if !letters.is_empty() {
            self.inner.tokens.assign(simple_token.clone(), name.clone(), now);
        }
        Ok(AuthAnswer::Authenticated {
            asker: Asker {
                username: name,
                revision: state.revision,
            },
            simple_token,
        })
    }
}

fn names<'n>(names: impl Iterator<Item = &'n Bytes>) -> AuthAnswer {
    AuthAnswer::Names(names.map(|name| String::from_utf8_lossy(name).into_owned()).collect())
}

/// A role's permissions as they are told: root's are not written down anywhere.
fn permissions(state: &State, role: &str) -> Result<Vec<Permission>, Error> {
    let found = state.role(role)?;
    if role != ROOT {
        return Ok(found.key_permission.clone());
    }
    Ok(vec![Permission {
        perm_type: api::pb::authpb::permission::Type::Readwrite as i32,
        key: Bytes::new(),
        range_end: Bytes::from_static(&[0]),
    }])
}
