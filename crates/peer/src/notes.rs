//! Notes: small messages between Quorate members that are not for Raft (`docs/internals/peer-protocol.md#notes`).
//!
//! They travel like Raft messages, so they arrive wherever those do. They are sent only to a peer that has announced
//! support on a stream that is still open, and are dropped silently.

use std::time::Duration;

use api::MemberId;
use api::pb::raftpb::Message;
use bytes::Bytes;
use http::HeaderValue;
use http::header::HeaderName;

use crate::codec::NOTE;

/// In a stream's request and response, and in the response to a path check: the sender accepts notes. The value is its
/// election timeout in milliseconds.
pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-quorate-election-timeout");

pub(crate) fn header_value(election: Duration) -> HeaderValue {
    HeaderValue::from(election.as_millis() as u64)
}

pub(crate) fn parse_header(value: &[u8]) -> Option<Duration> {
    let millis: u32 = std::str::from_utf8(value).ok()?.parse().ok()?;
    Some(Duration::from_millis(millis.into()))
}

pub(crate) fn wrap(from: MemberId, to: MemberId, note: Bytes) -> Message {
    Message {
        r#type: Some(NOTE),
        from: Some(from.0),
        to: Some(to.0),
        context: Some(note),
        ..Message::default()
    }
}

pub(crate) fn is_note(message: &Message) -> bool {
    message.r#type == Some(NOTE)
}
