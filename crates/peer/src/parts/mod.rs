//! Snapshot transfer between Quorate members (`docs/internals/peer-protocol.md#snapshots-in-parts`).
//!
//! Every request after the first is short and can be repeated, so a broken connection costs only the parts in flight.

mod receive;
mod send;

use http::header::HeaderName;

pub(crate) use receive::{PartsReader, Transfers};
pub(crate) use send::{Parts, PartsSender};

/// A POST here begins a transfer. The later ones add its token to the path.
pub(crate) const PATH: &str = "/raft/parts";
/// A POST here returns the bytes of parts that have arrived. An earlier release takes it for an unknown transfer.
pub(crate) const PROGRESS_PATH: &str = "/raft/parts/progress";
const SIZE_HEADER: HeaderName = HeaderName::from_static("x-quorate-snapshot-size");
