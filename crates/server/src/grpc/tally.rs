//! What metrics say of one call that came through the gateway. The HTTP/2 transport tells of its own calls by itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Instant;

use api::{Code, Status};
use http2::CallEvent;
use telemetry::metrics::Metrics;

/// Counts what happens to a call of any door.
pub fn count(metrics: &Metrics, number: usize, event: CallEvent) {
    let counters = metrics.grpc.at(number);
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

/// A call under way; it has ended when this is dropped.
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
            // Until it is answered: who goes before that has canceled it.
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
