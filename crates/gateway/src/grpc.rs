//! Routing and metrics of gRPC calls, shared by the member and the gRPC proxy.

use api::{Code, METHODS};
use http2::{CallEvent, MethodId, Route};
use telemetry::metrics::Metrics;

/// Looks a method up in `METHODS`. Its index there is its `MethodId`.
pub fn grpc_route(service: &str, method: &str) -> Route {
    let mut known_service = false;
    for (number, entry) in METHODS.iter().enumerate() {
        if entry.service != service {
            continue;
        }
        known_service = true;
        if entry.name == method {
            let number = number as MethodId;
            return if entry.shape.streaming() {
                Route::Stream(number)
            } else {
                Route::Unary(number)
            };
        }
    }
    if known_service {
        Route::UnknownMethod
    } else {
        Route::UnknownService
    }
}

/// Records an event of a gRPC or JSON gateway call. `index` is the method's position in `METHODS`.
pub fn count_call(metrics: &Metrics, index: usize, event: CallEvent) {
    let counters = metrics.grpc.at(index);
    match event {
        CallEvent::Started => counters.started(),
        CallEvent::Received { bytes } => {
            counters.received();
            metrics.network_client_grpc_received_bytes_total.add(bytes as u64);
        }
        CallEvent::Sent { bytes } => {
            counters.sent();
            metrics.network_client_grpc_sent_bytes_total.add(bytes as u64);
        }
        CallEvent::Handled { code, took } => counters.handled(Code::from_number(u32::from(code)), took),
    }
}
