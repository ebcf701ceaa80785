//! Checks writes against the prefix quotas (`member::prefix_quota`), and then proposes them.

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

use super::Node;
use super::audit::AuditedCall;
use crate::auth::Caller;

/// A waiting write that is not woken checks again after this time.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time between two warnings about one prefix.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// When each prefix was last warned about.
#[derive(Default)]
pub(super) struct Warnings(Mutex<HashMap<Vec<u8>, Duration>>);

/// The `action` label and log field for a write that exceeds a quota.
pub(crate) fn excess_action(only_warns: bool) -> &'static str {
    if only_warns { "accepted" } else { "rejected" }
}

/// Keeps a reservation for an election timeout if the call ends without a definite result, because the write may still
/// commit.
struct ReservationGuard<'n> {
    node: &'n Node,
    reservation: Option<Reservation>,
}

impl Drop for ReservationGuard<'_> {
    fn drop(&mut self) {
        if let Some(reservation) = self.reservation.take() {
            self.node
                .prefix_quotas()
                .abandon(reservation, self.node.now() + self.node.limits.election);
        }
    }
}

impl Node {
    /// Proposes a client's put, delete, transaction or lease revocation. `raw` is `request` as the client encoded it.
    pub(crate) async fn propose_within_quotas(
        &self,
        caller: &Caller,
        request: Request,
        raw: Bytes,
    ) -> Result<Response, Status> {
        let body = request.body().expect("a write request has a body");
        AuditedCall::with_current(|call| call.select(&request));
        if self.auth().is_enabled() {
            self.protect_settings(caller, &request).await?;
        }
        check_settings(&request)?;
        if self.may_be_inapplicable(&request) {
            Box::pin(self.check_applicable(caller.client(), &request)).await?;
        }
        let verdict = self
            .prefix_quotas()
            .check(&self.state, &request, QuotaView::Local, None, || self.now());
        let reservation = match verdict.map_err(|error| self.read_error(error))? {
            QuotaVerdict::Admit(reservation, warnings) if warnings.is_empty() => reservation,
            verdict => Box::pin(self.wait_for_quota(caller, request, verdict)).await?,
        };
        let mut guard = ReservationGuard {
            node: self,
            reservation: Some(reservation),
        };
        let result = self.propose_shared(caller, body, raw).await;
        if !result
            .as_ref()
            .is_err_and(|error| matches!(error.code, Code::Unavailable | Code::DeadlineExceeded))
        {
            guard.reservation = None;
        }
        result
    }

    /// Only root changes the quotas, whatever permissions another role has on their key.
    async fn protect_settings(&self, caller: &Caller, request: &Request) -> Result<(), Status> {
        if !reaches_settings(request, || true) && !self.prefix_quotas().changes_settings(request) {
            return Ok(());
        }
        if self.require_root(caller).await.is_ok() {
            return Ok(());
        }
        // A delete of a wide range is fine while there are no quotas, but this member may not have seen them yet.
        self.read_index().await?;
        if !self.prefix_quotas().changes_settings(request) {
            return Ok(());
        }
        // An expired token keeps its own error, on which clients log in again.
        self.require_user(caller).await?;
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
        let (request, deadline) = (Arc::new(request), self.now() + self.limits.request_timeout);
        let (mut view, turn) = (QuotaView::Local, Arc::new(Notify::new()));
        // The first check had no ticket, so the next one follows at once.
        turn.notify_one();
        let woken = turn.clone();
        let mut ticket = self.prefix_quotas().ticket(move || woken.notify_one());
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
                QuotaVerdict::Wait if self.now() >= deadline => return Err(Error::RequestTooManyRequests.into()),
                QuotaVerdict::Wait => _ = tokio::time::timeout(RECHECK_INTERVAL, turn.notified()).await,
                QuotaVerdict::Confirm => {
                    self.read_index().await?;
                    // A rejection reveals the quota, and the result of a transaction's comparisons.
                    self.auth().check_applied(&self.identify(caller).await?, &request, self.lessor())?;
                    view = QuotaView::Confirmed;
                }
            }
            let is_slow = view == QuotaView::Confirmed && matches!(*request, Request::Txn(_));
            let (member, request, now) = (self.state.clone(), request.clone(), self.now());
            ticket.is_overdue = now + self.limits.request_timeout / 2 >= deadline;
            let check = move || {
                let verdict = member.prefix_quotas.check(&member, &request, view, Some(&mut ticket), || now);
                (verdict, ticket)
            };
            let checked = if is_slow {
                self.read_cold(caller.client(), check).await?
            } else {
                check()
            };
            (verdict, ticket) = (checked.0.map_err(|error| self.read_error(error))?, checked.1);
        }
    }

    fn report_excess(&self, excess: &Excess, is_accepted: bool) {
        let (prefix, now) = (escape(&excess.prefix), self.now());
        let action = excess_action(is_accepted);
        self.metrics.prefix_quota_exceeded_total.with(&[action, &prefix]).inc();
        let mut warned = self.quota_warnings.0.lock();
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
