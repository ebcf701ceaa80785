//! Tests of the transport against captured etcd traffic, against itself, and against malformed input.

mod captures;
mod garbage;
mod loopback;
mod recorded;
mod refusals;
mod replayed;
mod snapshots;
mod support;
