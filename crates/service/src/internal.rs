//! For Quorate's other crates only. No release promises these items.

pub use crate::run::supervised::run_supervised;

/// The encodings of the status, repair and join messages. Only the fuzzer needs them outside this crate.
pub mod messages {
    pub use crate::peer_client::calls::members_from_json;
    pub use crate::peer_client::healing::{JoinRequest, Offer};
    pub use crate::peer_client::status::{decode as decode_status, encode as encode_status};
    pub use crate::peers::endpoints::members_json;
}
