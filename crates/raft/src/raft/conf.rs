//! Switching to a new configuration (Raft thesis, chapter 4).

use api::pb::raftpb::{ConfChangeV2, ConfState};

use super::Raft;
use crate::conf_change::{ChangeError, Changer};
use crate::log::Storage;
use crate::logger::info;
use crate::progress::{Config, ProgressMap};
use crate::{NONE, Role};

impl<S: Storage> Raft<S> {
    pub(crate) fn has_pending_conf_change(&self) -> bool {
        self.pending_conf_index > self.log.applied
    }

    pub(crate) fn is_applying_conf_change(&self) -> bool {
        self.has_pending_conf_change() && self.pending_conf_index <= self.log.committed
    }

    /// Switches to the configuration that `change` produces. Called when its entry is applied.
    ///
    /// # Errors
    /// The change is invalid for the active configuration, which stays in effect.
    pub(crate) fn apply_conf_change(&mut self, change: &ConfChangeV2) -> Result<ConfState, ChangeError> {
        let changer = Changer {
            tracker: &self.tracker,
            last_index: self.log.last_index(),
        };
        let (config, progress) = changer.apply(change)?;
        Ok(self.switch_to_config(config, progress))
    }

    /// Activates a configuration. A leader may then step down, commit more entries, or abort a transfer.
    pub(super) fn switch_to_config(&mut self, config: Config, progress: ProgressMap) -> ConfState {
        self.tracker.config = config;
        self.tracker.progress = progress;
        info!(self.logger, "{:x} switched to configuration {}", self.id, self.tracker.config);
        let state = self.tracker.conf_state();
        let own = self.tracker.progress.get(&self.id);
        self.is_learner = own.is_some_and(|own| own.is_learner);
        if own.is_none() || self.is_learner {
            // A leader that is no longer a voter may keep leading until another is elected. It counts toward no quorum.
            if self.role == Role::Leader && self.config.step_down_on_removal {
                self.become_follower(self.term, NONE);
            }
            return state;
        }
        if self.role != Role::Leader || state.voters.is_empty() {
            return state;
        }
        if self.try_commit() {
            // The new quorum has acknowledged more entries than the old one.
            self.broadcast_append();
        } else {
            // New members should not have to wait for a heartbeat.
            self.for_each_peer(|raft, id| {
                raft.try_send_append(id, false);
            });
        }
        if self.lead_transferee != NONE && !self.tracker.config.voters.contains(self.lead_transferee) {
            self.abort_leader_transfer();
        }
        state
    }
}
