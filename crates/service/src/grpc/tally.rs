//! Counts calls through the JSON gateway in the gRPC metrics. The HTTP/2 transport reports its own calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Instant;

use api::{Code, Status};
use gateway::grpc::count;
use http2::CallEvent;
use telemetry::metrics::Metrics;

/// A call in flight. Dropping it counts the call as handled.
pub struct Tally {
    metrics: Arc<Metrics>,
    number: usize,
    begun: Instant,
    code: AtomicU8,
}

impl Tally {
    pub fn begin(metrics: &Arc<Metrics>, number: usize) -> Tally {
        count(metrics, number, CallEvent::Started);
        Tally {
            metrics: metrics.clone(),
            number,
            begun: Instant::now(),
            // A call that is dropped without a result was cancelled.
            code: AtomicU8::new(Code::Canceled as u8),
        }
    }

    pub fn received(&self, bytes: usize) {
        count(&self.metrics, self.number, CallEvent::Received { bytes });
    }

    pub fn sent(&self, bytes: usize) {
        count(&self.metrics, self.number, CallEvent::Sent { bytes });
    }

    pub fn answered<T>(&self, result: &Result<T, Status>) {
        let code = result.as_ref().map_or_else(|status| status.code, |_| Code::Ok);
        self.code.store(code as u8, Relaxed);
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        let (code, took) = (self.code.load(Relaxed), self.begun.elapsed());
        count(&self.metrics, self.number, CallEvent::Handled { code, took });
    }
}
