//! The second stage of decoding: converts one JSON value to an encoded protobuf message.
//!
//! Unknown fields and enum names are skipped, duplicate fields and a second field of a oneof are rejected, and `null`
//! means absent. The decoder keeps an explicit stack, because recursion to Go's nesting limit of 10,000 would overflow
//! a thread's.

use super::error::DecodeError;
use super::scalar;
use super::scan::Value;
use super::table::{Field, Kind, Message, MessageType, Tables, tables};
use super::tokens::{Kind as Tok, Token, Tokens};
use super::wire::{self, Scalar};

/// Returns the encoded message, with the fields in JSON order and implicit zeros omitted.
///
/// # Errors
/// As Go's protojson 1.36.11 with `DiscardUnknown`.
pub fn decode(message: MessageType, value: Value<'_>) -> Result<Vec<u8>, DecodeError> {
    let mut tokens = Tokens::new(value);
    let first = tokens.read()?;
    if first.kind != Tok::ObjectOpen {
        return Err(tokens.unexpected(&first));
    }
    Decoder {
        tables: tables(),
        tokens,
        stack: vec![Frame::new(message.0, 0)],
    }
    .run()
}

/// A message that is being decoded.
struct Frame {
    message: u16,
    /// Its field number in the parent message.
    number: u32,
    /// Bit sets, by index, of the fields and oneofs seen so far.
    fields: u64,
    oneofs: u64,
    /// The repeated field whose array is open.
    list: Option<usize>,
    out: Vec<u8>,
}

impl Frame {
    fn new(message: u16, number: u32) -> Frame {
        Frame {
            message,
            number,
            fields: 0,
            oneofs: 0,
            list: None,
            out: Vec::new(),
        }
    }
}

struct Decoder<'a> {
    tables: &'static Tables,
    tokens: Tokens<'a>,
    stack: Vec<Frame>,
}

impl Decoder<'_> {
    fn run(mut self) -> Result<Vec<u8>, DecodeError> {
        loop {
            let top = self.stack.last_mut().expect("the loop returns when the stack is empty");
            if let Some(index) = top.list {
                if self.tokens.peek() == b']' {
                    self.tokens.read()?;
                    top.list = None;
                } else {
                    let message = top.message;
                    self.enter(&self.tables.message(message).fields[index])?;
                }
                continue;
            }
            let token = self.tokens.read()?;
            match &token.kind {
                Tok::ObjectClose => {
                    let done = self.stack.pop().expect("a message is open");
                    let Some(parent) = self.stack.last_mut() else {
                        return Ok(done.out);
                    };
                    wire::put_bytes(&mut parent.out, done.number, &done.out);
                }
                Tok::Text(name) => self.member(name, &token)?,
                _ => return Err(self.tokens.unexpected(&token)),
            }
        }
    }

    fn top(&mut self) -> &mut Frame {
        self.stack.last_mut().expect("a message is open")
    }

    /// Starts decoding the nested message that is the value of `field`.
    fn enter(&mut self, field: &Field) -> Result<(), DecodeError> {
        let token = self.tokens.read()?;
        if token.kind != Tok::ObjectOpen {
            return Err(self.tokens.unexpected(&token));
        }
        let Kind::Message(message) = field.kind else {
            unreachable!("only messages are entered")
        };
        self.stack.push(Frame::new(message, field.number));
        Ok(())
    }

    fn member(&mut self, name: &str, token: &Token<'_>) -> Result<(), DecodeError> {
        let tables = self.tables;
        let message: &'static Message = tables.message(self.top().message);
        let Some(index) = message.by_name(name) else {
            return self.tokens.skip_value();
        };
        let field = &message.fields[index];
        let raw = String::from_utf8_lossy(token.raw);
        if self.top().fields & 1 << index != 0 {
            return Err(self.tokens.error(token.position, format!("duplicate field {raw}")));
        }
        self.top().fields |= 1 << index;
        if self.tokens.peek() == b'n' {
            self.tokens.read()?;
            return Ok(());
        }
        if field.repeated {
            return self.list(field, index);
        }
        if let Some(oneof) = field.oneof {
            if self.top().oneofs & 1 << oneof != 0 {
                let oneof = &message.oneofs[usize::from(oneof)];
                return Err(self
                    .tokens
                    .error(token.position, format!("error parsing {raw}, oneof {oneof} is already set")));
            }
            self.top().oneofs |= 1 << oneof;
        }
        match field.kind {
            Kind::Message(_) => self.enter(field),
            _ => {
                let scalar = self.scalar(field)?;
                if field.presence || !scalar.is_zero() {
                    wire::put(&mut self.top().out, field.number, &scalar);
                }
                Ok(())
            }
        }
    }

    fn list(&mut self, field: &Field, index: usize) -> Result<(), DecodeError> {
        let token = self.tokens.read()?;
        if token.kind != Tok::ArrayOpen {
            return Err(self.tokens.unexpected(&token));
        }
        if let Kind::Message(_) = field.kind {
            self.top().list = Some(index);
            return Ok(());
        }
        // Repeated numbers are packed. Strings and bytes are encoded one per element.
        let packed = field.kind.wire_type() != 2;
        let mut numbers = Vec::new();
        while self.tokens.peek() != b']' {
            match self.scalar(field)? {
                Scalar::Unset => {}
                scalar if packed => wire::put_bare(&mut numbers, &scalar),
                scalar => wire::put(&mut self.top().out, field.number, &scalar),
            }
        }
        if !numbers.is_empty() {
            wire::put_bytes(&mut self.top().out, field.number, &numbers);
        }
        self.tokens.read().map(|_| ())
    }

    fn scalar(&mut self, field: &Field) -> Result<Scalar, DecodeError> {
        let token = self.tokens.read()?;
        scalar_of(self.tables, field, &token).ok_or_else(|| {
            let raw = String::from_utf8_lossy(token.raw);
            let what = format!("invalid value for {} field {}: {raw}", field.kind.name(), field.json_name);
            self.tokens.error(token.position, what)
        })
    }
}

/// Converts a token to the field's type. `None` if it is not a valid value.
fn scalar_of(tables: &Tables, field: &Field, token: &Token<'_>) -> Option<Scalar> {
    let int = |bits| digits(token).and_then(|n| scalar::signed(n, bits));
    let uint = |bits| digits(token).and_then(|n| scalar::unsigned(n, bits));
    let zigzag = |v: i64| (v << 1 ^ v >> 63) as u64;
    Some(match field.kind {
        Kind::Bool => match token.kind {
            Tok::Bool(value) => Scalar::Varint(u64::from(value)),
            _ => return None,
        },
        // Protobuf sign-extends a negative int32 to a ten-byte varint.
        Kind::Int32 => Scalar::Varint(int(32)? as u64),
        Kind::Int64 => Scalar::Varint(int(64)? as u64),
        Kind::Uint32 => Scalar::Varint(uint(32)?),
        Kind::Uint64 => Scalar::Varint(uint(64)?),
        Kind::Sint32 => Scalar::Varint(zigzag(int(32)?)),
        Kind::Sint64 => Scalar::Varint(zigzag(int(64)?)),
        Kind::Fixed32 => Scalar::Fixed32(uint(32)? as u32),
        Kind::Sfixed32 => Scalar::Fixed32(int(32)? as u32),
        Kind::Fixed64 => Scalar::Fixed64(uint(64)?),
        Kind::Sfixed64 => Scalar::Fixed64(int(64)? as u64),
        Kind::Enum(index) => match &token.kind {
            Tok::Text(name) => match tables.enumeration(index).number(name) {
                Some(value) => Scalar::Varint(i64::from(value) as u64),
                None => Scalar::Unset,
            },
            Tok::Number => Scalar::Varint(scalar::signed(token.raw, 32)? as u64),
            _ => return None,
        },
        Kind::String => match &token.kind {
            Tok::Text(text) => Scalar::Bytes(text.as_bytes().to_vec()),
            _ => return None,
        },
        Kind::Bytes => match &token.kind {
            Tok::Text(text) => Scalar::Bytes(scalar::base64_decode(text)?),
            _ => return None,
        },
        Kind::Message(_) => unreachable!("messages are entered"),
    })
}

/// The digits of a number, bare or in quotes.
fn digits<'t>(token: &'t Token<'_>) -> Option<&'t [u8]> {
    match &token.kind {
        Tok::Number => Some(token.raw),
        Tok::Text(text) => scalar::leading_number(text),
        _ => None,
    }
}
