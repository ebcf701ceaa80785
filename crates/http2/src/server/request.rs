//! Parses and validates request headers, according to RFC 9113 section 8 and the gRPC protocol.

use std::time::Duration;

use bytes::Bytes;

use crate::grpc;
use crate::hpack::{FieldKind, HeaderSink, Text};
use crate::{Code, Metadata, Status};

/// The parsed headers or trailers of a request. A connection has one, and refills it for each header block.
#[derive(Default)]
pub(super) struct RequestHead {
    pub method: Option<Bytes>,
    pub scheme: Option<Bytes>,
    pub path: Option<Bytes>,
    pub authority: Option<Bytes>,
    pub is_grpc: bool,
    pub timeout: Option<Duration>,
    /// The error for an invalid gRPC header, with the HTTP status that grpc-go uses for it.
    pub rejection: Option<(u16, Status)>,
    /// `grpc-encoding`, unless it is empty or `identity`.
    pub encoding: Option<Bytes>,
    pub content_length: Option<u64>,
    pub metadata: Metadata,
    /// Fields that are excluded from gRPC metadata, but passed to the HTTP handler.
    pub protocol_fields: Metadata,
    has_fields: bool,
    has_pseudo: bool,
    malformed: bool,
}

impl RequestHead {
    pub(super) fn clear(&mut self) {
        *self = RequestHead::default();
    }

    /// Whether the fields are invalid as request headers. With `end_stream`, they must not announce a body.
    pub(super) fn is_malformed(&self, end_stream: bool) -> bool {
        let is_connect = self.method.as_deref() == Some(b"CONNECT");
        let lacks_body = end_stream && self.content_length.is_some_and(|length| length > 0);
        let lacks_field =
            self.method.is_none() || self.scheme.is_none() || self.path.as_ref().is_none_or(Bytes::is_empty);
        self.malformed || lacks_field || lacks_body || is_connect
    }

    /// Whether the fields are invalid as trailers.
    pub(super) fn is_malformed_as_trailers(&self) -> bool {
        self.malformed || self.has_pseudo
    }

    fn reject_on_error(&mut self, error: Result<(), String>) {
        if let Err(error) = error {
            self.rejection = Some((400, Status::new(Code::INTERNAL, error)));
        }
    }

    /// A type that contains `application/grpc` but is not valid gRPC gets a gRPC error. Other types go to the HTTP
    /// handler.
    fn content_type(&mut self, text: &[u8]) {
        if grpc::is_grpc(text) {
            self.is_grpc = true;
        } else if !self.is_grpc && text.windows(grpc::CONTENT_TYPE.len()).any(|part| part == grpc::CONTENT_TYPE) {
            let message = format!("invalid gRPC request content-type {}", grpc::quoted(text));
            self.is_grpc = true;
            self.rejection = Some((415, Status::new(Code::INVALID_ARGUMENT, message)));
        }
    }

    fn pseudo(&mut self, kind: FieldKind, value: Text<'_>) {
        self.malformed |= self.has_fields;
        self.has_pseudo = true;
        let slot = match kind {
            FieldKind::Method => &mut self.method,
            FieldKind::Scheme => &mut self.scheme,
            FieldKind::Path => &mut self.path,
            FieldKind::Authority => &mut self.authority,
            _ => {
                self.malformed = true;
                return;
            }
        };
        self.malformed |= slot.replace(value.to_bytes()).is_some();
    }
}

impl HeaderSink for RequestHead {
    fn field(&mut self, kind: FieldKind, name: Text<'_>, value: Text<'_>) {
        if kind.is_pseudo() {
            return self.pseudo(kind, value);
        }
        self.has_fields = true;
        let text = value.as_slice();
        match kind {
            FieldKind::Other => return self.metadata.push(name.to_bytes(), value.to_bytes()),
            FieldKind::Binary => {
                self.reject_on_error(grpc::check_binary(name.as_slice(), text));
                return self.metadata.push(name.to_bytes(), value.to_bytes());
            }
            FieldKind::ContentType => self.content_type(text),
            // Only validated; no handler sees it.
            FieldKind::Te => return self.malformed |= !matches!(text, b"" | b"trailers"),
            // It comes last, after any name that the application has set.
            FieldKind::UserAgent => {
                let last = text.rsplit(|byte| *byte == b' ').next().unwrap_or_default();
                self.metadata.is_grpc_go = last.starts_with(b"grpc-go/");
            }
            FieldKind::GrpcTimeout => {
                let timeout = grpc::parse_timeout(text);
                self.timeout = timeout.as_ref().ok().copied().or(self.timeout);
                self.reject_on_error(timeout.map(drop));
            }
            FieldKind::GrpcEncoding => self.encoding = (!matches!(text, b"" | b"identity")).then(|| value.to_bytes()),
            FieldKind::ContentLength => {
                let digits = text.iter().all(u8::is_ascii_digit).then(|| std::str::from_utf8(text));
                let length = digits.and_then(|digits| digits.ok()?.parse().ok());
                self.malformed |= length.is_none() || self.content_length.is_some_and(|before| Some(before) != length);
                self.content_length = length;
            }
            FieldKind::Malformed | FieldKind::Forbidden => self.malformed = true,
            _ => {}
        }
        if !self.is_grpc {
            self.protocol_fields.push(name.to_bytes(), value.to_bytes());
        }
    }
}
