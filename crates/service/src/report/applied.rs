//! Metrics of applied requests, and log lines for those that are slow or fail.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{Error, Status};
use audit::Audit;
use compat::requests;
use member::{Applied, Body, Observer, RequestIds, Response};
use prost::Message;
use telemetry::log::{self, error_field, field};
use telemetry::metrics::{CachedSeries, Histogram, Metrics};

use crate::node::Local;
use crate::report::changes;

/// Reports each applied request to the metrics, the log and the audit log.
pub(crate) struct ApplyReporter {
    metrics: Arc<Metrics>,
    /// `--warning-apply-duration`.
    warning_threshold: Duration,
    /// When the previous request finished, or the batch began.
    last: Instant,
    took: [[CachedSeries<Histogram>; 2]; Body::ALL.len() + 1],
    audit: Option<Arc<Audit>>,
    ids: Arc<RequestIds>,
}

impl ApplyReporter {
    pub(crate) fn new(local: &Local, audit: Option<Arc<Audit>>) -> ApplyReporter {
        ApplyReporter {
            metrics: local.metrics.clone(),
            warning_threshold: local.limits.warning_apply,
            audit,
            ids: local.ids.clone(),
            last: Instant::now(),
            took: Default::default(),
        }
    }
}

impl Observer for ApplyReporter {
    fn begin(&mut self) {
        self.last = Instant::now();
    }

    fn applied_conf_change(&mut self, id: u64, result: &Result<Response, Status>) {
        self.audit.iter().for_each(|audit| audit.applied_conf_change(id, result));
    }

    fn applied(&mut self, request: &Applied<'_>) {
        if let Some(audit) = self.audit.as_ref().filter(|_| self.ids.is_own(request.id)) {
            audit.applied(request);
        }
        let now = Instant::now();
        let took = now - std::mem::replace(&mut self.last, now);
        let family = &self.metrics.server_apply_duration_seconds;
        // The last slot is for entries without a request.
        let (index, name) = request
            .body
            .map_or((Body::ALL.len(), "unknown"), |body| (body.index(), body.metric()));
        // Compacting an already compacted revision changes nothing, and counts as a success.
        let failure = request.result.as_ref().err().filter(|status| !status.is(Error::Compacted));
        let success = if failure.is_none() { "true" } else { "false" };
        self.took[index][usize::from(failure.is_none())]
            .of(family, &["v3", name, success])
            .observe_duration(took);
        count(&self.metrics, request);
        if took > self.warning_threshold {
            let slow = SlowRequest {
                took,
                expected: self.warning_threshold,
                prefix: "",
                request: requests::entry(request.data),
                response: response_size(request.result),
                error: request.result.as_ref().err(),
            };
            report_slow_request(&self.metrics, &slow);
        }
        if let Some(failure) = failure {
            log::warn(
                "failed to apply request",
                &[
                    field("took", took),
                    field("request", requests::entry(request.data)),
                    field("response", ""),
                    error_field(&internal_message(failure)),
                ],
            );
        }
    }
}

/// The fields of an `apply request took too long` line.
pub(crate) struct SlowRequest<'a> {
    pub took: Duration,
    pub expected: Duration,
    /// The kind of read; empty for a request from the Raft log.
    pub prefix: &'a str,
    pub request: String,
    pub response: String,
    pub error: Option<&'a Status>,
}

/// Counts and logs a slow request. Operators alert on both the metric and the line.
#[cold]
pub(crate) fn report_slow_request(metrics: &Metrics, slow: &SlowRequest<'_>) {
    metrics.server_slow_apply_total.inc();
    let mut fields = vec![
        field("took", slow.took),
        field("expected-duration", slow.expected),
        field("prefix", slow.prefix),
        field("request", &slow.request),
        field("response", &slow.response),
    ];
    fields.extend(slow.error.map(|status| error_field(&internal_message(status))));
    log::warn("apply request took too long", &fields);
}

/// The error text that etcd logs. For some errors it differs from the text that clients get.
fn internal_message(status: &Status) -> &str {
    let messages = [
        (Error::LeaseNotFound, "lease not found"),
        (Error::LeaseExist, "lease already exists"),
        (Error::LeaseTTLTooLarge, "too large lease TTL"),
        (Error::NoSpace, "etcdserver: no space"),
        (Error::Compacted, "mvcc: required revision has been compacted"),
        (Error::FutureRev, "mvcc: required revision is a future revision"),
    ];
    let found = messages.into_iter().find(|(error, _)| status.is(*error));
    found.map_or(&status.message, |(_, text)| text)
}

fn response_size(result: &Result<Response, Status>) -> String {
    let size = match result {
        Ok(Response::Put(response)) => response.encoded_len(),
        Ok(Response::DeleteRange(response)) => response.encoded_len(),
        Ok(Response::Txn(response)) => response.encoded_len(),
        Ok(Response::Compaction(response)) => response.encoded_len(),
        Ok(Response::LeaseGrant(response)) => response.encoded_len(),
        Ok(Response::LeaseRevoke(response)) => response.encoded_len(),
        Ok(Response::Alarm(response)) => response.encoded_len(),
        Ok(Response::Auth(..) | Response::Members(_) | Response::Done) | Err(_) => return String::new(),
    };
    format!("size:{size}")
}

/// Counts a request's operations on the store and on leases, and logs auth changes.
fn count(metrics: &Metrics, request: &Applied<'_>) {
    let work = request.work;
    let counters = [
        (&metrics.mvcc_put_total, work.puts),
        (&metrics.mvcc_range_total, work.ranges),
        (&metrics.mvcc_delete_total, work.deletes),
        (&metrics.mvcc_txn_total, work.txns),
    ];
    counters
        .into_iter()
        .filter(|(_, done)| *done > 0)
        .for_each(|(counter, done)| counter.add(done));
    match request.result {
        Ok(Response::LeaseGrant(response)) => {
            metrics.debugging_lease_granted_total.inc();
            metrics.debugging_lease_ttl_total.observe(response.ttl as f64);
        }
        Ok(Response::LeaseRevoke(_)) => metrics.debugging_lease_revoked_total.inc(),
        Ok(Response::Auth(..)) => changes::log_auth_change(request.data),
        _ => {}
    }
}
