//! Drives `member::prefix_quota` as the server's handlers do, and checks its meters.

use api::pb::etcdserverpb::RangeRequest;
use member::{Body, Input, Operation, QuotaVerdict, QuotaView, ReadContext, Request, Ticket};

use super::super::requests::Reply;
use super::requests::Waiter;
use super::{Actor, Incarnation, Output, Stop, Work, stop};

const PAUSE_MICROS: u64 = 8_000;
const MAX_PAUSES: u32 = 100;

/// A write that has not passed the quotas yet.
pub(crate) struct Unchecked {
    pub call_id: u64,
    pub body: Body,
    pub raw: Vec<u8>,
    pub view: QuotaView,
    pub pauses: u32,
    pub ticket: Ticket,
}

impl Incarnation {
    pub(super) fn check_quotas(&mut self, mut write: Unchecked, out: &mut Output) -> Result<(), Stop> {
        let id = self.parts.ids.next();
        let request = Request::read(write.body, write.raw.clone().into()).map_err(stop)?;
        write.ticket.is_overdue = write.pauses >= MAX_PAUSES / 2;
        let (member, ticket) = (&self.handles, Some(&mut write.ticket));
        let verdict = member.prefix_quotas.check(member, &request, write.view, ticket, || self.now);
        match verdict.map_err(stop)? {
            QuotaVerdict::Admit(reservation, _) => {
                self.waiters.insert(id, Waiter::Write(write.call_id, reservation));
                return self.propose(id, write.body, &write.raw, out);
            }
            QuotaVerdict::Confirm => {
                write.view = QuotaView::Confirmed;
                return self.confirm(id, Waiter::Quota(write), Input::Read(ReadContext(id)), out);
            }
            QuotaVerdict::Wait if write.pauses < MAX_PAUSES => {
                out.reached.push("a write waited for capacity in a prefix quota");
                write.pauses += 1;
                out.work.push((Work::Quota(write), Actor::Other(PAUSE_MICROS)));
                return Ok(());
            }
            QuotaVerdict::Wait => {}
            QuotaVerdict::Reject(excess) => {
                out.reached.push("a prefix quota rejected a write");
                let mut puts_in_prefix = false;
                request.each_operation(&mut |operation| {
                    puts_in_prefix |= matches!(operation, Operation::Put(put) if put.key.starts_with(&excess.prefix));
                });
                if !puts_in_prefix || write.view != QuotaView::Confirmed {
                    out.violation = Some(format!("rejects {request:?} for {excess:?}"));
                }
            }
        }
        out.replies.push((write.call_id, Reply::NotDone));
        Ok(())
    }

    /// Checks that the loaded quotas are those in the store, and that their metered usage equals a scan.
    pub(super) fn check_meters(&self, out: &mut Output) -> Result<(), Stop> {
        let (table, store) = (self.handles.prefix_quotas.table(), &self.parts.store);
        if table.revision != store.mod_revision(api::quotas::KEY.as_bytes()) {
            out.violation = Some(format!("has stale prefix quotas from revision {}", table.revision));
        }
        for quota in table.quotas() {
            let from_prefix = RangeRequest {
                key: quota.prefix.to_vec().into(),
                range_end: vec![0].into(),
                ..RangeRequest::default()
            };
            let pairs = store
                .range(&from_prefix)
                .and_then(mvcc::RangeResult::into_message)
                .map_err(stop)?
                .kvs;
            let inside = pairs.iter().take_while(|pair| pair.key.starts_with(quota.prefix));
            let scanned = inside.fold((0, 0), |(keys, bytes), pair| {
                (keys + 1, bytes + (pair.key.len() + pair.value.len()) as u64)
            });
            if scanned != (quota.keys, quota.bytes) {
                out.violation = Some(format!("meters {quota:?}, but a scan finds {scanned:?}"));
            }
        }
        Ok(())
    }
}
