//! Decodes an entry's data into its request, request ID and caller.
//!
//! It scans the top-level fields of `InternalRaftRequest` by hand and decodes only the request's own, so a put pays for
//! no other field. Keys and values remain slices of the entry. It also reads the v2 requests of etcd 3.5.

pub(crate) mod caller;
mod kinds;
mod operations;
mod short;
mod v2;

use bytes::{Buf, Bytes};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field, string};

pub(crate) use caller::AuthInfo;
pub(crate) use kinds::canonical;
pub use kinds::{AuthRequest, Body, Request};
pub use operations::Operation;

/// An entry's content.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoded {
    /// The request ID from the header, or from field 1 in old entries; 0 if there is none.
    pub id: u64,
    /// The caller, as the proposing member authenticated it.
    pub asker: AuthInfo,
    pub request: Request,
}

/// Why an entry cannot be decoded. The WAL's checksums have passed, so the request is from an unknown version, or was
/// corrupt before it was written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("entry is not a request: {0}")]
    Malformed(String),
    /// Ignoring such a request would make this member diverge from those that apply it.
    #[error(
        "entry holds a request of field {0}, which version {v} does not know: nothing is lost; start the newer \
         version that the other members run",
        v = api::SERVER_VERSION
    )]
    UnknownRequest(u32),
    #[error("v2 request {method} {path:?} is not one that etcd 3.5 proposes")]
    UnknownV2 { method: String, path: String },
}

impl From<prost::DecodeError> for DecodeError {
    fn from(error: prost::DecodeError) -> DecodeError {
        DecodeError::Malformed(error.to_string())
    }
}

const ID_TAG: u32 = 1;
const V2_TAG: u32 = 2;
/// The header's field number in `InternalRaftRequest`.
pub(crate) const HEADER_TAG: u32 = 100;

/// Decodes the data of a normal entry.
///
/// # Errors
/// See [`DecodeError`].
pub fn decode_request(data: Bytes) -> Result<Decoded, DecodeError> {
    let fields = Fields::read(data.clone())?;
    if let Some(v2) = fields.v2 {
        // Field 2 of a raw v2 request is its method name. In a wrapped one it is the request, which begins with the tag
        // of field 1.
        let raw = if v2.first() == Some(&0x08) { v2 } else { data };
        return v2::decode(raw);
    }
    let (id, caller) = match fields.header {
        Some(header) => read_header(header)?,
        None => (fields.id, AuthInfo::default()),
    };
    let request = match fields.body {
        Some((field, value)) => Request::read(Body::of_field(field).ok_or(DecodeError::UnknownRequest(field))?, value)?,
        None => Request::Nothing,
    };
    Ok(Decoded {
        id,
        asker: caller,
        request,
    })
}

/// What the replicator needs to know about a request before it is applied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Summary {
    pub id: u64,
    pub body: Option<Body>,
    /// The lease that it grants or revokes.
    pub lease: Option<i64>,
}

impl Summary {
    /// Whether it may change how a member handles a request that takes no read index. Only those on keys and leases do not.
    pub(crate) fn changes_rules(&self) -> bool {
        use Body::{DeleteRange, LeaseCheckpoint, LeaseGrant, LeaseRevoke, Put, Range, Txn};
        !matches!(
            self.body,
            None | Some(Range | Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke | LeaseCheckpoint)
        )
    }
}

/// Reads a normal entry without decoding keys or values. `None` if it is malformed, which the applier reports.
pub(crate) fn summarize(data: Bytes) -> Option<Summary> {
    let fields = Fields::read(data).ok()?;
    let id = match fields.header {
        Some(header) => read_header(header).ok()?.0,
        None => fields.id,
    };
    let (field, value) = fields.body?;
    let body = Body::of_field(field);
    let of_lease = body.filter(|body| matches!(body, Body::LeaseGrant | Body::LeaseRevoke));
    let lease = match of_lease.map(|body| Request::read(body, value)) {
        Some(Ok(Request::LeaseGrant(grant))) => Some(grant.id),
        Some(Ok(Request::LeaseRevoke(revoke))) => Some(revoke.id),
        _ => None,
    };
    Some(Summary { id, body, lease })
}

/// The top-level fields of an entry, undecoded.
#[derive(Default)]
struct Fields {
    id: u64,
    v2: Option<Bytes>,
    header: Option<Bytes>,
    body: Option<(u32, Bytes)>,
}

impl Fields {
    fn read(mut data: Bytes) -> Result<Fields, DecodeError> {
        let mut fields = Fields::default();
        while data.has_remaining() {
            let (tag, wire_type) = decode_key(&mut data)?;
            match wire_type {
                WireType::LengthDelimited => {
                    let len = decode_varint(&mut data)?;
                    if len > data.remaining() as u64 {
                        return Err(DecodeError::Malformed(format!("field {tag} is longer than the entry")));
                    }
                    fields.take(tag, data.split_to(len as usize));
                }
                WireType::Varint if tag == ID_TAG => fields.id = decode_varint(&mut data)?,
                other => skip_field(other, tag, &mut data, DecodeContext::default())?,
            }
        }
        Ok(fields)
    }

    fn take(&mut self, tag: u32, value: Bytes) {
        match tag {
            ID_TAG => {}
            V2_TAG => self.v2 = Some(value),
            HEADER_TAG => self.header = Some(join(self.header.take(), value)),
            _ => match self.body.take() {
                None => self.body = Some((tag, value)),
                Some((before, bytes)) if before == tag => self.body = Some((tag, join(Some(bytes), value))),
                Some(before) => self.body = Some(if rank(tag) < rank(before.0) { (tag, value) } else { before }),
            },
        }
    }
}

/// Protobuf merges a message field that occurs twice, which is the same as decoding the concatenated values.
fn join(before: Option<Bytes>, more: Bytes) -> Bytes {
    match before {
        None => more,
        Some(before) => [before, more].concat().into(),
    }
}

/// If an entry holds two requests, the one with the lower rank is used. Unknown kinds rank last.
fn rank(field: u32) -> usize {
    Body::of_field(field).map_or(usize::MAX, Body::index)
}

fn read_header(mut header: Bytes) -> Result<(u64, AuthInfo), DecodeError> {
    let (mut id, mut caller) = (0, AuthInfo::default());
    while header.has_remaining() {
        let (tag, wire_type) = decode_key(&mut header)?;
        match (tag, wire_type) {
            (1, WireType::Varint) => id = decode_varint(&mut header)?,
            (2, WireType::LengthDelimited) => {
                string::merge(wire_type, &mut caller.username, &mut header, DecodeContext::default())?
            }
            (3, WireType::Varint) => caller.revision = decode_varint(&mut header)?,
            _ => skip_field(wire_type, tag, &mut header, DecodeContext::default())?,
        }
    }
    Ok((id, caller))
}

#[cfg(test)]
mod canonical_tests;
#[cfg(test)]
mod tests;
