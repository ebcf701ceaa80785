//! The audit log of one member: selects calls, and follows each write until it is applied.

#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

use api::{MemberId, Method, MethodEntry, Status};
use bytes::Bytes;
use member::{Applied, Request, Response};
use parking_lot::Mutex;
use telemetry::log::Rotation;

use crate::file;
use crate::pending::{Pending, Tracked};
use crate::policy::Policy;
use crate::queue::{Counts, Queue};
use crate::record::{Identity, Outcome, Record};
use crate::subject::{self, Subject};

const EXPIRY: &str = "LeaseExpire";

/// A client's call.
pub struct Call<'c> {
    pub identity: Identity,
    pub entry: &'static MethodEntry,
    pub message: &'c Bytes,
}

pub struct Audit {
    policy: Policy,
    queue: Queue,
    pending: Mutex<Pending>,
}

impl Audit {
    /// # Errors
    /// The output cannot be opened.
    pub fn open(path: &str, rotation: Rotation, policy: Policy, member: MemberId) -> io::Result<Audit> {
        let mut file = file::Output::open(path, rotation)?;
        Ok(Audit {
            policy,
            queue: Queue::start(member, move |lines| file.write(lines))?,
            pending: Mutex::default(),
        })
    }

    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    pub fn counts(&self) -> Counts {
        self.queue.counts()
    }

    /// Records that the member starts, and what it will record.
    pub fn record_start(&self) {
        let (policy, mut subject) = (&self.policy, Subject::default());
        subject
            .details
            .text("level", format!("{:?}", policy.level).to_lowercase())
            .text("prefixes", policy.prefixes.join(","))
            .text("exclude_prefixes", policy.excluded_prefixes.join(","))
            .text("exclude_identities", policy.excluded_identities.join(","));
        self.record_own("Start", &subject);
    }

    /// Records a clean stop, after the calls that still wait for their entries.
    pub fn record_stop(&self) {
        self.tick(Duration::MAX);
        self.record_own("Stop", &Subject::default());
    }

    fn record_own(&self, op: &'static str, subject: &Subject) {
        let record = Record {
            identity: &Identity::default(),
            op,
            subject,
            outcome: Outcome::of_applied(&Ok(Response::Done), None),
            request_id: None,
        };
        self.queue.push(&record.encode());
    }

    /// Records a call that proposed no entry. `succeeded` is the branch that a read-only transaction took.
    pub fn record(&self, mut call: Call<'_>, error: Option<&Status>, succeeded: Option<bool>) {
        let method = call.entry.method;
        if method == Method::Authenticate {
            call.identity.user = subject::login_name(call.message, error.is_some());
        }
        let record = Record {
            identity: &call.identity,
            op: subject::op(call.entry),
            subject: &Subject::of_call(method, call.message, succeeded),
            outcome: Outcome::of_call(method, error),
            request_id: None,
        };
        self.queue.push(&record.encode());
    }

    /// Tracks a call, so that it is recorded when the entry with this request ID is applied. Call it before proposing.
    pub fn track(&self, id: u64, call: Call<'_>) {
        let method = call.entry.method;
        let tracked = Tracked {
            op: subject::op(call.entry),
            subject: (!subject::is_in_entry(method)).then(|| Subject::of_call(method, call.message, None)),
            identity: call.identity,
            is_abandoned: false,
        };
        self.pending.lock().insert(id, tracked);
    }

    /// As [`Audit::track`], for the leader's revocation of an expired lease.
    pub fn track_expiry(&self, id: u64) {
        let tracked = Tracked {
            op: EXPIRY,
            subject: None,
            identity: Identity::default(),
            is_abandoned: false,
        };
        let mut pending = self.pending.lock();
        pending.insert(id, tracked);
        pending.remember(id);
    }

    /// A tracked call has failed or was cancelled. Unless its entry is applied by `due`, it is recorded without a
    /// result.
    pub fn abandon(&self, id: u64, method: Method, message: &Bytes, error: &Status, due: Duration) {
        let Some(tracked) = self.pending.lock().abandon(id) else { return };
        let outcome = Outcome::of_unapplied(error);
        let record = Record {
            identity: &tracked.identity,
            op: tracked.op,
            subject: &Subject::of_call(method, message, None),
            request_id: outcome.is_unknown().then_some(id),
            outcome,
        };
        if record.outcome.is_unknown() {
            let evicted = self.pending.lock().hold(id, record.encode(), due);
            evicted.iter().for_each(|line| self.queue.push(line));
        } else {
            self.pending.lock().remove(id);
            self.queue.push(&record.encode());
        }
    }

    /// Records the abandoned calls that are due.
    pub fn tick(&self, now: Duration) {
        let due = self.pending.lock().take_due(now);
        due.iter().for_each(|line| self.queue.push(line));
    }

    pub fn applied(&self, applied: &Applied<'_>) {
        let Some(mut tracked) = self.pending.lock().remove(applied.id) else {
            return;
        };
        let subject = match tracked.subject.take() {
            Some(subject) => subject,
            None => {
                let request =
                    member::decode_request(applied.data.clone()).map_or(Request::Nothing, |entry| entry.request);
                // Only now are the keys of a lease known.
                let is_revocation = matches!(request, Request::LeaseRevoke(_));
                if is_revocation && !self.policy.selects_revoked(applied.revoked_keys, tracked.op == EXPIRY) {
                    return;
                }
                Subject::of_applied(&request, applied.result.as_ref().ok(), applied.revoked_keys)
            }
        };
        self.finish(
            applied.id,
            &tracked,
            &subject,
            Outcome::of_applied(applied.result, applied.revision),
        );
    }

    pub fn applied_conf_change(&self, id: u64, result: &Result<Response, Status>) {
        let Some(mut tracked) = self.pending.lock().remove(id) else {
            return;
        };
        let subject = tracked.subject.take().unwrap_or_default();
        self.finish(id, &tracked, &subject, Outcome::of_applied(result, None));
    }

    fn finish(&self, id: u64, tracked: &Tracked, subject: &Subject, outcome: Outcome<'_>) {
        let record = Record {
            identity: &tracked.identity,
            op: tracked.op,
            subject,
            outcome,
            request_id: tracked.is_abandoned.then_some(id),
        };
        self.queue.push(&record.encode());
    }

    /// Writes the remaining records, unless the output blocks. Call it after the applier has stopped.
    pub fn close(&self) {
        self.tick(Duration::MAX);
        self.queue.close();
    }
}
