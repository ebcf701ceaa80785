//! For Quorate's other crates only. No release promises these items.

/// In each response of a process that has no member, with the name of its state. The body of a 503 says why it waits.
pub const STATE_HEADER: &str = "quorate-state";
/// In the error of a follower that cannot forward a request with the caller's credentials.
pub const ASK_THE_LEADER: &str = "send the request to the leader";

/// Appended to the last `SnapshotResponse`. Other clients skip it as an unknown field.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotWarning {
    #[prost(string, tag = "1000")]
    pub text: String,
}
