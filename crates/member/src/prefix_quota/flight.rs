//! A member's writes in flight under one quota, and those that wait for them.
//!
//! Invariants:
//!
//! - Small and large writes queue in separate lanes, each in order of arrival, so neither kind starves the other.
//! - The writes in flight together fit the room.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use smallvec::SmallVec;

use super::{QuotaTable, Resource};

/// A write that adds more than this, per [`Resource`], is large.
const SMALL: [u64; 2] = [16 << 10, 8];

pub(super) type Wake = Arc<dyn Fn() + Send + Sync>;

/// What a write adds, and what is left for it, of one resource.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Demand {
    pub requested: u64,
    pub room: u64,
    pub share: u64,
}

#[derive(Default)]
pub(super) struct Flight {
    /// Per lane and [`Resource`].
    reserved: [[u64; 2]; 2],
    /// Per lane, by ticket number.
    waiting: [BTreeMap<u64, Waiter>; 2],
}

struct Waiter {
    wake: Wake,
    is_overdue: bool,
}

/// A write's place in the queues. Dropping it gives up the place.
pub struct Ticket {
    number: u64,
    wake: Wake,
    /// It has waited for half of its time, and now goes before later writes of any size.
    pub is_overdue: bool,
    queued_in: SmallVec<(Arc<QuotaTable>, usize), 1>,
}

fn lane(amounts: [u64; 2]) -> usize {
    usize::from(amounts[0] > SMALL[0] || amounts[1] > SMALL[1])
}

impl Flight {
    pub(crate) fn reserved(&self, resource: Resource) -> u64 {
        self.reserved[0][resource as usize] + self.reserved[1][resource as usize]
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.waiting.iter().any(|lane| !lane.is_empty())
    }

    pub(crate) fn admits(&self, demands: [Demand; 2], members: u64, ticket: Option<&Ticket>) -> bool {
        let own = lane(demands.map(|demand| demand.requested));
        let number = ticket.map_or(u64::MAX, |ticket| ticket.number);
        let earlier = |lane: usize| self.waiting[lane].range(..number).next().map(|(_, waiter)| waiter);
        if earlier(own).is_some() || earlier(1 - own).is_some_and(|waiter| waiter.is_overdue) {
            return false;
        }
        [Resource::Bytes, Resource::Keys].into_iter().all(|resource| {
            let Demand { requested, room, share } = demands[resource as usize];
            let (in_lane, total) = (self.reserved[own][resource as usize], self.reserved(resource) + requested);
            // Whatever the other lane has in flight, one write goes ahead, and small ones keep a part of the share.
            let is_guaranteed = in_lane == 0 || own == 0 && in_lane + requested <= share / 8;
            let is_urgent = ticket.is_some_and(|ticket| ticket.is_overdue) && total <= room / members;
            requested == 0 || total <= share || is_guaranteed && total <= room || is_urgent
        })
    }

    pub(crate) fn reserve(&mut self, amounts: [u64; 2]) {
        let reserved = self.reserved[lane(amounts)].iter_mut().zip(amounts);
        reserved.for_each(|(reserved, amount)| *reserved += amount);
    }

    pub(crate) fn release(&mut self, amounts: [u64; 2]) {
        let reserved = self.reserved[lane(amounts)].iter_mut().zip(amounts);
        reserved.for_each(|(reserved, amount)| *reserved -= amount);
        self.wake_first();
    }

    /// `account` identifies the quota that this flight belongs to.
    pub(crate) fn enqueue(&mut self, amounts: [u64; 2], ticket: &mut Ticket, account: (&Arc<QuotaTable>, usize)) {
        let waiter = Waiter {
            wake: ticket.wake.clone(),
            is_overdue: ticket.is_overdue,
        };
        // What a write adds can change while it waits.
        let was_in_other = self.waiting[1 - lane(amounts)].remove(&ticket.number).is_some();
        if self.waiting[lane(amounts)].insert(ticket.number, waiter).is_none() && !was_in_other {
            ticket.queued_in.push((account.0.clone(), account.1));
        }
    }

    fn wake_first(&self) {
        let first = self.waiting.iter().filter_map(|lane| lane.values().next());
        first.for_each(|waiter| (waiter.wake)());
    }
}

impl Ticket {
    pub(super) fn new(number: u64, wake: Wake) -> Ticket {
        Ticket {
            number,
            wake,
            is_overdue: false,
            queued_in: SmallVec::new(),
        }
    }

    /// Lets later writes pass. The ticket keeps its rank in case it has to wait again.
    pub(super) fn leave(&mut self) {
        for (table, quota) in self.queued_in.drain(..) {
            let mut flight = table.accounts[quota].flight.lock();
            flight.waiting.iter_mut().for_each(|lane| _ = lane.remove(&self.number));
            flight.wake_first();
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.leave();
    }
}

impl fmt::Debug for Flight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Flight").field("reserved", &self.reserved).finish_non_exhaustive()
    }
}
