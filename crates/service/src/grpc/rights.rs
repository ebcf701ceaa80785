//! Who watches, and whether they still may: rights can go while a watch runs.
//!
//! etcd asks once, when a watch begins. Here it ends with its right: when a role, a permission or the user goes, when
//! the password changes, and when authentication goes on over the head of somebody who has no name. A token that has
//! had its time ends nothing, as in etcd.

use std::collections::HashMap;

use api::pb::etcdserverpb::WatchRequest;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::{Error, Status};
use bytes::Bytes;
use mvcc::watch::{WatchAnswer, WatchStream};

use crate::auth::Caller;
use crate::node::Node;

/// Whose stream it is, as found out when the last watch began.
struct Watcher {
    name: String,
    /// What was kept of the password by which they came; none for those whom a certificate names.
    password: Option<Bytes>,
}

/// The rights behind the watches of one stream.
pub(super) struct Rights<'c> {
    caller: &'c Caller,
    /// None while authentication was off.
    watcher: Option<Watcher>,
    /// The changes of users up to which all watches were looked at.
    seen: u64,
    /// Watches that were ended here, and whose end is still in the queue: how many of each id.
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

    /// Whether the caller may see what it asks to watch.
    pub async fn check(&mut self, node: &Node, request: &WatchRequest) -> Result<(), Status> {
        let Some(RequestUnion::CreateRequest(create)) = &request.request_union else {
            return Ok(());
        };
        // What is wrong with the revision is told first, to whoever asks.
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
            // Else that might be the password behind a change, and the token from before it.
            if node.auth().changes() == before {
                return Ok(());
            }
        }
    }

    /// Ends the watches that have lost their right, and takes out of the answers what they saw. One load while no
    /// rights change.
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

    /// The user's name, if what proved it still does.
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

    /// Nothing but its end passes of a watch that has ended. Its id may be the next one's after that.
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

/// What is kept of a user's password; nothing of one who has none, or is gone.
fn password(node: &Node, name: &str) -> Bytes {
    node.auth()
        .password_of(name)
        .map_or_else(|_| Bytes::new(), |(password, _)| password)
}
