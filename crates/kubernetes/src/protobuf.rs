//! Decodes the built-in types. Generated structures would drop unknown fields, and cannot name their own.

use std::collections::HashMap;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::{Map, Value, json};

/// Real objects have about a dozen levels.
const MAX_DEPTH: usize = 50;
/// Every built-in type begins so, also one that is newer than the table.
const ANY_OBJECT: &str = "1:metadata:meta.v1.ObjectMeta";
/// `runtime.Unknown`, with its content as a string of bytes.
const TYPE_META: u32 = 1;
const CONTENT: u32 = 2;

/// The fields of each message, as the table lists them.
static MESSAGES: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
    let lines = include_str!("fields.txt").lines().skip(1);
    lines.map(|line| line.split_once(' ').unwrap_or((line, ""))).collect()
});

#[derive(Clone, Copy)]
enum Wire<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

fn fields(mut message: &[u8]) -> Option<Vec<(u32, Wire<'_>)>> {
    let mut fields = Vec::new();
    while !message.is_empty() {
        let (number, kind) = decode_key(&mut message).ok()?;
        let len = match kind {
            WireType::Varint => {
                fields.push((number, Wire::Number(decode_varint(&mut message).ok()?)));
                continue;
            }
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut message).ok()?).ok()?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        fields.push((number, Wire::Bytes(message.split_off(..len)?)));
    }
    Some(fields)
}

fn bytes_of<'a>(fields: &[(u32, Wire<'a>)], wanted: u32) -> &'a [u8] {
    match fields.iter().rfind(|(number, _)| *number == wanted) {
        Some((_, Wire::Bytes(bytes))) => bytes,
        _ => &[],
    }
}

/// Decodes what follows the prefix `k8s\0`.
pub(crate) fn object(envelope: &[u8]) -> Option<Map<String, Value>> {
    let envelope = fields(envelope)?;
    let types = message(MESSAGES["pkg.runtime.TypeMeta"], bytes_of(&envelope, TYPE_META), 0)?;
    let text = |name| types.get(name).and_then(Value::as_str);
    let (group, version) = text("apiVersion")?.rsplit_once('/').unwrap_or(("core", text("apiVersion")?));
    let package = match group {
        "internal.apiserver.k8s.io" => "apiserverinternal",
        _ => group.split('.').next()?,
    };
    let schema = MESSAGES
        .get(&*format!("{package}.{version}.{}", text("kind")?))
        .unwrap_or(&ANY_OBJECT);
    let mut object = message(schema, bytes_of(&envelope, CONTENT), 0)?;
    object.extend(types);
    Some(object)
}

fn message(schema: &str, bytes: &[u8], depth: usize) -> Option<Map<String, Value>> {
    if depth >= MAX_DEPTH {
        return None;
    }
    let mut decoded = Map::new();
    for (number, wire) in fields(bytes)? {
        let number = number.to_string();
        let known = schema
            .split(' ')
            .find_map(|field| field.strip_prefix(&number)?.strip_prefix(':')?.split_once(':'));
        // Whether an unknown field is a list is unknown too.
        let (name, kind) = known.unwrap_or((&number, "[unknown"));
        if let Some(kind) = kind.strip_prefix('[') {
            let list = decoded.entry(name).or_insert(json!([]));
            list.as_array_mut()?.push(value(kind, wire, depth)?);
        } else if let (Some(kind), Wire::Bytes(entry)) = (kind.strip_prefix('{'), wire) {
            let entry = fields(entry)?;
            let content = entry
                .iter()
                .rfind(|(number, _)| *number == 2)
                .map_or(Wire::Bytes(&[]), |(_, wire)| *wire);
            let key = std::str::from_utf8(bytes_of(&entry, 1)).ok()?;
            let map = decoded.entry(name).or_insert(json!({}));
            map.as_object_mut()?.insert(key.to_owned(), value(kind, content, depth)?);
        } else {
            // Kubernetes also encodes the strings and times that are not set.
            let value = value(kind, wire, depth)?;
            if kind == "*string" || value != "" && !value.is_null() {
                decoded.insert(name.to_owned(), value);
            }
        }
    }
    Some(decoded)
}

/// As Kubernetes shows it in JSON.
fn value(kind: &str, wire: Wire<'_>, depth: usize) -> Option<Value> {
    let bytes = match wire {
        Wire::Number(number) if kind == "bool" => return Some((number != 0).into()),
        Wire::Number(number) => return Some(number.cast_signed().into()),
        Wire::Bytes(bytes) => bytes,
    };
    let Some(schema) = MESSAGES.get(kind) else {
        return Some(match std::str::from_utf8(bytes) {
            Ok(text) if kind != "bytes" => text.into(),
            _ => STANDARD.encode(bytes).into(),
        });
    };
    let mut decoded = message(schema, bytes, depth + 1)?;
    let mut take = |name: &str| decoded.remove(name).unwrap_or_default();
    Some(match kind {
        "meta.v1.Time" | "meta.v1.MicroTime" if bytes.is_empty() => Value::Null,
        "meta.v1.Time" | "meta.v1.MicroTime" => {
            let nanoseconds = i32::try_from(take("nanos").as_i64().unwrap_or(0)).ok()?;
            jiff::Timestamp::new(take("seconds").as_i64().unwrap_or(0), nanoseconds)
                .ok()?
                .to_string()
                .into()
        }
        "api.resource.Quantity" => take("string"),
        "util.intstr.IntOrString" => {
            let name = if take("type") == 1 { "strVal" } else { "intVal" };
            take(name)
        }
        _ => decoded.into(),
    })
}
