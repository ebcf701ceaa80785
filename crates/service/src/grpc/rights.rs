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
use mvcc::watch::{WatchAnswer, WatchStream};

use crate::auth::Caller;
use crate::node::Node;

/// The stream's user, as authenticated when its latest watch was created.
struct Watcher {
    name: String,
    /// The user's password hash at that time; `None` if a certificate authenticated the user.
    password: Option<Bytes>,
}

/// The authorization state of one watch stream.
pub(super) struct Rights<'c> {
    caller: &'c Caller,
    /// `None` until a watch is created with authentication enabled.
    watcher: Option<Watcher>,
    /// The auth change counter at the last check of all watches.
    seen: u64,
    /// Per watch ID, the number of cancellations from here that are still in the stream's queue.
    ended: HashMap<i64, usize>,
}

impl<'c> Rights<'c> {
    pub fn new(node: &Node, caller: &'c Caller) -> Rights<'c> {
        Rights {
            caller,
            watcher: None,
            seen: node.auth().changes(),
            ended: HashMap::new(),
        }
    }

    /// Checks that the caller may read the range of a create request. Other requests always pass.
    pub async fn check(&mut self, node: &Node, request: &WatchRequest) -> Result<(), Status> {
        let Some(RequestUnion::CreateRequest(create)) = &request.request_union else {
            return Ok(());
        };
        // An invalid start revision takes precedence over a permission error.
        if create.start_revision < 0 || !node.auth().is_enabled() {
            return Ok(());
        }
        let (key, range_end) = WatchStream::permission_range(create);
        let by_password = self.caller.token().is_some();
        loop {
            let before = node.auth().changes();
            let asker = node.identify(self.caller).await?;
            node.auth().check_read(&asker, &key, &range_end)?;
            self.watcher = Some(Watcher {
                password: by_password.then(|| password(node, &asker.username)),
                name: asker.username,
            });
            // After a concurrent change, the token may be for the old password and the saved hash for the new one.
            if node.auth().changes() == before {
                return Ok(());
            }
        }
    }

    /// Cancels the watches that have lost their permission, and removes their events from `ready`. It costs one atomic
    /// load if the auth state is unchanged.
    pub async fn review(&mut self, node: &Node, stream: &WatchStream, ready: &mut Vec<WatchAnswer>) {
        let changes = node.auth().changes();
        if changes != self.seen {
            self.seen = changes;
            let name = self.name(node).await;
            for (id, key, range_end) in stream.watched() {
                let may = name.clone().and_then(|name| Ok(node.auth().check_watch(&name, &key, &range_end)?));
                if let Err(status) = may {
                    stream.revoke(id, &status.message);
                    *self.ended.entry(id).or_default() += 1;
                }
            }
        }
        if !self.ended.is_empty() {
            ready.retain(|answer| self.passes(answer));
        }
    }

    /// The user's name, unless the password that authenticated the user has changed.
    async fn name(&self, node: &Node) -> Result<String, Status> {
        match &self.watcher {
            None => Ok(node.identify(self.caller).await?.username),
            Some(watcher) => match &watcher.password {
                Some(before) if node.auth().is_enabled() && *before != password(node, &watcher.name) => {
                    Err(Error::InvalidAuthToken.into())
                }
                _ => Ok(watcher.name.clone()),
            },
        }
    }

    /// Drops the events of a revoked watch until its cancellation has passed. After that, a new watch may reuse the ID.
    fn passes(&mut self, answer: &WatchAnswer) -> bool {
        let Some(left) = self.ended.get_mut(&answer.watch_id) else {
            return true;
        };
        if answer.canceled {
            *left -= 1;
            if *left == 0 {
                self.ended.remove(&answer.watch_id);
            }
        }
        answer.events.is_empty()
    }
}

/// Empty for a user that has no password or does not exist.
fn password(node: &Node, name: &str) -> Bytes {
    node.auth()
        .password_of(name)
        .map_or_else(|_| Bytes::new(), |(password, _)| password)
}
