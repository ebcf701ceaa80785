//! Charges background work to [`Budget`].

use std::sync::Arc;
use std::time::Duration;

use member::{Budget, Urgency};
use parking_lot::Mutex;

use super::Local;

pub(crate) struct WorkBudget {
    local: Arc<Local>,
    budget: Mutex<Budget>,
}

impl WorkBudget {
    pub(super) fn new(local: &Arc<Local>) -> WorkBudget {
        WorkBudget {
            local: local.clone(),
            budget: Mutex::default(),
        }
    }

    /// How long a job must pause after a slice of work.
    pub(crate) fn pause_after(&self, took: Duration, urgency: Urgency) -> Duration {
        let activity =
            self.local.metrics.network_client_grpc_received_bytes_total.get() + self.local.progress.committed().0;
        self.budget.lock().charge(self.local.now(), took, urgency, activity)
    }

    /// The urgency of a job that frees space in the database.
    pub(crate) fn urgency_of_space(&self) -> Urgency {
        if self.local.quota.has_room(self.local.backend.size()) {
            Urgency::Routine
        } else {
            Urgency::Hurried
        }
    }
}
