//! A member's flight recorder: the last hour of stage times, requests and events, and traffic by prefix.
//!
//! Invariants:
//!
//! - Memory is bounded, whatever the keys and clients are.
//! - Recording never waits for I/O, and changes no result.
//! - No value, password or token is kept.
//!
//! It reads no clock: times are arguments, all on one monotonic clock.

mod cluster;
mod events;
mod failures;
mod operations;
mod pipeline;
mod recorder;
mod requests;
mod stages;
mod tally;
mod timeline;
mod traffic;

pub use events::EventKind;
pub use failures::Failed;
pub use operations::{Exchange, event_key};
pub use pipeline::Pipeline;
pub use recorder::{Recorder, key_name, redact};
pub use stages::Stage;
pub use tally::Counts;
pub use timeline::{Gauges, INTERVAL};
pub use traffic::{By, Client, SampleCounter};
