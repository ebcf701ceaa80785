//! The static and dynamic tables, and the classification of header fields.

use std::collections::VecDeque;

use bytes::Bytes;

/// The class of a header field. Table entries store it, so an indexed field needs no string comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldKind {
    Method,
    Scheme,
    Path,
    Authority,
    Status,
    ContentType,
    ContentLength,
    Te,
    UserAgent,
    Host,
    GrpcTimeout,
    GrpcEncoding,
    GrpcStatus,
    GrpcMessage,
    /// Other `grpc-` fields, which gRPC handlers do not see.
    GrpcOther,
    /// Connection-specific fields, which HTTP/2 forbids.
    Forbidden,
    /// `-bin` metadata, whose value is base64.
    Binary,
    /// Anything else.
    Other,
    /// An invalid name or value, or an unknown pseudo-header.
    Malformed,
}

impl FieldKind {
    pub(super) fn of(name: &[u8], value: &[u8]) -> FieldKind {
        if !value.iter().all(|&byte| byte >= 0x20 && byte != 0x7f || byte == b'\t') {
            return FieldKind::Malformed;
        }
        match name {
            b":method" => FieldKind::Method,
            b":scheme" => FieldKind::Scheme,
            b":path" => FieldKind::Path,
            b":authority" => FieldKind::Authority,
            b":status" => FieldKind::Status,
            b"content-type" => FieldKind::ContentType,
            b"content-length" => FieldKind::ContentLength,
            b"te" => FieldKind::Te,
            b"user-agent" => FieldKind::UserAgent,
            b"host" => FieldKind::Host,
            b"grpc-timeout" => FieldKind::GrpcTimeout,
            b"grpc-encoding" => FieldKind::GrpcEncoding,
            b"grpc-status" => FieldKind::GrpcStatus,
            b"grpc-message" => FieldKind::GrpcMessage,
            b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade" => {
                FieldKind::Forbidden
            }
            b"" => FieldKind::Malformed,
            _ if !name.iter().all(|&byte| is_name_byte(byte)) => FieldKind::Malformed,
            _ if name.ends_with(b"-bin") => FieldKind::Binary,
            _ if name.starts_with(b"grpc-") => FieldKind::GrpcOther,
            _ => FieldKind::Other,
        }
    }

    pub(crate) fn is_pseudo(self) -> bool {
        matches!(
            self,
            FieldKind::Method | FieldKind::Scheme | FieldKind::Path | FieldKind::Authority | FieldKind::Status
        )
    }
}

/// Lower-case token bytes (RFC 9110 5.6.2).
fn is_name_byte(byte: u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'!' | b'#' | b'$' | b'%' | b'&' | b'\'' | b'*' | b'+' | b'^' | b'`' | b'|' | b'~')
}

/// One field of a table.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub kind: FieldKind,
    pub name: Bytes,
    pub value: Bytes,
}

impl Entry {
    /// The size as defined by RFC 7541 4.1.
    pub(super) fn size(&self) -> usize {
        self.name.len() + self.value.len() + 32
    }
}

/// The dynamic table: newest entry first.
pub(super) struct DynamicTable {
    entries: VecDeque<Entry>,
    size: usize,
    max_size: usize,
}

impl DynamicTable {
    pub(super) fn new(max_size: usize) -> DynamicTable {
        DynamicTable {
            entries: VecDeque::new(),
            size: 0,
            max_size,
        }
    }

    /// `index` is zero-based.
    pub(super) fn get(&self, index: usize) -> Option<&Entry> {
        self.entries.get(index)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    pub(super) fn max_size(&self) -> usize {
        self.max_size
    }

    pub(super) fn resize(&mut self, max_size: usize) {
        self.max_size = max_size;
        self.evict(0);
    }

    /// Adds an entry, evicting the oldest as needed. An entry larger than the table only empties it.
    pub(super) fn insert(&mut self, entry: Entry) {
        let size = entry.size();
        self.evict(size);
        if size <= self.max_size {
            self.size += size;
            self.entries.push_front(entry);
        }
    }

    fn evict(&mut self, needed: usize) {
        while self.size + needed > self.max_size {
            let Some(oldest) = self.entries.pop_back() else { break };
            self.size -= oldest.size();
        }
    }

    #[cfg(test)]
    pub(super) fn size(&self) -> usize {
        self.size
    }
}

macro_rules! static_table {
    ($(($kind:ident, $name:literal, $value:literal),)*) => {
        pub(super) static STATIC: [Entry; 61] = [$(Entry {
            kind: FieldKind::$kind,
            name: Bytes::from_static($name.as_bytes()),
            value: Bytes::from_static($value.as_bytes()),
        }),*];
    };
}

// RFC 7541 appendix A; the first has index 1.
static_table! {
    (Authority, ":authority", ""), (Method, ":method", "GET"), (Method, ":method", "POST"), (Path, ":path", "/"),
    (Path, ":path", "/index.html"), (Scheme, ":scheme", "http"), (Scheme, ":scheme", "https"), (Status, ":status", "200"),
    (Status, ":status", "204"), (Status, ":status", "206"), (Status, ":status", "304"), (Status, ":status", "400"),
    (Status, ":status", "404"), (Status, ":status", "500"), (Other, "accept-charset", ""), (Other, "accept-encoding", "gzip, deflate"),
    (Other, "accept-language", ""), (Other, "accept-ranges", ""), (Other, "accept", ""), (Other, "access-control-allow-origin", ""),
    (Other, "age", ""), (Other, "allow", ""), (Other, "authorization", ""), (Other, "cache-control", ""), (Other, "content-disposition", ""),
    (Other, "content-encoding", ""), (Other, "content-language", ""), (ContentLength, "content-length", ""), (Other, "content-location", ""),
    (Other, "content-range", ""), (ContentType, "content-type", ""), (Other, "cookie", ""), (Other, "date", ""), (Other, "etag", ""),
    (Other, "expect", ""), (Other, "expires", ""), (Other, "from", ""), (Host, "host", ""), (Other, "if-match", ""),
    (Other, "if-modified-since", ""), (Other, "if-none-match", ""), (Other, "if-range", ""), (Other, "if-unmodified-since", ""),
    (Other, "last-modified", ""), (Other, "link", ""), (Other, "location", ""), (Other, "max-forwards", ""), (Other, "proxy-authenticate", ""),
    (Other, "proxy-authorization", ""), (Other, "range", ""), (Other, "referer", ""), (Other, "refresh", ""), (Other, "retry-after", ""),
    (Other, "server", ""), (Other, "set-cookie", ""), (Other, "strict-transport-security", ""), (Forbidden, "transfer-encoding", ""),
    (UserAgent, "user-agent", ""), (Other, "vary", ""), (Other, "via", ""), (Other, "www-authenticate", ""),
}
