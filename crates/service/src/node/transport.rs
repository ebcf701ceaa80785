//! The peer transport, for the parts that exist before it and after it.

use std::time::{Duration, Instant};

use api::MemberId;
use parking_lot::RwLock;
use peer::Transport;

/// The transport refers back to the node, so it is taken out at shutdown.
#[derive(Default)]
pub(crate) struct TransportSlot(RwLock<Option<Transport>>);

impl TransportSlot {
    /// `None` before the member runs, and after it has stopped.
    pub(crate) fn get(&self) -> Option<Transport> {
        self.0.read().clone()
    }

    pub(crate) fn set(&self, transport: Option<Transport>) {
        *self.0.write() = transport;
    }

    /// The time since which member `id` has been connected; `None` if it is not.
    pub(crate) fn active_since(&self, id: MemberId) -> Option<Instant> {
        self.get()?.active_since(id)
    }

    pub(super) fn uptime(&self, id: MemberId) -> Option<Duration> {
        Some(self.active_since(id)?.elapsed())
    }
}
