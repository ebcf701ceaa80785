//! The stream codecs on random, corrupt, oversized and arbitrarily split input.

use api::pb::raftpb::Message;
use bytes::{BufMut, Bytes, BytesMut};
use peer::{
    CodecError, Frame, MessageDecoder, MsgAppDecoder, MsgAppEncoder, decode_message, encode_message, put_stream_message,
};
use proptest::prelude::*;

use super::support::append;
use api::MemberId;

/// Decodes until an error or an incomplete frame, and returns the number of frames.
fn drain(mut next: impl FnMut() -> Result<Option<Frame>, CodecError>) -> usize {
    let mut frames = 0;
    while let Ok(Some(_)) = next() {
        frames += 1;
    }
    frames
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300), chunk_size in 1usize..50) {
        let mut message = MessageDecoder::default();
        let mut msgapp = MsgAppDecoder::new(1, 2);
        for chunk in bytes.chunks(chunk_size) {
            message.push(chunk);
            msgapp.push(chunk);
            drain(|| message.frame());
            drain(|| msgapp.frame());
        }
        let _ = decode_message(Bytes::from(bytes));
    }

    #[test]
    fn corrupt_streams_do_not_panic(offset in 0usize..400, value in any::<u8>(), chunk_size in 1usize..50) {
        let mut encoder = MsgAppEncoder::default();
        let (mut msgapp, mut message) = (BytesMut::new(), BytesMut::new());
        for index in 0..8 {
            let append = append(MemberId(1), MemberId(2), index, Bytes::from_static(b"payload"));
            encoder.put(&append, &mut msgapp);
            put_stream_message(&append, &mut message);
        }
        for stream in [&mut msgapp, &mut message] {
            let offset = offset % stream.len();
            stream[offset] = value;
        }
        let mut decoder = MsgAppDecoder::new(1, 2);
        for chunk in msgapp.chunks(chunk_size) {
            decoder.push(chunk);
            drain(|| decoder.frame());
        }
        let mut decoder = MessageDecoder::default();
        for chunk in message.chunks(chunk_size) {
            decoder.push(chunk);
            drain(|| decoder.frame());
        }
    }

    #[test]
    fn entries_round_trip_for_any_chunk_size(sizes in proptest::collection::vec(0usize..200, 1..20),
        chunk_size in 1usize..100) {
        let mut encoder = MsgAppEncoder::default();
        let mut out = BytesMut::new();
        let sent: Vec<Message> = sizes
            .iter()
            .enumerate()
            .map(|(index, size)| append(MemberId(1), MemberId(2), index as u64, Bytes::from(vec![7; *size])))
            .collect();
        for message in &sent {
            encoder.put(message, &mut out);
        }
        let mut decoder = MsgAppDecoder::new(1, 2);
        let mut received = Vec::new();
        for chunk in out.chunks(chunk_size) {
            decoder.push(chunk);
            while let Some(frame) = decoder.frame().unwrap() {
                match frame {
                    Frame::Message(message) => received.push(encode_message(&message)),
                    Frame::LinkHeartbeat => panic!("unexpected link heartbeat"),
                }
            }
        }
        prop_assert_eq!(decoder.unread(), 0);
        prop_assert_eq!(received, sent.iter().map(encode_message).collect::<Vec<_>>());
    }
}

#[test]
fn consecutive_appends_use_compact_frames() {
    let mut encoder = MsgAppEncoder::default();
    let mut out = BytesMut::new();
    let mut kinds = Vec::new();
    // The third leaves a gap, so it is sent in full. The fourth continues from it.
    for index in [5, 6, 9, 10] {
        let start = out.len();
        encoder.put(&append(MemberId(1), MemberId(2), index, Bytes::new()), &mut out);
        kinds.push(out[start]);
    }
    assert_eq!(kinds, [2, 1, 2, 1]);
}

#[test]
fn rejects_oversized_and_unknown_frames() {
    let is_rejected = |bytes: &[u8]| {
        let mut decoder = MsgAppDecoder::with_limit(1, 2, 1000);
        decoder.push(bytes);
        matches!(decoder.frame(), Err(CodecError::TooLong { .. }))
    };
    let number = |value: u64| value.to_be_bytes();
    assert!(is_rejected(&[&[2], &number(1001)[..]].concat()), "a message");
    assert!(is_rejected(&[&[2], &number(u64::MAX)[..]].concat()), "a message of maximum length");
    assert!(is_rejected(&[&[1], &number(u64::MAX)[..]].concat()), "the maximum entry count");
    assert!(is_rejected(&[&[1], &number(126)[..]].concat()), "entries that cannot fit");
    assert!(is_rejected(&[&[1], &number(1)[..], &number(u64::MAX)].concat()), "an entry");
    // Small entries that are too large together.
    let mut many = BytesMut::new();
    many.put_u8(1);
    many.put_u64(10);
    for _ in 0..10 {
        many.put_u64(200);
        // One unknown field of 196 bytes.
        many.put_slice(&[0xfa, 0x01, 0xc4, 0x01]);
        many.put_bytes(0, 196);
    }
    assert!(is_rejected(&many), "entries that are too large together");
    let mut decoder = MsgAppDecoder::new(1, 2);
    decoder.push(&[3]);
    assert!(matches!(decoder.frame(), Err(CodecError::UnknownType(3))));
}

#[test]
fn max_index_does_not_overflow() {
    let mut encoder = MsgAppEncoder::default();
    let mut out = BytesMut::new();
    let last = append(MemberId(1), MemberId(2), u64::MAX - 1, Bytes::new());
    let beyond = Message {
        index: Some(u64::MAX),
        ..last.clone()
    };
    encoder.put(&last, &mut out);
    encoder.put(&beyond, &mut out);
    let mut decoder = MsgAppDecoder::new(1, 2);
    decoder.push(&out);
    assert_eq!(drain(|| decoder.frame()), 2);
}
