//! Checks whether a message is in its canonical encoding, without decoding or copying it.
//!
//! The canonical encoding is the one that etcd proposes: known fields in ascending order, each once, with the shortest
//! varints and without default values. Every etcd release decodes that alike, which is not true of other valid encodings:
//! up to 3.7.4, a `range_end` that is present and empty means "all keys from here on".

use std::collections::HashMap;
use std::sync::LazyLock;

use prost::encoding::{WireType, decode_varint, encoded_len_varint};
use prost::{Message, Name};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{FieldDescriptorProto, FileDescriptorSet};

/// The fields of one message type.
#[derive(Clone, Copy)]
pub struct Layout(&'static [Field]);

struct Field {
    /// The field number and the wire type, as they are encoded.
    key: u64,
    kind: Kind,
    is_repeated: bool,
    /// A member of a `oneof` is encoded even if it has its default value.
    oneof: Option<i32>,
}

#[derive(Clone, Copy)]
enum Kind {
    Bool,
    Int32,
    Int64,
    Bytes,
    /// With its position in [`Schema::messages`].
    Message(usize),
    /// No request has such a field. A message that sets one is encoded again.
    Other,
}

struct Schema {
    positions: HashMap<String, usize>,
    messages: Vec<Vec<Field>>,
}

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let set = FileDescriptorSet::decode(crate::pb::DESCRIPTORS).expect("compiled with this crate");
    let all = || {
        set.file
            .iter()
            .flat_map(|file| file.message_type.iter().map(move |message| (file, message)))
    };
    let names = all().map(|(file, message)| format!("{}.{}", file.package(), message.name()));
    let positions = names.zip(0..).collect();
    let messages = all().map(|(_, message)| message.field.iter().map(|field| Field::new(field, &positions)).collect());
    Schema {
        messages: messages.collect(),
        positions,
    }
});

impl Field {
    fn new(field: &FieldDescriptorProto, positions: &HashMap<String, usize>) -> Field {
        let is_repeated = field.label() == Label::Repeated;
        let kind = match field.r#type() {
            Type::String | Type::Bytes => Kind::Bytes,
            Type::Message => {
                let position = positions.get(field.type_name().trim_start_matches('.'));
                position.map_or(Kind::Other, |position| Kind::Message(*position))
            }
            _ if is_repeated => Kind::Other,
            Type::Bool => Kind::Bool,
            Type::Enum | Type::Int32 => Kind::Int32,
            Type::Int64 | Type::Uint64 => Kind::Int64,
            _ => Kind::Other,
        };
        let wire_type = match kind {
            Kind::Bytes | Kind::Message(_) => WireType::LengthDelimited,
            _ => WireType::Varint,
        };
        Field {
            key: (field.number() as u64) << 3 | wire_type as u64,
            kind,
            is_repeated,
            oneof: field.oneof_index,
        }
    }

    fn may_follow(&self, previous: &Field) -> bool {
        match self.key == previous.key {
            true => self.is_repeated,
            false => self.key > previous.key && (self.oneof.is_none() || self.oneof != previous.oneof),
        }
    }
}

impl Layout {
    /// Looks the type up by its name, so keep the result.
    pub fn of<M: Name>() -> Layout {
        Layout(&SCHEMA.messages[SCHEMA.positions[&M::full_name()]])
    }

    /// Whether decoding and encoding a valid message would give the same bytes.
    pub fn is_canonical(self, message: &[u8]) -> bool {
        self.walk(message).is_some()
    }

    fn walk(self, message: &[u8]) -> Option<()> {
        // Transactions nest too deeply for recursion.
        let mut outer = Vec::new();
        let (mut fields, mut previous, mut rest) = (self.0, None, message);
        loop {
            if rest.is_empty() {
                let Some(resumed) = outer.pop() else { return Some(()) };
                (fields, previous, rest) = resumed;
                continue;
            }
            let key = shortest_varint(&mut rest)?;
            let field = fields.iter().find(|field| field.key == key)?;
            // The value of a number, or the length of anything else.
            let value = shortest_varint(&mut rest)?;
            let keeps_default = field.is_repeated || field.oneof.is_some() || matches!(field.kind, Kind::Message(_));
            if previous.replace(field).is_some_and(|previous| !field.may_follow(previous))
                || value == 0 && !keeps_default
            {
                return None;
            }
            match field.kind {
                Kind::Bool if value <= 1 => {}
                Kind::Int32 if i32::try_from(value as i64).is_ok() => {}
                Kind::Int64 => {}
                Kind::Bytes => rest = rest.get(usize::try_from(value).ok()?..)?,
                Kind::Message(position) => {
                    let (inner, after) = rest.split_at_checked(usize::try_from(value).ok()?)?;
                    if !after.is_empty() {
                        outer.push((fields, previous, after));
                    }
                    (fields, previous, rest) = (&SCHEMA.messages[position], None, inner);
                }
                Kind::Bool | Kind::Int32 | Kind::Other => return None,
            }
        }
    }
}

fn shortest_varint(rest: &mut &[u8]) -> Option<u64> {
    let before = rest.len();
    decode_varint(rest)
        .ok()
        .filter(|value| encoded_len_varint(*value) == before - rest.len())
}
