//! Connects calls to the audit log.
//!
//! The applier records a call that proposes an entry. Any other call is recorded when it ends. A task-local tells the
//! call which case applies, because its entry is proposed several layers below its handler.

use std::cell::Cell;
use std::sync::Arc;

use api::{Error, METHODS, Method, MethodEntry, Status};
use audit::{Audit, Call, Identity, Level, is_denial};
use bytes::Bytes;
use member::{Body, Request};

use super::{Callers, Local};
use crate::auth::Caller;

tokio::task_local! {
    static CURRENT: Option<AuditedCall>;
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Started,
    /// The key filters select the call at this level.
    Selected(Level),
    /// Only a denial is recorded.
    Skipped,
    /// Its entry has this request ID.
    Submitted(u64),
    Ended,
}

/// A unary call in flight. Dropping it records a cancellation.
pub(crate) struct AuditedCall {
    auditor: Arc<Auditor>,
    entry: &'static MethodEntry,
    caller: Caller,
    message: Bytes,
    stage: Cell<Stage>,
}

impl Drop for AuditedCall {
    fn drop(&mut self) {
        if self.stage.get() != Stage::Ended {
            self.end(Some(&crate::auth::cancellation_status(self.caller.deadline())), None);
        }
    }
}

impl AuditedCall {
    /// `None` without an audit log.
    pub(crate) fn begin(
        auditor: &Arc<Auditor>,
        entry: &'static MethodEntry,
        caller: &Caller,
        message: &Bytes,
    ) -> Option<AuditedCall> {
        auditor.audit.as_ref().map(|_| AuditedCall {
            auditor: auditor.clone(),
            entry,
            caller: caller.credentials(),
            message: message.clone(),
            stage: Cell::new(Stage::Started),
        })
    }

    /// Makes `call` the current call while `handler` runs.
    pub(crate) fn scope<F: Future>(call: Option<AuditedCall>, handler: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(call, handler)
    }

    pub(crate) fn with_current(visit: impl FnOnce(&AuditedCall)) {
        // The member's own proposals have no call.
        let _ = CURRENT.try_with(|call| call.as_ref().map(visit));
    }

    /// `succeeded` is the branch that a read-only transaction took.
    pub(crate) fn end(&self, error: Option<&Status>, succeeded: Option<bool>) {
        let (auditor, method) = (&self.auditor, self.entry.method);
        match (self.stage.replace(Stage::Ended), error, auditor.audit.as_ref()) {
            (Stage::Submitted(id), Some(error), Some(audit)) => {
                audit.abandon(
                    id,
                    method,
                    &self.message,
                    error,
                    auditor.local.now() + auditor.local.limits.request_timeout,
                );
            }
            (Stage::Submitted(_) | Stage::Ended, ..) => {}
            (Stage::Skipped, ..) if !error.is_some_and(|error| auditor.is_denied(&self.caller, error)) => {}
            _ => auditor.record_call(self.entry, &self.caller, &self.message, error, succeeded),
        }
    }

    /// Applies the filters on keys to the call's decoded write.
    pub(super) fn select(&self, request: &Request) {
        let level = self
            .auditor
            .audit
            .as_ref()
            .and_then(|audit| self.auditor.level_of_keys(audit, request));
        self.stage.set(level.map_or(Stage::Skipped, Stage::Selected));
    }

    /// The handler is about to propose an entry: a membership change if `body` is `None`. `user` is the one in the entry.
    pub(super) fn submit(&self, id: u64, body: Option<Body>, user: &str) {
        let (auditor, method) = (&self.auditor, self.entry.method);
        let Some(audit) = auditor.audit.as_ref() else {
            return;
        };
        if !is_own_entry(method, body) {
            return;
        }
        let level = match self.stage.get() {
            Stage::Started => Level::of(method, &self.message),
            Stage::Selected(level) => Some(level),
            Stage::Skipped | Stage::Submitted(_) | Stage::Ended => return,
        };
        let user = Some(user).filter(|user| !user.is_empty());
        let Some(identity) = level.and_then(|level| auditor.selected_identity(audit, level, &self.caller, user)) else {
            return self.stage.set(Stage::Skipped);
        };
        let call = Call {
            identity,
            entry: self.entry,
            message: &self.message,
        };
        audit.track(id, call);
        self.stage.set(Stage::Submitted(id));
    }
}

/// Whether an entry's result is the call's. A login, for example, succeeds only once its caller has the token.
fn is_own_entry(method: Method, body: Option<Body>) -> bool {
    body == Some(match method {
        Method::MemberAdd | Method::MemberPromote | Method::MemberRemove | Method::MemberUpdate => {
            return body.is_none();
        }
        Method::Put => Body::Put,
        Method::DeleteRange => Body::DeleteRange,
        Method::Txn => Body::Txn,
        Method::Compact => Body::Compaction,
        Method::LeaseGrant => Body::LeaseGrant,
        Method::LeaseRevoke => Body::LeaseRevoke,
        Method::Alarm => Body::Alarm,
        Method::UserAdd => Body::AuthUserAdd,
        Method::UserChangePassword => Body::AuthUserChangePassword,
        Method::Auth(body) => body,
        _ => return false,
    })
}

pub(crate) struct Auditor {
    /// Only with `--audit-log`.
    pub(super) audit: Option<Arc<Audit>>,
    pub(super) local: Arc<Local>,
    pub(super) callers: Arc<Callers>,
}

impl Auditor {
    /// Records one request of a stream, once it is permitted or has failed.
    pub(crate) fn record_stream<T>(
        &self,
        method: Method,
        caller: &Caller,
        message: &Bytes,
        result: &Result<T, Status>,
    ) {
        if self.audit.as_ref().is_some()
            && let Some(entry) = METHODS.iter().find(|entry| entry.method == method)
        {
            self.record_call(entry, caller, message, result.as_ref().err(), None);
        }
    }

    /// Records a call that has proposed nothing, if the policy selects it.
    pub(crate) fn record_call(
        &self,
        entry: &'static MethodEntry,
        caller: &Caller,
        message: &Bytes,
        error: Option<&Status>,
        succeeded: Option<bool>,
    ) {
        let Some(audit) = self.audit.as_ref() else { return };
        let level = match Level::of(entry.method, message) {
            _ if error.is_some_and(|error| self.is_denied(caller, error)) => Some(Level::Admin),
            Some(Level::All) if audit.policy().level < Level::All => None,
            level => match audit::key_request(entry.method, message) {
                Some(request) => self.level_of_keys(audit, &request),
                None => level,
            },
        };
        if let Some(identity) = level.and_then(|level| self.selected_identity(audit, level, caller, None)) {
            audit.record(Call { identity, entry, message }, error, succeeded);
        }
    }

    fn is_denied(&self, caller: &Caller, error: &Status) -> bool {
        is_denial(error) || error.is(Error::UserNotFound) && self.is_unknown_user(&self.callers.current_user(caller))
    }

    fn is_unknown_user(&self, user: &str) -> bool {
        !user.is_empty()
            && self.local.auth.check_root(&self.local.auth.auth_info(user.to_owned())) == Err(Error::UserNotFound)
    }

    /// `None` if the filters exclude the request's keys.
    fn level_of_keys(&self, audit: &Audit, request: &Request) -> Option<Level> {
        if self.local.prefix_quotas.changes_settings(request) {
            return Some(Level::Admin);
        }
        audit.policy().selects_keys(request).then(|| match request {
            Request::Range(_) => Level::All,
            Request::Txn(txn) if mvcc::Store::is_read_only(txn) => Level::All,
            _ => Level::Writes,
        })
    }

    /// The caller's identity, if its calls of this level are recorded. A known `user` saves verifying a token again.
    fn selected_identity(&self, audit: &Audit, level: Level, caller: &Caller, user: Option<&str>) -> Option<Identity> {
        if level > audit.policy().level {
            return None;
        }
        let (user, certificate) = (
            user.map_or_else(|| self.callers.current_user(caller), str::to_owned),
            caller.certificate(),
        );
        (level == Level::Admin || audit.policy().selects_identity(&user, certificate)).then(|| Identity {
            is_unknown: self.is_unknown_user(&user),
            user,
            certificate: certificate.to_owned(),
            address: caller.address(),
        })
    }
}
