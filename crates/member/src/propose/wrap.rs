//! Frames a client's bytes as an `InternalRaftRequest`.

use api::pb::etcdserverpb::RequestHeader;
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use crate::request::{Body, HEADER_TAG};

/// Builds an entry's data from a header (the request ID and, with auth, the user) and `raw`, the request in its
/// canonical encoding. The fields are in the order of their numbers, as etcd writes them.
pub fn wrap_request(header: &RequestHeader, body: Body, raw: &[u8]) -> Bytes {
    let tag = body as u32;
    let header_len = header.encoded_len();
    let capacity = wrapped_len(header, body, raw.len());
    let mut out = BytesMut::with_capacity(capacity);
    if tag < HEADER_TAG {
        put_field(&mut out, tag, raw);
        put_header(&mut out, header, header_len);
    } else {
        put_header(&mut out, header, header_len);
        put_field(&mut out, tag, raw);
    }
    assert_eq!(out.len(), capacity, "wrapped_len disagrees with the encoding");
    out.freeze()
}

/// The length of [`wrap_request`]'s result for a request of `len` bytes.
pub(crate) fn wrapped_len(header: &RequestHeader, body: Body, len: usize) -> usize {
    let field = |tag, len: usize| key_len(tag) + encoded_len_varint(len as u64) + len;
    field(body as u32, len) + field(HEADER_TAG, header.encoded_len())
}

fn put_field(out: &mut BytesMut, tag: u32, raw: &[u8]) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(raw.len() as u64, out);
    out.put_slice(raw);
}

fn put_header(out: &mut BytesMut, header: &RequestHeader, len: usize) {
    encode_key(HEADER_TAG, WireType::LengthDelimited, out);
    encode_varint(len as u64, out);
    header.encode_raw(out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::pb::etcdserverpb::{InternalRaftRequest, PutRequest};
    use api::pb::membershippb::ClusterVersionSetRequest;

    #[test]
    fn framing_equals_the_protobuf_encoding() {
        let header = RequestHeader {
            id: 0xAE13_0000_0000_0001,
            username: "root".into(),
            auth_revision: 7,
        };
        let put = PutRequest {
            key: Bytes::from_static(b"k"),
            value: Bytes::from(vec![7; 300]),
            ..PutRequest::default()
        };
        let full = InternalRaftRequest {
            header: Some(header.clone()),
            put: Some(put.clone()),
            ..InternalRaftRequest::default()
        };
        assert_eq!(wrap_request(&header, Body::Put, &put.encode_to_vec()), full.encode_to_vec());
        let set = ClusterVersionSetRequest { ver: "3.7.0".into() };
        let full = InternalRaftRequest {
            header: Some(header.clone()),
            cluster_version_set: Some(set.clone()),
            ..InternalRaftRequest::default()
        };
        assert_eq!(
            wrap_request(&header, Body::ClusterVersionSet, &set.encode_to_vec()),
            full.encode_to_vec()
        );
    }
}
