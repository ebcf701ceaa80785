//! Charges background work to `member::maintenance::budget`.

use std::time::Duration;

use member::Urgency;

use super::Node;

impl Node {
    /// How long a job must pause after a slice of work.
    pub(crate) fn pause_after(&self, took: Duration, urgency: Urgency) -> Duration {
        let activity = self.metrics.network_client_grpc_received_bytes_total.get() + self.progress().committed().0;
        self.budget.lock().charge(self.now(), took, urgency, activity)
    }

    /// The urgency of a job that frees space in the database.
    pub(crate) fn urgency_of_space(&self) -> Urgency {
        if self.quota().has_room(self.backend().size()) {
            Urgency::Routine
        } else {
            Urgency::Hurried
        }
    }
}
