//! The `members`, `members_removed` and `cluster` buckets: the membership and the cluster version.

use api::MemberId;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};

use super::{DOWNGRADE, go_json};
use crate::{BackendError, Bucket};

/// A record of the `members` bucket. The field order determines that of the JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMember {
    #[serde(default)]
    pub id: u64,
    #[serde(rename = "peerURLs", default, deserialize_with = "null_is_empty")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
    /// Empty until the member has published its attributes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(
        rename = "clientURLs",
        default,
        deserialize_with = "null_is_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub client_urls: Vec<String>,
}

/// Go encodes a nil slice as `null`.
fn null_is_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

impl StoredMember {
    /// The value in bucket `members`.
    pub fn encode(&self) -> Bytes {
        Bytes::from(go_json(self))
    }

    /// Decodes a record of the `members` bucket. `key` is only for the error message.
    pub fn decode(key: &[u8], value: &[u8]) -> Result<StoredMember, BackendError> {
        serde_json::from_slice(value).map_err(|e| BackendError::schema(Bucket::Members, key, e.to_string()))
    }
}

/// The key of a member in `members` and `members_removed`.
pub fn member_key(id: MemberId) -> Bytes {
    Bytes::from(id.to_string())
}

/// Decodes a member's key, which is its ID in hexadecimal.
pub fn decode_member_id(bucket: Bucket, key: &[u8]) -> Result<MemberId, BackendError> {
    let text = std::str::from_utf8(key).ok().filter(|t| !t.starts_with('+'));
    let id = text.and_then(|t| u64::from_str_radix(t, 16).ok());
    id.map(MemberId).ok_or_else(|| BackendError::schema(bucket, key, "not a member id"))
}

/// The value of `cluster/downgrade`. A cancelled downgrade leaves an empty target with `enabled` false.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downgrade {
    #[serde(rename = "target-version", default)]
    pub target_version: String,
    #[serde(default)]
    pub enabled: bool,
}

impl Downgrade {
    pub fn encode(&self) -> Bytes {
        Bytes::from(go_json(self))
    }

    pub fn decode(value: &[u8]) -> Result<Downgrade, BackendError> {
        serde_json::from_slice(value).map_err(|e| BackendError::schema(Bucket::Cluster, DOWNGRADE, e.to_string()))
    }
}
