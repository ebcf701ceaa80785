//! The flags for metrics, logging and tracing.

use super::Bind::*;
use super::{Flag, flag};

pub(super) const MONITORING: &[Flag] = &[
    flag(
        "enable-pprof",
        Bool(|c| &mut c.enable_pprof),
        "false",
        "Serve /debug/pprof/ for compatibility. The profiles are empty; use perf to profile Quorate.",
    ),
    flag(
        "listen-metrics-urls",
        Urls(|c| &mut c.listen_metrics_urls),
        "",
        "Additional URLs that serve the metrics and health endpoints, comma-separated; empty means none.",
    ),
    flag(
        "metrics",
        Text(|c| &mut c.metrics),
        "basic",
        "Metrics detail: basic, or extensive to add gRPC latency histograms.",
    ),
];

pub(super) const LOGGING: &[Flag] = &[
    flag(
        "enable-log-rotation",
        Bool(|c| &mut c.enable_log_rotation),
        "false",
        "Rotate the log file in --log-outputs, as configured by --log-rotation-config-json.",
    ),
    flag("log-format", Text(|c| &mut c.log_format), "json", "Log format: json or console."),
    flag(
        "log-level",
        Text(|c| &mut c.log_level),
        "info",
        "Minimum log level: debug, info, warn, error, panic or fatal.",
    ),
    flag(
        "log-outputs",
        Set(|c| &mut c.log_outputs),
        "default",
        "Log destinations, comma-separated: default, stderr, stdout, systemd/journal or file paths.",
    ),
    flag(
        "log-rotation-config-json",
        Text(|c| &mut c.log_rotation_config_json),
        "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}",
        "Log rotation settings as JSON: maxsize (MiB; 0 means 100), maxage (days; 0 means no limit), maxbackups \
         (files; 0 keeps all), localtime and compress.",
    ),
    flag(
        "logger",
        Text(|c| &mut c.logger),
        "zap",
        "Logger implementation. Only zap is accepted.",
    ),
    flag(
        "warning-unary-request-duration",
        Duration(|c| &mut c.warning_unary_request_duration),
        "300ms",
        "Log a warning when a unary request takes longer than this.",
    ),
];

pub(super) const TRACING: &[Flag] = &[
    flag(
        "distributed-tracing-address",
        Text(|c| &mut c.distributed_tracing_address),
        "localhost:4317",
        "Address of the OpenTelemetry collector that receives spans, as HOST:PORT.",
    ),
    flag(
        "distributed-tracing-instance-id",
        Text(|c| &mut c.distributed_tracing_instance_id),
        "",
        "Service instance ID reported in spans; use a unique one for each member.",
    ),
    flag(
        "distributed-tracing-sampling-rate",
        Int(|c| &mut c.distributed_tracing_sampling_rate),
        "0",
        "Number of requests sampled per million, 0 to 1000000.",
    ),
    flag(
        "distributed-tracing-service-name",
        Text(|c| &mut c.distributed_tracing_service_name),
        "etcd",
        "Service name reported in spans.",
    ),
    flag(
        "enable-distributed-tracing",
        Bool(|c| &mut c.enable_distributed_tracing),
        "false",
        "Export traces to an OpenTelemetry collector (OTLP over gRPC).",
    ),
];
