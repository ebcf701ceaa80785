//! Signals that this member was removed from the cluster, and that it drains its clients.

use tokio::sync::{Notify, watch};

#[derive(Default)]
pub(crate) struct Departure {
    removed: Notify,
    leaving: watch::Sender<bool>,
}

impl Departure {
    pub(crate) fn mark_removed(&self) {
        self.removed.notify_one();
    }

    /// Completes when this member was removed from the cluster. For one waiter.
    pub(crate) async fn removed(&self) {
        self.removed.notified().await;
    }

    /// Begins the drain, which sends clients to other members.
    pub(crate) fn begin_leaving(&self) {
        self.leaving.send_replace(true);
    }

    /// Turns true with [`Departure::begin_leaving`].
    pub(crate) fn leaving(&self) -> watch::Receiver<bool> {
        self.leaving.subscribe()
    }

    /// Completes when this member begins to drain its clients, for a shutdown or after its removal.
    pub(crate) async fn wait_leaving(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.leaving.subscribe().wait_for(|leaving| *leaving).await;
    }
}
