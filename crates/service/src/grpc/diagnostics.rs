//! The service `quorate.v1.Diagnostics`, and the accounting of the requests that it reports.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::RangeRequest;
use api::pb::quorate::{
    MetricsResponse, PrefixQuota, QuotasRequest, QuotasResponse, Request, SpaceRequest, TrafficRequest, TrafficResponse,
};
use api::{Code, Error, Method, MethodEntry, Status};
use bytes::Bytes;
use compat::strconv::{escape, parse_escaped};
use http2::Encoded;
use mvcc::row_under;
use recorder::{By, Client, Exchange, Failed, Stage, key_name};
use telemetry::metrics::{Format, render};

use super::decode;
use super::kv::EXPORT_KEYS;
use crate::auth::Caller;
use crate::node::Node;

const SAMPLE_MS: std::ops::RangeInclusive<u64> = 100..=60_000;
/// A response of this size counts as a large read, as does a read that visits more than [`EXPORT_KEYS`] keys.
const LARGE_READ_BYTES: u64 = 16 << 20;
/// A read below both this size and this duration cannot be large, so its keys are not counted.
const SMALL_READ: (u64, Duration) = (128 << 10, Duration::from_millis(5));

pub(crate) async fn report(node: Arc<Node>) -> Result<Encoded, Status> {
    Ok(Encoded::message(&node.diagnostics.report()))
}

pub(crate) async fn metrics(node: Arc<Node>) -> Result<Encoded, Status> {
    let text = String::from_utf8_lossy(&render(&node.metrics.collect(), Format::Text)).into_owned();
    Ok(Encoded::message(&MetricsResponse { text }))
}

pub(crate) async fn space(node: Arc<Node>, message: Bytes) -> Result<Encoded, Status> {
    let request: SpaceRequest = decode(message)?;
    let mut space = node.store.space(&request.prefix, key_name);
    let table = node.prefix_quotas.table();
    let mut nested_shares = HashMap::new();
    for quota in table.quotas() {
        let share = nested_shares.entry(row_under(quota.prefix, &request.prefix)).or_insert(0.0);
        *share = quota.share().max(*share);
    }
    for row in &mut space.rows {
        let prefix = parse_escaped(&row.name);
        let shares = table.covering(&prefix).map(|quota| quota.share());
        let fullest = shares.chain(nested_shares.get(&*prefix).copied()).reduce(f64::max);
        row.quota_permille = fullest.map(|share| (share * 1000.0).round() as u64);
    }
    Ok(Encoded::message(&space))
}

pub(crate) async fn quotas(node: Arc<Node>, message: Bytes) -> Result<Encoded, Status> {
    if decode::<QuotasRequest>(message)?.linearizable {
        node.reads.read_index().await?;
    }
    let table = node.prefix_quotas.table();
    let quotas = table.quotas().map(|quota| PrefixQuota {
        prefix: escape(quota.prefix),
        max_bytes: quota.limits.bytes.unwrap_or(0),
        max_keys: quota.limits.keys.unwrap_or(0),
        warn: quota.limits.warn,
        bytes: quota.bytes,
        keys: quota.keys,
    });
    Ok(Encoded::message(&QuotasResponse {
        quotas: quotas.collect(),
        error: table.error.clone().unwrap_or_default(),
    }))
}

pub(crate) async fn traffic(node: Arc<Node>, message: Bytes) -> Result<Encoded, Status> {
    let request: TrafficRequest = decode(message)?;
    let invalid = |text| Status::new(Code::InvalidArgument, text);
    let by = By::parse(&request.by).ok_or_else(|| invalid("by must be prefix, user, address or key"))?;
    if !SAMPLE_MS.contains(&request.duration_ms) {
        return Err(invalid("the duration of a sample must be between 100 ms and 60 s"));
    }
    let busy = || {
        Status::new(
            Code::ResourceExhausted,
            "too many traffic samples are running; stop another etcdctl top",
        )
    };
    let (sample, started) = (node.recorder.traffic.sample(by, &request.prefix).ok_or_else(busy)?, Instant::now());
    tokio::select! {
        () = tokio::time::sleep(Duration::from_millis(request.duration_ms)) => {}
        () = node.departure.wait_leaving() => return Err(Error::Stopped.into()),
    }
    // That visits every watcher, and may verify each stream's token.
    let (counting, counter) = (node.clone(), sample.counter());
    let duration_ms = started.elapsed().as_millis() as u64;
    let counted = tokio::task::spawn_blocking(move || counting.diagnostics.count_watchers(&counter)).await;
    counted.map_err(|_| Error::Stopped)?;
    Ok(Encoded::message(&TrafficResponse {
        duration_ms,
        ..sample.finish()
    }))
}

pub(super) fn is_recorded(method: Method) -> bool {
    matches!(method, Method::Range | Method::Put | Method::DeleteRange | Method::Txn)
}

/// Records a request that failed before it reached its handler.
pub(super) fn record_refusal(node: &Node, method: Method, request: &[u8], caller: &Caller) {
    if is_recorded(method) {
        let exchange = Exchange {
            method,
            request,
            response_bytes: 0,
            compare_failed: false,
            is_error: true,
        };
        if !exchange.is_probe() {
            let client = node.diagnostics.traffic_client(caller);
            exchange.operations(|key, counts| node.recorder.traffic.count(key, &client, counts));
        }
    }
}

/// Records the error of a call, unless its client has left or will retry it elsewhere.
pub(super) fn record_failure(
    node: &Node,
    entry: &MethodEntry,
    request: &[u8],
    address: Option<SocketAddr>,
    status: &Status,
) {
    if status.code == Code::Canceled || status.unprocessed {
        return;
    }
    let exchange = Exchange {
        method: entry.method,
        request,
        response_bytes: 0,
        compare_failed: false,
        is_error: true,
    };
    let key = if is_recorded(entry.method) { exchange.key() } else { &[] };
    // Health checks take a denial for success.
    if exchange.is_probe() {
        return;
    }
    let failed = Failed {
        method: entry.name,
        error: &status.message,
        key,
        address,
        request_bytes: request.len(),
    };
    node.recorder.failures.add(node.now(), &failed);
}

/// Records a finished KV request.
pub(super) fn record(
    node: &Node,
    exchange: &Exchange<'_>,
    client: &Client,
    address: Option<SocketAddr>,
    took: Duration,
) {
    if exchange.is_probe() {
        return;
    }
    let recorder = &node.recorder;
    exchange.operations(|key, counts| recorder.traffic.count(key, client, counts));
    recorder
        .stages
        .observe(if exchange.is_read() { Stage::Read } else { Stage::Write }, took);
    let describe = |keys| Request {
        age_ms: 0,
        method: format!("{:?}", exchange.method),
        key: key_name(exchange.key()),
        address: address.map(|address| address.to_string()).unwrap_or_default(),
        duration_us: took.as_micros() as u64,
        response_bytes: exchange.response_bytes,
        keys,
    };
    if recorder.requests.is_slow(took) {
        recorder.requests.add_slow(node.now(), describe(0));
    }
    let may_be_large =
        exchange.response_bytes >= SMALL_READ.0 || took >= SMALL_READ.1 && exchange.method == Method::Range;
    if may_be_large {
        let keys = visited_keys(node, exchange).unwrap_or(0);
        if keys > EXPORT_KEYS || exchange.response_bytes >= LARGE_READ_BYTES {
            recorder.requests.add_large_read(node.now(), describe(keys));
        }
    }
}

fn visited_keys(node: &Node, exchange: &Exchange<'_>) -> Option<u64> {
    let request =
        (exchange.method == Method::Range).then(|| <RangeRequest as prost::Message>::decode(exchange.request))?;
    node.store.estimate_visits(&request.ok()?).ok()
}
