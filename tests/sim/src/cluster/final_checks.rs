//! The checks at the end of a run: all members have recovered and are identical, and the clients' histories are valid
//! for etcd.

use std::collections::HashMap;

use member::Verdict;

use super::Report;
use super::incarnation::{Incarnation, Stop};
use super::requests;
use super::run::Cluster;
use crate::checkers::{Action, Key, KeyResponse, Seen, durable, linearizable, responses, revisions, watches};

impl Cluster {
    /// Whether every member is up and fit, has applied the same entries and has served a write, all leases have expired, and no
    /// work is pending.
    pub(super) fn has_recovered(&self) -> bool {
        let running: Vec<&Incarnation> = self.hosts.iter().filter_map(|host| host.incarnation.as_ref()).collect();
        let members = self.hosts.iter().filter(|host| host.is_member).count();
        if running.len() != members || self.change.is_some() || self.damaged.is_some() {
            return false;
        }
        if !self.has_quorum() {
            // Too many members have exited permanently. Give the remaining ones time to exit too.
            return self.faults_ended_at.is_some_and(|since| self.now > since + 20 * super::SECOND);
        }
        if self.options.upgrade_from.is_some() {
            return false;
        }
        let applied = running.first().map_or(0, |incarnation| incarnation.applied());
        self.all_are_probed()
            && self.clients.is_idle()
            && running.iter().all(|incarnation| {
                let is_fit = incarnation.parts.progress.condition.verdict() == Verdict::Fit;
                is_fit
                    && incarnation.is_idle()
                    && incarnation.applied() == applied
                    && incarnation.parts.lessor.is_empty()
            })
            && (self.has_rolled_back || applied == self.invariants.last_index())
    }

    /// Whether each member has served a write since the faults ended.
    pub(super) fn all_are_probed(&self) -> bool {
        self.hosts.iter().zip(&self.probed).all(|(host, probed)| *probed || !host.is_member)
    }

    /// Whether enough members remain to serve. After a disk rollback, members that contradict their leader exit, which
    /// can cost the quorum.
    fn has_quorum(&self) -> bool {
        let members = self.hosts.iter().filter(|host| host.is_member).count();
        !self.has_rolled_back || members > self.options.members / 2
    }

    pub(super) fn describe_unrecovered(&self) -> String {
        let mut text = format!(
            "not recovered {} s after the faults ended:",
            self.options.recovery_timeout() / super::SECOND
        );
        for (number, host) in self.hosts.iter().enumerate() {
            match &host.incarnation {
                None if !host.is_member => {}
                None => text += &format!(" m{number} is down;"),
                Some(incarnation) => {
                    let (term, leader) = incarnation.leader();
                    text += &format!(
                        " m{number}: term {term}, leader {leader:x}, applied {} of {}, published {}, leases {}, \
                         served {}, {:?};",
                        incarnation.applied(),
                        incarnation.parts.progress.committed().0,
                        incarnation.parts.duties.is_published(),
                        incarnation.parts.lessor.len(),
                        self.probed[number],
                        incarnation.parts.progress.condition.verdict(),
                    );
                }
            }
        }
        text + &format!(" clients idle: {}", self.clients.is_idle())
    }

    /// Checks a run that has recovered from its faults.
    pub(super) fn check_final_state(&mut self) -> Result<Report, String> {
        let stop = |Stop(reason)| reason;
        self.clients.finish();
        let running: Vec<&Incarnation> = self.hosts.iter().filter_map(|host| host.incarnation.as_ref()).collect();
        let Some(first) = running.first() else {
            return Err("no member is running".into());
        };
        let state = first.state_hash().map_err(stop)?;
        let database = first.database_hash().map_err(stop)?;
        for (number, incarnation) in running.iter().enumerate().filter(|_| self.has_quorum()) {
            let other = (incarnation.state_hash().map_err(stop)?, incarnation.database_hash().map_err(stop)?);
            if other != (state, database) {
                return Err(format!(
                    "final states differ: {state:?}, {database:x} (m0) and {other:x?} (m{number})"
                ));
            }
        }
        for (number, watcher) in self.watchers.iter_mut().enumerate() {
            let host = number % running.len();
            let finished = watcher.finish(host, running[host], &self.timeline, state.revision);
            finished.map_err(|what| format!("watch {number}, at the end of the run: {what}"))?;
        }
        let last = self.read_registers(first)?;
        self.check_histories()?;
        if let Some(lost) = durable::lost(&self.clients.history, &last).first().filter(|_| self.has_quorum()) {
            return Err(format!("an acknowledged write is {lost}"));
        }
        Ok(Report::of(self))
    }

    /// Checks a run that `--until` cut short. Only the clients' histories must be valid at every point in time.
    pub(super) fn check_partial_run(&mut self) -> Result<Report, String> {
        self.clients.finish();
        self.check_histories()?;
        Ok(Report::of(self))
    }

    /// Runs the history checkers on the responses that clients received.
    pub(super) fn check_histories(&self) -> Result<(), String> {
        for history in [&self.clients.earlier_history, &self.clients.history] {
            linearizable::check(history).map_err(|fault| format!("not linearizable: {fault}"))?;
            revisions::check(history).map_err(|fault| fault.to_string())?;
        }
        if self.has_rolled_back {
            return Ok(());
        }
        responses::check(&self.timeline, &self.clients.completed).map_err(|fault| fault.to_string())?;
        if let Some((first, second)) = responses::find_duplicate_put(&self.timeline) {
            return Err(format!("revisions {first} and {second} are the same write"));
        }
        let events = self.timeline.between(1, self.timeline.last()).flat_map(|(_, events)| events);
        let all = watches::Watch {
            first: self.timeline.first_revision(),
            last: self.timeline.last(),
            events: events.filter_map(requests::event).collect(),
        };
        let checked = watches::check(&self.clients.history, &[all]);
        checked.map(drop).map_err(|(_, fault)| format!("watch history: {fault}"))
    }

    /// The final content of the register keys.
    fn read_registers(&self, incarnation: &Incarnation) -> Result<HashMap<Key, Seen>, String> {
        let mut last = HashMap::new();
        for key in self.clients.keys() {
            let request = requests::from_op(&requests::action_op(key, Action::Get), false);
            let reply =
                requests::read(&incarnation.parts.store, &request, incarnation.number).map_err(|e| e.to_string())?;
            let key_response = requests::response(&reply).and_then(|response| requests::key_response(&response));
            if let Some(seen) = key_response.and_then(KeyResponse::seen).flatten() {
                last.insert(key, seen);
            }
        }
        Ok(last)
    }
}
