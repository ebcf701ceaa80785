//! The flags for metrics, logging and tracing.

use super::Bind::*;
use super::{Flag, of_member};

pub(super) const MONITORING: &[Flag] = &[
    of_member(
        "enable-pprof",
        Bool(|c| &mut c.enable_pprof),
        "false",
        "Serve /debug/pprof/ for compatibility. The profiles are empty; use perf to profile Quorate.",
    ),
    of_member(
        "listen-metrics-urls",
        Urls(|c| &mut c.listen_metrics_urls),
        "",
        "Additional URLs that serve the metrics and health endpoints, comma-separated; empty means none.",
    ),
    of_member(
        "metrics",
        Text(|c| &mut c.metrics),
        "basic",
        "Metrics detail: basic, or extensive to add gRPC latency histograms.",
    ),
];

pub(super) const LOGGING: &[Flag] = &[
    of_member(
        "enable-log-rotation",
        Bool(|c| &mut c.enable_log_rotation),
        "false",
        "Rotate the log file in --log-outputs, as configured by --log-rotation-config-json.",
    ),
    of_member("log-format", Text(|c| &mut c.log_format), "json", "Log format: json or console."),
    of_member(
        "log-level",
        Text(|c| &mut c.log_level),
        "info",
        "Minimum log level: debug, info, warn, error, panic or fatal.",
    ),
    of_member(
        "log-outputs",
        Set(|c| &mut c.log_outputs),
        "default",
        "Log destinations, comma-separated: default, stderr, stdout, systemd/journal or file paths.",
    ),
    of_member(
        "log-rotation-config-json",
        Text(|c| &mut c.log_rotation_config_json),
        "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}",
        "Log rotation settings as JSON: maxsize (MiB; 0 means 100), maxage (days; 0 means no limit), maxbackups \
         (files; 0 keeps all), localtime and compress.",
    ),
    of_member(
        "logger",
        Text(|c| &mut c.logger),
        "zap",
        "Logger implementation. Only zap is accepted.",
    ),
    of_member(
        "warning-unary-request-duration",
        Duration(|c| &mut c.warning_unary_request_duration),
        "300ms",
        "Log a warning when a unary request takes longer than this.",
    ),
];

pub(super) const TRACING: &[Flag] = &[
    of_member(
        "distributed-tracing-address",
        Text(|c| &mut c.distributed_tracing_address),
        "localhost:4317",
        "Address of the OpenTelemetry collector that receives spans, as HOST:PORT.",
    ),
    of_member(
        "distributed-tracing-instance-id",
        Text(|c| &mut c.distributed_tracing_instance_id),
        "",
        "Service instance ID reported in spans; use a unique one for each member.",
    ),
    of_member(
        "distributed-tracing-sampling-rate",
        Int(|c| &mut c.distributed_tracing_sampling_rate),
        "0",
        "Number of requests sampled per million, 0 to 1000000.",
    ),
    of_member(
        "distributed-tracing-service-name",
        Text(|c| &mut c.distributed_tracing_service_name),
        "etcd",
        "Service name reported in spans.",
    ),
    of_member(
        "enable-distributed-tracing",
        Bool(|c| &mut c.enable_distributed_tracing),
        "false",
        "Export traces to an OpenTelemetry collector (OTLP over gRPC).",
    ),
];
