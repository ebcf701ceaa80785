//! A write as its caller sees it: the checks before the admission queue, and the wait for its result.
//!
//! Invariants: a write that is rejected here never enters the Raft log, one that passes is in its
//! [canonical encoding](api::canonical), and the outcome of a write that times out is unknown.

use std::time::Duration;

use api::pb::etcdserverpb::{AlarmType, RequestHeader};
use api::{Code, Error, MemberId, Status};
use bytes::Bytes;
use mvcc::MvccError;

use super::{Content, Origin, Submission};
use crate::handles::{Handles, Uptime};
use crate::prefix_quota::{PrefixQuotas, QuotaVerdict, QuotaView, Ticket};
use crate::propose::{Body, wrapped_len};
use crate::request::Request;

/// The limits on writes.
#[derive(Clone, Copy, Debug)]
pub struct WriteGate {
    pub max_request_bytes: usize,
    pub request_timeout: Duration,
    pub election_timeout: Duration,
    /// The limit on committed entries that wait for the applier. See [`WriteGate::check_backlog`] for its effect.
    pub max_unapplied: u64,
    /// With the feature gate `PriorityRequest`: the higher limit for lease revocations.
    pub max_unapplied_revocations: Option<u64>,
}

/// Whether a request fits the backend quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    Fits,
    /// Reject the request.
    Full,
    /// Reject the request after the applier has raised the NOSPACE alarm, so that the caller finds the alarm.
    RaiseAlarm,
}

/// Checks a request of this cost against the quota.
pub fn check_space(member: &Handles, cost: u64) -> Space {
    if member.quota.fits(member.backend.size(), cost) {
        Space::Fits
    } else if member.alarms.is_raised(member.member_id, AlarmType::Nospace) {
        Space::Full
    } else {
        Space::RaiseAlarm
    }
}

impl PrefixQuotas {
    /// Checks a write against the quotas. With a ticket, a write that has to wait keeps its place before later ones.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn check(
        &self,
        member: &Handles,
        request: &Request,
        view: QuotaView,
        ticket: Option<&mut Ticket>,
        now: impl FnOnce() -> Duration,
    ) -> Result<QuotaVerdict, MvccError> {
        self.verdict(&member.store, &member.cluster, request, view, ticket, now)
    }
}

impl WriteGate {
    /// Rejects a write if the unapplied entries exceed the limit, and either the disk cannot keep up or the operator
    /// has enabled `PriorityRequest`. Otherwise admission delays the write. etcd always rejects writes above the limit.
    ///
    /// # Errors
    /// `etcdserver: too many requests`
    pub fn check_backlog(&self, body: Body, member: &Handles, is_disk_behind: impl Fn() -> bool) -> Result<(), Error> {
        let limit = match body {
            // Revocations delete keys, which relieves the member.
            Body::LeaseRevoke => self.max_unapplied_revocations.unwrap_or(self.max_unapplied),
            Body::Compaction | Body::Alarm | Body::LeaseCheckpoint => u64::MAX,
            _ => self.max_unapplied,
        };
        if member.progress.unapplied() > limit && (self.max_unapplied_revocations.is_some() || is_disk_behind()) {
            return Err(Error::RequestTooManyRequests);
        }
        Ok(())
    }

    /// Prepares a request for the admission queue. `timeout` is the time that the caller has left.
    ///
    /// # Errors
    /// `etcdserver: request is too large`; `NotCapable` for bytes that are not a request, which no member could apply.
    pub fn submission(
        &self,
        now: Duration,
        origin: Origin,
        timeout: Option<Duration>,
        (header, body, raw): (RequestHeader, Body, Bytes),
    ) -> Result<Submission, Error> {
        let raw = crate::request::canonical(body, raw).map_err(|_| Error::NotCapable)?;
        if wrapped_len(&header, body, raw.len()) > self.max_request_bytes {
            return Err(Error::RequestTooLarge);
        }
        Ok(Submission {
            origin,
            deadline: now + timeout.unwrap_or(Duration::MAX).min(self.request_timeout),
            submitted: now,
            content: Content::Request(header, body, raw),
        })
    }

    /// Begins the wait for a write that is about to be submitted.
    pub fn begin_wait(&self, now: Duration, member: &Handles) -> PendingWrite {
        PendingWrite {
            started: now,
            deadline: now + self.request_timeout,
            election_timeout: self.election_timeout,
            had_leader: member.progress.expects_leader(),
        }
    }
}

/// A write that waits for its result.
#[derive(Clone, Copy, Debug)]
pub struct PendingWrite {
    started: Duration,
    deadline: Duration,
    election_timeout: Duration,
    had_leader: bool,
}

impl PendingWrite {
    /// How long to wait for the result before the next [`PendingWrite::check`].
    pub fn next_check(&self, now: Duration) -> Duration {
        self.deadline.saturating_sub(now).min(self.election_timeout / 4)
    }

    /// # Errors
    /// The wait is over. The caller cancels the write, which may still be applied.
    pub fn check(&self, now: Duration, member: &Handles, uptime: Uptime<'_>) -> Result<(), Status> {
        if self.had_leader && self.is_lost(now, member) {
            Err(Error::TimeoutDueToLeaderFail.into())
        } else if now < self.deadline {
            Ok(())
        } else if !self.had_leader && member.progress.leader() == 0 {
            // As in etcd, for a write that never reached a leader.
            Err(Status::new(Code::DeadlineExceeded, "context deadline exceeded"))
        } else {
            Err(self.timeout_cause(now, member, uptime).into())
        }
    }

    /// Whether the write went to a leader that has failed: its successor has led for an election timeout, and all
    /// entries that it inherited are applied here. The client need not wait for the full timeout then.
    fn is_lost(&self, now: Duration, member: &Handles) -> bool {
        let progress = &member.progress;
        progress.leader_seen_at().is_some_and(|at| self.started < at && at + self.election_timeout <= now)
            && progress.leader() != 0
            // The replicator retries a tracked write under the new leader, so only an untracked one can be lost.
            && progress.has_untracked_write_since(self.started)
            // A queued write has not gone to any leader.
            && progress.counters.queued_write_bytes.get() == 0
            && progress.applied_term() == progress.term()
    }

    fn timeout_cause(&self, now: Duration, member: &Handles, uptime: Uptime<'_>) -> Error {
        let election = self.started..self.started + 2 * self.election_timeout;
        if member.progress.leader_seen_at().is_some_and(|at| election.contains(&at)) {
            return Error::TimeoutDueToLeaderFail;
        }
        let was_connected = |id| id == member.member_id || uptime(id).is_some_and(|up| up > now - self.started);
        let is_connected = match member.progress.leader() {
            0 => true,
            _ if member.leads() => {
                let members = member.cluster.members();
                members.iter().filter(|member| was_connected(member.id())).count() > members.len() / 2
            }
            leader => was_connected(MemberId(leader)),
        };
        if is_connected {
            Error::Timeout
        } else {
            Error::TimeoutDueToConnectionLost
        }
    }
}
