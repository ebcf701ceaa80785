//! Tests of the transport against captured etcd traffic, against itself, and against malformed input.

mod captured_requests;
mod captured_streams;
mod captures;
mod loopback;
mod notes;
mod rejections;
mod snapshots;
mod stream_codecs;
mod support;
