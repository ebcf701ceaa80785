//! Checks the output of each step of a member against the invariants.

use api::pb::mvccpb::event::EventType;

use super::incarnation::{InstallObservation, Output};
use super::run::Cluster;
use super::{SECOND, nanos};
use crate::checkers::watch_stream::WatchChecker;

impl Cluster {
    pub(super) fn check_output(&mut self, host: usize, out: &mut Output) {
        if self.has_rolled_back {
            // After a disk rollback there are two histories, and the timeline cannot represent both.
            out.changes.clear();
            out.revoked.clear();
            out.install_observations.clear();
        }
        for entry in out.committed.drain(..) {
            self.trace.line(
                self.now,
                host,
                "applies: entry {} of term {}, checksum {x}",
                [entry.0, entry.1, u64::from(entry.2), 0],
            );
            self.invariants.committed(host, entry).unwrap_or_else(|what| self.fail(what));
        }
        for request in out.requests.drain(..) {
            self.invariants.request(request).unwrap_or_else(|what| self.fail(what));
        }
        for hash in out.compacted.drain(..) {
            self.invariants.compacted(host, hash).unwrap_or_else(|what| self.fail(what));
        }
        for lease in out.revoked.drain(..) {
            if let Err(early) = self.clients.lease_checker.record_revoked(lease, nanos(self.now)) {
                self.fail(early.to_string());
            }
        }
        for (revision, events) in out.changes.drain(..) {
            self.invariants.revision(revision, self.now);
            // Hold the member at a revision without keys, while the others compact past it.
            let has_emptied = self.options.is_sparse && events.iter().any(|event| event.r#type() == EventType::Delete);
            if has_emptied && self.faults_ended_at.is_none() && self.rng.one_in(6) {
                self.network.appends_held[host] = self.now + 3 * SECOND;
            }
            if let Err(fault) = self.timeline.record(revision, events) {
                self.fail(format!("m{host}: {fault}"));
            }
        }
        for observation in out.install_observations.drain(..) {
            if let Err(fault) = self.check_install_observation(observation) {
                self.fail(format!("while m{host} installs a snapshot, {fault}"));
            }
        }
        for (index, term, state) in out.hashes.drain(..) {
            self.trace.line(
                self.now,
                host,
                "state: after entry {}, keys {x}, others {x}",
                [index, u64::from(state.kv), u64::from(state.others), 0],
            );
            self.invariants
                .state(host, (index, term), state)
                .unwrap_or_else(|what| self.fail(what));
        }
        self.check_decisions(host, out);
        let is_healthy = !self.has_rolled_back && !self.hosts[host].is_disk_failing();
        if let Some(reason) = out.rejection.take().filter(|_| is_healthy) {
            self.fail(format!("m{host} rejects a message: {reason}"));
        }
        for path in out.reached.drain(..) {
            self.reach(path);
        }
    }

    fn check_install_observation(&self, observation: InstallObservation) -> Result<(), String> {
        let revision = observation.range.header.map_or(0, |header| header.revision);
        if !self.timeline.state(revision).values().eq(&observation.range.kvs) {
            return Err(format!("a read at revision {revision} returns {:?}", observation.range.kvs));
        }
        let mut checker = WatchChecker::new(observation.watch);
        let result = observation
            .responses
            .iter()
            .try_for_each(|response| checker.observe(&self.timeline, response));
        result.map_err(|fault| format!("a watcher {fault}"))
    }

    fn check_decisions(&mut self, host: usize, out: &mut Output) {
        self.was_removed.extend(out.removed_members.drain(..));
        if let Some(violation) = out.violation.take() {
            self.fail(format!("m{host} {violation}"));
        }
        // After a disk rollback, members really do differ, and a revision number has no single age.
        if self.has_rolled_back {
            return;
        }
        if let Some(mismatch) = out.mismatch.take() {
            self.fail(format!("m{host} raises a false CORRUPT alarm: {mismatch:?}"));
        }
        if let Some((revision, mode)) = out.auto_compaction.zip(self.options.policies.compaction) {
            self.reach("a store was compacted automatically");
            let retained = self.invariants.retention(mode, revision, self.now, self.options.drift);
            retained.unwrap_or_else(|what| self.fail(format!("m{host} {what}")));
        }
    }
}
