//! Checks a watch's permission when it is created, and again whenever users or roles change.
//!
//! etcd checks only at creation. Here a watch is cancelled when it loses its permission: a role or permission is
//! revoked, the user is deleted, the password changes, or authentication is enabled while the caller is anonymous. As
//! in etcd, an expired token cancels nothing.

use std::collections::HashMap;

use api::pb::etcdserverpb::WatchRequest;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::{Error, Status};
use bytes::Bytes;
use mvcc::{RawWatchResponse, WatchStream};

use crate::auth::Caller;
use crate::node::Node;

/// The stream's user, as authenticated when its latest watch was created.
struct WatchUser {
    name: String,
    /// The user's password hash at that time; `None` if a certificate authenticated the user.
    password_hash: Option<Bytes>,
}

/// The authorization state of one watch stream.
pub(super) struct WatchPermissions<'c> {
    caller: &'c Caller,
    /// `None` until a watch is created with authentication enabled.
    user: Option<WatchUser>,
    /// The auth change counter at the last check of all watches.
    checked_changes: u64,
    /// Per watch ID, the number of cancellations from here that are still in the stream's queue.
    revoked: HashMap<i64, usize>,
}

impl<'c> WatchPermissions<'c> {
    pub(crate) fn new(node: &Node, caller: &'c Caller) -> WatchPermissions<'c> {
        WatchPermissions {
            caller,
            user: None,
            checked_changes: node.auth.changes(),
            revoked: HashMap::new(),
        }
    }

    /// Checks that the caller may read the range of a create request. Other requests always pass.
    pub(crate) async fn check(&mut self, node: &Node, request: &WatchRequest) -> Result<(), Status> {
        let Some(RequestUnion::CreateRequest(create)) = &request.request_union else {
            return Ok(());
        };
        // An invalid start revision takes precedence over a permission error.
        if create.start_revision < 0 || !node.auth.is_enabled() {
            return Ok(());
        }
        let (key, range_end) = WatchStream::permission_range(create);
        let caller = self.caller;
        let authorize = || authorize_watch(node, caller, &key, &range_end);
        self.user = Some(retry_on_change(|| node.auth.changes(), authorize).await?);
        Ok(())
    }

    /// Cancels the watches that have lost their permission, and removes their events from `ready`. It costs one atomic
    /// load if the auth state is unchanged.
    pub(crate) async fn recheck(&mut self, node: &Node, stream: &WatchStream, ready: &mut Vec<RawWatchResponse>) {
        let changes = node.auth.changes();
        if changes != self.checked_changes {
            self.checked_changes = changes;
            let name = self.authenticated_name(node).await;
            for (id, key, range_end) in stream.watched() {
                let permitted = name.clone().and_then(|name| Ok(node.auth.check_watch(&name, &key, &range_end)?));
                if let Err(status) = permitted {
                    stream.revoke(id, &status.message);
                    *self.revoked.entry(id).or_default() += 1;
                }
            }
        }
        if !self.revoked.is_empty() {
            ready.retain(|response| self.should_send(response));
        }
    }

    /// The user's name, unless the password that authenticated the user has changed.
    async fn authenticated_name(&self, node: &Node) -> Result<String, Status> {
        match &self.user {
            None => Ok(node.callers.identify(self.caller).await?.username),
            Some(user) => match &user.password_hash {
                Some(before) if node.auth.is_enabled() && *before != password_hash_of(node, &user.name) => {
                    Err(Error::InvalidAuthToken.into())
                }
                _ => Ok(user.name.clone()),
            },
        }
    }

    /// Drops the events of a revoked watch until its cancellation has passed. After that, a new watch may reuse the ID.
    fn should_send(&mut self, response: &RawWatchResponse) -> bool {
        let Some(pending) = self.revoked.get_mut(&response.watch_id) else {
            return true;
        };
        if response.canceled {
            *pending -= 1;
            if *pending == 0 {
                self.revoked.remove(&response.watch_id);
            }
        }
        response.events.is_empty()
    }
}

async fn authorize_watch(node: &Node, caller: &Caller, key: &[u8], range_end: &[u8]) -> Result<WatchUser, Status> {
    let auth_info = node.callers.identify(caller).await?;
    node.auth.check_read(&auth_info, key, range_end)?;
    Ok(WatchUser {
        password_hash: caller.token().map(|_| password_hash_of(node, &auth_info.username)),
        name: auth_info.username,
    })
}

/// Repeats `authorize` until the counter `changes` stays the same during an attempt. After a concurrent change, the
/// token may be for the old password and the hash for the new one, so that result must not be kept.
async fn retry_on_change<T, F: Future<Output = Result<T, Status>>>(
    changes: impl Fn() -> u64,
    authorize: impl Fn() -> F,
) -> Result<T, Status> {
    loop {
        let before = changes();
        let user = authorize().await?;
        if changes() == before {
            return Ok(user);
        }
    }
}

/// Empty for a user that has no password or does not exist.
fn password_hash_of(node: &Node, name: &str) -> Bytes {
    node.auth.password_of(name).map_or_else(|_| Bytes::new(), |(password, _)| password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_authorization_during_an_auth_change_is_discarded() {
        for second in [Ok("current"), Err(Status::from(Error::InvalidAuthToken))] {
            let changes = std::cell::Cell::new(0_u64);
            let authorize = || {
                let is_first = changes.replace(1) == 0;
                std::future::ready(if is_first { Ok("outdated") } else { second.clone() })
            };
            let result = retry_on_change(|| changes.get(), authorize).await;
            assert_eq!(result, second);
        }
    }
}
