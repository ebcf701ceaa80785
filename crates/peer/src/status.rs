//! Tracks whether a peer is active, and since when (etcd's `peerStatus`).

use std::sync::Arc;
use std::time::Instant;

use api::MemberId;
use parking_lot::Mutex;

use crate::hooks::{Level, Value};
use crate::shared::Shared;

/// Updated by the peer's streams, pipeline and snapshot senders. The latest report wins.
pub(crate) struct Status {
    shared: Arc<Shared>,
    peer: MemberId,
    since: Mutex<Option<Instant>>,
}

impl Status {
    pub(crate) fn new(shared: Arc<Shared>, peer: MemberId) -> Status {
        Status {
            shared,
            peer,
            since: Mutex::new(None),
        }
    }

    pub(crate) fn active_since(&self) -> Option<Instant> {
        *self.since.lock()
    }

    /// Records a successful exchange with the peer.
    pub(crate) fn activate(&self) {
        let mut since = self.since.lock();
        if since.is_some() {
            return;
        }
        *since = Some(Instant::now());
        self.shared.metrics.peer_active(self.peer, true);
        self.shared
            .log
            .write(Level::Info, "peer became active", &[("peer-id", self.peer.into())]);
    }

    /// Records that `action` failed on `source`. Only the transition to inactive is logged as a warning.
    pub(crate) fn deactivate(&self, source: &str, action: &str, reason: &str) {
        let text = || format!("failed to {action} {} on {source} ({reason})", self.peer);
        let mut since = self.since.lock();
        if since.take().is_none() {
            if self.shared.log.is_on(Level::Debug) {
                let fields = [("peer-id", self.peer.into()), ("error", Value::from(text()))];
                self.shared.log.write(Level::Debug, "peer deactivated again", &fields);
            }
            return;
        }
        self.shared.metrics.peer_active(self.peer, false);
        let fields = [("peer-id", self.peer.into()), ("error", Value::from(text()))];
        self.shared
            .log
            .write(Level::Warn, "peer became inactive (message send to peer failed)", &fields);
    }
}

impl Drop for Status {
    /// Keeps the gauge of active peers correct when a peer is removed.
    fn drop(&mut self) {
        if self.since.lock().take().is_some() {
            self.shared.metrics.peer_active(self.peer, false);
        }
    }
}
