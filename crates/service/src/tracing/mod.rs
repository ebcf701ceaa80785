//! Distributed tracing (`--enable-distributed-tracing`): spans of clients' requests, sent to a collector by
//! OpenTelemetry's protocol.
//!
//! Stands beside a request, never in its way: a span is made when the request has ended, and dropped when the collector
//! can't keep up. Of each traced call there are two: the call itself, and under it what etcd was asked for
//! (`operation`).

mod export;
mod operation;
mod otlp;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::{Code, Status};
use aws_lc_rs::rand;
use bytes::Bytes;
use config::Config;
use member::methods::{Entry, Method};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::auth::Caller;
use otlp::{KeyValue, Span};

/// Spans that may wait to be sent.
const WAITING: usize = 2048;
const MILLION: u64 = 1_000_000;

/// Decides what is traced, and keeps it until it is sent.
pub struct Tracer {
    /// Of a million requests whose clients do not say, so many are traced.
    sampled_per_million: u64,
    spans: mpsc::Sender<Span>,
}

/// A traced request under way.
pub struct Traced {
    trace_id: [u8; 16],
    span_id: [u8; 8],
    parent: Vec<u8>,
    begun: SystemTime,
}

impl Tracer {
    /// Starts sending; the task ends with `stop`, once it has sent what waits. Nothing if tracing is off.
    pub fn start(config: &Config, stop: watch::Receiver<bool>) -> Option<(Tracer, JoinHandle<()>)> {
        if !config.enable_distributed_tracing {
            return None;
        }
        let (spans, waiting) = mpsc::channel(WAITING);
        let sampled_per_million = u64::try_from(config.distributed_tracing_sampling_rate).unwrap_or(0);
        let exporting = tokio::spawn(export::run(export::Collector::new(config), waiting, stop));
        Some((
            Tracer {
                sampled_per_million,
                spans,
            },
            exporting,
        ))
    }

    /// Whether a request is traced: as its client decided (W3C's `traceparent`), else by chance.
    pub fn begin(&self, caller: &Caller) -> Option<Traced> {
        let parent = caller.field("traceparent").and_then(parse_parent);
        let (trace_id, parent) = match parent {
            Some(parent) if !parent.sampled => return None,
            Some(parent) => (parent.trace_id, parent.span_id.to_vec()),
            None => (chance(), Vec::new()),
        };
        if parent.is_empty() {
            let [.., a, b, c, d] = trace_id;
            if u64::from(u32::from_be_bytes([a, b, c, d])) * MILLION >= self.sampled_per_million << 32 {
                return None;
            }
        }
        Some(Traced {
            trace_id,
            span_id: chance(),
            parent,
            begun: SystemTime::now(),
        })
    }

    /// The call is answered. `message` is what a unary call asked for; of a stream there are notes.
    pub(crate) fn end(&self, traced: &Traced, entry: &Entry, message: Option<&Bytes>, status: Option<&Status>) {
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
            status: status.filter(|status| is_servers_fault(status.code)).map(|status| otlp::Status {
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

    /// One message of a stream that is worth a span of its own.
    pub fn note(&self, caller: &Caller, method: Method, message: &Bytes) {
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
        // Full: the collector is slower than we are, and requests do not wait for it.
        let _ = self.spans.try_send(span);
    }
}

impl Traced {
    /// From its beginning until now, under the call.
    fn span(&self, name: String) -> Span {
        Span {
            trace_id: self.trace_id.to_vec(),
            span_id: chance::<8>().to_vec(),
            parent_span_id: self.span_id.to_vec(),
            name,
            kind: otlp::INTERNAL,
            start_time_unix_nano: nanoseconds(self.begun),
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

/// `00-<trace, 32 hex digits>-<span, 16>-<flags, 2>`; what breaks the form counts as absent.
fn parse_parent(text: &[u8]) -> Option<Parent> {
    let mut parts = std::str::from_utf8(text).ok()?.split('-');
    let version = parts.next().filter(|version| version.len() == 2 && *version != "ff")?;
    let (trace, span, flags) = (parts.next()?, parts.next()?, parts.next()?);
    // Later versions may say more behind it.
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

fn chance<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // Without chance there are zeros, which collectors refuse; the request is answered all the same.
    let _ = rand::fill(&mut bytes);
    bytes
}

fn nanoseconds(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// As OpenTelemetry's conventions for gRPC judge a server.
fn is_servers_fault(code: Code) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    matches!(code, Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss)
}

/// `InvalidArgument` is `INVALID_ARGUMENT`.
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
    fn parents() {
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
    async fn chance_decides_where_no_client_does() {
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
