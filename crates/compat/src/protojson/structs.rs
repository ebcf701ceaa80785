//! Encodes a message as Go's `encoding/json` encodes etcd's generated structs, for `etcdctl -w json`.
//!
//! Unlike in the gateway's JSON, all integers and enums are numbers, all zero scalars are omitted, and a oneof's field
//! is nested under the oneof's name.

use api::limits::MESSAGE_LEVELS;
use api::with_enough_stack;

use super::encode::{EncodeError, Escape, encode_text};
use super::scalar::base64_encode;
use super::table::{Field, Kind, Message, MessageType, Tables, tables};
use super::wire::{Item, Reader};

/// Appends the JSON of a message, given as its bytes, to `out`.
///
/// # Errors
/// If `bytes` is not a valid message of this type. `out` may then hold partial output.
pub fn encode_struct(message: MessageType, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), EncodeError> {
    write(tables(), message.0, bytes, 0, out)
}

fn write(
    tables: &'static Tables,
    index: u16,
    bytes: &[u8],
    depth: usize,
    out: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    let message = tables.message(index);
    if depth > MESSAGE_LEVELS {
        return Err(EncodeError::Depth(message.name.clone()));
    }
    let mut values: Vec<Vec<Item<'_>>> = vec![Vec::new(); message.fields.len()];
    let mut reader = Reader(bytes);
    while !reader.is_empty() {
        let (number, item) = reader.field().ok_or_else(|| EncodeError::Wire(message.name.clone()))?;
        let Some(at) = message.by_number(number) else { continue };
        let field = &message.fields[at];
        match item {
            Item::Bytes(packed) if field.repeated && field.kind.wire_type() != 2 => {
                let mut packed = Reader(packed);
                while !packed.is_empty() {
                    let item = packed.item(field.kind.wire_type());
                    values[at].push(item.ok_or_else(|| EncodeError::Wire(field.name.clone()))?);
                }
            }
            item if item.wire_type() == field.kind.wire_type() => {
                if !field.repeated {
                    values[at].clear();
                }
                values[at].push(item);
            }
            _ => {}
        }
    }
    out.push(b'{');
    let mut separator = false;
    for (field, items) in message.fields.iter().zip(&values) {
        let Some(last) = items.last() else { continue };
        if !field.repeated && !matches!(field.kind, Kind::Message(_)) && is_zero(last) {
            continue;
        }
        if std::mem::replace(&mut separator, true) {
            out.push(b',');
        }
        let one_of = field.oneof.map(|at| one_of_name(message, at));
        if let Some(name) = &one_of {
            out.extend_from_slice(format!("\"{name}\":{{").as_bytes());
        }
        out.extend_from_slice(format!("\"{}\":", field.name).as_bytes());
        if field.repeated {
            out.push(b'[');
        }
        for (at, item) in items.iter().enumerate() {
            if at > 0 {
                out.push(b',');
            }
            value(tables, field, *item, depth, out)?;
        }
        if field.repeated {
            out.push(b']');
        }
        if one_of.is_some() {
            out.push(b'}');
        }
    }
    out.push(b'}');
    Ok(())
}

/// The name of the Go struct field that holds the oneof: `response` becomes `Response`.
fn one_of_name(message: &Message, at: u8) -> String {
    let full = &message.oneofs[usize::from(at)];
    let name = full.rsplit('.').next().unwrap_or_default();
    name.split('_')
        .map(|part| part[..1].to_uppercase() + &part[1..])
        .collect::<String>()
}

fn value(
    tables: &'static Tables,
    field: &'static Field,
    item: Item<'_>,
    depth: usize,
    out: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    let number = match (field.kind, item) {
        (Kind::Message(index), Item::Bytes(bytes)) => {
            return with_enough_stack(|| write(tables, index, bytes, depth + 1, out));
        }
        (Kind::Bytes, Item::Bytes(bytes)) => {
            out.push(b'"');
            base64_encode(bytes, out);
            out.push(b'"');
            return Ok(());
        }
        (Kind::String, Item::Bytes(bytes)) => {
            // `encoding/json` replaces invalid UTF-8 with U+FFFD.
            encode_text(&String::from_utf8_lossy(bytes), Escape::Html, out);
            return Ok(());
        }
        (Kind::Bool, Item::Varint(v)) => (v != 0).to_string(),
        (Kind::Int32 | Kind::Enum(_), Item::Varint(v)) => (v as i32).to_string(),
        (Kind::Uint32, Item::Varint(v)) => (v as u32).to_string(),
        (Kind::Int64, Item::Varint(v)) => (v as i64).to_string(),
        (Kind::Uint64, Item::Varint(v)) => v.to_string(),
        (Kind::Fixed32, Item::Fixed32(v)) => v.to_string(),
        (Kind::Fixed64, Item::Fixed64(v)) => v.to_string(),
        // The messages that the tools print have no other field types.
        _ => return Err(EncodeError::Wire(field.name.clone())),
    };
    out.extend_from_slice(number.as_bytes());
    Ok(())
}

fn is_zero(item: &Item<'_>) -> bool {
    matches!(item, Item::Varint(0) | Item::Fixed64(0) | Item::Fixed32(0) | Item::Bytes([]))
}
