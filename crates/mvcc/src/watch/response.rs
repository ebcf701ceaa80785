//! The responses on a watch stream, and their wire encoding.

use api::pb::etcdserverpb::ResponseHeader;
use bytes::{BufMut, Bytes};
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use std::sync::Arc;

use super::event::{message_len, put_message};

/// A `WatchResponse` whose events are already encoded. The server supplies the header's cluster ID, member ID and Raft
/// term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawWatchResponse {
    /// `header.revision`. It is 0 in the response that cancels a compacted watcher.
    pub revision: i64,
    /// [`super::NO_WATCHER`] for a rejected create request, and for a progress notification of the whole stream.
    pub watch_id: i64,
    pub created: bool,
    pub canceled: bool,
    pub compact_revision: i64,
    pub cancel_reason: String,
    pub fragment: bool,
    pub events: Events,
}

/// Encoded `mvccpb.Event` messages, shared with the responses to other watchers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Events(Option<Arc<[Bytes]>>);

impl std::ops::Deref for Events {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        self.0.as_deref().unwrap_or(&[])
    }
}

impl From<Arc<[Bytes]>> for Events {
    fn from(events: Arc<[Bytes]>) -> Events {
        Events(Some(events))
    }
}

/// Field tags of `WatchResponse`, with their wire types.
mod tag {
    pub(crate) const HEADER: u8 = 1 << 3 | 2;
    pub(crate) const WATCH_ID: u8 = 2 << 3;
    pub(crate) const CREATED: u8 = 3 << 3;
    pub(crate) const CANCELED: u8 = 4 << 3;
    pub(crate) const COMPACT_REVISION: u8 = 5 << 3;
    pub(crate) const CANCEL_REASON: u8 = 6 << 3 | 2;
    pub(crate) const FRAGMENT: u8 = 7 << 3;
    pub(crate) const EVENTS: u8 = 11 << 3 | 2;
}

impl RawWatchResponse {
    /// The varint fields before `cancel_reason`, with their tags. Those that are zero are not encoded.
    fn varint_fields(&self) -> [(u8, i64); 4] {
        [
            (tag::WATCH_ID, self.watch_id),
            (tag::CREATED, i64::from(self.created)),
            (tag::CANCELED, i64::from(self.canceled)),
            (tag::COMPACT_REVISION, self.compact_revision),
        ]
    }

    fn header(&self, header: &ResponseHeader) -> ResponseHeader {
        ResponseHeader {
            revision: self.revision,
            ..*header
        }
    }

    /// Length of everything but the events.
    fn frame_len(&self, header: &ResponseHeader) -> usize {
        let varint_fields = self.varint_fields();
        let varint_fields = varint_fields
            .iter()
            .filter(|(_, n)| *n != 0)
            .map(|(_, n)| 1 + encoded_len_varint(*n as u64))
            .sum::<usize>();
        let reason = if self.cancel_reason.is_empty() {
            0
        } else {
            message_len(self.cancel_reason.len())
        };
        message_len(self.header(header).encoded_len()) + varint_fields + reason + 2 * usize::from(self.fragment)
    }

    /// Length of the encoded `WatchResponse`.
    pub fn encoded_len(&self, header: &ResponseHeader) -> usize {
        self.frame_len(header) + self.events.iter().map(|event| message_len(event.len())).sum::<usize>()
    }

    /// Appends the encoded `WatchResponse` without its events. The caller appends each event as
    /// [`RawWatchResponse::event_prefix`] and its bytes. `header.revision` is replaced by this response's.
    pub fn encode_frame(&self, header: &ResponseHeader, out: &mut impl BufMut) {
        let header = self.header(header);
        out.put_u8(tag::HEADER);
        encode_varint(header.encoded_len() as u64, out);
        header.encode_raw(out);
        for (tag, number) in self.varint_fields() {
            if number != 0 {
                out.put_u8(tag);
                encode_varint(number as u64, out);
            }
        }
        if !self.cancel_reason.is_empty() {
            put_message(tag::CANCEL_REASON, self.cancel_reason.as_bytes(), out);
        }
        if self.fragment {
            out.put_slice(&[tag::FRAGMENT, 1]);
        }
    }

    /// Appends the tag and length that precede an event's bytes.
    pub fn event_prefix(event: &Bytes, out: &mut impl BufMut) {
        out.put_u8(tag::EVENTS);
        encode_varint(event.len() as u64, out);
    }

    /// Appends the encoded `WatchResponse`.
    pub fn encode(&self, header: &ResponseHeader, out: &mut impl BufMut) {
        self.encode_frame(header, out);
        for event in self.events.iter() {
            put_message(tag::EVENTS, event, out);
        }
    }

    /// Splits the response into fragments of less than `limit` bytes. Each has at least one event, even if that exceeds
    /// the limit. All but the last have `fragment` set.
    pub(super) fn fragments(self, header: &ResponseHeader, limit: usize) -> Vec<RawWatchResponse> {
        if self.events.len() < 2 || self.encoded_len(header) < limit {
            return vec![self];
        }
        let frame = RawWatchResponse {
            fragment: true,
            events: Events::default(),
            ..self.clone()
        }
        .frame_len(header);
        let mut fragments = Vec::new();
        let (mut first, mut len) = (0, frame);
        for (at, event) in self.events.iter().enumerate() {
            let with_event = len + message_len(event.len());
            if at > first && with_event >= limit {
                fragments.push(self.fragment_of(first..at));
                (first, len) = (at, frame + message_len(event.len()));
            } else {
                len = with_event;
            }
        }
        fragments.push(RawWatchResponse {
            fragment: false,
            ..self.fragment_of(first..self.events.len())
        });
        fragments
    }

    fn fragment_of(&self, range: std::ops::Range<usize>) -> RawWatchResponse {
        let events: Arc<[Bytes]> = self.events[range].into();
        RawWatchResponse {
            fragment: true,
            events: events.into(),
            cancel_reason: self.cancel_reason.clone(),
            ..*self
        }
    }
}
