//! Proves that a request comes from the process at a member's peer URL.
//!
//! A certificate for the peer port does not say which member holds it, and a client may have one too. So a process sends
//! a random secret with its request, and shows the secret's hash at its peer URL. The receiver fetches the hash from the
//! URL that the membership has. Other callers can fetch it too, but cannot derive the secret.

use aws_lc_rs::digest::{SHA256, digest};
use http::{HeaderName, HeaderValue};

/// In a request.
pub(crate) const SECRET: HeaderName = HeaderName::from_static("quorate-secret");
/// In the response to `/members` of a process that repairs itself, or is a learner.
pub(crate) const SECRET_HASH: HeaderName = HeaderName::from_static("quorate-secret-hash");

fn in_hex(bytes: &[u8]) -> HeaderValue {
    HeaderValue::from_str(&hex::encode(bytes)).expect("hexadecimal digits are valid in a header")
}

pub(crate) fn generate() -> HeaderValue {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).expect("the secure RNG is available");
    in_hex(&bytes)
}

pub(crate) fn hash(secret: &HeaderValue) -> HeaderValue {
    in_hex(digest(&SHA256, secret.as_bytes()).as_ref())
}
