//! Checks the output of each step of a member against the invariants.

use api::pb::mvccpb::event::EventType;

use super::life::{Glimpse, Out};
use super::run::Cluster;
use super::{SECOND, nanos};
use crate::checkers::follow::Follower;

impl Cluster {
    pub(super) fn look_at(&mut self, host: usize, out: &mut Out) {
        if self.has_forgotten {
            // After a disk rollback there are two histories, and the timeline cannot represent both.
            out.changes.clear();
            out.revoked.clear();
            out.glimpses.clear();
        }
        for entry in out.committed.drain(..) {
            self.trace.line(
                self.now,
                host,
                "is to apply: entry {} of term {}, sum {x}",
                [entry.0, entry.1, u64::from(entry.2), 0],
            );
            self.laws.committed(host, entry).unwrap_or_else(|what| self.fail(what));
        }
        for request in out.requests.drain(..) {
            self.laws.request(request).unwrap_or_else(|what| self.fail(what));
        }
        for hash in out.compacted.drain(..) {
            self.laws.compacted(host, hash).unwrap_or_else(|what| self.fail(what));
        }
        for lease in out.revoked.drain(..) {
            if let Err(early) = self.clients.lease_ends.ends(lease, nanos(self.now)) {
                self.fail(early.to_string());
            }
        }
        for (revision, events) in out.changes.drain(..) {
            self.laws.revision(revision, self.now);
            // Hold the member at a revision without keys, while the others compact past it.
            let has_emptied = self.options.is_sparse && events.iter().any(|event| event.r#type() == EventType::Delete);
            if has_emptied && self.calm_since.is_none() && self.chance.one_in(6) {
                self.network.appends_held[host] = self.now + 3 * SECOND;
            }
            if let Err(fault) = self.timeline.record(revision, events) {
                self.fail(format!("m{host}: {fault}"));
            }
        }
        for glimpse in out.glimpses.drain(..) {
            if let Err(fault) = self.check_glimpse(glimpse) {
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
            self.laws.state(host, (index, term), state).unwrap_or_else(|what| self.fail(what));
        }
        self.look_at_decisions(host, out);
        let is_well = !self.has_forgotten && !self.hosts[host].is_sick();
        if let Some(reason) = out.refused.take().filter(|_| is_well) {
            self.fail(format!("m{host} refuses a message: {reason}"));
        }
        for path in out.reached.drain(..) {
            self.reach(path);
        }
    }

    fn check_glimpse(&self, glimpse: Glimpse) -> Result<(), String> {
        let revision = glimpse.range.header.map_or(0, |header| header.revision);
        if !self.timeline.state(revision).values().eq(&glimpse.range.kvs) {
            return Err(format!("a read of revision {revision} shows {:?}", glimpse.range.kvs));
        }
        let mut follower = Follower::new(glimpse.watch);
        let heard = glimpse
            .responses
            .iter()
            .try_for_each(|response| follower.hear(&self.timeline, response));
        heard.map_err(|fault| format!("a watcher {fault}"))
    }

    fn look_at_decisions(&mut self, host: usize, out: &mut Out) {
        self.was_removed.extend(out.ousted.drain(..));
        if let Some(violation) = out.violation.take() {
            self.fail(format!("m{host} {violation}"));
        }
        // After a disk rollback, members really do differ, and a revision number has no single age.
        if self.has_forgotten {
            return;
        }
        if let Some(mismatch) = out.mismatch.take() {
            self.fail(format!("m{host} raises a false CORRUPT alarm: {mismatch:?}"));
        }
        if let Some((revision, mode)) = out.auto_compaction.zip(self.options.policies.compaction) {
            self.reach("a store was compacted automatically");
            let retained = self.laws.retention(mode, revision, self.now, self.options.drift);
            retained.unwrap_or_else(|what| self.fail(format!("m{host} {what}")));
        }
    }
}
