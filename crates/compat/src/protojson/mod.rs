//! Converts between JSON and encoded protobuf as grpc-gateway does.
//!
//! Conversion is driven by `api::pb::DESCRIPTORS` and never builds a Rust message. As in Go, decoding has two stages:
//! [`Values`] splits a byte stream into well-formed JSON values, and [`decode`] converts one to a message, with the
//! error messages of `protojson`. [`encode`] writes the gateway's JSON, [`encode_struct`] the tools' JSON, and
//! [`to_text`] the protobuf text format for log lines. Maps and floating point are not supported, because no gateway
//! message has them.

mod decode;
mod encode;
mod error;
mod scalar;
mod scan;
mod structs;
mod table;
mod text;
mod tokens;
mod wire;

#[cfg(test)]
mod tests;

pub use decode::decode;
pub use encode::{EncodeError, Escape, encode, encode_text};
pub use error::DecodeError;
pub use scalar::base64_decode;
pub use scan::{Next, ScanError, Value, Values};
pub use structs::encode_struct;
pub use table::{MessageType, Method, message, method};
pub(crate) use text::to_text;
