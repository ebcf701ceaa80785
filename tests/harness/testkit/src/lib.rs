//! The harness of the Rust tests that run real processes: it starts members and clusters, delays links and injects
//! faults. `tests/harness/go` does the same for the Go, Python and Node tests.

pub mod certificates;
pub mod cluster;
pub mod delay;
pub mod dns;
pub mod files;
pub mod member;
pub mod network;
pub mod ports;
pub mod requests;
pub mod sandbox;
pub mod slow_fsync;
pub mod volume;
pub mod wait;
