//! Counts calls through the JSON gateway in the gRPC metrics. The HTTP/2 transport reports its own calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Instant;

use api::{Code, Status};
use gateway::count_call;
use http2::CallEvent;
use telemetry::metrics::Metrics;

/// A call in flight. Dropping it counts the call as handled.
pub(crate) struct CallMetrics {
    metrics: Arc<Metrics>,
    method_index: usize,
    started: Instant,
    code: AtomicU8,
}

impl CallMetrics {
    pub(crate) fn begin(metrics: &Arc<Metrics>, method_index: usize) -> CallMetrics {
        count_call(metrics, method_index, CallEvent::Started);
        CallMetrics {
            metrics: metrics.clone(),
            method_index,
            started: Instant::now(),
            // A call that is dropped without a result was cancelled.
            code: AtomicU8::new(Code::Canceled as u8),
        }
    }

    pub(crate) fn received(&self, bytes: usize) {
        count_call(&self.metrics, self.method_index, CallEvent::Received { bytes });
    }

    pub(crate) fn sent(&self, bytes: usize) {
        count_call(&self.metrics, self.method_index, CallEvent::Sent { bytes });
    }

    pub(crate) fn set_result<T>(&self, result: &Result<T, Status>) {
        let code = result.as_ref().map_or_else(|status| status.code, |_| Code::Ok);
        self.code.store(code as u8, Relaxed);
    }
}

impl Drop for CallMetrics {
    fn drop(&mut self) {
        let (code, took) = (self.code.load(Relaxed), self.started.elapsed());
        count_call(&self.metrics, self.method_index, CallEvent::Handled { code, took });
    }
}
