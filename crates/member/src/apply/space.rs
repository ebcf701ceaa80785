//! Raises this member's NOSPACE alarm when its database is full, and clears it when there is room again. No other code
//! raises it automatically.
//!
//! The backend quota is local, so it never stops an entry: the entry is executed, and its client gets the "database
//! space exceeded" error. Only the alarm, at its index in the Raft log, blocks requests. As in etcd, a client that
//! exceeds the quota, before the Raft log or at apply, gets its error once the alarm is raised, so it always finds the
//! alarm set.
//!
//! A member knows only its own file size, so it clears only its own alarm; the leader also clears those of former
//! members. It sends the request that an operator would send, after a delay, so that an operator who has freed the
//! space still finds an alarm to disarm.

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
    /// A member whose alarm no longer has a cause, and since when.
    needless: Option<(MemberId, Duration)>,
}

/// A proposed alarm that is not applied yet, with the responses that wait for it.
#[derive(Debug)]
struct Asked {
    id: u64,
    again_at: Duration,
    held: Vec<Answer>,
}

impl Space {
    /// Passes a request's result through, or returns `None` and holds it back if the request exceeded the quota.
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

    /// Responds with `NoSpace` once the alarm is raised.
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

    /// The responses that were held back for the alarm request with this ID.
    pub fn release(&mut self, id: u64) -> Option<Vec<Answer>> {
        let asked = self.asked.take_if(|asked| asked.id == id)?;
        Some(asked.held)
    }

    /// Proposes the alarm again if it was not applied in time: an overloaded member rejected it, or it was lost in a
    /// leader change.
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

    /// Proposes to clear an alarm that has had no cause for [`NOSPACE_CLEAR_DELAY`].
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
        // If the proposal is lost, it is repeated after the same delay.
        self.needless = Some((member, if due { now } else { since }));
    }
}

/// The member whose alarm may be cleared: this one, once it has room again. On the leader, also an ID that is not a
/// member, because it was removed or came with a restored database.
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

/// Returns the request ID.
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
