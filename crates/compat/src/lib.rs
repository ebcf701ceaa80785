//! Go's text formats: those of `strconv`, `flag`, `cobra` and `net/url`, JSON, YAML and tables as etcd's libraries
//! handle them, zap's log lines and the requests in them, and gofail's HTTP API.
//!
//! Scripts, dashboards and tests parse this text, so it is part of compatibility with etcd although it comes from
//! libraries. This crate has no knowledge of members, the Raft log or the store.

pub mod cobra;
pub mod duration;
pub mod errno;
pub mod fields;
#[cfg(any(debug_assertions, feature = "failpoints"))]
pub mod gofail;
pub mod goflag;
pub mod gojson;
pub mod initial_cluster;
pub mod output;
pub mod pflag;
pub mod protojson;
pub mod requests;
pub mod signals;
pub mod sizes;
pub mod strconv;
pub mod table;
pub mod url;
pub mod yaml;
pub mod zap;
