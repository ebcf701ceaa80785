//! Exports spans to the OpenTelemetry collector in batches.

use std::time::Duration;

use client::{Client, Options, RetryPolicy};
use config::Config;
use dial::Endpoint;
use telemetry::log::{self, field};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

use super::otlp::{ExportTraceServiceRequest, KeyValue, Resource, ResourceSpans, Scope, ScopeSpans, Span};

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// A batch is sent when it reaches this size or [`MAX_BATCH_AGE`].
const MAX_BATCH_SPANS: usize = 512;
const MAX_BATCH_AGE: Duration = Duration::from_secs(5);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection to the collector, and the resource attributes that identify this member.
pub(crate) struct Collector {
    address: String,
    client: Option<Client>,
    resource: Resource,
}

impl Collector {
    pub(crate) fn new(config: &Config) -> Collector {
        let mut attributes = vec![KeyValue::text("service.name", &config.distributed_tracing_service_name)];
        if !config.distributed_tracing_instance_id.is_empty() {
            attributes.push(KeyValue::text("service.instance.id", &config.distributed_tracing_instance_id));
        }
        let address = config.distributed_tracing_address.clone();
        let endpoint = address.parse::<Endpoint>().inspect_err(|error| {
            log::warn("invalid address of the tracing collector", &[field("error", error.to_string())]);
        });
        let options = |endpoint| Options {
            endpoints: vec![endpoint],
            request_timeout: Some(EXPORT_TIMEOUT),
            max_retries: 1,
            ..Options::default()
        };
        Collector {
            address,
            client: endpoint.ok().map(|endpoint| Client::new(options(endpoint))),
            resource: Resource { attributes },
        }
    }

    async fn send(&self, spans: Vec<Span>) {
        let Some(client) = &self.client else { return };
        let count = spans.len();
        let scope = Scope {
            name: "etcd".to_owned(),
            version: api::SERVER_VERSION.to_owned(),
        };
        let request = ExportTraceServiceRequest {
            resource_spans: vec![ResourceSpans {
                resource: Some(self.resource.clone()),
                scope_spans: vec![ScopeSpans { scope: Some(scope), spans }],
            }],
        };
        if let Err(error) = client.unary::<()>(EXPORT, &request, RetryPolicy::UnlessSent).await {
            let fields = [
                field("address", &self.address),
                field("spans", count),
                field("error", error.to_string()),
            ];
            log::warn("traces were not taken by the collector", &fields);
        }
    }
}

/// Exports batches until `stop`, and then flushes the queue.
pub(crate) async fn run(collector: Collector, mut queue: mpsc::Receiver<Span>, mut stop: watch::Receiver<bool>) {
    loop {
        let mut batch = Vec::new();
        let stopped = tokio::select! {
            () = fill_batch(&mut queue, &mut batch) => false,
            _ = stop.wait_for(|stop| *stop) => true,
        };
        while batch.len() < MAX_BATCH_SPANS
            && let Ok(span) = queue.try_recv()
        {
            batch.push(span);
        }
        if !batch.is_empty() {
            collector.send(batch).await;
        } else if stopped {
            return;
        }
    }
}

async fn fill_batch(queue: &mut mpsc::Receiver<Span>, batch: &mut Vec<Span>) {
    // The sender lives as long as the member.
    let Some(first) = queue.recv().await else {
        return std::future::pending().await;
    };
    batch.push(first);
    let deadline = Instant::now() + MAX_BATCH_AGE;
    while batch.len() < MAX_BATCH_SPANS
        && let Ok(Some(span)) = timeout_at(deadline, queue.recv()).await
    {
        batch.push(span);
    }
}
