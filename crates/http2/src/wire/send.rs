//! The send path: header blocks, DATA within the flow control and output limits, and stream window updates.

use super::{OUTPUT_HIGH_WATERMARK, Wire};
use crate::encoded::{Encoded, Sink};
use crate::frame::{self, FrameHeader, HEADER_LEN, flag, kind};
use crate::hpack::Encoder;
use crate::output::Output;

/// The unsent part of a gRPC message with its 5-byte prefix, or of a raw body chunk.
#[derive(Debug)]
pub(crate) struct Payload {
    prefix: [u8; 5],
    prefix_at: u8,
    body: Encoded,
}

impl Payload {
    pub(crate) fn message(body: Encoded) -> Payload {
        let len = (body.len() as u32).to_be_bytes();
        Payload {
            prefix: [0, len[0], len[1], len[2], len[3]],
            prefix_at: 0,
            body,
        }
    }

    pub(crate) fn raw(body: Encoded) -> Payload {
        Payload {
            prefix: [0; 5],
            prefix_at: 5,
            body,
        }
    }

    fn len(&self) -> usize {
        5 - usize::from(self.prefix_at) + self.body.len()
    }

    /// The number of remaining bytes that are in memory.
    fn materialized_len(&self) -> usize {
        5 - usize::from(self.prefix_at) + self.body.materialized_len()
    }

    /// The unsent part of the message without the prefix, so that the server can park and restore it.
    pub(crate) fn body(&mut self) -> &mut Encoded {
        &mut self.body
    }

    fn take(&mut self, mut count: usize, out: &mut Output) {
        let at = usize::from(self.prefix_at);
        let prefix = count.min(5 - at);
        if prefix > 0 {
            out.copy(&self.prefix[at..at + prefix]);
            self.prefix_at += prefix as u8;
            count -= prefix;
        }
        if count > 0 {
            self.body.take_into(count, out);
        }
    }
}

/// The outcome of [`Wire::data`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sent {
    All,
    /// The stream is queued again once a `WINDOW_UPDATE` arrives or the output drains.
    Blocked,
    /// The next bytes of the message have not been produced yet.
    NotMaterialized,
}

impl<T> Wire<T> {
    /// Appends a header block written by `fill`.
    pub(crate) fn headers(&mut self, id: u32, end_stream: bool, fill: impl FnOnce(&mut Encoder, &mut Vec<u8>)) {
        self.sent_since_ping = true;
        let max_frame = self.peer_max_frame;
        let buffer = self.out.buffer();
        let start = buffer.len();
        buffer.extend_from_slice(&[0; HEADER_LEN]);
        self.encoder.begin(buffer);
        fill(&mut self.encoder, buffer);
        let len = buffer.len() - start - HEADER_LEN;
        let end = if end_stream { flag::END_STREAM } else { 0 };
        let first = FrameHeader {
            len: len.min(max_frame),
            kind: kind::HEADERS,
            flags: end | if len <= max_frame { flag::END_HEADERS } else { 0 },
            stream: id,
        };
        buffer[start..start + HEADER_LEN].copy_from_slice(&first.bytes());
        if len > max_frame {
            let rest = buffer.split_off(start + HEADER_LEN + max_frame);
            let mut parts = rest.chunks(max_frame).peekable();
            while let Some(part) = parts.next() {
                let header = FrameHeader {
                    len: part.len(),
                    kind: kind::CONTINUATION,
                    flags: if parts.peek().is_none() { flag::END_HEADERS } else { 0 },
                    stream: id,
                };
                buffer.extend_from_slice(&header.bytes());
                buffer.extend_from_slice(part);
            }
        }
    }

    /// Whether a stream can send now; if not, it is queued when that may have changed.
    pub(crate) fn can_send(&mut self, slot: u32) -> bool {
        let Some(stream) = self.streams.get(slot) else { return false };
        if self.send_window.min(stream.send_window) > 0 && self.out.len() <= OUTPUT_HIGH_WATERMARK {
            return true;
        }
        if stream.send_window > 0 && !stream.queued {
            stream.queued = true;
            // Blocked by the output or by the connection window. If the stream window is exhausted, its WINDOW_UPDATE
            // queues the stream instead.
            if self.send_window > 0 {
                self.send_queue.push_back(slot);
            } else {
                self.window_blocked.push(slot);
            }
        }
        false
    }

    /// Frames as much of `payload` as the windows and the output allow. `end_stream` goes on the last frame.
    pub(crate) fn data(&mut self, slot: u32, payload: &mut Payload, end_stream: bool) -> Sent {
        self.sent_since_ping = true;
        self.bdp_ack
            .on_send(payload.len(), self.peer_window as usize, self.now, &mut self.out);
        loop {
            let left = payload.len();
            if left == 0 && !end_stream {
                return Sent::All;
            }
            if left > 0 && !self.can_send(slot) {
                return Sent::Blocked;
            }
            let materialized_len = payload.materialized_len();
            if materialized_len == 0 && left > 0 {
                return Sent::NotMaterialized;
            }
            let Some(stream) = self.streams.get(slot) else { return Sent::All };
            let window = self.send_window.min(stream.send_window);
            let len = materialized_len.min(self.peer_max_frame).min(window.max(0) as usize);
            let last = len == left;
            let header = FrameHeader {
                len,
                kind: kind::DATA,
                flags: if last && end_stream { flag::END_STREAM } else { 0 },
                stream: stream.id,
            };
            self.out.buffer().extend_from_slice(&header.bytes());
            payload.take(len, &mut self.out);
            stream.send_window -= len as i64;
            self.send_window -= len as i64;
            if last {
                return Sent::All;
            }
        }
    }

    /// Sends a stream `WINDOW_UPDATE` once more than a quarter of the window has been consumed.
    pub(crate) fn release_capacity(&mut self, slot: u32) {
        let threshold = self.limits.stream_window / 4;
        if let Some(stream) = self.streams.get(slot)
            && stream.recv_unacked > threshold
            && !stream.remote_closed
        {
            stream.recv_window += i64::from(stream.recv_unacked);
            frame::put_window_update(self.out.buffer(), stream.id, stream.recv_unacked);
            stream.recv_unacked = 0;
        }
    }
}
