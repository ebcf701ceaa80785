//! The codec of the `msgapp` stream (etcd's msgappv2), which omits the MsgApp fields that the receiver can infer.
//!
//! Both ends track the term and the last index of the connection's previous MsgApp. A MsgApp that continues from there
//! is sent as only its entries and the commit index. Any other is sent in full, and resets that state.

use api::pb::raftpb::{Entry, Message, MessageType};
use bytes::{Buf, BufMut, BytesMut};

use super::message::BUFFER_BYTES;
use super::{CodecError, Frame, STREAM_LIMIT, checked_length, decode_message, encode, peek_u64};

const LINK_HEARTBEAT: u8 = 0;
const ENTRIES: u8 = 1;
const MESSAGE: u8 = 2;

/// The term and the last index of the connection's previous MsgApp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    term: u64,
    index: u64,
}

impl Position {
    fn after(message: &Message) -> Position {
        Position {
            term: message.term(),
            index: message.entries.last().map_or(message.index(), Entry::index),
        }
    }

    fn advance(&mut self, entries: usize) {
        // Wraps as in Go: a peer may send any index, and Raft rejects a wrong one.
        self.index = self.index.wrapping_add(entries as u64);
    }
}

/// Appends a link heartbeat.
pub fn put_msgapp_heartbeat(out: &mut BytesMut) {
    out.put_u8(LINK_HEARTBEAT);
}

/// The encoder of a `msgapp` stream. It is stateful, so each connection needs its own.
#[derive(Debug, Default)]
pub struct MsgAppEncoder {
    position: Position,
}

impl MsgAppEncoder {
    /// Appends one frame.
    pub fn put(&mut self, message: &Message, out: &mut BytesMut) {
        let continues = message.index() == self.position.index
            && message.log_term() == self.position.term
            && message.term() == self.position.term
            && message.r#type != Some(super::NOTE);
        if continues {
            self.put_entries(message, out);
        } else {
            let length = encode::message_len(message);
            out.reserve(9 + length);
            out.put_u8(MESSAGE);
            out.put_u64(length as u64);
            encode::put_message(message, out);
            self.position = Position::after(message);
        }
    }

    fn put_entries(&mut self, message: &Message, out: &mut BytesMut) {
        out.put_u8(ENTRIES);
        out.put_u64(message.entries.len() as u64);
        for entry in &message.entries {
            let length = encode::entry_len(entry);
            out.reserve(8 + length);
            out.put_u64(length as u64);
            encode::put_entry(entry, out);
        }
        out.put_u64(message.commit());
        self.position.advance(message.entries.len());
    }
}

/// The input that the decoder expects next.
#[derive(Debug)]
enum Stage {
    Frame,
    /// Inside a frame of entries: the number still to come, those decoded so far, and the bytes that they took.
    Entries {
        remaining: u64,
        entries: Vec<Entry>,
        consumed: u64,
    },
}

/// An incremental decoder of a `msgapp` stream. It is stateful, so each connection needs its own.
pub struct MsgAppDecoder {
    from: u64,
    to: u64,
    position: Position,
    stage: Stage,
    buffer: BytesMut,
    limit: u64,
}

impl MsgAppDecoder {
    /// Creates a decoder for the stream from member `from` to member `to`. Frames of entries omit both IDs.
    pub fn new(from: u64, to: u64) -> MsgAppDecoder {
        MsgAppDecoder::with_limit(from, to, STREAM_LIMIT)
    }

    /// Creates a decoder that rejects frames of more than `limit` bytes.
    pub fn with_limit(from: u64, to: u64, limit: u64) -> MsgAppDecoder {
        MsgAppDecoder {
            from,
            to,
            position: Position::default(),
            stage: Stage::Frame,
            buffer: BytesMut::with_capacity(BUFFER_BYTES),
            limit,
        }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// As [`Self::push`], but copies only to complete a frame.
    pub(crate) fn push_owned(&mut self, bytes: BytesMut) {
        self.buffer.unsplit(bytes);
    }

    /// The number of bytes received after the last returned frame.
    pub fn unread(&self) -> usize {
        let inside = match &self.stage {
            Stage::Frame => 0,
            Stage::Entries { consumed, .. } => *consumed as usize + 9,
        };
        self.buffer.len() + inside
    }

    /// Returns the next frame, or `None` if it is incomplete.
    ///
    /// # Errors
    /// The frame is too long or malformed. The caller must close the stream.
    pub fn frame(&mut self) -> Result<Option<Frame>, CodecError> {
        if matches!(self.stage, Stage::Entries { .. }) {
            return self.entries();
        }
        let Some(kind) = self.buffer.first().copied() else {
            return Ok(None);
        };
        match kind {
            LINK_HEARTBEAT => {
                self.buffer.advance(1);
                Ok(Some(Frame::LinkHeartbeat))
            }
            ENTRIES => {
                let Some(remaining) = peek_u64(&self.buffer[1..]) else {
                    return Ok(None);
                };
                // An entry takes at least eight bytes, so an impossible count can be rejected early.
                checked_length(remaining.saturating_mul(8), self.limit)?;
                self.buffer.advance(9);
                self.stage = Stage::Entries {
                    remaining,
                    entries: Vec::new(),
                    consumed: 0,
                };
                self.entries()
            }
            MESSAGE => self.message(),
            other => Err(CodecError::UnknownType(other)),
        }
    }

    fn message(&mut self) -> Result<Option<Frame>, CodecError> {
        let Some(length) = peek_u64(&self.buffer[1..]) else {
            return Ok(None);
        };
        let length = checked_length(length, self.limit)?;
        if self.buffer.len() - 9 < length {
            return Ok(None);
        }
        self.buffer.advance(9);
        let message = decode_message(self.buffer.split_to(length).freeze())?;
        self.position = Position::after(&message);
        Ok(Some(Frame::Message(message)))
    }

    fn entries(&mut self) -> Result<Option<Frame>, CodecError> {
        let Stage::Entries {
            remaining,
            entries,
            consumed,
        } = &mut self.stage
        else {
            unreachable!("only called inside a frame of entries");
        };
        while *remaining > 0 {
            let Some(length) = peek_u64(&self.buffer) else {
                return Ok(None);
            };
            let total = consumed.saturating_add(length).saturating_add(8);
            checked_length(total, self.limit)?;
            let length = checked_length(length, self.limit)?;
            if self.buffer.len() - 8 < length {
                return Ok(None);
            }
            self.buffer.advance(8);
            entries.push(prost::Message::decode(self.buffer.split_to(length).freeze())?);
            *consumed = total;
            *remaining -= 1;
        }
        let Some(commit) = peek_u64(&self.buffer) else {
            return Ok(None);
        };
        self.buffer.advance(8);
        let entries = std::mem::take(entries);
        self.stage = Stage::Frame;
        Ok(Some(Frame::Message(self.rebuild(entries, commit))))
    }

    fn rebuild(&mut self, entries: Vec<Entry>, commit: u64) -> Message {
        let Position { term, index } = self.position;
        self.position.advance(entries.len());
        Message {
            r#type: Some(MessageType::MsgApp as i32),
            from: Some(self.from),
            to: Some(self.to),
            term: Some(term),
            log_term: Some(term),
            index: Some(index),
            entries,
            commit: Some(commit),
            ..Message::default()
        }
    }
}
