//! Distributed tracing (`--enable-distributed-tracing`): exports spans of client requests over OTLP.
//!
//! Tracing never blocks a request. Spans are built after the request has ended, and dropped if the collector cannot
//! keep up. A traced call has a span for the RPC, and usually a child span for the etcd operation (`operation`).

mod export;
mod operation;
mod otlp;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::{Code, Method, MethodEntry, Status};
use aws_lc_rs::rand;
use bytes::Bytes;
use config::Config;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::auth::Caller;
use otlp::{KeyValue, Span};

const MAX_QUEUED_SPANS: usize = 2048;
const MILLION: u64 = 1_000_000;

/// Samples requests, and queues their spans for export.
pub(crate) struct Tracer {
    /// The sampling rate for requests without a `traceparent`.
    sampled_per_million: u64,
    spans: mpsc::Sender<Span>,
}

/// A sampled request in flight.
pub(crate) struct ActiveTrace {
    trace_id: [u8; 16],
    span_id: [u8; 8],
    parent: Vec<u8>,
    started: SystemTime,
}

impl Tracer {
    /// Starts the export task, which flushes its queue and exits on `stop`. `None` if tracing is disabled.
    pub(crate) fn start(config: &Config, stop: watch::Receiver<bool>) -> Option<(Tracer, JoinHandle<()>)> {
        if !config.enable_distributed_tracing {
            return None;
        }
        let (spans, queue) = mpsc::channel(MAX_QUEUED_SPANS);
        let sampled_per_million = u64::try_from(config.distributed_tracing_sampling_rate).unwrap_or(0);
        let exporting = tokio::spawn(export::run(export::Collector::new(config), queue, stop));
        Some((
            Tracer {
                sampled_per_million,
                spans,
            },
            exporting,
        ))
    }

    /// Begins a trace if the request is sampled. A W3C `traceparent` from the client decides that, or else the sampling
    /// rate.
    pub(crate) fn begin(&self, caller: &Caller) -> Option<ActiveTrace> {
        let parent = caller.metadata_value("traceparent").and_then(parse_parent);
        let (trace_id, parent) = match parent {
            Some(parent) if !parent.sampled => return None,
            Some(parent) => (parent.trace_id, parent.span_id.to_vec()),
            None => (random_id(), Vec::new()),
        };
        if parent.is_empty() {
            let [.., a, b, c, d] = trace_id;
            if u64::from(u32::from_be_bytes([a, b, c, d])) * MILLION >= self.sampled_per_million << 32 {
                return None;
            }
        }
        Some(ActiveTrace {
            trace_id,
            span_id: random_id(),
            parent,
            started: SystemTime::now(),
        })
    }

    /// Queues the spans of a finished call. `message` is the request of a unary call. Streams use
    /// [`Tracer::trace_message`] instead.
    pub(crate) fn end(
        &self,
        traced: &ActiveTrace,
        entry: &MethodEntry,
        message: Option<&Bytes>,
        status: Option<&Status>,
    ) {
        let name = format!("{}/{}", entry.service, entry.name);
        let call = Span {
            kind: otlp::SERVER,
            parent_span_id: traced.parent.clone(),
            span_id: traced.span_id.to_vec(),
            attributes: vec![
                KeyValue::text("rpc.system.name", "grpc"),
                KeyValue::text("rpc.method", &name),
                KeyValue::text("rpc.response.status_code", code_name(status.map_or(Code::Ok, |status| status.code))),
            ],
            status: status.filter(|status| is_server_error(status.code)).map(|status| otlp::Status {
                message: status.message.to_string(),
                code: otlp::ERROR,
            }),
            ..traced.span(name)
        };
        self.send(call);
        if let Some((name, attributes)) = message.and_then(|message| operation::of(entry.method, message)) {
            self.send(Span {
                attributes,
                ..traced.span(name.to_owned())
            });
        }
    }

    /// Queues a span for one request of a stream, if it is sampled.
    pub(crate) fn trace_message(&self, caller: &Caller, method: Method, message: &Bytes) {
        let Some(traced) = self.begin(caller) else { return };
        if let Some((name, attributes)) = operation::of(method, message) {
            self.send(Span {
                attributes,
                parent_span_id: traced.parent.clone(),
                ..traced.span(name.to_owned())
            });
        }
    }

    fn send(&self, span: Span) {
        // Drops the span if the queue is full, so that no request waits for the collector.
        let _ = self.spans.try_send(span);
    }
}

impl ActiveTrace {
    /// A child span of the call, from the call's start until now.
    fn span(&self, name: String) -> Span {
        Span {
            trace_id: self.trace_id.to_vec(),
            span_id: random_id::<8>().to_vec(),
            parent_span_id: self.span_id.to_vec(),
            name,
            kind: otlp::INTERNAL,
            start_time_unix_nano: nanoseconds(self.started),
            end_time_unix_nano: nanoseconds(SystemTime::now()),
            ..Span::default()
        }
    }
}

#[derive(Debug, PartialEq)]
struct Parent {
    trace_id: [u8; 16],
    span_id: [u8; 8],
    sampled: bool,
}

/// Parses `00-<trace ID, 32 hex digits>-<span ID, 16>-<flags, 2>`. A malformed header counts as absent.
fn parse_parent(text: &[u8]) -> Option<Parent> {
    let mut parts = std::str::from_utf8(text).ok()?.split('-');
    let version = parts.next().filter(|version| version.len() == 2 && *version != "ff")?;
    let (trace, span, flags) = (parts.next()?, parts.next()?, parts.next()?);
    // Later versions may append fields.
    if trace.len() != 32 || span.len() != 16 || flags.len() != 2 || (version == "00" && parts.next().is_some()) {
        return None;
    }
    let number = |text| u128::from_str_radix(text, 16).ok().filter(|number| *number > 0);
    Some(Parent {
        trace_id: number(trace)?.to_be_bytes(),
        span_id: (number(span)? as u64).to_be_bytes(),
        sampled: u8::from_str_radix(flags, 16).ok()? & 1 == 1,
    })
}

fn random_id<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // If the RNG fails, the ID stays zero and the collector rejects the span. The request is unaffected.
    let _ = rand::fill(&mut bytes);
    bytes
}

fn nanoseconds(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// The codes that OpenTelemetry's gRPC conventions count as errors of a server span.
fn is_server_error(code: Code) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    matches!(code, Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss)
}

/// The name in the gRPC specification, such as `INVALID_ARGUMENT`.
fn code_name(code: Code) -> &'static str {
    const NAMES: [&str; 17] = [
        "OK",
        "CANCELLED",
        "UNKNOWN",
        "INVALID_ARGUMENT",
        "DEADLINE_EXCEEDED",
        "NOT_FOUND",
        "ALREADY_EXISTS",
        "PERMISSION_DENIED",
        "RESOURCE_EXHAUSTED",
        "FAILED_PRECONDITION",
        "ABORTED",
        "OUT_OF_RANGE",
        "UNIMPLEMENTED",
        "INTERNAL",
        "UNAVAILABLE",
        "DATA_LOSS",
        "UNAUTHENTICATED",
    ];
    NAMES[code as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_traceparent_headers() {
        let text = b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let parent = parse_parent(text).unwrap();
        assert_eq!((parent.trace_id[0], parent.span_id[7], parent.sampled), (0x0a, 0x31, true));
        assert!(!parse_parent(&[&text[..text.len() - 1], b"0"].concat()).unwrap().sampled);
        for wrong in [
            &b""[..],
            b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
            b"00-00000000000000000000000000000000-b7ad6b7169203331-01",
            b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more",
            b"ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            b"\xff",
        ] {
            assert_eq!(parse_parent(wrong), None, "{wrong:?}");
        }
    }

    #[tokio::test]
    async fn sampling_rate_applies_without_a_traceparent() {
        let traced = |sampled_per_million| {
            let tracer = Tracer {
                sampled_per_million,
                spans: mpsc::channel(1).0,
            };
            (0..1000).filter(|_| tracer.begin(&Caller::Itself).is_some()).count()
        };
        assert_eq!((traced(0), traced(MILLION)), (0, 1000));
        assert!((300..700).contains(&traced(MILLION / 2)));
    }
}
