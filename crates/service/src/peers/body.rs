//! The bodies that several peer endpoints read or write.

use bytes::{Bytes, BytesMut};
use gateway::{Body, response};
use http::{Response, StatusCode};
use member::Member;

/// Encodes the body of `/members`.
pub fn members_json(members: &[Member]) -> Bytes {
    let mut json = BytesMut::from(&b"["[..]);
    for (index, member) in members.iter().enumerate() {
        if index > 0 {
            json.extend_from_slice(b",");
        }
        json.extend_from_slice(&member.to_json());
    }
    json.extend_from_slice(b"]\n");
    json.freeze()
}

/// Collects a body of at most `limit` bytes.
pub(super) async fn read_body(mut body: Body, limit: usize) -> Result<Bytes, Response<Body>> {
    let mut all = BytesMut::new();
    while let Some(chunk) = body.chunk().await {
        let chunk = chunk.map_err(|_| response::error(StatusCode::BAD_REQUEST, "error reading body"))?;
        if all.len() + chunk.len() > limit {
            return Err(response::error(StatusCode::PAYLOAD_TOO_LARGE, "request body too large"));
        }
        all.extend_from_slice(&chunk);
    }
    Ok(all.freeze())
}
