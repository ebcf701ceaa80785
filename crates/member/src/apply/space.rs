//! What happens when the database is full: this member raises the alarm, here and nowhere else, and ends it when there
//! is room again.
//!
//! The quota is local and never stops an entry: it is executed, and its answer says "no space". Only the alarm, at its
//! place in the log, changes what passes. As in Go, a client that ran into it, before the log or behind it, is answered
//! once the alarm is raised, so that it finds the alarm when it looks.
//!
//! Each member knows its own file alone, so it ends no alarm but its own (the leader also those of members that are
//! gone), by the request that an operator would send. It takes its time: who makes room by hand finds the alarm and
//! lowers it.

use std::time::Duration;

use api::pb::etcdserverpb::alarm_request::AlarmAction;
use api::pb::etcdserverpb::{AlarmType, RequestHeader};
use api::{Error, MemberId, Status};
use prost::Message;

use super::{Answer, ApplyOutcome, Fact, Outcome, Parts, Response};
use crate::limits::ALARM_OUTLIVES_ROOM;
use crate::propose::{Body, wrap};
use crate::quota;
use crate::replicate::{EntryKind, Proposal, ProposalId};

#[derive(Debug, Default)]
pub(super) struct Space {
    asked: Option<Asked>,
    /// A member whose alarm has no cause any more, and since when.
    needless: Option<(MemberId, Duration)>,
}

/// An alarm on its way.
#[derive(Debug)]
struct Asked {
    id: u64,
    again_at: Duration,
    held: Vec<Answer>,
}

impl Space {
    /// Looks at the result of a request; `None` if its answer is held back.
    pub fn after(
        &mut self,
        outcome: Outcome,
        parts: &Parts,
        now: Duration,
        done: &mut ApplyOutcome,
    ) -> Option<Result<Response, Status>> {
        if outcome.fits || outcome.result.is_err() {
            return Some(outcome.result);
        }
        self.refuse(outcome.waiter, parts, now, done);
        None
    }

    /// Answers "no space" once the alarm is raised.
    pub fn refuse(&mut self, waiter: u64, parts: &Parts, now: Duration, done: &mut ApplyOutcome) {
        let full = parts.ids.is_own(waiter).then(|| Answer {
            id: waiter,
            result: Err(Error::NoSpace.into()),
        });
        if is_raised(parts) {
            done.answers.extend(full);
        } else {
            let asked = self.asked.get_or_insert_with(|| {
                done.facts.push(Fact::Full);
                ask(parts, now, done)
            });
            asked.held.extend(full);
        }
    }

    /// The answers held back for the alarm with this id.
    pub fn release(&mut self, id: u64) -> Option<Vec<Answer>> {
        let asked = self.asked.take_if(|asked| asked.id == id)?;
        Some(asked.held)
    }

    /// Asks again when the alarm did not come through: refused by an overloaded member, or lost with a leader.
    pub fn retry(&mut self, parts: &Parts, now: Duration, done: &mut ApplyOutcome) {
        let Some(asked) = &mut self.asked else { return };
        if is_raised(parts) {
            done.answers.append(&mut asked.held);
            self.asked = None;
        } else if now >= asked.again_at {
            let held = std::mem::take(&mut asked.held);
            let again = ask(parts, now, done);
            self.asked = Some(Asked { held, ..again });
        }
    }

    /// Has an alarm lowered that has been without a cause for a while.
    pub fn relieve(&mut self, parts: &Parts, now: Duration, done: &mut ApplyOutcome) {
        let Some(member) = without_cause(parts) else {
            self.needless = None;
            return;
        };
        let since = match self.needless {
            Some((same, since)) if same == member => since,
            _ => now,
        };
        let due = now >= since + ALARM_OUTLIVES_ROOM;
        if due {
            propose(parts, member, AlarmAction::Deactivate, done);
        }
        // Should it get lost on its way, it is asked for again as much later.
        self.needless = Some((member, if due { now } else { since }));
    }
}

/// Whose alarm may end: this member's once there is room again, and, where it leads, that of an ID which is no
/// member: one that was removed, or that came with a restored database.
fn without_cause(parts: &Parts) -> Option<MemberId> {
    // When NOSPACE ends, etcd 3.5 also stops rejecting writes for CORRUPT, and would diverge from the other members.
    if !parts.alarms.no_space() || parts.alarms.corrupt() {
        return None;
    }
    let local = parts.cluster.local_id();
    if is_raised(parts) && parts.quota.has_room(parts.backend.size()) {
        return Some(local);
    }
    let leads = parts.progress.leader() == local.0;
    // ID 0 names no member: an operator has raised that alarm.
    let is_gone = |id: MemberId| id.0 != 0 && parts.cluster.member(id).is_none();
    let mut raised = parts.alarms.list(AlarmType::Nospace).into_iter().filter(|_| leads);
    raised.find_map(|alarm| Some(MemberId(alarm.member_id)).filter(|id| is_gone(*id)))
}

fn is_raised(parts: &Parts) -> bool {
    parts.alarms.is_raised(parts.cluster.local_id(), AlarmType::Nospace)
}

fn ask(parts: &Parts, now: Duration, done: &mut ApplyOutcome) -> Asked {
    Asked {
        id: propose(parts, parts.cluster.local_id(), AlarmAction::Activate, done),
        again_at: now + parts.retry,
        held: Vec::new(),
    }
}

/// Returns the request's id.
fn propose(parts: &Parts, member: MemberId, action: AlarmAction, done: &mut ApplyOutcome) -> u64 {
    let id = parts.ids.next();
    let request = quota::no_space(member, action);
    let header = RequestHeader {
        id,
        ..RequestHeader::default()
    };
    done.proposals.push(Proposal {
        id: ProposalId(id),
        kind: EntryKind::Normal,
        data: wrap(&header, Body::Alarm, &request.encode_to_vec()),
        of_leader: false,
    });
    id
}
