//! The Prometheus metrics of one process: their types, their table and the exposition formats.
//!
//! Values are relaxed atomics, so an observation costs a few nanoseconds and takes no lock. Names, labels and buckets
//! are etcd's, which a test checks. This module reads no clock: callers measure their own durations.

mod cached;
mod grpc;
mod idle;
mod list;
mod process;
mod sample;
mod text;
mod value;

#[cfg(test)]
mod contract;

pub use cached::{CachedSeries, RequestType};
pub use grpc::{Grpc, Method};
pub use idle::{IDLE, is_idle};
pub use list::Metrics;
pub use process::RUNTIME_VERSION;
pub use sample::{Metric, Sample, Type, Value};
pub use text::{Format, render};
pub use value::{Counter, Family, FloatGauge, Gauge, Histogram};
