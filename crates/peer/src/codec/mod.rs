//! The peer wire format: Raft messages, the two stream codecs and their size limits.
//!
//! This module does no I/O. Lengths from a peer are untrusted: a decoder allocates only for bytes that have arrived,
//! rejects a frame that exceeds its limit, and never panics on input.

mod encode;
mod message;
mod msgapp;

pub(crate) use encode::{message_len, put_message};
pub(crate) use message::put_link_heartbeat;
pub use message::{MessageDecoder, put_stream_message};
pub use msgapp::{MsgAppDecoder, MsgAppEncoder, put_msgapp_heartbeat};

use api::pb::raftpb::{Message, MessageType, Snapshot};
use bytes::{Bytes, BytesMut};

/// Maximum size of a stream frame, in bytes.
pub(crate) const STREAM_LIMIT: u64 = 512 * 1024 * 1024;
/// Maximum size of the MsgSnap that precedes a snapshot's image, in bytes.
pub(crate) const SNAPSHOT_MESSAGE_LIMIT: u64 = 64 * 1024 * 1024;

/// The wire type of a MsgProp that carries a term. A leader may restart as etcd or an earlier release while such a
/// proposal is in flight. Those ignore an unknown type, but might forward a MsgProp to the leader of a later term.
const FENCED_PROPOSAL: i32 = 102;
/// The wire type of a note, whose content is in `context`.
pub(crate) const NOTE: i32 = 103;

/// Invalid input from a peer. The caller must close the connection.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("a frame of {length} bytes is longer than the limit of {limit} bytes")]
    TooLong { length: u64, limit: u64 },
    #[error("failed to parse type {0} in msgappv2 stream")]
    UnknownType(u8),
    #[error("not a raft message: {0}")]
    NotAMessage(#[from] prost::DecodeError),
    /// The input ended inside a frame, after this many bytes.
    #[error("unexpected end after {0} bytes of a frame")]
    CutOff(usize),
}

/// A decoded stream frame.
// Frames are passed on at once, so a box would cost an allocation per message and save nothing.
#[allow(clippy::large_enum_variant)]
#[derive(Debug, PartialEq)]
pub enum Frame {
    /// A keepalive of the stream, which is not delivered to Raft.
    LinkHeartbeat,
    Message(Message),
}

/// Decodes a message without a length prefix. Its payloads share `bytes`.
///
/// # Errors
/// [`CodecError::NotAMessage`].
pub fn decode_message(bytes: Bytes) -> Result<Message, CodecError> {
    let mut message: Message = prost::Message::decode(bytes)?;
    if message.r#type == Some(FENCED_PROPOSAL) && message.term() != 0 {
        message.set_type(MessageType::MsgProp);
    }
    // 3.5 sends an empty snapshot with every message.
    if message.r#type() != MessageType::MsgSnap && message.snapshot.as_ref().is_some_and(is_empty_snapshot) {
        message.snapshot = None;
    }
    Ok(message)
}

/// Encodes a message without a length prefix, as the body of a pipeline POST.
pub fn encode_message(message: &Message) -> Bytes {
    let length = message_len(message);
    let mut out = BytesMut::with_capacity(length);
    put_message(message, &mut out);
    assert_eq!(out.len(), length, "message_len must match the encoding");
    out.freeze()
}

/// As in Raft, a snapshot with index 0 is empty.
fn is_empty_snapshot(snapshot: &Snapshot) -> bool {
    snapshot.metadata.as_ref().is_none_or(|metadata| metadata.index() == 0)
}

/// The big-endian `u64` at the start of `bytes`, or `None` if it is incomplete.
fn peek_u64(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().map(|first| u64::from_be_bytes(*first))
}

fn checked_length(length: u64, limit: u64) -> Result<usize, CodecError> {
    let too_long = CodecError::TooLong { length, limit };
    if length > limit {
        return Err(too_long);
    }
    usize::try_from(length).map_err(|_| too_long)
}
