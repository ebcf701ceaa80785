//! Encodes Raft messages with every scalar field present, even if it is zero.
//!
//! The protobuf generator of etcd 3.6 and earlier writes and expects this form; 3.7 reads both. prost would omit zeros,
//! hence this encoder. `vote` and `responses` are local to a member, and are not written. A payload is copied exactly
//! once, into the buffer that goes to the socket.

use api::pb::raftpb::{ConfState, Entry, Message, MessageType, Snapshot, SnapshotMetadata};
use bytes::{BufMut, BytesMut};
use prost::encoding::{encode_varint, encoded_len_varint};

const VARINT: u8 = 0;
const LENGTH: u8 = 2;

/// The number of bytes that [`put_message`] writes.
pub(crate) fn message_len(message: &Message) -> usize {
    let scalars = [
        wire_type(message),
        message.to(),
        message.from(),
        message.term(),
        message.log_term(),
        message.index(),
        message.commit(),
        u64::from(message.reject()),
        message.reject_hint(),
    ];
    let entries: usize = message.entries.iter().map(|entry| field_len(entry_len(entry))).sum();
    let snapshot = snapshot_to_write(message).map_or(0, |snapshot| field_len(snapshot_len(snapshot)));
    let context = message.context.as_ref().map_or(0, |context| field_len(context.len()));
    scalars.iter().map(|value| 1 + encoded_len_varint(*value)).sum::<usize>() + entries + snapshot + context
}

/// Appends the protobuf encoding of `message`, without a length prefix.
pub(crate) fn put_message(message: &Message, out: &mut BytesMut) {
    put_scalar(out, 1, wire_type(message));
    put_scalar(out, 2, message.to());
    put_scalar(out, 3, message.from());
    put_scalar(out, 4, message.term());
    put_scalar(out, 5, message.log_term());
    put_scalar(out, 6, message.index());
    for entry in &message.entries {
        put_tag_and_length(out, 7, entry_len(entry));
        put_entry(entry, out);
    }
    put_scalar(out, 8, message.commit());
    if let Some(snapshot) = snapshot_to_write(message) {
        put_tag_and_length(out, 9, snapshot_len(snapshot));
        put_snapshot(snapshot, out);
    }
    put_scalar(out, 10, u64::from(message.reject()));
    put_scalar(out, 11, message.reject_hint());
    if let Some(context) = &message.context {
        put_tag_and_length(out, 12, context.len());
        out.put_slice(context);
    }
}

/// The number of bytes that [`put_entry`] writes.
pub(crate) fn entry_len(entry: &Entry) -> usize {
    3 + encoded_len_varint(int_value(entry.r#type.unwrap_or_default()))
        + encoded_len_varint(entry.term())
        + encoded_len_varint(entry.index())
        + entry.data.as_ref().map_or(0, |data| field_len(data.len()))
}

/// Appends the protobuf encoding of `entry`, without a length prefix.
pub(crate) fn put_entry(entry: &Entry, out: &mut BytesMut) {
    put_scalar(out, 1, int_value(entry.r#type.unwrap_or_default()));
    put_scalar(out, 2, entry.term());
    put_scalar(out, 3, entry.index());
    if let Some(data) = &entry.data {
        put_tag_and_length(out, 4, data.len());
        out.put_slice(data);
    }
}

/// An empty snapshot is omitted, except in a MsgSnap.
fn snapshot_to_write(message: &Message) -> Option<&Snapshot> {
    let snapshot = message.snapshot.as_ref()?;
    (message.r#type() == MessageType::MsgSnap || !super::is_empty_snapshot(snapshot)).then_some(snapshot)
}

fn snapshot_len(snapshot: &Snapshot) -> usize {
    let data = snapshot.data.as_ref().map_or(0, |data| field_len(data.len()));
    data + field_len(metadata_len(&snapshot.metadata.clone().unwrap_or_default()))
}

fn put_snapshot(snapshot: &Snapshot, out: &mut BytesMut) {
    if let Some(data) = &snapshot.data {
        put_tag_and_length(out, 1, data.len());
        out.put_slice(data);
    }
    let metadata = snapshot.metadata.clone().unwrap_or_default();
    let conf_state = metadata.conf_state.clone().unwrap_or_default();
    put_tag_and_length(out, 2, metadata_len(&metadata));
    put_tag_and_length(out, 1, conf_state_len(&conf_state));
    put_conf_state(&conf_state, out);
    put_scalar(out, 2, metadata.index());
    put_scalar(out, 3, metadata.term());
}

fn metadata_len(metadata: &SnapshotMetadata) -> usize {
    let conf_state = conf_state_len(&metadata.conf_state.clone().unwrap_or_default());
    field_len(conf_state) + 2 + encoded_len_varint(metadata.index()) + encoded_len_varint(metadata.term())
}

/// The ID lists of a ConfState with their field numbers. They are not packed, as in etcd's schema.
fn id_lists(conf_state: &ConfState) -> [(u8, &[u64]); 4] {
    [
        (1, &conf_state.voters),
        (2, &conf_state.learners),
        (3, &conf_state.voters_outgoing),
        (4, &conf_state.learners_next),
    ]
}

fn conf_state_len(conf_state: &ConfState) -> usize {
    let ids = id_lists(conf_state).into_iter().flat_map(|(_, ids)| ids);
    ids.map(|id| 1 + encoded_len_varint(*id)).sum::<usize>() + 2
}

fn put_conf_state(conf_state: &ConfState, out: &mut BytesMut) {
    for (field, ids) in id_lists(conf_state) {
        for id in ids {
            put_scalar(out, field, *id);
        }
    }
    put_scalar(out, 5, u64::from(conf_state.auto_leave()));
}

/// The varint value of a protobuf enum. It is sign-extended, although no value here is negative.
fn int_value(value: i32) -> u64 {
    i64::from(value) as u64
}

fn wire_type(message: &Message) -> u64 {
    match message.r#type() {
        _ if message.r#type == Some(super::NOTE) => int_value(super::NOTE),
        MessageType::MsgProp if message.term() != 0 => int_value(super::FENCED_PROPOSAL),
        kind => int_value(kind as i32),
    }
}

/// The size of a length-delimited field. The tag takes one byte, because all field numbers here are below 16.
fn field_len(content: usize) -> usize {
    1 + encoded_len_varint(content as u64) + content
}

fn put_scalar(out: &mut BytesMut, field: u8, value: u64) {
    out.put_u8(field << 3 | VARINT);
    encode_varint(value, out);
}

fn put_tag_and_length(out: &mut BytesMut, field: u8, length: usize) {
    out.put_u8(field << 3 | LENGTH);
    encode_varint(length as u64, out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use prost::Message as _;

    #[test]
    fn fenced_proposal_has_its_own_wire_type() {
        for (term, on_the_wire) in [(0, MessageType::MsgProp as i32), (5, 102)] {
            let proposal = Message {
                r#type: Some(MessageType::MsgProp as i32),
                term: Some(term),
                ..Message::default()
            };
            let bytes = crate::codec::encode_message(&proposal);
            assert_eq!(Message::decode(bytes.clone()).unwrap().r#type, Some(on_the_wire));
            let decoded = crate::codec::decode_message(bytes).unwrap();
            assert_eq!((decoded.r#type(), decoded.term()), (MessageType::MsgProp, term));
        }
    }

    #[test]
    fn snapshot_with_every_field_round_trips() {
        let message = Message {
            r#type: Some(MessageType::MsgSnap as i32),
            to: Some(u64::MAX),
            from: Some(1),
            term: Some(300),
            log_term: Some(0),
            index: Some(0),
            commit: Some(0),
            reject: Some(true),
            reject_hint: Some(128),
            context: Some(Bytes::from_static(b"context")),
            snapshot: Some(Snapshot {
                data: Some(Bytes::from_static(b"{}")),
                metadata: Some(SnapshotMetadata {
                    conf_state: Some(ConfState {
                        voters: vec![1, u64::MAX],
                        learners: vec![3],
                        voters_outgoing: vec![4, 500],
                        learners_next: vec![5],
                        auto_leave: Some(true),
                    }),
                    index: Some(1 << 40),
                    term: Some(7),
                }),
            }),
            ..Message::default()
        };
        let mut out = BytesMut::new();
        put_message(&message, &mut out);
        assert_eq!(out.len(), message_len(&message));
        assert_eq!(Message::decode(out.freeze()).unwrap(), message);
    }
}
