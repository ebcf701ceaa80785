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

use super::{ApplyEvent, ApplyOutcome, Execution, Parts, RequestResult, Response};
use crate::entry::{EntryKind, Proposal, ProposalId};
use crate::limits::NOSPACE_CLEAR_DELAY;
use crate::propose::{Body, wrap_request};
use crate::quota;

#[derive(Debug, Default)]
pub(super) struct NoSpaceAlarm {
    pending: Option<PendingAlarm>,
    /// A member whose alarm no longer has a cause, and since when.
    clearable: Option<(MemberId, Duration)>,
}

/// A proposed alarm that is not applied yet, with the responses that wait for it.
#[derive(Debug)]
struct PendingAlarm {
    id: u64,
    retry_at: Duration,
    held: Vec<RequestResult>,
}

impl NoSpaceAlarm {
    /// Passes a request's result through, or returns `None` and holds it back if the request exceeded the quota.
    pub(crate) fn filter_result(
        &mut self,
        execution: Execution,
        parts: &Parts,
        now: Duration,
        outcome: &mut ApplyOutcome,
    ) -> Option<Result<Response, Status>> {
        if execution.fits || execution.result.is_err() || parts.cluster.is_shadow() {
            return Some(execution.result);
        }
        self.reject(execution.waiter, parts, now, outcome);
        None
    }

    /// Responds with `NoSpace` once the alarm is raised.
    pub(crate) fn reject(&mut self, waiter: u64, parts: &Parts, now: Duration, outcome: &mut ApplyOutcome) {
        let response = parts.ids.is_own(waiter).then(|| RequestResult {
            id: waiter,
            result: Err(Error::NoSpace.into()),
        });
        if is_raised(parts) {
            outcome.answers.extend(response);
        } else {
            let pending = self.pending.get_or_insert_with(|| {
                outcome.facts.push(ApplyEvent::Full);
                propose_alarm(parts, now, outcome)
            });
            pending.held.extend(response);
        }
    }

    /// The responses that were held back for the alarm request with this ID.
    pub(crate) fn release(&mut self, id: u64) -> Option<Vec<RequestResult>> {
        let pending = self.pending.take_if(|pending| pending.id == id)?;
        Some(pending.held)
    }

    /// Proposes the alarm again if it was not applied in time: an overloaded member rejected it, or it was lost in a
    /// leader change.
    pub(crate) fn retry(&mut self, parts: &Parts, now: Duration, outcome: &mut ApplyOutcome) {
        let Some(pending) = &mut self.pending else { return };
        if is_raised(parts) {
            outcome.answers.append(&mut pending.held);
            self.pending = None;
        } else if now >= pending.retry_at {
            let held = std::mem::take(&mut pending.held);
            let retried = propose_alarm(parts, now, outcome);
            self.pending = Some(PendingAlarm { held, ..retried });
        }
    }

    /// Proposes to clear an alarm that has had no cause for [`NOSPACE_CLEAR_DELAY`].
    pub(crate) fn clear_if_due(&mut self, parts: &Parts, now: Duration, outcome: &mut ApplyOutcome) {
        let Some(member) = clearable_member(parts) else {
            self.clearable = None;
            return;
        };
        let since = match self.clearable {
            Some((same, since)) if same == member => since,
            _ => now,
        };
        let due = now >= since + NOSPACE_CLEAR_DELAY;
        if due {
            propose(parts, member, AlarmAction::Deactivate, outcome);
        }
        // If the proposal is lost, it is repeated after the same delay.
        self.clearable = Some((member, if due { now } else { since }));
    }
}

/// The member whose alarm may be cleared: this one, once it has room again. On the leader, also an ID that is not a
/// member, because it was removed or came with a restored database.
fn clearable_member(parts: &Parts) -> Option<MemberId> {
    // When NOSPACE ends, etcd 3.5 also stops rejecting writes for CORRUPT, and would diverge from the other members.
    if !parts.alarms.no_space() || parts.alarms.corrupt() || parts.cluster.is_shadow() {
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

fn propose_alarm(parts: &Parts, now: Duration, outcome: &mut ApplyOutcome) -> PendingAlarm {
    PendingAlarm {
        id: propose(parts, parts.cluster.local_id(), AlarmAction::Activate, outcome),
        retry_at: now + parts.retry,
        held: Vec::new(),
    }
}

/// Returns the request ID.
fn propose(parts: &Parts, member: MemberId, action: AlarmAction, outcome: &mut ApplyOutcome) -> u64 {
    let id = parts.ids.next();
    let request = quota::no_space(member, action);
    let header = RequestHeader {
        id,
        ..RequestHeader::default()
    };
    outcome.proposals.push(Proposal {
        id: ProposalId(id),
        kind: EntryKind::Normal,
        data: wrap_request(&header, Body::Alarm, &request.encode_to_vec()),
        of_leader: false,
    });
    id
}
