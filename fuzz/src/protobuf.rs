//! Mutates a protobuf message field by field. A mutation of its bytes mostly breaks a length, and ends in the decoder.

use bytes::Buf;
use prost::encoding::{decode_varint, encode_varint};

use crate::mutate::FuzzRng;

#[derive(Clone, PartialEq)]
enum Value {
    Varint(u64),
    Fixed64(u64),
    Bytes(Vec<u8>),
}

#[derive(Clone, PartialEq)]
struct Field {
    tag: u64,
    value: Value,
}

/// One more than the highest tag in our messages, so that an added field can also be unknown.
const MAX_TAG: usize = 18;

/// `None` unless the bytes are a message with only the wire types that ours have.
fn split(mut bytes: &[u8]) -> Option<Vec<Field>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let key = decode_varint(&mut bytes).ok()?;
        let value = match key & 7 {
            0 => Value::Varint(decode_varint(&mut bytes).ok()?),
            1 => Value::Fixed64(bytes.try_get_u64_le().ok()?),
            2 => {
                let len = decode_varint(&mut bytes).ok()?;
                Value::Bytes(bytes.split_off(..len as usize)?.to_vec())
            }
            _ => return None,
        };
        fields.push(Field { tag: key >> 3, value });
    }
    Some(fields)
}

fn join(fields: &[Field]) -> Vec<u8> {
    let mut out = Vec::new();
    for Field { tag, value } in fields {
        match value {
            Value::Varint(number) => {
                encode_varint(tag << 3, &mut out);
                encode_varint(*number, &mut out);
            }
            Value::Fixed64(number) => {
                encode_varint(tag << 3 | 1, &mut out);
                out.extend(number.to_le_bytes());
            }
            Value::Bytes(bytes) => {
                encode_varint(tag << 3 | 2, &mut out);
                encode_varint(bytes.len() as u64, &mut out);
                out.extend(bytes);
            }
        }
    }
    out
}

/// Changes, adds, repeats or deletes one field, at any depth. `dictionary` is for text and other bytes.
pub(crate) fn edit(message: &mut Vec<u8>, dictionary: &[&[u8]], rng: &mut FuzzRng<'_>) {
    let Some(mut fields) = split(message).filter(|fields| !fields.is_empty() && !rng.one_in(10)) else {
        return rng.mutate_once(message, dictionary);
    };
    let at = rng.below(fields.len());
    match rng.below(8) {
        0 => drop(fields.remove(at)),
        1 => fields.push(fields[at].clone()),
        // A field with its default value is not encoded, so only this can set it.
        2 | 3 => {
            let number = if rng.one_in(2) {
                rng.below(2) as u64
            } else {
                rng.near_or_boundary(0)
            };
            let value = if rng.one_in(4) {
                Value::Fixed64(number)
            } else {
                Value::Varint(number)
            };
            let tag = 1 + rng.below(MAX_TAG) as u64;
            fields.push(Field { tag, value });
        }
        _ => match &mut fields[at].value {
            Value::Varint(number) | Value::Fixed64(number) => *number = rng.near_or_boundary(*number),
            Value::Bytes(text) if !text.is_empty() && text.iter().all(|byte| matches!(byte, b'\n' | b' '..=b'~')) => {
                rng.edit_text(text, dictionary);
            }
            Value::Bytes(nested) => edit(nested, dictionary, rng),
        },
    }
    *message = join(&fields);
}

/// The fields of `edited` that `intact` lacks. Appended to another message, they make the same change there.
pub(crate) fn added_fields(intact: &[u8], edited: &[u8]) -> Vec<u8> {
    let (intact, mut fields) = (split(intact).unwrap_or_default(), split(edited).unwrap_or_default());
    fields.retain(|field| !intact.contains(field));
    join(&fields)
}
