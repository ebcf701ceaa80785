//! Reports each unary request when it completes or is cancelled.
//!
//! That covers its trace, its audit record, the recorder, and two of etcd's log lines: `request stats` (beyond
//! `--warning-unary-request-duration`, or always at level `debug`) and, for reads, `apply request took too long`.
//! Messages are formatted only for a line that is written.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use api::Status;
use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::response_op::Response;
use bytes::{Buf, Bytes};
use compat::requests;
use http2::Encoded;
use member::methods::{Entry, Method};
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use recorder::{Client, Exchange};
use telemetry::log::{self, Level, field};
use telemetry::metrics::RequestType;

use crate::auth::{Caller, given_up};
use crate::node::{AuditedCall, Node};
use crate::report::applied::{self, TooLong};
use crate::tracing::Traced;

/// A unary request in flight. Dropping it before [`RequestTracker::finish`] reports a cancellation.
pub(super) struct Watched {
    node: Arc<Node>,
    entry: &'static Entry,
    begun: Instant,
    /// Distinguishes a timeout from a cancellation.
    deadline: Option<Instant>,
    message: Bytes,
    remote: Option<SocketAddr>,
    address: Option<SocketAddr>,
    client: Client,
    traced: Option<Traced>,
    /// Set for a read of the local store, which etcd's metrics and log treat as an applied request.
    read: Option<RequestType>,
    ended: bool,
    /// `None` without an audit log, or once it has moved into the handler's future.
    pub audited: Option<AuditedCall>,
}

impl Drop for Watched {
    fn drop(&mut self) {
        if !self.ended {
            self.tell(&Err(given_up(self.deadline)));
        }
    }
}

impl Watched {
    pub(super) fn new(node: Arc<Node>, entry: &'static Entry, message: Bytes, caller: &Caller) -> Watched {
        Watched {
            audited: AuditedCall::begin(&node, entry, caller, &message),
            remote: caller.remote(),
            address: caller.address(),
            client: node.traffic_client(caller),
            deadline: caller.deadline(),
            traced: node.tracer().and_then(|tracer| tracer.begin(caller)),
            node,
            entry,
            begun: Instant::now(),
            message,
            read: None,
            ended: false,
        }
    }

    /// Marks the request as a read of the local store, and returns its start time.
    pub(super) fn reads(&mut self, kind: RequestType) -> Instant {
        self.read = Some(kind);
        self.begun
    }

    pub(super) fn node(&self) -> &Node {
        &self.node
    }

    /// Reports the request's result.
    pub(super) fn done(mut self, answer: &Result<Encoded, Status>) {
        self.ended = true;
        let is_read_txn = self.entry.method == Method::Txn && self.read.is_some();
        let audit = |call: &AuditedCall| {
            let read = answer.as_ref().ok().filter(|_| is_read_txn);
            call.end(answer.as_ref().err(), read.map(|answer| number(answer.clone(), SUCCEEDED) != 0));
        };
        match &self.audited {
            Some(call) => audit(call),
            None => AuditedCall::with_current(audit),
        }
        self.tell(answer);
    }

    fn tell(&self, answer: &Result<Encoded, Status>) {
        if let (Some(tracer), Some(traced)) = (self.node.tracer(), &self.traced) {
            tracer.end(traced, self.entry, Some(&self.message), answer.as_ref().err());
        }
        let took = self.begun.elapsed();
        if let Some(kind) = self.read {
            self.node.metrics().request_took(kind, answer.is_ok(), took);
            if took > self.node.limits().warning_apply {
                self.tell_slow_read(took, answer);
            }
        }
        self.record(took, answer.as_ref().ok());
        // The caller chooses the duration of a traffic sample, so it is never slow.
        let slow = took > self.node.limits().warning_unary && self.entry.method != Method::Traffic;
        let debug = log::is_on(Level::Debug);
        if slow || debug {
            self.tell_stats(took, answer, if debug { Level::Debug } else { Level::Warn });
        }
    }

    fn record(&self, took: Duration, answer: Option<&Encoded>) {
        let method = self.entry.method;
        if !matches!(method, Method::Range | Method::Put | Method::DeleteRange | Method::Txn) {
            return;
        }
        let has_failed = |answer: &Encoded| answer.is_made() && number(answer.clone(), SUCCEEDED) == 0;
        let exchange = Exchange {
            method,
            request: &self.message,
            response_bytes: answer.map_or(0, |answer| answer.len() as u64),
            compare_failed: method == Method::Txn && answer.is_some_and(has_failed),
        };
        super::diagnostics::record(&self.node, &exchange, &self.client, self.address, took);
    }

    #[cold]
    fn tell_slow_read(&self, took: Duration, answer: &Result<Encoded, Status>) {
        let answered = answer.as_ref().ok();
        let (prefix, request, response) = match self.entry.method {
            Method::Range => (
                "read-only range ",
                text(&self.message, requests::plain::<pb::RangeRequest>),
                answered
                    .map(|answer| format!("range_response_count:{} size:{}", count(answer.clone(), KVS), size(answer))),
            ),
            _ => (
                "read-only txn ",
                text(&self.message, requests::txn),
                answered.map(|answer| format!("responses:<{}> size:{}", ranges(answer), size(answer))),
            ),
        };
        applied::took_too_long(
            self.node.metrics(),
            &TooLong {
                took,
                expected: self.node.limits().warning_apply,
                prefix,
                request,
                response: response.unwrap_or_default(),
                error: answer.as_ref().err(),
            },
        );
    }

    #[cold]
    fn tell_stats(&self, took: Duration, answer: &Result<Encoded, Status>, level: Level) {
        let stats = stats(self.entry.method, &self.message, answer.as_ref().ok());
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
    entry: &'static Entry,
    deadline: Option<Instant>,
    /// `None` if the call is not sampled, or has ended.
    traced: Option<Traced>,
}

impl TracedStream {
    pub(super) fn begin(node: &Arc<Node>, entry: &'static Entry, caller: &Caller) -> TracedStream {
        TracedStream {
            traced: node.tracer().and_then(|tracer| tracer.begin(caller)),
            node: node.clone(),
            entry,
            deadline: caller.deadline(),
        }
    }

    pub(super) fn end(&mut self, error: Option<&Status>) {
        if let (Some(tracer), Some(traced)) = (self.node.tracer(), self.traced.take()) {
            tracer.end(&traced, self.entry, None, error);
        }
    }
}

impl Drop for TracedStream {
    fn drop(&mut self) {
        if self.traced.is_some() {
            self.end(Some(&given_up(self.deadline)));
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
fn next_field(answer: &mut Encoded) -> Option<(u32, WireType, u64)> {
    let (tag, kind) = answer.has_remaining().then(|| decode_key(answer).ok())??;
    let value = decode_varint(answer).ok()?;
    let known = kind == WireType::Varint || kind == WireType::LengthDelimited && value <= answer.remaining() as u64;
    known.then_some((tag, kind, value))
}

/// The value of a varint field; 0 if it is absent.
fn number(mut answer: Encoded, field: u32) -> i64 {
    while let Some((tag, kind, value)) = next_field(&mut answer) {
        match kind {
            WireType::Varint if tag == field => return value as i64,
            WireType::Varint => {}
            _ => answer.advance(value as usize),
        }
    }
    0
}

/// The number of elements of a repeated field.
fn count(mut answer: Encoded, field: u32) -> usize {
    let mut count = 0;
    while let Some((tag, kind, value)) = next_field(&mut answer) {
        count += usize::from(tag == field);
        if kind == WireType::LengthDelimited {
            answer.advance(value as usize);
        }
    }
    count
}

/// The size of a response with only the revision in its header, as it is before the header is filled in.
fn size(answer: &Encoded) -> usize {
    let mut rest = answer.clone();
    let Some((HEADER, WireType::LengthDelimited, len)) = next_field(&mut rest) else {
        return answer.len();
    };
    let header = pb::ResponseHeader::decode(rest.take(len as usize)).unwrap_or_default();
    let found = pb::ResponseHeader {
        revision: header.revision,
        ..Default::default()
    };
    answer.len() + found.encoded_len() - header.encoded_len()
}

/// Formats the number of keys that each range of a transaction returned.
fn ranges(answer: &Encoded) -> String {
    let answer = pb::TxnResponse::decode(answer.clone().into_bytes()).unwrap_or_default();
    let found = answer.responses.iter().filter_map(|op| match &op.response {
        Some(Response::ResponseRange(range)) => Some(format!("range_response_count:{}", range.kvs.len())),
        _ => None,
    });
    found.collect::<Vec<_>>().join(" ")
}

fn text<M: Message + Default>(message: &Bytes, text: impl FnOnce(&M) -> String) -> String {
    M::decode(message.clone()).map_or_else(|_| String::new(), |message| text(&message))
}

fn stats(method: Method, message: &Bytes, answer: Option<&Encoded>) -> Stats {
    // A chunked response is not fully encoded yet, so its fields are reported as -1.
    let answered = |field| answer.map_or(0, |answer| if answer.is_made() { number(answer.clone(), field) } else { -1 });
    let mut stats = Stats {
        request_count: 0,
        request_size: message.len() as i64,
        response_count: 0,
        response_size: answer.map_or(0, |answer| answer.len() as i64),
        content: String::new(),
    };
    match method {
        Method::Range => {
            stats.content = text(message, requests::plain::<pb::RangeRequest>);
            stats.response_count = answered(RANGE_COUNT);
        }
        Method::Put => {
            stats.request_count = 1;
            stats.content = text(message, requests::put);
        }
        Method::DeleteRange => {
            stats.content = text(message, requests::plain::<pb::DeleteRangeRequest>);
            stats.response_count = answered(DELETED);
        }
        Method::Txn => {
            let txn = pb::TxnRequest::decode(message.clone()).unwrap_or_default();
            // Only the branch that was executed counts.
            let ops = match answer {
                Some(_) if answered(SUCCEEDED) == 1 => &txn.success[..],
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
    fn values_are_told_by_size() {
        let put = pb::PutRequest {
            key: Bytes::from_static(b"a\"b"),
            value: Bytes::from_static(b"secret"),
            lease: 7,
            ..Default::default()
        };
        let answer = Encoded::message(&pb::PutResponse::default());
        let message = Bytes::from(put.encode_to_vec());
        let found = stats(Method::Put, &message, Some(&answer));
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
        let answer = Encoded::message(&pb::TxnResponse {
            succeeded: true,
            ..Default::default()
        });
        let found = stats(Method::Txn, &Bytes::from(txn.encode_to_vec()), Some(&answer));
        assert_eq!(found.request_count, 2);
        assert!(!found.content.contains("secret"), "{}", found.content);
        assert_eq!(stats(Method::Status, &message, None).request_count, -1);
    }
}
