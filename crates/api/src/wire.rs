//! Decodes messages as leniently as protobuf-go, and therefore etcd 3.7, because every member must be able to decode
//! what any member has put into the Raft log.
//!
//! protobuf-go skips two things that prost rejects: groups nested as deeply as messages may be, and known fields with
//! the wrong wire type.

use std::collections::HashMap;
use std::sync::LazyLock;

use bytes::{Buf, Bytes};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message, Name};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{FieldDescriptorProto, FileDescriptorSet};

use crate::limits::MESSAGE_LEVELS;

/// An encoded field.
pub struct Field<'a> {
    pub tag: u32,
    pub wire_type: WireType,
    /// The payload of a length-delimited field.
    pub bytes: Option<&'a [u8]>,
}

/// Consumes the next field of `message`. Returns `None` if it is malformed.
pub fn take_field<'a>(message: &mut &'a [u8]) -> Option<Field<'a>> {
    let (tag, wire_type) = decode_key(message).ok()?;
    let mut bytes = None;
    match wire_type {
        WireType::LengthDelimited => {
            let len = usize::try_from(decode_varint(message).ok()?).ok()?;
            bytes = Some(message.get(..len)?);
            message.advance(len);
        }
        WireType::StartGroup => skip_group(tag, message)?,
        other => skip_field(other, tag, message, DecodeContext::default()).ok()?,
    }
    Some(Field { tag, wire_type, bytes })
}

fn skip_group(tag: u32, message: &mut &[u8]) -> Option<()> {
    let mut stack = vec![tag];
    while let Some(innermost) = stack.last() {
        let (tag, wire_type) = decode_key(message).ok()?;
        match wire_type {
            WireType::StartGroup if stack.len() > MESSAGE_LEVELS => return None,
            WireType::StartGroup => stack.push(tag),
            WireType::EndGroup if tag == *innermost => drop(stack.pop()),
            other => skip_field(other, tag, message, DecodeContext::default()).ok()?,
        }
    }
    Some(())
}

/// Decodes a message. If prost rejects it, retries without the fields that protobuf-go would skip.
///
/// # Errors
/// protobuf-go would reject the message too.
pub fn decode<M: Message + Name + Default>(message: Bytes) -> Result<M, DecodeError> {
    M::decode(message.clone()).or_else(|error| {
        let mut sanitized = message.to_vec();
        hide_unknown(&M::full_name(), &mut sanitized).ok_or(error)?;
        M::decode(Bytes::from(sanitized))
    })
}

/// The fields of every message type, by its full name.
static FIELDS: LazyLock<HashMap<String, Vec<FieldDescriptorProto>>> = LazyLock::new(|| {
    let set = FileDescriptorSet::decode(crate::pb::DESCRIPTORS).expect("compiled with this crate");
    let files = set.file.into_iter();
    files
        .flat_map(|file| {
            let package = file.package().to_owned();
            file.message_type
                .into_iter()
                .map(move |message| (format!("{package}.{}", message.name()), message.field))
        })
        .collect()
});

/// Overwrites unknown and mistyped fields with padding that prost skips. Returns `None` if the message is malformed.
fn hide_unknown(name: &str, message: &mut [u8]) -> Option<()> {
    let mut stack = vec![(FIELDS.get(name)?, 0..message.len())];
    while let Some((fields, mut remaining)) = stack.pop() {
        while !remaining.is_empty() {
            let mut rest = &message[remaining.clone()];
            let field = take_field(&mut rest)?;
            let value = field.bytes.map_or(0, <[u8]>::len);
            let span = remaining.start..remaining.end - rest.len();
            remaining.start = span.end;
            let known = fields.iter().find(|known| known.number() as u32 == field.tag);
            match known.filter(|known| accepts_wire_type(known, field.wire_type)) {
                Some(known) if known.r#type() == Type::Message => {
                    let inner = FIELDS.get(known.type_name().trim_start_matches('.'))?;
                    stack.push((inner, span.end - value..span.end));
                }
                Some(_) => {}
                None => hide(&mut message[span]),
            }
        }
    }
    Some(())
}

fn accepts_wire_type(field: &FieldDescriptorProto, wire_type: WireType) -> bool {
    let expected = match field.r#type() {
        Type::String | Type::Bytes | Type::Message => return wire_type == WireType::LengthDelimited,
        Type::Fixed64 | Type::Sfixed64 | Type::Double => WireType::SixtyFourBit,
        Type::Fixed32 | Type::Sfixed32 | Type::Float => WireType::ThirtyTwoBit,
        Type::Group => WireType::StartGroup,
        _ => WireType::Varint,
    };
    // Repeated scalars may be packed.
    wire_type == expected || wire_type == WireType::LengthDelimited && field.label() == Label::Repeated
}

/// A field number that no message uses, which a test checks.
const UNUSED: u8 = 15;

/// Overwrites a field of at least two bytes with zero varints of field [`UNUSED`], so that the enclosing lengths stay
/// valid.
fn hide(field: &mut [u8]) {
    for pair in field.chunks_mut(2) {
        pair.copy_from_slice(&[UNUSED << 3, 0][..pair.len()]);
    }
    if let [.., a, b, c] = field
        && *c == UNUSED << 3
    {
        // For an odd length, the last zero is encoded in two bytes.
        (*a, *b, *c) = (UNUSED << 3, 0x80, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::{
        AuthUserDeleteRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
    };

    /// Nested groups of field 9.
    fn groups(levels: usize) -> Vec<u8> {
        [vec![9 << 3 | 3; levels], vec![9 << 3 | 4; levels]].concat()
    }

    fn put() -> PutRequest {
        PutRequest {
            key: "k".into(),
            value: "v".into(),
            lease: 7,
            ..PutRequest::default()
        }
    }

    #[test]
    fn unknown_and_mistyped_fields_are_skipped() {
        let unknown = [
            groups(5_000),
            // Wrong wire types: key and value as varint fields of two and three bytes, the lease as a string and as
            // fixed32.
            vec![1 << 3, 5],
            vec![2 << 3, 0x85, 1],
            vec![3 << 3 | 2, 2, b'n', b'o'],
            vec![3 << 3 | 5, 1, 2, 3, 4],
        ];
        for unknown in unknown {
            let message = [unknown.clone(), put().encode_to_vec(), unknown.clone()].concat();
            assert_eq!(decode::<PutRequest>(message.clone().into()), Ok(put()), "{unknown:?}");
            // The same inside a transaction, whose lengths must stay valid.
            let op = [vec![2 << 3 | 2], length(message.len()), message].concat();
            let txn = [vec![2 << 3 | 2], length(op.len()), op].concat();
            let expected = TxnRequest {
                success: vec![RequestOp {
                    request: Some(Request::RequestPut(put())),
                }],
                ..TxnRequest::default()
            };
            assert_eq!(decode::<TxnRequest>(txn.into()), Ok(expected), "{unknown:?}");
        }
    }

    fn length(len: usize) -> Vec<u8> {
        let mut out = Vec::new();
        prost::encoding::encode_varint(len as u64, &mut out);
        out
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let too_deep = groups(MESSAGE_LEVELS + 2);
        for bad in [&[0x0a, 5, b'k'][..], &[9 << 3 | 3, 8 << 3 | 4], &[0], &too_deep] {
            assert!(decode::<RangeRequest>(Bytes::copy_from_slice(bad)).is_err(), "{bad:?}");
        }
        let invalid_utf8 = [vec![9 << 3 | 3, 9 << 3 | 4], vec![0x0a, 1, 0xff]].concat();
        assert!(decode::<AuthUserDeleteRequest>(invalid_utf8.into()).is_err(), "names are UTF-8");
    }

    #[test]
    fn the_unused_field_is_unused() {
        let used = FIELDS.values().flatten().find(|field| field.number() == i32::from(UNUSED));
        assert_eq!(used, None);
    }
}
