//! Reports each unary request when it completes or is cancelled.
//!
//! That covers its trace, its audit record, the recorder, and two of etcd's log lines: `request stats` (beyond
//! `--warning-unary-request-duration`, or always at level `debug`) and, for reads, `apply request took too long`.
//! Messages are formatted only for a line that is written.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::response_op::Response;
use api::{Method, MethodEntry, Status};
use bytes::{Buf, Bytes};
use compat::requests;
use http2::Encoded;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use recorder::{Client, Exchange};
use telemetry::log::{self, Level, field};
use telemetry::metrics::RequestType;

use crate::auth::{Caller, cancellation_status};
use crate::node::{AuditedCall, Node};
use crate::report::applied::{self, SlowRequest};
use crate::tracing::ActiveTrace;

/// A unary request in flight. Dropping it before [`RequestTracker::finish`] reports a cancellation.
pub(super) struct RequestTracker {
    node: Arc<Node>,
    entry: &'static MethodEntry,
    started: Instant,
    /// Distinguishes a timeout from a cancellation.
    deadline: Option<Instant>,
    message: Bytes,
    remote: Option<SocketAddr>,
    address: Option<SocketAddr>,
    client: Client,
    traced: Option<ActiveTrace>,
    /// Set for a read of the local store, which etcd's metrics and log treat as an applied request.
    read_type: Option<RequestType>,
    ended: bool,
    /// `None` without an audit log, or once it has moved into the handler's future.
    pub audited: Option<AuditedCall>,
}

impl Drop for RequestTracker {
    fn drop(&mut self) {
        if !self.ended {
            self.report(&Err(cancellation_status(self.deadline)));
        }
    }
}

impl RequestTracker {
    pub(super) fn new(node: Arc<Node>, entry: &'static MethodEntry, message: Bytes, caller: &Caller) -> RequestTracker {
        RequestTracker {
            audited: AuditedCall::begin(&node.auditor, entry, caller, &message),
            remote: caller.remote(),
            address: caller.address(),
            client: node.diagnostics.traffic_client(caller),
            deadline: caller.deadline(),
            traced: node.tracer.get().and_then(|tracer| tracer.begin(caller)),
            node,
            entry,
            started: Instant::now(),
            message,
            read_type: None,
            ended: false,
        }
    }

    /// Marks the request as a read of the local store, and returns its start time.
    pub(super) fn mark_read(&mut self, kind: RequestType) -> Instant {
        self.read_type = Some(kind);
        self.started
    }

    pub(super) fn node(&self) -> &Node {
        &self.node
    }

    /// Reports the request's result.
    pub(super) fn finish(mut self, result: &Result<Encoded, Status>) {
        self.ended = true;
        let is_read_txn = self.entry.method == Method::Txn && self.read_type.is_some();
        let audit = |call: &AuditedCall| {
            let read = result.as_ref().ok().filter(|_| is_read_txn);
            call.end(
                result.as_ref().err(),
                read.map(|result| varint_field(result.clone(), SUCCEEDED) != 0),
            );
        };
        match &self.audited {
            Some(call) => audit(call),
            None => AuditedCall::with_current(audit),
        }
        self.report(result);
    }

    fn report(&self, result: &Result<Encoded, Status>) {
        if let (Some(tracer), Some(traced)) = (self.node.tracer.get(), &self.traced) {
            tracer.end(traced, self.entry, Some(&self.message), result.as_ref().err());
        }
        let took = self.started.elapsed();
        if let Some(kind) = self.read_type {
            self.node.metrics.request_took(kind, result.is_ok(), took);
            if took > self.node.limits.warning_apply {
                self.log_slow_read(took, result);
            }
        }
        self.record(took, result.as_ref().ok());
        if let Err(status) = result {
            super::diagnostics::record_failure(&self.node, self.entry, &self.message, self.address, status);
        }
        // The caller chooses the duration of a traffic sample, so it is never slow.
        let slow = took > self.node.limits.warning_unary && self.entry.method != Method::Traffic;
        let debug = log::is_on(Level::Debug);
        if slow || debug {
            self.log_stats(took, result, if debug { Level::Debug } else { Level::Warn });
        }
    }

    fn record(&self, took: Duration, response: Option<&Encoded>) {
        let method = self.entry.method;
        if method == Method::LeaseGrant && response.is_some() {
            self.node.recorder.traffic.count_lease_grant(&self.client);
        }
        if !super::diagnostics::is_recorded(method) {
            return;
        }
        let has_failed =
            |response: &Encoded| response.is_materialized() && varint_field(response.clone(), SUCCEEDED) == 0;
        let exchange = Exchange {
            method,
            request: &self.message,
            response_bytes: response.map_or(0, |response| response.len() as u64),
            compare_failed: method == Method::Txn && response.is_some_and(has_failed),
            is_error: response.is_none(),
        };
        super::diagnostics::record(&self.node, &exchange, &self.client, self.address, took);
    }

    #[cold]
    fn log_slow_read(&self, took: Duration, result: &Result<Encoded, Status>) {
        let encoded = result.as_ref().ok();
        let (prefix, request, response) = match self.entry.method {
            Method::Range => (
                "read-only range ",
                describe(&self.message, requests::plain::<pb::RangeRequest>),
                encoded.map(|result| {
                    format!(
                        "range_response_count:{} size:{}",
                        count_field(result.clone(), KVS),
                        size_with_bare_header(result)
                    )
                }),
            ),
            _ => (
                "read-only txn ",
                describe(&self.message, requests::txn),
                encoded.map(|result| {
                    format!("responses:<{}> size:{}", range_counts(result), size_with_bare_header(result))
                }),
            ),
        };
        applied::report_slow_request(
            &self.node.metrics,
            &SlowRequest {
                took,
                expected: self.node.limits.warning_apply,
                prefix,
                request,
                response: response.unwrap_or_default(),
                error: result.as_ref().err(),
            },
        );
    }

    #[cold]
    fn log_stats(&self, took: Duration, result: &Result<Encoded, Status>, level: Level) {
        let stats = stats(self.entry.method, &self.message, result.as_ref().ok());
        let remote = self
            .remote
            .map_or_else(|| "No remote client info.".to_owned(), |remote| remote.to_string());
        let fields = [
            field("start time", SystemTime::now() - took),
            field("time spent", took),
            field("remote", remote),
            field("response type", format!("/{}/{}", self.entry.service, self.entry.name)),
            field("request count", stats.request_count),
            field("request size", stats.request_size),
            field("response count", stats.response_count),
            field("response size", stats.response_size),
            field("request content", stats.content),
        ];
        log::current().log(level, "request stats", &fields);
    }
}

/// The trace of a streaming call. Dropping it ends the trace as cancelled.
pub(super) struct TracedStream {
    node: Arc<Node>,
    entry: &'static MethodEntry,
    deadline: Option<Instant>,
    /// `None` if the call is not sampled, or has ended.
    traced: Option<ActiveTrace>,
}

impl TracedStream {
    pub(super) fn begin(node: &Arc<Node>, entry: &'static MethodEntry, caller: &Caller) -> TracedStream {
        TracedStream {
            traced: node.tracer.get().and_then(|tracer| tracer.begin(caller)),
            node: node.clone(),
            entry,
            deadline: caller.deadline(),
        }
    }

    pub(super) fn end(&mut self, error: Option<&Status>) {
        if let (Some(tracer), Some(traced)) = (self.node.tracer.get(), self.traced.take()) {
            tracer.end(&traced, self.entry, None, error);
        }
    }
}

impl Drop for TracedStream {
    fn drop(&mut self) {
        if self.traced.is_some() {
            self.end(Some(&cancellation_status(self.deadline)));
        }
    }
}

/// The fields of a `request stats` line. As in etcd, they are -1 for methods other than Range, Put, DeleteRange and
/// Txn.
#[derive(Debug, PartialEq)]
struct Stats {
    request_count: i64,
    request_size: i64,
    response_count: i64,
    response_size: i64,
    content: String,
}

/// Protobuf field numbers in the responses to Range, DeleteRange and Txn.
const HEADER: u32 = 1;
const KVS: u32 = 2;
const RANGE_COUNT: u32 = 4;
const DELETED: u32 = 2;
const SUCCEEDED: u32 = 2;

/// Reads the next field's number, its wire type, and its varint value or length. The caller must skip the payload of a
/// length-delimited field.
fn next_field(response: &mut Encoded) -> Option<(u32, WireType, u64)> {
    let (tag, kind) = response.has_remaining().then(|| decode_key(response).ok())??;
    let value = decode_varint(response).ok()?;
    let known = kind == WireType::Varint || kind == WireType::LengthDelimited && value <= response.remaining() as u64;
    known.then_some((tag, kind, value))
}

/// The value of a varint field; 0 if it is absent.
fn varint_field(mut response: Encoded, field: u32) -> i64 {
    while let Some((tag, kind, value)) = next_field(&mut response) {
        match kind {
            WireType::Varint if tag == field => return value as i64,
            WireType::Varint => {}
            _ => response.advance(value as usize),
        }
    }
    0
}

/// The number of elements of a repeated field.
fn count_field(mut response: Encoded, field: u32) -> usize {
    let mut count = 0;
    while let Some((tag, kind, value)) = next_field(&mut response) {
        count += usize::from(tag == field);
        if kind == WireType::LengthDelimited {
            response.advance(value as usize);
        }
    }
    count
}

/// The size of a response with only the revision in its header, as it is before the header is filled in.
fn size_with_bare_header(response: &Encoded) -> usize {
    let mut rest = response.clone();
    let Some((HEADER, WireType::LengthDelimited, len)) = next_field(&mut rest) else {
        return response.len();
    };
    let header = pb::ResponseHeader::decode(rest.take(len as usize)).unwrap_or_default();
    let bare = pb::ResponseHeader {
        revision: header.revision,
        ..Default::default()
    };
    response.len() + bare.encoded_len() - header.encoded_len()
}

/// Formats the number of keys that each range of a transaction returned.
fn range_counts(response: &Encoded) -> String {
    let response = pb::TxnResponse::decode(response.clone().into_bytes()).unwrap_or_default();
    let found = response.responses.iter().filter_map(|op| match &op.response {
        Some(Response::ResponseRange(range)) => Some(format!("range_response_count:{}", range.kvs.len())),
        _ => None,
    });
    found.collect::<Vec<_>>().join(" ")
}

fn describe<M: Message + Default>(message: &Bytes, describe: impl FnOnce(&M) -> String) -> String {
    M::decode(message.clone()).map_or_else(|_| String::new(), |message| describe(&message))
}

fn stats(method: Method, message: &Bytes, response: Option<&Encoded>) -> Stats {
    // A chunked response is not fully encoded yet, so its fields are reported as -1.
    let response_field = |field| {
        response.map_or(0, |response| {
            if response.is_materialized() {
                varint_field(response.clone(), field)
            } else {
                -1
            }
        })
    };
    let mut stats = Stats {
        request_count: 0,
        request_size: message.len() as i64,
        response_count: 0,
        response_size: response.map_or(0, |response| response.len() as i64),
        content: String::new(),
    };
    match method {
        Method::Range => {
            stats.content = describe(message, requests::plain::<pb::RangeRequest>);
            stats.response_count = response_field(RANGE_COUNT);
        }
        Method::Put => {
            stats.request_count = 1;
            stats.content = describe(message, requests::put);
        }
        Method::DeleteRange => {
            stats.content = describe(message, requests::plain::<pb::DeleteRangeRequest>);
            stats.response_count = response_field(DELETED);
        }
        Method::Txn => {
            let txn = pb::TxnRequest::decode(message.clone()).unwrap_or_default();
            // Only the branch that was executed counts.
            let ops = match response {
                Some(_) if response_field(SUCCEEDED) == 1 => &txn.success[..],
                Some(_) => &txn.failure,
                None => &[],
            };
            stats.request_count = ops.len() as i64;
            stats.request_size = ops.iter().map(|op| op.encoded_len() as i64).sum();
            stats.content = requests::txn(&txn);
        }
        _ => {
            return Stats {
                request_count: -1,
                request_size: -1,
                response_count: -1,
                response_size: -1,
                content: String::new(),
            };
        }
    }
    stats
}

#[cfg(test)]
mod tests {
    use api::pb::etcdserverpb::request_op::Request as Op;

    use super::*;

    #[test]
    fn stats_show_value_sizes_but_not_values() {
        let put = pb::PutRequest {
            key: Bytes::from_static(b"a\"b"),
            value: Bytes::from_static(b"secret"),
            lease: 7,
            ..Default::default()
        };
        let response = Encoded::message(&pb::PutResponse::default());
        let message = Bytes::from(put.encode_to_vec());
        let found = stats(Method::Put, &message, Some(&response));
        assert_eq!(found.content, r#"key:"a\"b" value_size:6 lease:7 "#);
        assert_eq!(
            (found.request_count, found.request_size, found.response_size),
            (1, message.len() as i64, 0)
        );
        let txn = pb::TxnRequest {
            success: vec![
                pb::RequestOp {
                    request: Some(Op::RequestPut(put)),
                };
                2
            ],
            ..Default::default()
        };
        let response = Encoded::message(&pb::TxnResponse {
            succeeded: true,
            ..Default::default()
        });
        let found = stats(Method::Txn, &Bytes::from(txn.encode_to_vec()), Some(&response));
        assert_eq!(found.request_count, 2);
        assert!(!found.content.contains("secret"), "{}", found.content);
        assert_eq!(stats(Method::Status, &message, None).request_count, -1);
    }
}
