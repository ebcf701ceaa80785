//! Checks each action that a lifecycle chooses against the real state of the cluster.

use lifecycle::{Action, End, Entry};

use super::FOREIGN;
use crate::cluster::run::Cluster;

impl Cluster {
    /// The invariants, at the moment of the decision.
    pub(super) fn check_decision(&mut self, host: usize, next: &Action, follows_survey: bool) {
        let others = self
            .hosts
            .iter()
            .enumerate()
            .filter(|(at, it)| *at != host && it.incarnation.is_some());
        let has_quorum = others.count() > self.options.members / 2;
        let (free, size) = (
            self.process(host).free_bytes,
            self.process(host).loan.as_ref().map_or(0, |it| it.0.len()),
        );
        let has_late_volume = self.process(host).late_volume.is_some();
        let violation = match next {
            Action::Ask { .. } | Action::Store(_) | Action::Start(Entry::Form { .. } | Entry::Join(_))
                if has_late_volume =>
            {
                "gives up its data, although its volume has been mounted"
            }
            Action::RequestCopy { .. } | Action::Hash { revision: 0, .. } if follows_survey && !has_quorum => {
                "is repaired, although no quorum runs without it"
            }
            Action::RequestCopy { .. } if self.hosts[host].incarnation.is_none() && self.diagnose(host).is_none() => {
                "does not vote while it fetches a copy, although it could"
            }
            Action::RequestCopy { donor, .. }
                if self.host_at(donor).is_some_and(|donor| self.has_wrong_data(donor)) =>
            {
                "copies the database of a member that no other agrees with"
            }
            Action::Fetch(part) if part.length > 0 && free < (size as u64).saturating_sub(part.offset) => {
                "fetches a copy that its disk has no room for"
            }
            Action::Ask { cluster, .. } | Action::Start(Entry::Join(cluster)) if cluster.cluster_id == FOREIGN => {
                "joins another cluster"
            }
            Action::Start(Entry::Form { .. }) if self.damaged == Some(host) => "has lost its data, and forms a cluster",
            Action::Exit(End::Removed) => "takes its own replacement for an operator's removal",
            _ => return,
        };
        self.fail(format!("m{host} {violation}"));
    }
}
