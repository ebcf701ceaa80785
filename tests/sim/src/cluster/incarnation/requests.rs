//! Stands in for the server's request handlers: writes pass `member::admission::gate`, reads wait for a read index, and
//! membership changes pass `member::cluster::guards`.

use std::time::Duration;

use api::pb::etcdserverpb::RequestHeader;
use api::{Error, LeaseId, MemberId, RaftIndex, Status};
use member::{
    Body, Content, EntryKind, Guards, Input, LeaseEvent, MemberChange, Origin, Proposal, ProposalId, QuotaView,
    ReadContext, Reservation, Response, Space, check_space,
};

use super::super::injected::InjectedBug;
use super::super::requests::{Reply, Request, read};
use super::quotas::Unchecked;
use super::{Actor, Incarnation, Output, Stop, Work, stop};

/// The caller that waits for a proposal or a read index.
pub(super) enum Waiter {
    Write(u64, Reservation),
    Quota(Unchecked),
    Read(u64, Request),
    /// The lease call with the same token.
    Lease,
    Compaction(i64),
    CorruptionCheck(u64),
}

impl Incarnation {
    /// Handles a client's request.
    pub(crate) fn request(&mut self, call_id: u64, request: Request, out: &mut Output) -> Result<(), Stop> {
        let id = self.parts.ids.next();
        match request {
            Request::Propose { body, raw } => {
                let cost = member::Request::read(body, raw.clone().into()).map_err(stop)?.cost();
                match check_space(&self.handles, cost) {
                    Space::Fits => {
                        let (view, pauses) = (QuotaView::Local, 0);
                        return self.check_quotas(
                            Unchecked {
                                call_id,
                                body,
                                raw,
                                view,
                                pauses,
                                ticket: self.handles.prefix_quotas.ticket(|| ()),
                            },
                            out,
                        );
                    }
                    Space::Full => out.replies.push((call_id, Reply::NotDone)),
                    Space::RaiseAlarm => {
                        self.waiters.insert(id, Waiter::Write(call_id, Reservation::default()));
                        self.enqueue_apply(member::ApplyCommand::Full(id), out);
                    }
                }
                Ok(())
            }
            Request::Read { linearizable: false, .. } => {
                out.replies
                    .push((call_id, read(&self.parts.store, &request, self.number).map_err(stop)?));
                Ok(())
            }
            Request::Read { .. } => self.confirm(id, Waiter::Read(call_id, request), Input::Read(ReadContext(id)), out),
            Request::Lease(lease, query) => self.begin_lease_call(call_id, LeaseId(lease), query, out),
        }
    }

    /// Requests a read index or leadership confirmation from the replicator, unless this member is alone and can skip
    /// it.
    pub(super) fn confirm(&mut self, id: u64, waiter: Waiter, input: Input, out: &mut Output) -> Result<(), Stop> {
        self.waiters.insert(id, waiter);
        let is_local = self.handles.progress.reads_are_local();
        if is_local {
            self.had_local_reads = true;
            out.reached.push("the only voter skipped a read index");
        } else if self.had_local_reads && self.parts.cluster.members().iter().any(|member| member.is_learner) {
            out.reached.push("a former only voter with a learner waited for a read index");
        }
        // A leader that has applied all that it has committed then waits only for the confirmation.
        let is_hasty = self.injected == Some(InjectedBug::ReadIgnoresEarlyCommits)
            && self.handles.progress.applied() >= self.handles.progress.committed();
        let input = match input {
            Input::Read(context) if is_hasty => Input::Confirm(context, Vec::new()),
            input => input,
        };
        let skips = match self.injected {
            Some(InjectedBug::ReadOfTheDeposed) => self.leads(),
            Some(InjectedBug::ReadOfTheRemoved) => self.removed,
            Some(InjectedBug::ReadsStayLocal) => self.had_local_reads,
            _ => false,
        };
        if is_local || skips {
            return self.release_reads(self.handles.progress.applied(), vec![ReadContext(id)], out);
        }
        self.step(input, out)
    }

    pub(super) fn release_reads(
        &mut self,
        index: RaftIndex,
        reads: Vec<ReadContext>,
        out: &mut Output,
    ) -> Result<(), Stop> {
        let applied = self.applied();
        assert!(index.0 <= applied, "read index {} is above the applied index {applied}", index.0);
        for ReadContext(id) in reads {
            match self.waiters.remove(&id) {
                Some(Waiter::Read(call_id, request)) => {
                    let reply = read(&self.parts.store, &request, self.number).map_err(stop)?;
                    out.replies.push((call_id, reply));
                }
                // The server's handlers run on other threads, so the member's state may change before they resume.
                Some(Waiter::Lease) => out.work.push((Work::Lease(id, LeaseEvent::Continue), Actor::Apply)),
                Some(Waiter::Quota(write)) => out.work.push((Work::Quota(write), Actor::Other(0))),
                Some(Waiter::CorruptionCheck(round)) => {
                    out.work.push((Work::Check(round, member::CheckEvent::CaughtUp), Actor::Apply));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Proposes a request, as root if authentication is enabled.
    pub(super) fn propose(&mut self, id: u64, body: Body, raw: &[u8], out: &mut Output) -> Result<(), Stop> {
        let auth = &self.parts.auth;
        let identity = if auth.is_enabled() {
            auth.auth_info("root".into())
        } else {
            Default::default()
        };
        let header = RequestHeader {
            id,
            username: identity.username,
            auth_revision: identity.revision,
        };
        let origin = Origin {
            identity: id % 2,
            connection: id % 3,
        };
        if self.gate.check_backlog(body, &self.handles, || true).is_err() {
            out.reached.push("a write was shed");
            self.finish(id, Reply::NotDone, out);
            if self.injected != Some(InjectedBug::ShedWriteSubmitted) {
                return Ok(());
            }
        }
        // Some clients send an empty key or range end before the real one, or a field of a later version.
        let extra: &[u8] = match (id % 4, body) {
            (0, Body::Put | Body::DeleteRange) => b"\x0a\x00\x12\x00",
            (1, _) => b"\xf8\x07\x01",
            _ => b"",
        };
        let raw = bytes::Bytes::from([extra, raw].concat());
        let write = self.gate.submission(self.now, origin, None, (header, body, raw.clone()));
        self.writes.insert(id, self.gate.begin_wait(self.now, &self.handles));
        let mut write = write.map_err(stop)?;
        if let (Some(InjectedBug::NotCanonical), Content::Request(.., request)) = (self.injected, &mut write.content) {
            *request = raw;
        }
        if self.injected == Some(InjectedBug::RetryAcrossSnapshot) {
            self.submitted.push(write.clone());
        }
        self.step(Input::Submit(vec![write]), out)
    }

    /// [`InjectedBug::RetryAcrossSnapshot`]: resubmits the writes that still wait after a snapshot, as if they were
    /// lost.
    pub(super) fn retry_pending_writes(&mut self, out: &mut Output) -> Result<(), Stop> {
        let mut writes = std::mem::take(&mut self.submitted);
        writes.retain(|write| self.writes.contains_key(&write.id().0));
        self.step(Input::Submit(writes), out)
    }

    /// Fails and cancels the writes that have timed out.
    pub(super) fn time_out_writes(&mut self, out: &mut Output) -> Result<(), Stop> {
        let check = |(id, write): (&u64, &member::PendingWrite)| {
            Some((*id, write.check(self.now, &self.handles, &|id| self.uptime(id)).err()?))
        };
        for (id, status) in self.writes.iter().filter_map(check).collect::<Vec<_>>() {
            if status.is(Error::TimeoutDueToLeaderFail) {
                out.reached.push("a write was lost with its leader");
            }
            let reply = match self.injected {
                Some(InjectedBug::TimeoutIsRejection) => Reply::NotDone,
                _ => Reply::Unknown,
            };
            self.finish(id, reply, out);
            self.step(Input::Cancel(ProposalId(id)), out)?;
        }
        Ok(())
    }

    /// Completes the waiter of a proposal, or of a rejected read.
    pub(super) fn finish(&mut self, id: u64, reply: Reply, out: &mut Output) {
        self.writes.remove(&id);
        let result: Option<&Result<Response, Status>> = match &reply {
            Reply::Applied(result) => Some(result),
            _ => None,
        };
        let succeeded = result.is_some_and(|result| result.as_ref().err().is_none_or(|e| e.is(Error::Compacted)));
        match self.waiters.remove(&id) {
            Some(Waiter::Write(call_id, reservation)) => {
                if matches!(reply, Reply::Unknown) {
                    self.handles
                        .prefix_quotas
                        .abandon(reservation, self.now + self.gate.election_timeout);
                }
                out.replies.push((call_id, reply));
            }
            Some(Waiter::Read(call_id, _) | Waiter::Quota(Unchecked { call_id, .. })) => {
                out.replies.push((call_id, reply));
            }
            Some(Waiter::Lease) => {
                let event = if succeeded { LeaseEvent::Continue } else { LeaseEvent::Failed };
                out.work.push((Work::Lease(id, event), Actor::Apply));
            }
            Some(Waiter::Compaction(revision)) if succeeded => self.auto_compacted(revision),
            _ => {}
        }
    }

    /// How long the connection to a peer has been up, or `None` if it is down.
    pub(crate) fn uptime(&self, id: MemberId) -> Option<Duration> {
        Some(self.now - *self.links.get(&id)?)
    }

    /// Proposes a membership change if the guards accept it. There is no reply: the operator polls the membership
    /// instead.
    pub(crate) fn change_members(&mut self, change: &MemberChange, out: &mut Output) -> Result<(), Stop> {
        let ignores_links = self.injected == Some(InjectedBug::GuardsIgnoreLinks);
        let uptime = |id| if ignores_links { Some(Duration::MAX) } else { self.uptime(id) };
        let guards = Guards {
            local: self.member,
            members: self.parts.cluster.members(),
            uptime: &uptime,
            strict: self.policies.strict_reconfig,
            stable_after: self.policies.stable_after,
        };
        let verdict = match change {
            MemberChange::Add(member) => guards.check_add(member.is_learner),
            MemberChange::Remove(id) => guards.check_remove(MemberId(*id)),
            MemberChange::Promote(id) => guards.check_promote(MemberId(*id), &self.status()),
            MemberChange::Update(_) => Ok(()),
        };
        if verdict.is_err() {
            out.reached.push("a guard rejected a membership change");
            let all_up = Guards {
                uptime: &|_| Some(Duration::MAX),
                ..guards
            };
            if matches!(change, MemberChange::Promote(id) if all_up.check_promote(MemberId(*id), &self.status()).is_ok())
            {
                out.reached.push("a guard rejected the promotion of a learner that had caught up");
            }
            return Ok(());
        }
        if guards.strict && self.breaks_quorum(change) {
            out.violation = Some(format!("accepts a membership change that leaves no quorum: {change:?}"));
        }
        let id = self.parts.ids.next();
        let proposal = Proposal {
            id: ProposalId(id),
            kind: EntryKind::ConfChange,
            data: change.to_entry(id, None),
            of_leader: false,
        };
        self.step(Input::Propose(vec![proposal]), out)
    }

    /// Whether this member reaches a majority of the voters before the change, and not after it.
    fn breaks_quorum(&self, change: &MemberChange) -> bool {
        let members = self.parts.cluster.members();
        let before: Vec<u64> = members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
        let mut after = before.clone();
        after.retain(|id| *id != change.member_id());
        match change {
            MemberChange::Add(member) if !member.is_learner && before.len() > 1 => after.push(member.id),
            MemberChange::Promote(id) => after.push(*id),
            MemberChange::Remove(_) => {}
            _ => return false,
        }
        let is_up = |id: &&u64| **id == self.member.0 || self.links.contains_key(&MemberId(**id));
        let has_quorum = |voters: &[u64]| 2 * voters.iter().filter(is_up).count() > voters.len();
        has_quorum(&before) && !has_quorum(&after)
    }
}
