//! A client's put, delete, transaction or lease revocation: it is checked, submitted, and waited for.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::{Code, Error, Status};
use bytes::Bytes;
use compat::sizes;
use compat::strconv::escape;
use member::{Excess, QuotaVerdict, QuotaView, Request, Reservation, Response, check_settings, reaches_settings};
use parking_lot::Mutex;
use telemetry::log::{self, field};
use tokio::sync::Notify;

use super::audit::AuditedCall;
use super::{Callers, Damage, Local, Proposer, Reads};
use crate::auth::Caller;

/// A waiting write that is not woken checks again after this time.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time between two warnings about one prefix.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Writes {
    pub(super) local: Arc<Local>,
    pub(super) reads: Arc<Reads>,
    pub(super) callers: Arc<Callers>,
    pub(super) proposer: Arc<Proposer>,
    pub(super) damage: Arc<Damage>,
    /// When each prefix was last warned about.
    pub(super) warned: Mutex<HashMap<Vec<u8>, Duration>>,
}

/// The label `prefix` of a quota's metrics. They need no login, so with authentication on, it names no key.
pub(crate) fn quota_label(prefix: &[u8], has_auth: bool) -> String {
    if has_auth { api::quotas::id(prefix) } else { escape(prefix) }
}

/// The `action` label and log field for a write that exceeds a quota.
pub(crate) fn excess_action(only_warns: bool) -> &'static str {
    if only_warns { "accepted" } else { "rejected" }
}

/// Keeps a reservation for an election timeout if the call ends without a definite result, because the write may still
/// commit.
struct ReservationGuard<'n> {
    local: &'n Local,
    reservation: Option<Reservation>,
}

impl ReservationGuard<'_> {
    fn end(mut self, result: &Result<Response, Status>) {
        let may_commit =
            matches!(result, Err(status) if matches!(status.code, Code::Unavailable | Code::DeadlineExceeded));
        if !may_commit {
            self.reservation = None;
        }
    }
}

impl Drop for ReservationGuard<'_> {
    fn drop(&mut self) {
        if let Some(reservation) = self.reservation.take() {
            self.local
                .prefix_quotas
                .abandon(reservation, self.local.now() + self.local.limits.election);
        }
    }
}

impl Writes {
    /// `raw` is `request` as the client encoded it.
    pub(crate) async fn write(&self, caller: &Caller, request: Request, raw: Bytes) -> Result<Response, Status> {
        let body = request.body().expect("a write request has a body");
        AuditedCall::with_current(|call| call.select(&request));
        let reservation = self.check(caller, request).await?;
        let result = match self.proposer.submit(caller, body, raw).await {
            Ok(mut submitted) => submitted.wait().await,
            Err(status) => Err(status),
        };
        reservation.end(&result);
        result
    }

    /// Refuses a write that may not enter the Raft log, and otherwise reserves its share of the prefix quotas.
    async fn check(&self, caller: &Caller, request: Request) -> Result<ReservationGuard<'_>, Status> {
        let Writes { local, damage, .. } = self;
        if local.auth.is_enabled() {
            self.protect_settings(caller, &request).await?;
        }
        check_settings(&request)?;
        if damage.may_be_inapplicable(&request) {
            Box::pin(damage.check_applicable(caller.client(), &request)).await?;
        }
        let verdict = local
            .prefix_quotas
            .check(&local.state, &request, QuotaView::Local, None, || local.now());
        let reservation = match verdict.map_err(|error| damage.read_error(error))? {
            QuotaVerdict::Admit(reservation, warnings) if warnings.is_empty() => reservation,
            verdict => Box::pin(self.wait_for_quota(caller, request, verdict)).await?,
        };
        Ok(ReservationGuard {
            local,
            reservation: Some(reservation),
        })
    }

    /// Only root changes the quotas, whatever permissions another role has on their key.
    async fn protect_settings(&self, caller: &Caller, request: &Request) -> Result<(), Status> {
        if !reaches_settings(request, || true) && !self.local.prefix_quotas.changes_settings(request) {
            return Ok(());
        }
        if self.callers.require_root(caller).await.is_ok() {
            return Ok(());
        }
        // A delete of a wide range is fine while there are no quotas, but this member may not have seen them yet.
        self.reads.read_index().await?;
        if !self.local.prefix_quotas.changes_settings(request) {
            return Ok(());
        }
        // An expired token keeps its own error, on which clients log in again.
        self.callers.require_user(caller).await?;
        let denied = Error::PermissionDenied;
        let text = format!(
            "{}: only root may change or delete the quotas in {}",
            denied.message(),
            api::quotas::KEY
        );
        Err(Status::new(denied.code(), text))
    }

    async fn wait_for_quota(
        &self,
        caller: &Caller,
        request: Request,
        mut verdict: QuotaVerdict,
    ) -> Result<Reservation, Status> {
        let (request, deadline) = (Arc::new(request), self.local.now() + self.local.limits.request_timeout);
        let (mut view, turn) = (QuotaView::Local, Arc::new(Notify::new()));
        // The first check had no ticket, so the next one follows at once.
        turn.notify_one();
        let woken = turn.clone();
        let mut ticket = self.local.prefix_quotas.ticket(move || woken.notify_one());
        loop {
            match verdict {
                QuotaVerdict::Admit(reservation, warnings) => {
                    warnings.iter().for_each(|excess| self.report_excess(excess, true));
                    return Ok(reservation);
                }
                QuotaVerdict::Reject(excess) => {
                    self.report_excess(&excess, false);
                    return Err(excess.status(escape, sizes::text));
                }
                QuotaVerdict::Wait if self.local.now() >= deadline => return Err(Error::RequestTooManyRequests.into()),
                QuotaVerdict::Wait => _ = tokio::time::timeout(RECHECK_INTERVAL, turn.notified()).await,
                QuotaVerdict::Confirm => {
                    self.reads.read_index().await?;
                    // A rejection reveals the quota, and the result of a transaction's comparisons.
                    let auth_info = self.callers.identify(caller).await?;
                    self.local.auth.check_applied(&auth_info, &request, &self.local.lessor)?;
                    view = QuotaView::Confirmed;
                }
            }
            let is_slow = view == QuotaView::Confirmed && matches!(*request, Request::Txn(_));
            let (member, request, now) = (self.local.state.clone(), request.clone(), self.local.now());
            ticket.is_overdue = now + self.local.limits.request_timeout / 2 >= deadline;
            let check = move || {
                let verdict = member.prefix_quotas.check(&member, &request, view, Some(&mut ticket), || now);
                (verdict, ticket)
            };
            let checked = if is_slow {
                self.local.pools.read_cold(caller.client(), check).await?
            } else {
                check()
            };
            (verdict, ticket) = (checked.0.map_err(|error| self.damage.read_error(error))?, checked.1);
        }
    }

    fn report_excess(&self, excess: &Excess, is_accepted: bool) {
        let (prefix, now) = (escape(&excess.prefix), self.local.now());
        let action = excess_action(is_accepted);
        let label = quota_label(&excess.prefix, self.local.auth.is_enabled());
        self.local.metrics.prefix_quota_exceeded_total.with(&[action, &label]).inc();
        let mut warned = self.warned.lock();
        if warned.get(&excess.prefix).is_some_and(|at| now < *at + WARNING_INTERVAL) {
            return;
        }
        warned.retain(|_, at| now < *at + WARNING_INTERVAL);
        warned.insert(excess.prefix.clone(), now);
        let fields = [
            field("prefix", prefix),
            field("action", action),
            field("resource", format!("{:?}", excess.resource).to_lowercase()),
            field("limit", excess.limit),
            field("used", excess.used),
        ];
        log::warn("writes exceed a prefix quota", &fields);
    }
}
