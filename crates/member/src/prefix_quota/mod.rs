//! Prefix quotas: the check of a write before it enters the Raft log. docs/operating/quotas.md states the rules.
//!
//! Invariants:
//!
//! - No quota affects apply, so members without quotas stay identical.
//! - A write is rejected only if it exceeds a limit in a state that a read index has confirmed. Estimates and writes in
//!   flight can only delay it.
//! - A write that adds no key and no byte to a prefix is never rejected by that prefix's quota.
//! - A member has its [`share`] in flight, and little more (see `flight`). Its reservations end only after it has applied
//!   those writes and all before them, so the overshoot is at most their sum, even if members lag.

mod charges;
mod flight;
mod table;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api::quotas::REJECTED;
use api::{Code, Status};
use mvcc::MvccError;
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;

use crate::cluster::Cluster;
use crate::request::Request;
use charges::{Charge, Charges};
pub use charges::{check_settings, reaches_settings};
use flight::Demand;
pub use flight::Ticket;
pub use table::{QuotaTable, Usage};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Bytes,
    Keys,
}

/// A limit that a write would exceed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Excess {
    pub prefix: Vec<u8>,
    pub resource: Resource,
    pub limit: u64,
    /// The limit plus the headroom of this kind of write.
    pub ceiling: u64,
    pub used: u64,
    pub requested: u64,
}

pub enum QuotaVerdict {
    /// Submit the write, and keep the reservation until it has a result. The list is of quotas that only warn.
    Admit(Reservation, Vec<Excess>),
    /// Writes in flight may need the room. Check again with a [`Ticket`], and then whenever that is woken.
    Wait,
    /// Wait for a read index, then check with [`QuotaView::Confirmed`].
    Confirm,
    Reject(Excess),
}

/// What is known about the store that a check reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaView {
    /// It may be stale. The check takes constant time per put.
    Local,
    /// It has every write that completed before this request arrived. The check may read a transaction's ranges.
    Confirmed,
}

/// Room that a write in flight may take. Dropping it releases the room.
#[derive(Debug, Default)]
pub struct Reservation {
    /// `None` if nothing is reserved.
    table: Option<Arc<QuotaTable>>,
    /// Per quota and [`Resource`].
    amounts: SmallVec<(usize, [u64; 2]), 1>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let Some(table) = &self.table else { return };
        for (quota, amounts) in &self.amounts {
            table.accounts[*quota].flight.lock().release(*amounts);
        }
    }
}

/// A shared handle to a member's quotas. The applier keeps it equal to the settings key.
#[derive(Clone, Debug, Default)]
pub struct PrefixQuotas {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Spares clusters without quotas the lock.
    has_quotas: AtomicBool,
    table: RwLock<Arc<QuotaTable>>,
    tickets: AtomicU64,
    has_abandoned: AtomicBool,
    abandoned: Mutex<VecDeque<(Duration, Reservation)>>,
}

impl PrefixQuotas {
    pub fn table(&self) -> Arc<QuotaTable> {
        self.inner.table.read().clone()
    }

    /// Reads the settings key, which has just changed or comes with a database. The writer must be between batches.
    pub(crate) fn load(&self, writer: &mut mvcc::Writer, has_changed: bool) {
        let table = QuotaTable::load(writer, &self.table(), has_changed);
        let has_quotas = table.quotas().len() > 0;
        *self.inner.table.write() = Arc::new(table);
        self.inner.has_quotas.store(has_quotas, Release);
    }

    /// Whether a request may change or delete the settings key as it exists now.
    pub fn changes_settings(&self, request: &Request) -> bool {
        match request {
            Request::LeaseRevoke(revoke) => revoke.id != 0 && revoke.id == self.inner.table.read().lease,
            _ => reaches_settings(request, || self.inner.table.read().revision != 0),
        }
    }

    /// Keeps the reservation of a write whose caller has left, because the write can still commit.
    pub fn abandon(&self, reservation: Reservation, until: Duration) {
        if reservation.table.is_some() {
            let mut abandoned = self.inner.abandoned.lock();
            abandoned.push_back((until, reservation));
            self.inner.has_abandoned.store(true, Release);
        }
    }

    fn release_abandoned(&self, now: Duration) {
        let mut abandoned = self.inner.abandoned.lock();
        while abandoned.pop_front_if(|(until, _)| *until <= now).is_some() {}
        self.inner.has_abandoned.store(!abandoned.is_empty(), Release);
    }

    /// `wake` runs under a lock when the write may be next. The end of an abandoned reservation wakes nobody, so a
    /// waiting write also checks again at intervals.
    pub fn ticket(&self, wake: impl Fn() + Send + Sync + 'static) -> Ticket {
        Ticket::new(self.inner.tickets.fetch_add(1, Relaxed), Arc::new(wake))
    }

    /// The verdict on a write. With a ticket, a write that has to wait keeps its place before later ones.
    pub(crate) fn verdict(
        &self,
        store: &mvcc::Store,
        cluster: &Cluster,
        request: &Request,
        view: QuotaView,
        mut ticket: Option<&mut Ticket>,
        now: impl FnOnce() -> Duration,
    ) -> Result<QuotaVerdict, MvccError> {
        if self.inner.has_abandoned.load(Ordering::Acquire) {
            self.release_abandoned(now());
        }
        if !self.inner.has_quotas.load(Ordering::Acquire) {
            return Ok(QuotaVerdict::Admit(Reservation::default(), Vec::new()));
        }
        let members = cluster.read(|state| state.members.len()).max(1) as u64;
        let verdict = decide(&self.table(), store, members, request, view, ticket.as_deref_mut())?;
        if let Some(ticket) = ticket
            && !matches!(verdict, QuotaVerdict::Wait)
        {
            ticket.leave();
        }
        Ok(verdict)
    }
}

fn decide(
    table: &Arc<QuotaTable>,
    store: &mvcc::Store,
    members: u64,
    request: &Request,
    view: QuotaView,
    mut ticket: Option<&mut Ticket>,
) -> Result<QuotaVerdict, MvccError> {
    let charges = match view {
        QuotaView::Local => Charges::estimate(table, store, members, request),
        QuotaView::Confirmed => Charges::exact(table, store, request)?,
    };
    let (mut warnings, mut must_wait) = (Vec::new(), false);
    // All stay locked until the verdict, so that a write that has to wait reserves nothing. Their order is fixed.
    let mut flights = SmallVec::<_, 2>::new();
    for (quota, charge) in charges.0 {
        let account = &table.accounts[quota];
        // Before the usage is read: a write that has released its reservation is then part of the usage.
        let flight = (!account.limits.warn).then(|| account.flight.lock());
        match (demands(table, quota, charge, members, view), flight) {
            (Ok(demands), Some(mut flight)) if demands.iter().any(|demand| demand.requested > 0) => {
                let amounts = demands.map(|demand| demand.requested);
                if !flight.admits(demands, members, ticket.as_deref()) {
                    must_wait = true;
                    ticket.iter_mut().for_each(|ticket| flight.enqueue(amounts, ticket, (table, quota)));
                }
                flights.push((quota, charge, amounts, flight));
            }
            (Ok(_), _) => {}
            (Err(excess), None) => warnings.push(excess),
            (Err(_), _) if view == QuotaView::Local => return Ok(QuotaVerdict::Confirm),
            (Err(excess), _) => return Ok(QuotaVerdict::Reject(excess)),
        }
    }
    if must_wait {
        return Ok(QuotaVerdict::Wait);
    }
    let mut reservation = Reservation::default();
    for (quota, charge, amounts, mut flight) in flights {
        flight.reserve(amounts);
        table.accounts[quota].note_growth(charge, table.used(quota, Resource::Bytes));
        reservation.table.get_or_insert_with(|| table.clone());
        reservation.amounts.push((quota, amounts));
    }
    Ok(QuotaVerdict::Admit(reservation, warnings))
}

/// How much a member may have in flight. Others can fill the room meanwhile, so all shares together are also capped at 4%
/// of the limit. The cap has a floor, because it would serialize the writers of a small quota.
fn share(resource: Resource, limit: u64, room: u64, members: u64) -> u64 {
    let floor = match resource {
        _ if members == 1 => room,
        Resource::Bytes => 256 << 10,
        Resource::Keys => 32,
    };
    (room / members).min(floor.max(limit / 25 / members))
}

/// What a write needs of each limit of a quota, if it fits.
fn demands(
    table: &QuotaTable,
    quota: usize,
    charge: Charge,
    members: u64,
    view: QuotaView,
) -> Result<[Demand; 2], Excess> {
    let account = &table.accounts[quota];
    let mut demands = [Demand::default(); 2];
    for resource in [Resource::Keys, Resource::Bytes] {
        let requested = charge.of(resource);
        let Some(limit) = account.limit(resource).filter(|_| requested > 0) else {
            continue;
        };
        let used = table.used(quota, resource);
        let ceiling = account.ceiling(resource, charge, used, view);
        let room = ceiling.saturating_sub(used);
        if requested > room {
            return Err(Excess {
                prefix: table.meters.prefix(quota).to_vec(),
                resource,
                limit,
                ceiling,
                used,
                requested,
            });
        }
        let share = share(resource, limit, room, members);
        demands[resource as usize] = Demand { requested, room, share };
    }
    Ok(demands)
}

impl Excess {
    /// The client's error. `escape` makes the prefix printable, and `size` a number of bytes readable.
    pub fn status(&self, escape: fn(&[u8]) -> String, size: fn(u64) -> String) -> Status {
        let Excess {
            limit, used, requested, ..
        } = *self;
        let headroom = match self.ceiling {
            ceiling if ceiling > limit => format!(" (such an update may reach {ceiling})"),
            _ => String::new(),
        };
        let limit = match self.resource {
            Resource::Bytes if limit >= 1000 => format!("{} ({limit} bytes)", size(limit)),
            Resource::Bytes => format!("{limit} bytes"),
            Resource::Keys => format!("{limit} key{}", if limit == 1 { "" } else { "s" }),
        };
        let text = format!(
            "{REJECTED}: \"{}\" is limited to {limit}, has {used}, and this write adds {requested}{headroom}; delete \
             keys there, or raise the limit with etcdctl quota set",
            escape(&self.prefix)
        );
        Status::new(Code::ResourceExhausted, text)
    }
}

/// Whether an error is from [`Excess::status`].
pub fn is_rejection(status: &Status) -> bool {
    status.message.starts_with(REJECTED)
}
